//! The rules about members that are missing, and about a cluster that does not serve.

use super::diagnosis::Urgency::{Critical, Note, Warning};
use super::diagnosis::{
    ADD, ADDRESS, Diagnosis, HISTORIES, LATE_START, MACHINE_LOST, MOVE_ASIDE, RECOVER, RESTORE,
    SALVAGE, SOURCES, TAKE_OVER, and,
};
use super::facts::{DirectoryFacts, DirectoryState, MemberFacts, Presence};
use super::roll::{Roll, Seat, contents, data_dir, set_aside};
use super::survivor;
use crate::base::shell::shell_word;

const FAILS: &str = "docs/clusters.md#when-a-member-fails";
/// Entries by which a member may trail. The members are not asked at the same instant.
const LAG_ENTRIES_MAX: u64 = 10_000;

pub(super) fn diagnose(roll: &Roll<'_>) -> Vec<Diagnosis> {
    let examination = roll.examination;
    let mut found: Vec<Diagnosis> = examination.directories.iter().map(of_directory).collect();
    if examination.members.is_empty() {
        let is_explained = found.iter().any(|it| it.urgency != Note);
        let has_asked = examination.unanswered.iter().any(|it| it.is_given);
        found.extend((has_asked || !is_explained).then(|| no_answer(roll)));
        return found;
    }
    if let Some(whole) = takeover(roll).or_else(|| two_histories(roll)) {
        found.insert(0, whole);
        return found;
    }
    found.extend(roll.unknown_gone().map(|word| {
        let members = and(roll.seats.iter().map(|seat| &seat.name));
        let evidence = format!("--gone names {word}, and the members are {members}.");
        Critical.of("UnknownMember", evidence).next("Correct --gone.", RECOVER)
    }));
    if let Some(damage) = all_damaged(roll) {
        found.push(damage);
    } else if roll.has_quorum {
        found.extend(roll.seats.iter().filter_map(|seat| beside_quorum(roll, seat)));
    } else {
        found.extend(blindness(roll).map_or_else(|| without_quorum(roll), |it| vec![it]));
    }
    found.extend(examination.members.iter().filter_map(|member| unlisted(roll, member)));
    found
}

fn of_directory(directory: &DirectoryFacts) -> Diagnosis {
    let (path, word) = (&directory.path, shell_word(&directory.path));
    match &directory.state {
        DirectoryState::Etcd => {
            Note.of("DirectoryOfEtcd", format!("{path} has the data of an etcd.")).next(
                format!("Before a move, run `ringbolt utl move --check --data-dir {word}`."),
                TAKE_OVER,
            )
        }
        DirectoryState::Moving => Warning
            .of("MoveHasBegun", format!("A move has begun in {path}. etcd can still start there."))
            .next(
                format!(
                    "`ringbolt utl move --data-dir {word}` shows a live move, and with --cancel it \
                     ends one that has stopped."
                ),
                TAKE_OVER,
            ),
        DirectoryState::Fenced => Critical
            .of(
                "TakeoverIsUnfinished",
                format!("etcd is fenced in {path}, and the takeover was interrupted."),
            )
            .next(
                "Start Ringbolt there, which finishes it. Delete nothing, and do not start etcd.",
                TAKE_OVER,
            ),
        DirectoryState::Refused(why) | DirectoryState::Damaged(why) => {
            Critical.of("DirectoryIsRefused", format!("{why}.")).next(
                "Do what that says. If a right is missing, run this command as root.",
                MOVE_ASIDE,
            )
        }
        _ => Warning.of("DirectoryIsEmpty", format!("{path} has no data of a member.")).next(
            "Check that the path is right, and that its disk is mounted. If the disk is new, start \
             the member with its usual flags.",
            MOVE_ASIDE,
        ),
    }
}

