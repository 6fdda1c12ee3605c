//! The rules about what will hurt later: certificates, disks, releases and packages. They also say
//! what the doctor could not look at.

use std::collections::BTreeMap;

use super::alerts::age;
use super::diagnosis::Urgency::{Critical, Note, Warning};
use super::diagnosis::{Diagnosis, FORMAT, MOVE_BACK, SOURCES, UPGRADE, and};
use super::facts::{CertificateExpiry, MemberFacts, Presence, Unanswered};
use super::metrics::Scrapes;
use super::roll::Roll;
use crate::base::format::StorageFormat;
use crate::console::units;

const DAY_S: u64 = 86_400;
/// A sync of the log that takes longer is slow. This is a bound of the histogram.
const SLOW_SYNC_S: f64 = 0.128;
/// Below this, a member refuses to save a snapshot.
const FREE_BYTES_MIN: u64 = 128 << 20;

pub(super) fn diagnose(roll: &Roll<'_>) -> Vec<Diagnosis> {
    let examination = roll.examination;
    let mut found = Vec::from_iter(
        examination.certificates.iter().filter_map(|it| expiry(it, examination.now_s)),
    );
    let own = examination.members.iter().filter_map(|member| member.directory.as_ref());
    for directory in own.chain(&examination.directories) {
        if let Some((evidence, remedy)) =
            directory.purge_warning.as_ref().and_then(|it| it.split_once("; to "))
        {
            let evidence = format!("The data in {} is at risk: {evidence}.", directory.path);
            found.push(
                Warning
                    .of("PurgeDeletesTheStore", evidence)
                    .next(format!("To {remedy}."), "docs/migrate.md#clean-up"),
            );
        }
        if let Some(bytes) = directory.free_bytes.filter(|bytes| *bytes < FREE_BYTES_MIN) {
            let evidence = format!(
                "The disk of {} has only {} free.",
                directory.path,
                units::bytes(bytes as f64)
            );
            found.push(Warning.of("DiskIsNearlyFull", evidence).next(
                "Free some space there, or enlarge the disk.",
                "docs/operations.md#a-full-disk",
            ));
        }
    }
    for member in &examination.members {
        let name = roll.name(member);
        found.extend(member.metrics.as_ref().and_then(|scrapes| slow_disk(scrapes, &name)));
        found.extend(unseen(roll, member, &name));
    }
    found.extend(unexamined(roll));
    found.extend(releases(roll).or_else(|| format(roll)));
    found
}

fn expiry(certificate: &CertificateExpiry, now_s: u64) -> Option<Diagnosis> {
    let CertificateExpiry { what, at_s } = certificate;
    let (left_s, date) = (at_s.saturating_sub(now_s), units::date(at_s.saturating_mul(1_000)));
    let evidence = match left_s {
        0 => format!("{what} has expired, on {date}."),
        _ => format!("{what} expires in {}, on {date}.", age(left_s as f64)),
    };
    let urgency = if left_s < 3 * DAY_S { Critical } else { Warning };
    let next = "Renew it. With kubeadm, run `kubeadm certs renew all` on that node.";
    (left_s < 30 * DAY_S).then(|| {
        urgency.of("CertificateExpires", evidence).next(next, "docs/tls.md#renewal-and-revocation")
    })
}

/// Syncs are slow right now, or more than one in a hundred has been.
fn slow_disk(scrapes: &Scrapes, name: &str) -> Option<Diagnosis> {
    let metric = |part: &str| format!("etcd_disk_wal_fsync_duration_seconds_{part}");
    let increase = |part| scrapes.increases(&metric(part)).map(|it| it.1).sum::<f64>();
    let (recent, all) = (increase("count"), scrapes.now.value(&metric("count"))?);
    let buckets = metric("bucket");
    let is_bound = |le: &str| le.parse().is_ok_and(|le: f64| (le - SLOW_SYNC_S).abs() < 1e-6);
    let (_, quick) =
        scrapes.now.series(&buckets).find(|(labels, _)| labels.get("le").is_some_and(is_bound))?;
    let evidence = if recent >= 2.0 && increase("sum") / recent > SLOW_SYNC_S {
        format!(
            "A sync of the log of {name} takes {} right now.",
            units::time(increase("sum") / recent * 1e9)
        )
    } else if all - quick >= 10.0 && (all - quick) / all > 0.01 {
        format!("Of {all} syncs of the log of {name}, {} have taken more than 128 ms.", all - quick)
    } else {
        return None;
    };
    let next = "Look for other work on that disk, or give the log a faster one with --wal-dir.";
    Some(
        Warning
            .of("DiskIsSlow", evidence)
            .next(next, "docs/operations.md#a-separate-disk-for-the-wal"),
    )
}

