//! The rules, on examinations that are made by hand or from a seed.

use std::collections::BTreeSet;

use super::diagnosis::{Diagnosis, RECOVER, Urgency};
use super::facts::*;
use super::metrics::{MetricsPage, Scrapes};
use super::{diagnose, show};
use crate::base::prng::Prng;
use crate::base::{RaftIndex, Term};
use crate::orderer::LogPoint;

const NOW_S: u64 = 1_000_000;

fn member(id: u64, of: u64) -> MemberFacts {
    let listed = |id| ListedMember {
        id,
        name: format!("m{id}"),
        is_learner: false,
        peer_urls: vec![format!("http://m{id}:2380")],
        client_urls: vec![format!("http://m{id}:2379")],
    };
    MemberFacts {
        id,
        presence: Presence::Serving,
        origin: Some(HistoryOrigin { history_id: 7, ..HistoryOrigin::default() }),
        is_etcd: Some(false),
        version: Some("1.0".to_owned()),
        has_leader: Some(true),
        is_leader: Some(id == 1),
        last_entry: Some(LastEntry { term: 2, index: 8 }),
        has_store: Some(true),
        listed: (1..=of).map(listed).collect(),
        metrics: Some(Scrapes::default()),
        ..MemberFacts::default()
    }
}

fn examined(members: Vec<MemberFacts>, gone: &str) -> Examination {
    let gone = gone.split_whitespace().map(str::to_owned).collect();
    Examination { now_s: NOW_S, members, gone, ..Examination::default() }
}

fn healthy() -> Examination {
    examined((1..=3).map(|id| member(id, 3)).collect(), "")
}

/// One of five members, without a leader.
fn survivor(id: u64, term: u64, index: u64) -> MemberFacts {
    let last_entry = Some(LastEntry { term, index });
    MemberFacts { has_leader: Some(false), is_leader: Some(false), last_entry, ..member(id, 5) }
}

fn names(examination: &Examination) -> Vec<&'static str> {
    diagnose(examination).iter().map(|found| found.name).collect()
}

fn chosen(found: &[Diagnosis]) -> Option<&str> {
    found.iter().find_map(|found| found.survivor.as_deref())
}

#[test]
fn a_healthy_cluster_has_no_finding() {
    let text = show::text(&healthy(), &diagnose(&healthy()));
    assert!(text.contains("m1      1   leader") && text.ends_with("\nAll is well.\n"), "{text}");
    assert!(names(&healthy()).is_empty());
}

#[test]
fn a_survivor_is_named_only_when_all_missing_members_are_declared_gone() {
    let survivors = || vec![survivor(1, 1, 34), survivor(2, 2, 8)];
    for (gone, advice) in
        [("", "--gone=m3,m4,m5"), ("m4 5", "--gone=m4,5,m3"), ("m1 m3 m4 m5", "Take that out")]
    {
        let found = diagnose(&examined(survivors(), gone));
        assert_eq!((found[0].name, found[0].see, chosen(&found)), ("NoQuorum", RECOVER, None));
        assert!(found[0].next.contains(advice), "{found:?}");
    }
    // The term counts before the index.
    assert_eq!(chosen(&diagnose(&examined(survivors(), "m3 m4 m5"))), Some("m2"));
}

#[test]
fn survivors_that_are_a_quorum_need_no_recovery() {
    let stopped = stopped(survivor(3, 2, 8), DirectoryState::Intact);
    let found = diagnose(&examined(vec![survivor(1, 2, 8), survivor(2, 2, 9), stopped], "m4 m5"));
    assert_eq!(
        (&found[0].next[..], chosen(&found)),
        ("Start m3 (in /d3). Nothing has to be recovered.", None)
    );
}

#[test]
fn the_newest_log_is_not_chosen_if_it_is_known_to_differ_or_cannot_be_forced() {
    type Change = fn(&mut MemberFacts, &mut MemberFacts);
    fn alarm(member: u64) -> RaisedAlarm {
        RaisedAlarm { is_corrupt: true, member }
    }
    fn point(index: u64, term: u64) -> Vec<LogPoint> {
        vec![LogPoint::unknown(RaftIndex(index), Term(term))]
    }
    let cases: [(Change, Option<&str>); 10] = [
        (|_, _| (), Some("m2")),
        (|_, newest| newest.differs = true, Some("m1")),
        (|other, _| other.alarms = [alarm(2)].into(), Some("m1")),
        (
            |other, _| other.origin = other.origin.map(|it| HistoryOrigin { forced_ms: 5, ..it }),
            Some("m1"),
        ),
        (|other, _| other.alarms = [alarm(0)].into(), None),
        (|other, newest| (other.committed, newest.committed) = (point(5, 1), point(5, 2)), None),
        (|other, _| other.applied_index = Some(9), None),
        (|_, newest| newest.has_store = Some(false), None),
        (|other, _| (other.last_entry, other.revision) = (None, Some(4)), None),
        (
            |other, _| other.origin = Some(HistoryOrigin { history_id: 8, ..Default::default() }),
            None,
        ),
    ];
    for (at, (change, expected)) in cases.into_iter().enumerate() {
        let (mut other, mut newest) = (survivor(1, 1, 34), survivor(2, 2, 8));
        change(&mut other, &mut newest);
        let found = diagnose(&examined(vec![other, newest], "m3 m4 m5"));
        assert_eq!(chosen(&found), expected, "case {at}: {found:#?}");
    }
}