fn no_answer(roll: &Roll<'_>) -> Diagnosis {
    let given = roll.examination.unanswered.iter().filter(|it| it.is_given);
    let failures: Vec<String> = given.map(|it| format!(" {}: {}.", it.url, it.why)).collect();
    let next = "Check --endpoints, --cacert, --cert, --key and --user. A member that has started \
                without a quorum answers no client: run this command on its machine with \
                --data-dir, or add its --listen-metrics-urls to --endpoints.";
    let evidence = format!("No member has answered.{}", failures.concat());
    Critical.of("NoAnswer", evidence).next(next, SOURCES)
}

fn takeover(roll: &Roll<'_>) -> Option<Diagnosis> {
    let waiting = roll.examination.members.iter().filter(|it| it.presence == Presence::TakingOver);
    let names = and(waiting.map(|member| roll.name(member)));
    let evidence = format!("A takeover from etcd is under way on {names}.");
    let next = "Start all voters with --take-over, and wait. The log names those that are missing. \
                If they are gone for good, start the others with --take-over=majority.";
    (!names.is_empty()).then(|| Critical.of("TakeoverWaits", evidence).next(next, TAKE_OVER))
}

/// Members of different origins, or the two sides of a forced start. The old side is a mere
/// leftover only if the new one serves, and the old one is neither further nor a quorum.
fn two_histories(roll: &Roll<'_>) -> Option<Diagnosis> {
    let has_history = |it: &&MemberFacts| it.has_data() || it.is_led();
    let members: Vec<&MemberFacts> = roll.examination.members.iter().filter(has_history).collect();
    let leads = |it: &MemberFacts| it.is_leader == Some(true) && it.is_led();
    let could_lead = |side: &MemberFacts| {
        let voters = || side.listed.iter().filter(|it| !it.is_learner);
        let is_there =
            |id| members.iter().any(|it| it.id == id && it.forced_ms() == side.forced_ms());
        2 * voters().filter(|voter| is_there(voter.id)).count() > voters().count()
    };
    let is_ahead =
        |a: &MemberFacts, b: &MemberFacts| a.revision.zip(b.revision).is_some_and(|(a, b)| a > b);
    let are_apart = |a: &MemberFacts, b: &MemberFacts| {
        a.is_foreign_to(b)
            || leads(a) && leads(b) && !a.listed.is_empty() && !a.lists(b)
            || a.has_left(b) && (b.is_led() || !a.is_led() || is_ahead(b, a) || could_lead(b))
    };
    let mut pairs = members.iter().flat_map(|a| members.iter().map(move |b| (*a, *b)));
    let (a, b) = pairs.find(|(a, b)| are_apart(a, b))?;
    let (one, other) = (roll.label(a), roll.label(b));
    let mut evidence = format!(
        "{one} and {other} belong to different histories. The first has {}, and the second has {}.",
        contents(a),
        contents(b)
    );
    let mut next = "If a disk is not mounted, mount it. Otherwise decide which history to keep, \
                    and stop the members of the other."
        .to_owned();
    if a.has_left(b) {
        evidence += " The first has gone on from a forced start without the second.";
        next = format!(
            "Do not run both: {one} stops the other members. Decide which history to keep. For the \
             first, stop the second, and leave it out of this command. For the second, stop the \
             first and all members that have joined it, run {} and the same for those, and run \
             this command again.",
            set_aside(a)
        );
    }
    Some(Critical.of("TwoHistories", evidence).next(next, HISTORIES))
}

/// A member runs and cannot be asked, so it may have a leader.
fn blindness(roll: &Roll<'_>) -> Option<Diagnosis> {
    let has_told = |it: &MemberFacts| it.has_leader.is_some();
    let seat = roll.seats.iter().find(|seat| {
        !seat.seen.is_some_and(has_told)
            && (seat.runs() || roll.failures_of(seat).any(|it| it.is_tls_refused))
    })?;
    let evidence = format!(
        "It is not known whether there is a leader. {} runs, but cannot be asked: {}.",
        seat.name,
        roll.silence_of(seat)
    );
    let next = "Check --cacert, --cert and --key, and --peer-cacert, --peer-cert and --peer-key. \
                Or stop what runs there, and name the member's directory with --data-dir.";
    Some(Critical.of("MemberCannotBeAsked", evidence).next(next, SOURCES))
}

