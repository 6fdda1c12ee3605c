//! The rules about alarms, and those that docs/deploy/alerts.yaml has for Prometheus. The doctor
//! has no past, so it does not wait before it speaks.

use super::diagnosis::Urgency::{Critical, Note, Warning};
use super::diagnosis::{
    ADDRESS, CORRUPT, DISAGREE, Diagnosis, MOVE_BACK, RECOVER, RESTORE, Urgency, and,
};
use super::facts::{Examination, MemberFacts, RaisedAlarm};
use super::metrics::{MetricsPage, Scrapes};
use super::roll::{Roll, Seat, set_aside};
use crate::base::effect::MOVE_BACK_ALARM;
use crate::console::units;

const FULL: &str = "docs/slow-or-full.md#what-fills-it";
const LOAD: &str = "docs/slow-or-full.md#who-loads-it";
pub(super) const HOUR_S: f64 = 3_600.0;

/// An alert whose metric is above 0 while it holds.
struct GaugeRule {
    name: &'static str,
    urgency: Urgency,
    metrics: &'static [&'static str],
    /// It follows the member's name.
    evidence: &'static str,
    next: &'static str,
    see: &'static str,
}

const GAUGE_RULES: [GaugeRule; 6] = [
    GaugeRule {
        name: "RingboltMembersDisagree",
        urgency: Critical,
        metrics: &["ringbolt_forked_members", "ringbolt_audit_differs", "ringbolt_suspect"],
        evidence: "has found that members have different data",
        next: "Its log says who differs. A member that a quorum contradicts rejoins by itself.",
        see: DISAGREE,
    },
    GaugeRule {
        name: "RingboltMemberIsUnverified",
        urgency: Critical,
        metrics: &["ringbolt_unverified_members"],
        evidence: "does not count a member that does not answer at its peer URL",
        next: "If that member has moved, run `etcdctl member update`. If it is a clone, stop it.",
        see: ADDRESS,
    },
    GaugeRule {
        name: "DiskIsFull",
        urgency: Critical,
        metrics: &["ringbolt_disk_full"],
        evidence: "finds no space on its disk",
        next: "Free some space there, or enlarge the disk.",
        see: "docs/operations.md#a-full-disk",
    },
    GaugeRule {
        name: "RingboltCopiesAStore",
        urgency: Warning,
        metrics: &["etcd_server_snapshot_apply_in_progress_total"],
        evidence: "copies the store of another member, and serves no client meanwhile",
        next: "Wait. Its log shows the progress.",
        see: "docs/clusters.md#by-copying-a-store",
    },
    GaugeRule {
        name: "RingboltRepairedItself",
        urgency: Warning,
        metrics: &["ringbolt_recent_repairs"],
        evidence: "has replaced a damaged store within the last day",
        next: "Its log names the damage. Check its disk and its memory.",
        see: "docs/clusters.md#disks-and-data",
    },
    GaugeRule {
        name: "RingboltDataIsSetAside",
        urgency: Warning,
        metrics: &["ringbolt_set_aside_folders"],
        evidence: "has set data aside, which may have writes that the cluster lacks",
        next: "Run this command on its machine, which shows how to compare and remove that data.",
        see: "docs/divergence.md#data-that-is-set-aside",
    },
];

pub(super) fn diagnose(roll: &Roll<'_>) -> Vec<Diagnosis> {
    let examination = roll.examination;
    let corrupt = examination.alarms().into_iter().filter(|alarm| alarm.is_corrupt);
    let mut found = Vec::from_iter(corrupt.map(|alarm| corrupt_alarm(roll, alarm.member)));
    found.extend(no_space(examination).into_iter().chain(etcds_differ(examination)));
    for member in &examination.members {
        let name = examination.name_of(member.id);
        found.extend(of_state(member, &name));
        if let Some(scrapes) = &member.metrics {
            found.extend(of_gauges(member, &scrapes.now, &name));
            found.extend(of_past(&scrapes.now, &name, examination.now_s as f64));
            found.extend(of_refusals(scrapes, &name));
        }
    }
    found
}

