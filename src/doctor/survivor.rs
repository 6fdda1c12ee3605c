//! Chooses the member from which a cluster is recovered.
//!
//! As in an election, the newest log has all that any survivor has acknowledged: the term of the
//! last entry counts first, and then its index. That holds only among logs of one history.

use super::diagnosis::Urgency::Critical;
use super::diagnosis::{DISAGREE, Diagnosis, RECOVER, RESTORE, SALVAGE, and};
use super::facts::{MemberFacts, RaisedAlarm};
use super::roll::{Roll, contents, data_dir};

/// All members that are not among the examined ones are gone for good.
pub(super) fn choose(roll: &Roll<'_>) -> Diagnosis {
    if let Some(refused) = roll.examination.members.iter().find(|member| member.is_refused()) {
        return without_log(roll, refused);
    }
    let all = roll.examination.members.iter().filter(|member| member.has_data());
    let (differing, trusted): (Vec<_>, Vec<_>) = all.partition(|member| differs(roll, member));
    let names = |members: &[&MemberFacts]| and(members.iter().map(|member| roll.label(member)));
    let refuse = |evidence: String| Critical.of("NoSurvivorIsChosen", evidence);
    let Some(best) = trusted
        .iter()
        .max_by_key(|it| (it.last_entry, it.has_store != Some(false), roll.lists(it)))
    else {
        return match differing.is_empty() {
            true => {
                refuse("No survivor has any data.".to_owned()).next("Restore a backup.", RESTORE)
            }
            false => refuse(format!(
                "The data of {} is known to differ, and no other survivor has any.",
                names(&differing)
            ))
            .next(
                "Restore a backup, or compare the stores with one, with `ringbolt utl diff`.",
                DISAGREE,
            ),
        };
    };
    let unknown = Vec::from_iter(trusted.iter().copied().filter(|it| it.last_entry.is_none()));
    if trusted.len() > 1 && !unknown.is_empty() {
        let next = match best.is_etcd {
            _ if unknown.iter().any(|it| it.damage().is_some()) => {
                "That is because of damage, so keep the directory: it may have writes that the \
                 others lack. To recover from the others, leave it out of --data-dir, and add its \
                 member to --gone."
            }
            Some(true) => {
                "etcd's API does not show it. Its log does at each start, as `lastindex` and \
                 `lastterm`. Compare the term first."
            }
            _ => "Stop them, and name their directories, or copies of these, with --data-dir.",
        };
        return refuse(format!("The last entry of {} is not known.", names(&unknown)))
            .next(next, RECOVER);
    }
    let forks = |it: &MemberFacts| {
        it.page().and_then(|page| page.count("ringbolt_forked_members")).unwrap_or(0)
    };
    let has_forked =
        |it: &&&MemberFacts| contradicts(it, best) || forks(it) > differing.len() as u64;
    if let Some(other) = trusted.iter().find(has_forked) {
        let sides =
            and(trusted.iter().map(|it| format!("{} has {}", roll.label(it), contents(it))));
        return refuse(format!(
            "The log of {} has forked from another one: {sides}.",
            roll.label(other)
        ))
        .next(
            "Stop them, compare them with `ringbolt utl diff`, and force the one that you want to \
             keep.",
            DISAGREE,
        );
    }
    name(roll, best, &trusted, &differing)
}

fn without_log(roll: &Roll<'_>, member: &MemberFacts) -> Diagnosis {
    let evidence = format!(
        "The log of {} cannot be read, but its pages may have writes that the others lack.",
        roll.label(member)
    );
    let next = "If the log's disk is not mounted, mount it. Otherwise stop all survivors, and give \
                all their directories to `ringbolt utl snapshot salvage`.";
    Critical.of("NoSurvivorIsChosen", evidence).next(next, SALVAGE)
}

fn name(
    roll: &Roll<'_>,
    best: &MemberFacts,
    trusted: &[&MemberFacts],
    differing: &[&MemberFacts],
) -> Diagnosis {
    let name = roll.label(best);
    let ends = trusted.iter().map(|member| match member.last_entry {
        Some(last) => {
            format!("{} ends with entry {} of term {}", roll.label(member), last.index, last.term)
        }
        None => format!("{} is the only one with data", roll.label(member)),
    });
    let mut evidence = format!("{name} has the newest log of the survivors: {}.", and(ends));
    if !differing.is_empty() {
        let names = and(differing.iter().map(|member| roll.label(member)));
        evidence += &format!(" The data of {names} is known to differ, and does not count.");
        if differing.iter().any(|it| it.last_entry > best.last_entry) {
            evidence += " The later writes in it will be lost.";
        }
    }
    for member in trusted.iter().filter(|it| it.is_lost || it.damage().is_some()) {
        let why = member.damage().unwrap_or("a part of its log is lost");
        evidence += &format!(" {} may have had later entries: {why}.", roll.label(member));
    }
    if best.has_store == Some(false) {
        let next = "Stop all survivors, and give all their directories to `ringbolt utl snapshot \
                    salvage`.";
        return Critical
            .of("NoSurvivorIsChosen", evidence + " But its store is damaged.")
            .next(next, SALVAGE);
    }
    if !roll.lists(best) {
        let next = format!(
            "Stop it, run `ringbolt utl snapshot save saved.db --data-dir {}`, and restore that \
             snapshot.",
            data_dir(best)
        );
        return Critical
            .of("NoSurvivorIsChosen", evidence + " But it was removed, so it cannot be forced.")
            .next(next, RESTORE);
    }
    let next = format!("Stop all survivors. Then start {name} once with --force-new-cluster.");
    let named = Critical.of("RecoverFromSurvivor", evidence).next(next, RECOVER);
    Diagnosis { survivor: Some(roll.name(best)), ..named }
}

/// Whether a quorum, an alarm or an earlier recovery has decided against a member's data.
fn differs(roll: &Roll<'_>, member: &MemberFacts) -> bool {
    let alarms = roll.examination.alarms();
    let is_named = |id| alarms.contains(&RaisedAlarm { is_corrupt: true, member: id });
    let last_forced_ms = roll.examination.members.iter().filter_map(MemberFacts::forced_ms).max();
    let is_left_over = member.forced_ms().is_some_and(|ms| Some(ms) < last_forced_ms);
    member.differs || is_named(member.id) || is_named(0) || is_left_over
}

/// Whether a member has committed an entry that the newest log lacks.
fn contradicts(member: &MemberFacts, newest: &MemberFacts) -> bool {
    let committed =
        member.committed.iter().map(|point| point.index.0).chain(member.applied_index).max();
    let is_ahead = committed.zip(newest.last_entry).is_some_and(|(index, last)| index > last.index);
    let mut pairs =
        member.committed.iter().flat_map(|a| newest.committed.iter().map(move |b| (*a, *b)));
    // Terms never fall along a log.
    is_ahead
        || pairs.any(|(a, b)| {
            a.differs_from(b)
                || a.index <= b.index && a.term > b.term
                || b.index <= a.index && b.term > a.term
        })
}