fn all_damaged(roll: &Roll<'_>) -> Option<Diagnosis> {
    let lacks_store = |it: &MemberFacts| it.has_store == Some(false) && !it.is_refused();
    let is_hopeless = roll.seats.iter().all(|seat| seat.seen.map_or(seat.is_gone, lacks_store));
    let damaged: Vec<&MemberFacts> =
        roll.seats.iter().filter_map(|it| it.seen).filter(|it| it.has_data()).collect();
    (is_hopeless && !damaged.is_empty()).then(|| {
        let evidence = format!(
            "No member has an intact store. Damaged: {}.",
            and(damaged.iter().map(|it| roll.name(it)))
        );
        let next = "Restore a recent backup. Without one, stop all members, and save what can be \
                    read with `ringbolt utl snapshot salvage`.";
        Critical.of("AllStoresAreDamaged", evidence).next(next, SALVAGE)
    })
}

/// What is wrong with one member of a cluster that has a quorum.
fn beside_quorum<'a>(roll: &Roll<'a>, seat: &Seat<'a>) -> Option<Diagnosis> {
    let (name, id) = (&seat.name, seat.listed.id);
    let Some(member) = seat.seen.filter(|_| seat.runs()) else { return Some(absent(roll, seat)) };
    let newest = roll.examination.members.iter().filter_map(|it| it.applied_index).max();
    let lag = newest.zip(member.applied_index).map_or(0, |(newest, own)| newest - own);
    let is_lagging = member.page().is_some_and(|page| page.is_on("ringbolt_lagging"));
    Some(if seat.is_gone {
        Warning
            .of("UnknownMember", format!("--gone names {name}, which runs."))
            .next("Correct --gone.", RECOVER)
    } else if member.has_store == Some(false) {
        Warning
            .of("RingboltCopiesAStore", format!("{name} has no whole store, so it copies one."))
            .next("Wait. Its log shows the progress.", "docs/clusters.md#by-copying-a-store")
    } else if !member.is_led() {
        Warning
            .of(
                "MemberHasNoLeader",
                format!("{name} runs, but does not follow the leader of the others."),
            )
            .next(
                "If it has just started, wait. Otherwise read its log, and check the network \
                 between the peer URLs.",
                FAILS,
            )
    } else if is_lagging || lag > LAG_ENTRIES_MAX {
        Warning.of("MemberLags", format!("{name} is {lag} entries behind.")).next(
            "If that does not fall, check its disk and its processor.",
            "docs/clusters.md#catching-up",
        )
    } else if seat.listed.is_learner {
        Note.of("MemberIsALearner", format!("{name} is a learner, and does not vote."))
            .next(format!("To make it a voter, run `etcdctl member promote {id:x}`."), ADD)
    } else if member.reads == Some(false) {
        Critical
            .of(
                "MemberDoesNotRead",
                format!("{name} has a leader, but has not answered a linearizable read."),
            )
            .next(
                "Run this command again. If it stays, look for slow calls with `ringbolt ctl \
                 slow`.",
                "docs/slow-or-full.md#which-calls-are-slow",
            )
    } else {
        return None;
    })
}