fn corrupt_alarm(roll: &Roll<'_>, id: u64) -> Diagnosis {
    if id == MOVE_BACK_ALARM.0.0 {
        let next = "Follow the steps that it has printed. To stay with Ringbolt, run `ringbolt ctl \
                    move-back --cancel`.";
        return Critical
            .of("MoveBackHasStoppedWrites", "A move back to etcd has stopped all writes.")
            .next(next, MOVE_BACK);
    }
    if id == 0 {
        let evidence = "The alarm CORRUPT stops all writes, and no majority has the same data.";
        return Critical.of("AlarmCorrupt", evidence).next("Restore a backup.", RESTORE);
    }
    let (name, alarms) = (roll.examination.name_of(id), roll.examination.alarms());
    let found = Critical
        .of("AlarmCorrupt", format!("The alarm CORRUPT names {name}, and stops all writes."));
    if roll.seats.is_empty() {
        return found.next("Keep its data until this command can show the other members.", CORRUPT);
    }
    let Some(seat) = roll.seats.iter().find(|seat| seat.listed.id == id) else {
        return found.next("It is no member any more, so run `etcdctl alarm disarm`.", CORRUPT);
    };
    let is_trusted = |seat: &&Seat<'_>| {
        !seat.is_gone && !alarms.contains(&RaisedAlarm { is_corrupt: true, member: seat.listed.id })
    };
    let (ready, absent): (Vec<_>, Vec<_>) =
        roll.voters().filter(is_trusted).partition(|seat| seat.runs() && seat.has_its_log());
    let keep = "Keep its data for now, since the others are no quorum without it.";
    let last_entry = |seat: &Seat<'_>| seat.seen.and_then(|member| member.last_entry);
    let is_behind =
        |other: &&Seat<'_>| last_entry(other).is_some_and(|it| Some(it) < last_entry(seat));
    let late = and(absent
        .iter()
        .copied()
        .chain(ready.iter().copied().filter(is_behind))
        .map(|it| &it.name));
    if ready.len() >= roll.quorum() {
        let command = set_aside(&seat.seen.cloned().unwrap_or_default());
        let next = format!(
            "Unless you have replaced its data since, stop {name}, run {command} there, and start \
             it. Then run `etcdctl alarm disarm`."
        );
        found.next(next, CORRUPT)
    } else if ready.is_empty() && absent.is_empty() {
        found.next("No voter has better data. Restore a backup.", RESTORE)
    } else if seat.is_gone {
        found.next("Keep its data until the cluster has a quorum without it.", RECOVER)
    } else if !late.is_empty() {
        let next = format!(
            "{keep} Bring back {late} while {name} runs, since it may have writes that no other \
             has. Then run this command again."
        );
        found.next(next, CORRUPT)
    } else {
        let next = "Stop it. Then run this command again with it in --gone, and without its \
                    directory.";
        found.next(format!("{keep} {next}"), RECOVER)
    }
}

/// Members of etcd that rest at one entry with different revisions. Ringbolt finds that by itself.
fn etcds_differ(examination: &Examination) -> Option<Diagnosis> {
    let at_rest = |member: &MemberFacts| {
        let scrapes = member.metrics.as_ref().filter(|_| member.is_etcd == Some(true))?;
        let steady =
            |name| scrapes.now.count(name).filter(|now| scrapes.earlier.count(name) == Some(*now));
        let entry = (member.cluster_id?, steady("etcd_server_proposals_applied_total")?);
        Some((
            entry,
            steady("etcd_debugging_mvcc_current_revision")?,
            examination.name_of(member.id),
        ))
    };
    let mut resting = Vec::from_iter(examination.members.iter().filter_map(at_rest));
    resting.sort();
    resting.windows(2).find_map(|pair| match pair {
        [(entry, low, one), (same, high, other)] if entry == same && low != high => {
            let evidence = format!(
                "After entry {}, {one} has revision {low}, and {other} has {high}.",
                entry.1
            );
            let next = "Save a snapshot of each member, and compare them with `ringbolt utl diff`. \
                        Then restore all members from the right one.";
            Some(Critical.of("MembersOfEtcdDiffer", evidence).next(next, RESTORE))
        }
        _ => None,
    })
}