#[test]
fn members_without_their_disks_have_to_be_declared_gone_too() {
    let blank =
        |id| MemberFacts { is_lost: true, listed: member(id, 3).listed, ..survivor(id, 0, 0) };
    let intact = MemberFacts { listed: member(1, 3).listed, ..survivor(1, 2, 8) };
    let members = vec![intact, blank(2), blank(3)];
    assert_eq!(chosen(&diagnose(&examined(members.clone(), "m2"))), None);
    assert_eq!(chosen(&diagnose(&examined(members, "m2 m3"))), Some("m1"));
}

#[test]
fn a_leftover_of_a_forced_start_is_told_not_to_force_itself() {
    let found = diagnose(&examined(vec![member(1, 1), survivor(2, 9, 99)], "m3 m4 m5"));
    let leftover = found.iter().find(|found| found.name == "MemberWasRemoved").expect("a finding");
    assert!(leftover.next.starts_with("Do not force it") && chosen(&found).is_none());
}

fn stopped(member: MemberFacts, state: DirectoryState) -> MemberFacts {
    let directory =
        Some(DirectoryFacts { path: format!("/d{}", member.id), state, ..Default::default() });
    MemberFacts {
        presence: Presence::Stopped,
        has_leader: None,
        metrics: None,
        directory,
        ..member
    }
}

#[test]
fn a_member_that_was_forced_beside_a_quorum_is_not_to_be_started() {
    let origin = Some(HistoryOrigin { history_id: 7, snapshot_id: 0, forced_ms: 5 });
    let forced = MemberFacts { origin, listed: member(2, 2).listed.split_off(1), ..member(2, 3) };
    let others = [member(1, 3), member(3, 3)];
    let directories = others.clone().map(|it| stopped(it, DirectoryState::Intact));
    assert_eq!(
        names(&examined([&[forced.clone()][..], &directories].concat(), "")),
        ["TwoHistories"]
    );
    let forced = stopped(forced, DirectoryState::Intact);
    for others in [others, directories] {
        let found = diagnose(&examined([&[forced.clone()][..], &others].concat(), ""));
        assert!(found[0].next.starts_with("Do not run both: m2 (in /d2)"), "{found:?}");
    }
}

#[test]
fn a_member_that_was_forced_behind_a_survivor_is_not_to_be_started() {
    let origin = Some(HistoryOrigin { history_id: 7, snapshot_id: 0, forced_ms: 5 });
    let forced = MemberFacts { origin, revision: Some(1), ..member(1, 1) };
    let newer =
        stopped(MemberFacts { revision: Some(2), ..survivor(2, 2, 8) }, DirectoryState::Intact);
    for forced in [forced.clone(), stopped(forced, DirectoryState::Intact)] {
        assert_eq!(names(&examined(vec![forced, newer.clone()], "")), ["TwoHistories"]);
    }
}

#[test]
fn data_that_an_alarm_names_is_set_aside_only_beside_a_quorum_of_the_others() {
    for (running, of, named, advice) in [
        (3, 3, &[1][..], "set-aside"),
        (2, 3, &[1], "Bring back m3"),
        (3, 3, &[1, 2], "in --gone"),
        (2, 2, &[1], "in --gone"),
        (1, 1, &[1], "Restore a backup"),
        (3, 3, &[4], "no member any more"),
    ] {
        let mut members = Vec::from_iter((1..=running).map(|id| member(id, of)));
        members[0].alarms =
            named.iter().map(|id| RaisedAlarm { is_corrupt: true, member: *id }).collect();
        let found = diagnose(&examined(members, ""));
        assert!(found[0].next.contains(advice), "{running} of {of}: {found:?}");
    }
}