/// A member that does not run, or not where it is listed.
fn absent<'a>(roll: &Roll<'a>, seat: &Seat<'a>) -> Diagnosis {
    let (name, id) = (&seat.name, seat.listed.id);
    let remove = format!("`etcdctl member remove {id:x}`");
    let pages = || roll.examination.members.iter().filter_map(MemberFacts::page);
    let mut active = pages().flat_map(|page| page.raised("etcd_network_active_peers"));
    if active.any(|peer| peer.id("Remote") == Some(id)) {
        let evidence = format!(
            "{name} is connected to the others, but was not examined: {}.",
            roll.silence_of(seat)
        );
        let next = "Add an address of it to --endpoints, or run this command on its machine. If it \
                    has moved, update its URLs.";
        let has_moved = pages().any(|page| page.is_on("ringbolt_unverified_members"));
        return Warning
            .of("MemberIsNotExamined", evidence)
            .next(next, if has_moved { ADDRESS } else { SOURCES });
    }
    if let Some((member, why)) = seat.seen.and_then(|it| Some((it, it.damage()?))) {
        let next = format!(
            "Start it, and it repairs itself. If it refuses, run {} first.",
            set_aside(member)
        );
        return Warning
            .of("StoreIsDamaged", format!("{name} is stopped: {why}."))
            .next(next, MOVE_ASIDE);
    }
    if seat.is_gone {
        let evidence = format!("{name} is gone for good, and the others have a quorum without it.");
        return Warning
            .of("MemberIsGone", evidence)
            .next(format!("Run {remove}, and add a new member."), MACHINE_LOST);
    }
    if seat.is_unstarted() {
        let evidence = format!(
            "{name} was added at {}, and has not started.",
            seat.listed.peer_urls.join(",")
        );
        return Warning
            .of("MemberHasNotStarted", evidence)
            .next(format!("Start it, or run {remove}."), ADD);
    }
    let next =
        format!("Start it. If its machine is gone for good, run {remove}, and add a new member.");
    Warning
        .of("MemberIsDown", format!("{name} {}.", why_missing(roll, seat)))
        .next(next, MACHINE_LOST)
}

fn why_missing<'a>(roll: &Roll<'a>, seat: &Seat<'a>) -> String {
    match seat.seen.map(|member| (member.state(), member.has_data())) {
        None => format!("does not answer ({})", roll.silence_of(seat)),
        Some((Some(DirectoryState::Refused(why)), _)) => format!("cannot start ({why})"),
        Some((Some(DirectoryState::Damaged(_)), _)) => "is stopped, and damaged".to_owned(),
        Some(_) if seat.has_its_log() => "is stopped".to_owned(),
        Some((_, true)) => "has lost a part of its log".to_owned(),
        Some((_, false)) => "has no data".to_owned(),
    }
}

/// A member that was removed, or is left over from a forced start.
fn unlisted(roll: &Roll<'_>, member: &MemberFacts) -> Option<Diagnosis> {
    let has_gone_on =
        |it: &&MemberFacts| it.is_led() && !it.listed.is_empty() || it.has_left(member);
    let cluster =
        roll.examination.members.iter().find(has_gone_on).filter(|_| !roll.lists(member))?;
    let evidence = format!(
        "{} is no member any more: the cluster has gone on without it. It has {}, and may have \
         writes that the cluster lacks. {} has {}.",
        roll.label(member),
        contents(member),
        roll.name(cluster),
        contents(cluster)
    );
    let next = format!(
        "Do not force it while that cluster is in use. To list those writes, stop it, save a \
         snapshot of the cluster, and run `ringbolt utl diff etcd.db {}`. To use its machine \
         again, run {}, and then `etcdctl member add`.",
        data_dir(member),
        set_aside(member)
    );
    Some(Warning.of("MemberWasRemoved", evidence).next(next, MACHINE_LOST))
}