fn no_space(examination: &Examination) -> Option<Diagnosis> {
    let full = examination.alarms().into_iter().filter(|alarm| !alarm.is_corrupt);
    let names = and(full.map(|alarm| examination.name_of(alarm.member)));
    let stays = |member: &MemberFacts| {
        member.is_etcd == Some(true)
            || member.page().is_some_and(|it| it.is_on("ringbolt_nospace_needs_disarm"))
    };
    let evidence = format!("The alarm NOSPACE names {names}, and stops most writes.");
    (!names.is_empty()).then(|| match examination.members.iter().any(stays) {
        true => {
            Critical.of("RingboltAlarmNeedsDisarm", evidence + " It does not end by itself.").next(
                "Make room on the disks and within the quota. Then run `etcdctl alarm disarm`.",
                "docs/operations.md#how-the-alarm-ends",
            )
        }
        false => Critical.of("RingboltStoreIsFull", evidence).next(
            "Run `ringbolt ctl du`, and stop the cause. Delete what is not needed, and compact. \
             The alarm ends by itself when there has been room for a while.",
            FULL,
        ),
    })
}

/// What any source can show of a member.
fn of_state(member: &MemberFacts, name: &str) -> Vec<Diagnosis> {
    let mut found = Vec::new();
    if member.is_lost {
        let evidence =
            format!("{name} may have forgotten what it acknowledged, so it has no full vote.");
        let next = "It gets its vote back by itself, once a quorum of the other members runs.";
        found.push(
            Warning
                .of("RingboltMemberIsLost", evidence)
                .next(next, "docs/clusters.md#lost-members"),
        );
    }
    if member.differs {
        let evidence = format!("The data of {name} differs from that of other members.");
        found.push(
            Critical
                .of("RingboltMembersDisagree", evidence)
                .next("Read its log. Do not force it.", DISAGREE),
        );
    }
    for remedy in member.directory.iter().flat_map(|directory| &directory.set_aside) {
        let evidence =
            format!("{name} has set data aside, which may have writes that the cluster lacks.");
        let see = "docs/divergence.md#data-that-is-set-aside";
        found.push(
            Warning.of("RingboltDataIsSetAside", evidence).next(format!("First {remedy}."), see),
        );
    }
    let Some((used, quota)) = member.bytes_in_use.zip(member.quota_bytes) else { return found };
    let reserve =
        member.page().and_then(|page| page.count("ringbolt_quota_reserve_bytes")).unwrap_or(0);
    let sizes = format!(
        "{name} uses {} of its quota of {}",
        units::bytes(used as f64),
        units::bytes(quota as f64)
    );
    let next = "Run `ringbolt ctl du`. Compact, delete objects, or raise --quota-backend-bytes.";
    if reserve > 0 && used > quota.saturating_add(reserve / 2) {
        let evidence =
            format!("{sizes}, and half of its reserve. At its end, nodes become NotReady.");
        found.push(
            Critical
                .of("RingboltReserveRunsOut", evidence)
                .next(next, "docs/operations.md#a-full-store"),
        );
    } else if used > quota / 5 * 4 {
        found.push(Warning.of("StoreIsNearlyFull", sizes + ".").next(next, FULL));
    }
    found
}