#[test]
fn a_member_that_an_alarm_names_runs_until_the_others_have_its_writes() {
    let alarms = [RaisedAlarm { is_corrupt: true, member: 1 }].into();
    let named = MemberFacts { alarms, ..member(1, 3) };
    let behind = MemberFacts { last_entry: Some(LastEntry { term: 2, index: 5 }), ..member(2, 3) };
    for other in [stopped(member(2, 3), DirectoryState::Intact), behind] {
        let found = diagnose(&examined(vec![named.clone(), other], "m3"));
        assert!(found[0].next.contains("Bring back m2 while m1 runs"), "{found:?}");
    }
}

#[test]
fn etcds_differ_only_if_they_rest_at_one_entry() {
    let page = |(entry, revision)| {
        MetricsPage::parse(&format!(
            "etcd_server_proposals_applied_total {entry}\netcd_debugging_mvcc_current_revision \
             {revision}"
        ))
    };
    let etcd = |id, earlier, now| MemberFacts {
        is_etcd: Some(true),
        cluster_id: Some(1),
        metrics: Some(Scrapes { earlier: page(earlier), now: page(now) }),
        ..member(id, 2)
    };
    for (earlier, now, differs) in
        [((9, 4), (9, 4), true), ((8, 4), (9, 4), false), ((8, 4), (8, 4), false)]
    {
        let found = names(&examined(vec![etcd(1, (9, 5), (9, 5)), etcd(2, earlier, now)], ""));
        assert_eq!(found.contains(&"MembersOfEtcdDiffer"), differs, "{earlier:?} {now:?}");
    }
}

#[test]
fn pages_without_their_log_prevent_the_choice() {
    let refused = stopped(survivor(1, 0, 0), DirectoryState::Refused("no log".into()));
    let found = diagnose(&examined(vec![refused, survivor(2, 2, 8)], "m1 m3 m4 m5"));
    assert!(chosen(&found).is_none() && found[0].next.contains("salvage"), "{found:?}");
}

#[test]
fn damage_is_named_and_an_unreadable_log_prevents_the_choice() {
    let damaged = stopped(survivor(1, 3, 9), DirectoryState::Damaged("a bad entry; advice".into()));
    let short = MemberFacts { is_lost: true, ..damaged };
    let found = diagnose(&examined(vec![short.clone(), survivor(2, 2, 8)], "m3 m4 m5"));
    assert!(found[0].evidence.ends_with("m1 (in /d1) may have had later entries: a bad entry."));
    assert!(found[0].next.contains("start m1 (in /d1) once"), "{found:?}");
    let unreadable = MemberFacts { last_entry: None, has_store: Some(false), ..short };
    let found = diagnose(&examined(vec![unreadable, survivor(2, 2, 8)], "m3 m4 m5"));
    assert!(chosen(&found).is_none() && found[0].next.contains("keep the directory"), "{found:?}");
}

#[test]
fn what_has_not_answered_is_not_taken_for_well_or_for_gone() {
    let silent = |url: &str, is_tls_refused| Unanswered {
        url: url.into(),
        why: "no".into(),
        is_given: true,
        is_tls_refused,
    };
    let unanswered = vec![silent("http://elsewhere:2379", false)];
    assert_eq!(names(&Examination { unanswered, ..healthy() }), ["EndpointIsSilent"]);
    let (alone, unanswered) =
        (examined(vec![survivor(1, 2, 8)], "m2 m3 m4 m5"), vec![silent("http://m2:2380", true)]);
    assert_eq!(names(&Examination { unanswered, ..alone }), ["MemberCannotBeAsked"]);
    assert_eq!(names(&Examination::default()), ["NoAnswer"]);
}

#[test]
fn what_will_hurt_later_is_a_warning() {
    let mut examination = healthy();
    examination.members[0].version = Some("2.0".to_owned());
    (examination.members[1].bytes_in_use, examination.members[1].quota_bytes) =
        (Some(90), Some(100));
    let slow = "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.128\"} 900\n\
                etcd_disk_wal_fsync_duration_seconds_count 1000";
    let page = MetricsPage::parse(slow);
    examination.members[2].metrics = Some(Scrapes { earlier: page.clone(), now: page });
    let expires =
        |days: u64| CertificateExpiry { what: "It".to_owned(), at_s: NOW_S + days * 86_400 };
    examination.certificates = vec![expires(29), expires(31)];
    let found = diagnose(&examination);
    assert_eq!(
        names(&examination),
        ["StoreIsNearlyFull", "CertificateExpires", "DiskIsSlow", "ReleasesAreMixed"]
    );
    assert!(found.iter().all(|found| found.urgency == Urgency::Warning) && !show::is_well(&found));
}