/// Without its metrics, a member cannot be called well.
fn unseen(roll: &Roll<'_>, member: &MemberFacts, name: &str) -> Option<Diagnosis> {
    if member.metrics.is_none() && member.is_led() {
        let mut failures = roll
            .seats
            .iter()
            .filter(|seat| seat.listed.id == member.id && member.presence != Presence::Serving);
        let why =
            failures.next().map(|seat| format!(": {}", roll.silence_of(seat))).unwrap_or_default();
        let urgency = if member.is_etcd == Some(true) { Note } else { Warning };
        let next = "Add its --listen-metrics-urls or --listen-client-http-urls to --endpoints.";
        return Some(
            urgency
                .of("MetricsAreNotRead", format!("The metrics of {name} were not read{why}."))
                .next(next, SOURCES),
        );
    }
    let evidence = format!(
        "{name} was examined without the API: {}.",
        member.refusal.as_ref().filter(|_| !member.has_api)?
    );
    Some(Note.of("ApiIsNotUsed", evidence).next(
        "A login needs --user and a quorum. It only adds the names and URLs of the members.",
        SOURCES,
    ))
}

/// Addresses that have not answered, although no listed member is missing there.
fn unexamined(roll: &Roll<'_>) -> Vec<Diagnosis> {
    let listed = || roll.seats.iter().map(|seat| seat.listed);
    let silent = || roll.examination.unanswered.iter().filter(|_| roll.has_quorum);
    let is_stray = |it: &&Unanswered| {
        it.is_given
            && listed().all(|member| !member.client_urls.iter().any(|url| url.ends_with(&it.url)))
    };
    let mut found = Vec::from_iter(silent().filter(is_stray).map(|it| {
        let evidence =
            format!("No member answers at {}, which --endpoints names: {}.", it.url, it.why);
        let next = "If a member has run there, the cluster may have been forced without it: name \
                    its directory with --data-dir. Otherwise correct --endpoints.";
        Warning.of("EndpointIsSilent", evidence).next(next, SOURCES)
    }));
    if let Some(it) = silent()
        .find(|it| it.is_tls_refused && listed().any(|member| member.peer_urls.contains(&it.url)))
    {
        let evidence = format!("The CA of the peer ports was not examined: {}.", it.why);
        found.push(
            Note.of("PeerCaIsNotExamined", evidence)
                .next("Add --peer-cacert, --peer-cert and --peer-key.", SOURCES),
        );
    }
    found
}

/// The release of a member that runs, such as "Ringbolt 0.2.0".
pub(super) fn release(member: &MemberFacts) -> Option<String> {
    let server = if member.is_etcd? { "etcd" } else { "Ringbolt" };
    Some(format!("{server} {}", member.version.as_ref()?))
}

fn releases(roll: &Roll<'_>) -> Option<Diagnosis> {
    let members =
        Vec::from_iter(roll.examination.members.iter().filter_map(|it| Some((it, release(it)?))));
    let has_commits = members.iter().all(|(member, _)| member.commit.is_some());
    let has = |is_etcd| members.iter().any(|(member, _)| member.is_etcd == Some(is_etcd));
    let (next, see) = if has(true) && has(false) {
        let next = "etcd and Ringbolt never form one cluster. During a switch, wait. During a move \
                    back, stop Ringbolt, repeat that member's restore, and start etcd there.";
        (next, MOVE_BACK)
    } else {
        ("Finish the upgrade, one member at a time.", UPGRADE)
    };
    let mut groups = BTreeMap::<String, Vec<String>>::new();
    for (member, release) in members {
        let commit = member.commit.as_ref().filter(|_| has_commits).map(|it| format!(" ({it})"));
        groups.entry(release + &commit.unwrap_or_default()).or_default().push(roll.name(member));
    }
    let runs = groups.iter().map(|(release, names)| format!("{release} on {}", and(names)));
    let evidence =
        format!("The members run different releases: {}.", Vec::from_iter(runs).join("; "));
    (groups.len() > 1).then(|| Warning.of("ReleasesAreMixed", evidence).next(next, see))
}

fn format(roll: &Roll<'_>) -> Option<Diagnosis> {
    let led = roll.examination.members.iter().filter(|member| member.is_led());
    let format = led.filter_map(|member| member.page()?.count("ringbolt_storage_format")).max()?;
    let newest = StorageFormat::NEWEST as u64;
    let evidence = format!("The cluster has storage format {format}, and the newest is {newest}.");
    let next =
        "Once you will not go back to an earlier release, run `ringbolt ctl storage upgrade`.";
    (format < newest).then(|| Note.of("FormatIsOld", evidence).next(next, FORMAT))
}