fn of_gauges(
    member: &MemberFacts,
    page: &MetricsPage,
    name: &str,
) -> impl Iterator<Item = Diagnosis> {
    let is_said = |rule: &GaugeRule| match rule.name {
        "RingboltMembersDisagree" => member.differs,
        "RingboltCopiesAStore" => member.has_store == Some(false),
        "RingboltDataIsSetAside" => member.directory.is_some(),
        _ => false,
    };
    GAUGE_RULES.iter().filter(move |rule| !is_said(rule)).filter_map(move |rule| {
        let metric = rule.metrics.iter().find(|metric| page.is_on(metric))?;
        let evidence = format!("{name} {} ({metric}).", rule.evidence);
        Some(rule.urgency.of(rule.name, evidence).next(rule.next, rule.see))
    })
}

/// A counter tells only that something has happened since the start. If that is more than an hour
/// ago, it may long be over.
fn of_past(page: &MetricsPage, name: &str, now_s: f64) -> Vec<Diagnosis> {
    let started_s = page.value("process_start_time_seconds").unwrap_or(now_s);
    let urgency = if now_s - started_s < HOUR_S { Warning } else { Note };
    let since = format!("since its start {} ago", age(now_s - started_s));
    let mut found = Vec::new();
    if let Some(count) = page.count("ringbolt_core_stalls_total").filter(|count| *count > 0) {
        let evidence =
            format!("A core of {name} has stood still while work waited, {count} times {since}.");
        let next = "Its log says whether the core slept, computed or waited for the disk.";
        found.push(
            urgency
                .of("RingboltCoreStoodStill", evidence)
                .next(next, "docs/operations.md#a-core-that-stands-still"),
        );
    }
    if let Some(count) = page.count("ringbolt_nospace_cleared_total").filter(|count| *count > 0) {
        let evidence = format!("{name} has cleared the alarm NOSPACE {count} times {since}.");
        found.push(
            urgency
                .of("RingboltStoreWasFull", evidence)
                .next("The cause may return. Run `ringbolt ctl top --by key`.", LOAD),
        );
    }
    let agreed_s =
        page.value("ringbolt_audit_last_agreed_timestamp_seconds").unwrap_or(0.0).max(started_s);
    if page.is_on("ringbolt_audit_enabled") && now_s - agreed_s > 2.0 * HOUR_S {
        let evidence = format!(
            "{name} has not agreed with a quorum in a whole audit for {}.",
            age(now_s - agreed_s)
        );
        let next = "Check that a quorum runs, and that no member has --audit-interval=0.";
        found.push(
            Warning
                .of("RingboltAuditDoesNotFinish", evidence)
                .next(next, "docs/divergence.md#the-audit"),
        );
    }
    found
}

fn of_refusals(scrapes: &Scrapes, name: &str) -> Vec<Diagnosis> {
    let mut found = Vec::new();
    if scrapes
        .increases("ringbolt_queue_refusals_total")
        .any(|(it, _)| it.get("class") == Some("critical"))
    {
        let evidence = format!("{name} refuses leases right now, so nodes may become NotReady.");
        let next = "Run `ringbolt ctl top --by namespace --prefix /registry/leases/`.";
        found.push(Critical.of("RingboltRefusesLeases", evidence).next(next, LOAD));
    }
    let refused = scrapes.increases("ringbolt_resource_refusals_total");
    let resources = and(refused.filter_map(|(labels, _)| labels.get("resource")));
    if !resources.is_empty() {
        let evidence = format!("{name} refuses calls for {resources} right now.");
        found.push(
            Warning
                .of("RingboltRefusesCalls", evidence)
                .next("Run `ringbolt ctl top --by namespace --sort refused`.", LOAD),
        );
    }
    found
}

/// A time in its largest unit, such as "40 s", "12 min", "5 h" or "3 days".
pub(super) fn age(seconds: f64) -> String {
    match seconds.max(0.0) as u64 {
        s @ ..120 => format!("{s} s"),
        s @ 120..7_200 => format!("{} min", s / 60),
        s @ 7_200..172_800 => format!("{} h", s / 3_600),
        s => format!("{} days", s / 86_400),
    }
}
