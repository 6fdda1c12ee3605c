//! Restores states of the archive, and compares them with what the cluster had.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;

use super::cluster::{LEASES, ModelKeys};
use super::runner::ModelRunner;
use super::{BackupSite, MARK_EVERY_MS, MINUTE_MS};
use crate::backup::{ArchiveReader, Catalog, Object, Outside, Plan, Span, Target, Timeline};
use crate::base::Revision;
use crate::node::Bucket;
use crate::wire::mvccpb::KeyValue;

/// How old the state of a time may be.
const PRECISION_MS: u64 = 30_000;

/// What the archive is compared with.
#[derive(Debug, Default)]
pub(super) struct ArchiveChecker {
    /// The histories of which each timeline has objects.
    histories: BTreeMap<Timeline, BTreeSet<usize>>,
    /// The history that has made each revision of a timeline's segments.
    sources: BTreeMap<(Timeline, i64), usize>,
    /// The times that a wrong clock has shown.
    false_times: Vec<u64>,
    pub(super) failures: Vec<String>,
}

impl ArchiveChecker {
    pub(super) fn see_history(&mut self, timeline: Timeline, history: usize) {
        self.histories.entry(timeline).or_default().insert(history);
    }

    pub(super) fn see_segment(
        &mut self,
        segment: &Object,
        history: Option<usize>,
        is_clock_wrong: bool,
    ) {
        let (first, last) = segment.revisions();
        self.false_times.extend(is_clock_wrong.then_some(segment.mark.time_ms));
        let Some(history) = history else { return };
        self.see_history(segment.timeline, history);
        for revision in first..=last {
            // If the cluster is restored while one runner is behind the other, and the first has
            // not stored its lead yet, then the second continues the timeline in another way.
            if self
                .sources
                .insert((segment.timeline, revision), history)
                .is_some_and(|it| it != history)
            {
                self.sources.insert((segment.timeline, 0), history);
            }
        }
    }

    fn is_forked(&self, timeline: Timeline) -> bool {
        self.sources.contains_key(&(timeline, 0))
    }
}

/// The keys of a state and its other buckets, with the warnings of the restore.
pub(crate) fn restore(
    reader: &ArchiveReader<'_>,
    catalog: &mut Catalog,
    plan: &Plan,
) -> Result<(ModelKeys, Vec<Bucket>, Vec<String>), String> {
    let mut restore =
        reader.begin_restore(catalog, plan, &mut |_, _| Ok(())).map_err(|it| it.text)?;
    let mut keys = ModelKeys::new();
    let buckets = restore.finish(Revision(plan.revision), &mut |record| {
        let kv = KeyValue::decode(record.kv()).map_err(|why| why.to_string())?;
        assert!(keys.insert(kv.key.clone(), kv).is_none(), "a key is restored twice");
        Ok(())
    });
    Ok((keys, buckets.map_err(|why| why.text)?, restore.warnings))
}

fn whole(site: &mut BackupSite) -> Catalog {
    site.bucket.now_ms = None;
    Catalog::whole(&site.bucket, site.now_ms).expect("no fault hits it")
}

