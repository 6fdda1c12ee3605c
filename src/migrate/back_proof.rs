//! Judges whether a member is an etcd that serves the snapshot of `move-back`.

use crate::base::Revision;
use crate::offline::import::FileHash;

/// What a member shows of the snapshot's revision.
#[derive(Clone, Debug)]
pub struct ServedState {
    /// Whether it answers calls that only Ringbolt has.
    pub is_ringbolt: bool,
    /// Whether its cluster has the ID that the printed commands give it.
    pub has_restored_id: bool,
    /// Its newest revision, by a linearizable read.
    pub revision: Revision,
    /// Its live keys at the snapshot's revision. `None`: it does not have that revision.
    pub keys: Option<u64>,
    /// The hash of its history up to there.
    pub hash: Option<FileHash>,
    /// The errors in its status, such as alarms.
    pub errors: Vec<String>,
}

/// What is known of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackVerdict {
    /// It serves the snapshot's data. The text says how that is known.
    Proven(String),
    /// It does not. The text has the remedy.
    Wrong(String),
}

/// `snapshot` is the hash of the whole file, and `keys` are its live keys.
#[must_use]
pub fn judge(snapshot: FileHash, keys: u64, served: &ServedState) -> BackVerdict {
    let at = snapshot.revision;
    let again = "stop it, run `ringbolt utl set-aside` on its data directory, and restore it again";
    let wrong = |what: String| BackVerdict::Wrong(format!("{what}: {again}"));
    // A compaction changes the hash.
    let hash = served.hash.filter(|hash| hash.compact == snapshot.compact);
    if served.is_ringbolt {
        let remedy = match served.revision > at {
            true => "it has taken writes that the snapshot lacks, so run `move-back` again",
            false => "stop all members, restore them, and put etcd's binary or image back",
        };
        return BackVerdict::Wrong(format!("it is Ringbolt, and not etcd: {remedy}"));
    }
    if served.revision < at {
        return wrong(format!("it has revision {}, and the snapshot has {at}", served.revision));
    }
    if let Some(found) = served.keys.filter(|found| *found != keys) {
        return wrong(format!("it has {found} keys at revision {at}, and the snapshot has {keys}"));
    }
    if hash.is_some_and(|hash| hash.hash != snapshot.hash) {
        return wrong(format!("its history up to revision {at} is not that of the snapshot"));
    }
    if served.keys.is_none() && !served.has_restored_id {
        return BackVerdict::Wrong(format!(
            "nothing proves its data: it has compacted revision {at}, and its cluster was not made \
             by the printed commands"
        ));
    }
    if let Some(error) = served.errors.first() {
        let remedy = "`ringbolt ctl doctor` says what to do";
        return BackVerdict::Wrong(format!("it reports \"{}\": {remedy}", error.trim()));
    }
    BackVerdict::Proven(match (hash, served.keys) {
        (Some(_), _) => format!("etcd, with the snapshot's hash at revision {at}"),
        (None, Some(_)) => format!("etcd, with the snapshot's {keys} keys at revision {at}"),
        (None, None) => {
            format!("etcd, with the cluster ID of this restore; revision {at} is compacted")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_etcd_with_the_data_of_the_snapshot_passes() {
        let snapshot = FileHash { hash: 5, revision: Revision(9), compact: Revision(-1) };
        let (revision, hash) = (Revision(12), Some(snapshot));
        let good = ServedState {
            is_ringbolt: false,
            has_restored_id: true,
            revision,
            keys: Some(3),
            hash,
            errors: vec![],
        };
        let like = || good.clone();
        let compacted = Some(FileHash { hash: 6, compact: Revision(4), ..snapshot });
        for (served, is_proven, words) in [
            (like(), true, "hash at revision 9"),
            (ServedState { hash: compacted, ..like() }, true, "3 keys"),
            (ServedState { hash: None, keys: None, ..like() }, true, "cluster ID"),
            (
                ServedState { hash: None, keys: None, has_restored_id: false, ..like() },
                false,
                "nothing proves",
            ),
            (ServedState { is_ringbolt: true, ..like() }, false, "run `move-back` again"),
            (ServedState { revision: Revision(1), keys: None, ..like() }, false, "revision 1,"),
            (ServedState { hash: compacted, keys: Some(0), ..like() }, false, "has 0 keys"),
            (
                ServedState { hash: Some(FileHash { hash: 6, ..snapshot }), ..like() },
                false,
                "history",
            ),
            (ServedState { errors: vec!["alarm:NOSPACE ".into()], ..like() }, false, "NOSPACE"),
        ] {
            let verdict = judge(snapshot, 3, &served);
            let (BackVerdict::Proven(text) | BackVerdict::Wrong(text)) = &verdict;
            assert!(text.contains(words), "{text}");
            assert_eq!(matches!(verdict, BackVerdict::Proven(_)), is_proven, "{text}");
        }
    }
}