fn without_quorum(roll: &Roll<'_>) -> Vec<Diagnosis> {
    let names = |is_meant: &dyn Fn(&Seat<'_>) -> bool| {
        Vec::from_iter(
            roll.seats.iter().filter(|seat| is_meant(seat)).map(|seat| seat.name.clone()),
        )
    };
    if roll.seats.is_empty() {
        let next = "Bring the other members back. To see them here, add their addresses to \
                    --endpoints, or name a directory with --data-dir.";
        return vec![
            Critical
                .of("NoQuorum", "There is no leader, and no member has told who the members are.")
                .next(next, RECOVER),
        ];
    }
    let answering = names(&|seat| seat.is_gone && seat.is_accounted_for());
    if !answering.is_empty() {
        let evidence = format!(
            "There is no quorum. --gone names {}, whose data is still there.",
            and(answering)
        );
        let next = "Take that out of --gone. If its data is not wanted, stop it, and do not name \
                    its directory.";
        return vec![Critical.of("NoQuorum", evidence).next(next, RECOVER)];
    }
    let missing = names(&|seat| !seat.is_accounted_for() && !seat.is_gone);
    let may_vote = roll.voters().filter(|seat| seat.has_its_log()).count();
    if missing.is_empty() && may_vote < roll.quorum() {
        return late_start(roll).into_iter().chain([survivor::choose(roll)]).collect();
    }
    [bring_back(roll, &missing)].into_iter().chain(late_start(roll)).collect()
}

/// `missing` have not shown their logs, and are not declared gone.
fn bring_back(roll: &Roll<'_>, missing: &[String]) -> Diagnosis {
    let absent = roll.seats.iter().filter(|seat| !(seat.runs() && seat.has_its_log()));
    let reasons: Vec<String> =
        absent.map(|seat| format!(" {} {}.", seat.name, why_missing(roll, seat))).collect();
    let running = roll.voters().filter(|seat| seat.runs() && seat.has_its_log()).count();
    let evidence = format!(
        "There is no leader. Of {} voters, {} are needed, and {running} can vote.{}",
        roll.voters().count(),
        roll.quorum(),
        reasons.concat()
    );
    let stopped = roll.seats.iter().filter(|seat| seat.has_its_log() && !seat.runs());
    let stopped = and(stopped.filter_map(|seat| Some(roll.label(seat.seen?))));
    let is_restored =
        |seat: &Seat<'_>| seat.seen.and_then(MemberFacts::state) == Some(&DirectoryState::Restored);
    let (next, see) = if roll.seats.iter().any(is_restored) {
        (
            "A restore is under way. Restore the same snapshot on all members, and start them."
                .to_owned(),
            RESTORE,
        )
    } else if running >= roll.quorum() {
        (
            "Enough members run. If they have just started, wait. Otherwise check the network and \
             the certificates between their peer URLs, and read their logs."
                .to_owned(),
            FAILS,
        )
    } else if roll.voters().filter(|seat| seat.has_its_log()).count() >= roll.quorum() {
        (format!("Start {stopped}. Nothing has to be recovered."), FAILS)
    } else {
        let gone =
            roll.examination.gone.iter().filter(|word| roll.unknown_gone().all(|it| it != *word));
        let words = Vec::from_iter(gone.chain(missing).cloned()).join(",");
        let next = format!(
            "Bring back {}: a partition, or a disk that is not mounted, looks the same as a loss. \
             Name each directory that is left with --data-dir, or a copy of it, even if it lacks \
             its log. Only if all of them are gone for good, run this command again with --gone={}",
            and(missing),
            shell_word(&words)
        );
        (next, RECOVER)
    };
    Critical.of("NoQuorum", evidence).next(next, see)
}

/// A member without data, whose vote would make a quorum.
fn late_start(roll: &Roll<'_>) -> Option<Diagnosis> {
    let voting = roll.voters().filter(|seat| seat.runs() && seat.has_its_log()).count();
    let is_blank = |it: &MemberFacts| it.is_lost && !it.has_data();
    // A member that has run has told its client URLs.
    let is_late = |seat: &&Seat<'_>| {
        seat.runs() && seat.seen.is_some_and(is_blank) && seat.listed.client_urls.is_empty()
    };
    let name = &roll.voters().find(is_late).filter(|_| voting + 1 == roll.quorum())?.name;
    let evidence = format!(
        "{name} has no data, and does not vote. No other member has recorded that it has run."
    );
    let next = format!(
        "If the missing members cannot return, and {name} had never run before, restart it once \
         with --first-start. That needs no recovery."
    );
    Some(Critical.of("MemberStartsLate", evidence).next(next, LATE_START))
}