/// Restores a target as the command does. Its keys have to be those of a history of its timeline.
fn restore_exactly(
    site: &mut BackupSite,
    target: Target,
    only: Option<Timeline>,
) -> Result<Plan, Outside> {
    let (reader, mut catalog) = (site.reader(), Catalog::recent(&site.bucket, site.now_ms)?);
    let plan = reader.plan(&mut catalog, target, only)?;
    let (keys, buckets, warnings) = match restore(&reader, &mut catalog, &plan) {
        Ok(restored) => restored,
        Err(_) if site.checker.is_forked(plan.timeline) => return Ok(plan),
        Err(why) => return Err(Outside::Failed(why.into())),
    };
    let histories =
        site.checker.histories[&plan.timeline].iter().map(|at| &site.cluster.histories[*at]);
    let mut states = histories.filter_map(|history| history.revisions.get(&plan.revision));
    assert!(states.any(|it| it.keys == keys), "a state is restored that never was\n{plan:?}");
    let entries = |name| &buckets.iter().find(|it| it.name == name).expect("a bucket").entries;
    assert_eq!(entries("lease").len(), LEASES.len(), "a lease is lost");
    if let Target::Time(time_ms) = target
        && plan.between_ms.0 + PRECISION_MS > time_ms
        && warnings.is_empty()
    {
        let is_enabled =
            entries("auth").iter().any(|(key, value)| key == "authEnabled" && value[..] == [1]);
        let recent =
            site.cluster.access.iter().rev().skip_while(|(since_ms, _)| *since_ms > time_ms);
        let mut is_last = false;
        let mut recent = recent.take_while(|(since_ms, _)| {
            !std::mem::replace(&mut is_last, since_ms + 10 * MINUTE_MS < time_ms)
        });
        assert!(
            recent.any(|(_, it)| it.is_enabled == is_enabled),
            "access control is not as it was\n{plan:?}"
        );
    }
    site.report.restores += 1;
    Ok(plan)
}

pub(super) fn check(site: &mut BackupSite, runners: &[ModelRunner]) {
    let catalog = whole(site);
    let spans = catalog.spans();
    for span in spans.iter().rev().take(8) {
        let count = (span.to.revision - span.from.revision + 1).cast_unsigned();
        let drawn = span.from.revision + site.prng.below(count).cast_signed();
        let revision =
            [span.from.revision, span.to.revision, drawn, drawn][site.prng.below(4) as usize];
        let restored = restore_exactly(site, Target::Revision(revision), Some(span.timeline));
        assert!(
            restored.is_ok(),
            "a revision that is listed does not restore\n{span:?}: {restored:?}"
        );
        check_time(site, &catalog, span);
    }
    let is_forked = site.checker.sources.keys().any(|(_, revision)| *revision == 0);
    assert!(
        is_forked || site.checker.failures.is_empty(),
        "a verification fails\n{:?}",
        site.checker.failures
    );
    let is_healthy = |it: &&ModelRunner| {
        it.lag_ms(site.now_ms).is_some_and(|lag_ms| lag_ms < 2 * MARK_EVERY_MS)
            && site.now_ms > it.wrong_clock.1 + 2 * MARK_EVERY_MS
    };
    if let Some(timeline) = runners.iter().filter(is_healthy).find_map(|it| it.timeline)
        && !spans.is_empty()
    {
        // After a wrong clock, it takes an audit to tell readers which timeline is the newest.
        let is_settled = runners.iter().all(|it| site.now_ms > it.wrong_clock.1 + site.keep_ms / 4);
        let is_based = !catalog.bases(timeline).is_empty();
        let mut plan =
            restore_exactly(site, Target::Newest, (!is_settled && is_based).then_some(timeline));
        // So it does when a second runner has labelled a timeline since the last audit, and has
        // left it. Until then the operator follows the warning.
        let (advice, audit_ms) = (format!("you want --timeline={timeline}"), site.keep_ms / 12);
        if plan.as_ref().is_ok_and(|plan| {
            !site.checker.false_times.is_empty()
                && site.now_ms < plan.between_ms.1 + audit_ms + MINUTE_MS
                && plan.warnings.iter().any(|warning| warning.contains(&advice))
        }) {
            plan = restore_exactly(site, Target::Newest, Some(timeline));
        }
        let (history, revision) = site.cluster.state_at(site.now_ms - 4 * MINUTE_MS);
        let is_fresh = |plan: &Plan| {
            let newest = site.checker.histories[&plan.timeline].last();
            (newest, plan.revision) >= (Some(&history), revision)
        };
        assert!(
            plan.as_ref().is_ok_and(is_fresh),
            "the lag is low, and the newest state is not fresh\n{plan:?}"
        );
    }
}