/// Metrics with which all alerts about a member fire, but one.
const SICK: &str = r#"etcd_server_id{server_id="1"} 1
etcd_debugging_server_alarms{alarm_type="NOSPACE",server_id="1"} 1
etcd_mvcc_db_total_size_in_use_in_bytes 120
etcd_server_quota_backend_bytes 100
etcd_server_snapshot_apply_in_progress_total 1
process_start_time_seconds 5
ringbolt_audit_enabled 1
ringbolt_core_stalls_total 1
ringbolt_forked_members 1
ringbolt_lost 1
ringbolt_nospace_cleared_total 1
ringbolt_queue_refusals_total{class="critical"} 3
ringbolt_quota_reserve_bytes 30
ringbolt_recent_repairs 1
ringbolt_resource_refusals_total{resource="pods"} 3
ringbolt_set_aside_folders 1
ringbolt_unverified_members 1
ringbolt_version{version="1.0"} 1
"#;
const SICK_BACKUP: &str = r#"ringbolt_backup_access_lag_seconds 2000
ringbolt_backup_base_every_seconds 60
ringbolt_backup_clock_jumps_total 1
ringbolt_backup_failed_verifications_total 1
ringbolt_backup_failing_seconds{work="upload"} 1000
ringbolt_backup_lag_seconds 61
ringbolt_backup_last_gap_timestamp_seconds 999000
ringbolt_backup_last_untimed_timestamp_seconds 999000
ringbolt_backup_last_verification_timestamp_seconds 5
"#;

fn scraped(member: &str, backup: &str) -> Examination {
    let scrapes = Scrapes { earlier: MetricsPage::default(), now: MetricsPage::parse(member) };
    let members = MemberFacts::of_metrics(scrapes).into_iter().collect();
    Examination { backup: Some(MetricsPage::parse(backup)), ..examined(members, "") }
}

#[test]
fn each_shipped_alert_is_a_finding() {
    let needs_disarm = format!("{SICK}ringbolt_nospace_needs_disarm 1");
    let found =
        [scraped(SICK, SICK_BACKUP), scraped(&needs_disarm, "")].map(|it| names(&it)).concat();
    let rules = include_str!("../../docs/deploy/alerts.yaml");
    let alerts: BTreeSet<&str> =
        rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert_eq!(
        found.into_iter().filter(|name| name.starts_with("Ringbolt")).collect::<BTreeSet<_>>(),
        alerts
    );
}

#[test]
fn mangled_metrics_are_read_without_a_panic() {
    let mut prng = Prng::new(1);
    let pieces =
        ["{", "}", "\"", ",", " ", "\n", "\u{1b}", "\u{e9}", "-1e308", "1e308", "NaN", "="];
    for _ in 0..500 {
        let [member, backup] = [SICK, SICK_BACKUP].map(|text| {
            let mut text = text.to_owned();
            for _ in 0..20 {
                let at = text.floor_char_boundary(prng.below(text.len() as u64) as usize);
                text.insert_str(at, pieces[prng.below(pieces.len() as u64) as usize]);
            }
            text
        });
        let examination = scraped(&member, &backup);
        assert!(!show::text(&examination, &diagnose(&examination)).contains('\u{1b}'));
    }
}

#[test]
fn no_examination_names_a_survivor_that_loses_more_than_another() {
    let mut named = 0;
    for seed in 0..3_000 {
        let mut prng = Prng::new(seed);
        let (mut members, mut gone) = (Vec::new(), String::new());
        for id in 1..=5 {
            let mut member = survivor(id, 1 + prng.below(3), 1 + prng.below(9));
            (member.differs, member.is_lost) = (prng.below(6) == 0, prng.below(6) == 0);
            member.presence = [Presence::Stopped, Presence::Running][prng.below(2) as usize];
            let is_seen = prng.below(3) == 0;
            members.extend(is_seen.then_some(member));
            gone.extend((is_seen == (prng.below(8) == 0)).then(|| format!("m{id} ")));
        }
        let examination = examined(members.clone(), &gone);
        let found = diagnose(&examination);
        assert!(
            !show::is_well(&found) && found.iter().all(|it| !it.next.is_empty()),
            "seed {seed}"
        );
        let Some(name) = chosen(&found) else { continue };
        named += 1;
        let best = members.iter().find(|it| format!("m{}", it.id) == name).expect("it was seen");
        assert!(
            !best.differs
                && members.iter().all(|it| it.differs || it.last_entry <= best.last_entry),
            "seed {seed}"
        );
        let is_accounted =
            |id| members.iter().any(|it| it.id == id) || gone.contains(&format!("m{id}"));
        assert!((1..=5).all(is_accounted), "seed {seed}");
    }
    assert!(named > 300, "only {named} seeds have named a survivor");
}
