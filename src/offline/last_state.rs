//! What a stopped member has at the end of its log, apart from its keys.

use super::reshard::log_end;
use super::snapshot::ReplayedMeta;
use crate::base::alarms::Alarms;
use crate::base::effect::MOVE_BACK_ALARM;
use crate::base::members::Members;
use crate::base::{MemberId, RaftIndex, Revision, Term};
use crate::node::{Boot, Ownership};
use crate::orderer::LogPoint;
use crate::router::Router;

/// The state with which the member would go on if it were forced.
#[derive(Debug)]
pub struct LastState {
    /// The last entry.
    pub last: LogPoint,
    /// The newest entry that the member knows to be committed.
    pub committed: LogPoint,
    /// The alarms.
    pub alarms: Alarms,
    /// The members, if the log or the pages name them.
    pub members: Members,
}

/// Where a move back has stopped the writes, as its snapshot says.
#[derive(Debug)]
pub struct SavedState {
    /// The last entry that the snapshot has.
    pub entry: (Term, RaftIndex),
    /// Its revision.
    pub revision: Revision,
    /// Its members.
    pub members: Members,
}

impl LastState {
    /// Whether the member `own` may have acknowledged changes that the snapshot lacks. Leases and
    /// users change no revision, and the last writes of a deposed leader have failed.
    #[must_use]
    pub fn has_gone_on_from(&self, saved: &SavedState, own: MemberId) -> bool {
        let has_later_keys = self.last.revision > Some(saved.revision);
        // A cluster that has taken over from the restored etcd has other IDs, and another log.
        if saved.members.get(own).is_none() {
            return has_later_keys;
        }
        let takes_writes = self.alarms.cause(MOVE_BACK_ALARM).is_none();
        (self.last.term, self.last.index) > saved.entry && (has_later_keys || takes_writes)
    }

    /// Replays the log. Entries that cannot be replayed change no alarm and no member.
    #[must_use]
    pub fn of(boot: Boot, whose: &Ownership) -> LastState {
        let (last, commit) =
            (boot.point_at(boot.recovered.last().index), boot.recovered.hard_state.commit);
        let (committed, mut meta) = (boot.point_at(commit), ReplayedMeta::of(&boot.starts[0]));
        let router = Router::new(whose.hash_seed, whose.shards);
        meta.apply(
            &log_end(boot, last.index, whose.member, router).map(Vec::from).unwrap_or_default(),
        );
        let (alarms, members) = meta.into_cluster();
        LastState { last, committed, alarms, members }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::alarms::AlarmCause;
    use crate::base::members::Member;

    #[test]
    fn only_changes_after_the_snapshot_count() {
        let members = Members::founding([(MemberId(1), Member::default())]);
        let saved = SavedState { entry: (Term(3), RaftIndex(9)), revision: Revision(5), members };
        for (what, own, (term, index, revision), is_stopped, has_gone_on) in [
            ("stopped, with a later election", 1, (4, 10, 5), true, false),
            ("down since before", 1, (3, 7, 4), false, false),
            ("a deposed leader", 1, (2, 20, 15), false, false),
            ("cancelled", 1, (3, 11, 5), false, true),
            ("cancelled, and stopped again", 1, (3, 12, 6), true, true),
            ("taken over again", 2, (2, 4, 5), false, false),
            ("taken over again, and written to", 2, (2, 4, 6), false, true),
        ] {
            let last = LogPoint {
                revision: Some(Revision(revision)),
                ..LogPoint::unknown(RaftIndex(index), Term(term))
            };
            let alarms =
                is_stopped.then_some((MOVE_BACK_ALARM, AlarmCause::Quota)).into_iter().collect();
            let state = LastState { last, committed: last, alarms, members: Members::default() };
            assert_eq!(state.has_gone_on_from(&saved, MemberId(own)), has_gone_on, "{what}");
        }
    }
}