/// A time within a span gives the cluster's state of just before, or `status` says why not.
fn check_time(site: &mut BackupSite, catalog: &Catalog, span: &Span) {
    let time_ms =
        span.from.time_ms + site.prng.below(span.to.time_ms.saturating_sub(span.from.time_ms));
    let is_near = |it: &u64| it.abs_diff(time_ms) < 2 * MINUTE_MS;
    let is_false =
        |it: u64| site.checker.false_times.iter().any(|other| other.abs_diff(it) < 2 * MINUTE_MS);
    if site.checker.false_times.iter().any(is_near)
        || is_false(span.from.time_ms)
        || is_false(span.to.time_ms)
    {
        return;
    }
    match restore_exactly(site, Target::Time(time_ms), Some(span.timeline)) {
        Ok(_) if site.checker.is_forked(span.timeline) => {}
        Ok(plan) => {
            let [earliest, latest] =
                [time_ms - PRECISION_MS, time_ms].map(|it| site.cluster.state_at(it));
            let is_restored = earliest.0 != latest.0
                || !site.checker.histories[&plan.timeline].contains(&latest.0);
            let is_right = is_restored || (earliest.1..=latest.1).contains(&plan.revision);
            assert!(
                is_right,
                "a time gives another state\n{time_ms}: {plan:?}, {earliest:?}, {latest:?}"
            );
        }
        Err(Outside::Untimed(timeline, marks)) => {
            let stretches = catalog.untimed(span);
            let is_told =
                stretches.iter().any(|[from, to]| (from.time_ms..to.time_ms).contains(&time_ms));
            assert!(
                is_told && !marks.is_empty(),
                "a listed time is refused\n{time_ms}: {marks:?}, {stretches:?}"
            );
            let restored = restore_exactly(
                site,
                Target::Revision(marks[marks.len() - 1].revision),
                Some(timeline),
            );
            assert!(restored.is_ok(), "the advice of a refusal does not work\n{restored:?}");
            site.report.untimed += 1;
        }
        Err(why) => panic!("a time that is listed does not restore\n{time_ms}: {span:?}: {why:?}"),
    }
}

/// The states that can be restored, and that the cluster had within `--keep`.
pub(super) fn promised(site: &mut BackupSite) -> Vec<(Timeline, i64)> {
    let (now_ms, spans) = (site.bucket.now_ms, whole(site).spans());
    site.bucket.now_ms = now_ms;
    let (history, oldest) = site.cluster.state_at(site.now_ms - site.keep_ms);
    let first_of = |span: &Span| {
        let histories = &site.checker.histories[&span.timeline];
        // A runner may have looked last just before the cluster was restored.
        let first = match (histories.first()?.cmp(&history), histories.contains(&history)) {
            (std::cmp::Ordering::Greater, _) => span.from.revision,
            (_, true) => span.from.revision.max(oldest + 1),
            (_, false) => return None,
        };
        (first <= span.to.revision).then_some((span.timeline, first))
    };
    spans.iter().filter_map(first_of).collect()
}

pub(super) fn check_retention(site: &mut BackupSite, promised: &[(Timeline, i64)]) {
    let spans = whole(site).spans();
    for (timeline, revision) in promised {
        let has_it = |it: &Span| {
            it.timeline == *timeline && (it.from.revision..=it.to.revision).contains(revision)
        };
        assert!(
            spans.iter().any(has_it),
            "retention has deleted what is promised\n{timeline} {revision}: {spans:?}"
        );
    }
}

pub(super) fn check_recovery(site: &mut BackupSite, runners: &[ModelRunner]) {
    let plan = restore_exactly(site, Target::Newest, None).expect("the newest state restores");
    let (_, revision) = site.cluster.state_at(site.now_ms - PRECISION_MS);
    assert!(plan.revision >= revision, "the archive does not catch up\n{plan:?}");
    for runner in runners {
        assert_eq!(runner.timeline, Some(plan.timeline), "the runners stay on two timelines");
        let lag_ms = runner.lag_ms(site.now_ms);
        assert!(lag_ms.is_some_and(|it| it < PRECISION_MS), "the lag stays high\n{lag_ms:?}");
    }
    let (catalog, reader) = (whole(site), site.reader());
    let problems = reader.check_objects(&catalog);
    assert_eq!(problems, Ok(Vec::new()), "an intact archive is called damaged");
}
