//! The long work that the daemon orders. Each job blocks, and may fail or be killed at any request.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;

use super::catalog::{Catalog, SKEW_MS, TimelineObjects};
use super::contents::{BaseHead, add_to_digest};
pub use super::merged::MergeReport;
use super::name::{FORMAT_2, Object, ObjectKind, TimeMark, Timeline};
use super::object::{ObjectWriter, SALT_BYTES, seal};
use super::reader::{ArchiveReader, TRAILER_BYTES};
use super::segmenter::Head;
pub use super::verify::BaseVerdict;
use super::{ArchiveError, ArchiveFault, ScratchFile, in_parallel, read_scratch};
use crate::base::Revision;
use crate::bolt::read::BoltSource;
use crate::offline::import::{EtcdFile, ImportError};

/// Damaged segments at the end of a timeline that a runner goes back over.
const HEAD_TRIES_MAX: usize = 16;

/// Whether merged segments replace their originals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergePolicy {
    /// Nothing is to be deleted.
    Never,
    /// In an archive that is new, or has been allowed to. Earlier releases cannot read them.
    IfAllowed,
    /// The operator allows it.
    Always,
}

/// A job.
#[derive(Clone, Debug)]
pub enum ArchiveJob {
    /// Find the ends of the newest timeline, and of this one.
    Locate(Option<Timeline>, MergePolicy),
    /// See whether the archive can restore what the runner has stored.
    Audit(AuditOrder),
    /// Download a snapshot of the cluster of this head, and seal it.
    TakeBase(Head),
    /// Store it.
    StoreBase(SealedBase),
    /// Compare a base with the one before it, and label it.
    Verify(Object),
    /// Delete what `--keep` no longer needs. The newest mark was stored `unseen_ms` ago.
    Expire { keep_ms: u64, unseen_ms: u64 },
    /// Merge the oldest segments.
    Merge,
}

/// What a job has found or done.
#[derive(Clone, Debug)]
pub enum JobReport {
    Located(ArchiveEnds),
    Audited(AuditOrder, Box<AuditReport>),
    Taken(SealedBase),
    Stored(SealedBase),
    Verified(Object, BaseVerdict),
    /// So many objects are deleted.
    Expired(usize),
    Merged(MergeReport),
}

/// Where an archive ends.
#[derive(Clone, Debug, Default)]
pub struct ArchiveEnds {
    /// That of the newest timeline comes first.
    pub heads: Vec<Head>,
    pub may_merge: bool,
    /// The time of the newest state that can be restored.
    pub restorable_ms: Option<u64>,
    /// The end of the last gap, or 0.
    pub gap_ms: u64,
    /// The last verification, or 0.
    pub verified_ms: u64,
}

/// What a runner believes of the archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditOrder {
    pub timeline: Timeline,
    /// The revision up to which the timeline is stored.
    pub stored: i64,
    /// The segments up to this revision were read lately.
    pub read: i64,
    pub base: Option<Object>,
    /// The ends of other timelines at the last audit.
    pub others: BTreeMap<Timeline, TimeMark>,
}

/// Whether the end of a timeline can be restored.
#[derive(Clone, Debug)]
pub enum ChainState {
    /// Yes, and the runner's base is there.
    AsBelieved,
    /// Yes, from this base. It is verified or not.
    From(Object, BaseHead, bool),
    /// There is no base.
    NoBase,
    /// This is wrong. States up to that time can still be restored.
    Broken(String, u64),
}

#[derive(Clone, Debug)]
pub struct AuditReport {
    pub chain: ChainState,
    pub others: BTreeMap<Timeline, TimeMark>,
    /// A timeline with a lower number that another runner is writing.
    pub rival: Option<Head>,
    /// About how many requests the listing took.
    pub requests: u64,
}

/// A base in a scratch file.
#[derive(Clone)]
pub struct SealedBase {
    pub object: Object,
    pub head: BaseHead,
    file: Arc<dyn ScratchFile>,
}

impl std::fmt::Debug for SealedBase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SealedBase({})", self.object)
    }
}

/// Downloads a snapshot of the cluster with this ID. Returns it with its length.
pub type SnapshotSource<'s> = dyn Fn(u64) -> Result<(Box<dyn ScratchFile>, u64), String> + 's;

/// What jobs work with.
pub struct ArchiveWorker<'a> {
    pub reader: ArchiveReader<'a>,
    /// The random number in the names of this process's objects.
    pub writer: u32,
    pub snapshot: &'a SnapshotSource<'a>,
    /// Random bytes.
    pub salt: &'a dyn Fn() -> Result<[u8; SALT_BYTES], String>,
    /// Milliseconds since 1970.
    pub clock: &'a dyn Fn() -> u64,
}

impl ArchiveWorker<'_> {
    /// Does a job.
    ///
    /// # Errors
    /// Those of the archive, the cluster and the scratch space.
    pub fn run(&self, job: ArchiveJob) -> Result<JobReport, ArchiveError> {
        Ok(match job {
            ArchiveJob::Locate(own, policy) => JobReport::Located(self.locate(own, policy)?),
            ArchiveJob::Audit(order) => {
                JobReport::Audited(order.clone(), self.audit(&order)?.into())
            }
            ArchiveJob::TakeBase(head) => JobReport::Taken(self.take_base(&head)?),
            ArchiveJob::StoreBase(base) => {
                self.store_base(&base).map(|()| JobReport::Stored(base))?
            }
            ArchiveJob::Verify(base) => JobReport::Verified(base, self.verify(&base)?),
            ArchiveJob::Expire { keep_ms, unseen_ms } => {
                JobReport::Expired(self.expire(keep_ms, unseen_ms)?)
            }
            ArchiveJob::Merge => JobReport::Merged(self.merge((self.clock)())?),
        })
    }

    /// Puts contents into their envelope.
    ///
    /// # Errors
    /// There are no random bytes.
    pub fn seal(&self, object: &Object, plain: &[u8]) -> Result<Vec<u8>, ArchiveError> {
        Ok(seal((self.reader.keys, (self.salt)()?), &object.to_string(), plain)?)
    }

    fn label(&self, label: &Object) -> Result<(), ArchiveError> {
        let sealed = self.seal(label, &[])?;
        self.reader.archive.put(&label.to_string(), &mut &sealed[..], sealed.len() as u64)
    }

    pub(super) fn allow_merging(&self, catalog: &Catalog) -> Result<(), ArchiveError> {
        let text = b"Merged segments replace their originals in this archive of Ringbolt.\n";
        match catalog.may_merge {
            true => Ok(()),
            false => self.reader.archive.put(FORMAT_2, &mut &text[..], text.len() as u64),
        }
    }

    pub(super) fn delete(&self, objects: &[Object]) -> Result<(), ArchiveError> {
        let archive = self.reader.archive;
        objects.chunks(4 * archive.width()).try_for_each(|batch| {
            let deleted = in_parallel(archive.width(), batch, |it| archive.delete(&it.to_string()));
            deleted.into_iter().collect()
        })
    }

    fn locate(
        &self,
        own: Option<Timeline>,
        policy: MergePolicy,
    ) -> Result<ArchiveEnds, ArchiveError> {
        let catalog = Catalog::recent(self.reader.archive, (self.clock)())?;
        let (timelines, spans) = (catalog.by_age(), catalog.spans());
        let may_merge = policy == MergePolicy::Always
            || policy == MergePolicy::IfAllowed && (catalog.may_merge || timelines.is_empty());
        // The archive may be full. Each merge tries again.
        let _ = may_merge.then(|| self.allow_merging(&catalog));
        let mut heads = Vec::new();
        for (place, (timeline, objects)) in timelines.iter().enumerate() {
            if place == 0 || own == Some(*timeline) {
                heads.extend(self.head(objects)?);
            }
        }
        Ok(ArchiveEnds {
            heads,
            may_merge,
            restorable_ms: spans.last().map(|span| span.to.time_ms),
            gap_ms: catalog.gaps().last().map_or(0, |(_, end_ms)| *end_ms),
            verified_ms: spans.iter().filter_map(|span| span.verified_ms).max().unwrap_or(0),
        })
    }

    /// The end of a timeline by its last intact object.
    fn head(&self, objects: &TimelineObjects) -> Result<Option<Head>, ArchiveError> {
        let mut runs: Vec<_> = objects.states().collect();
        runs.sort_by_key(|run| std::cmp::Reverse((run.last(), !run.is_base(), run.to().time_ms)));
        for run in runs.iter().take(HEAD_TRIES_MAX) {
            let head = match run.is_base() {
                true => self.reader.base_head(&run.front).map(|head| Some(head.end(&run.front))),
                false => self.head_of_run(objects, run),
            };
            match head {
                Ok(None) => {}
                Err(why) if matches!(why.fault, ArchiveFault::Damaged | ArchiveFault::Missing) => {}
                found => return found,
            }
        }
        Ok(None)
    }

    fn head_of_run(
        &self,
        objects: &TimelineObjects,
        run: &super::run::SegmentRun,
    ) -> Result<Option<Head>, ArchiveError> {
        for stored in self.reader.segments(run)?.iter().rev().take(HEAD_TRIES_MAX) {
            let segment = match self.reader.segment(stored) {
                Err(why) if why.fault == ArchiveFault::Damaged => continue,
                segment => segment?,
            };
            let hole = objects.bases.last().map(|base| objects.reach(base));
            let missing =
                hole.filter(|it| it.after.is_some()).map(|it| it.before.revisions().1 + 1);
            let was_unstored = |first: &i64| segment.unstored_from.is_some_and(|it| it <= *first);
            return Ok(Some(Head {
                refill_from: missing.filter(was_unstored),
                ..segment.end(&stored.segment)
            }));
        }
        Ok(None)
    }

    fn audit(&self, order: &AuditOrder) -> Result<AuditReport, ArchiveError> {
        let mut catalog = Catalog::recent(self.reader.archive, (self.clock)())?;
        let chain = self.chain(&mut catalog, order)?;
        let mut others = catalog.by_age();
        others
            .retain(|(timeline, objects)| *timeline != order.timeline && !objects.bases.is_empty());
        let end_of = |objects: &TimelineObjects| objects.last().map(|run| run.back.end());
        let has_moved = |(timeline, objects): &&(Timeline, &TimelineObjects)| {
            order.others.get(timeline).is_some_and(|seen| Some(*seen) != end_of(objects))
        };
        let rival = others.iter().filter(has_moved).min_by_key(|(timeline, _)| *timeline);
        let rival = rival.filter(|(timeline, _)| *timeline < order.timeline);
        let rival = rival.map(|(_, objects)| self.head(objects)).transpose()?.flatten();
        if matches!(chain, ChainState::AsBelieved | ChainState::From(..)) {
            self.claim_newest(&catalog, order.timeline, 0, SKEW_MS)?;
        }
        let others =
            others.iter().filter_map(|(id, objects)| Some((*id, end_of(objects)?))).collect();
        Ok(AuditReport { chain, others, rival, requests: catalog.requests })
    }

    fn chain(&self, catalog: &mut Catalog, order: &AuditOrder) -> Result<ChainState, ArchiveError> {
        let Some(last) = catalog.bases(order.timeline).last().copied() else {
            return Ok(ChainState::NoBase);
        };
        let route = match self.reader.route(catalog, &last, order.stored, u64::MAX) {
            Err(why) if why.is_of_object() => {
                let hole = catalog.timelines[&order.timeline].reach(&last);
                return Ok(ChainState::Broken(why.text, hole.before.mark.time_ms));
            }
            route => route?,
        };
        match self.reader.check_after(order.read, &route) {
            // Another runner may have a newer key.
            Err(why) if why.fault == ArchiveFault::NoKey => {}
            Err(why) if why.is_of_object() => {
                return Ok(ChainState::Broken(why.text, last.mark.time_ms));
            }
            checked => checked?,
        }
        if order.base.is_some_and(|own| catalog.bases(order.timeline).contains(&own)) {
            return Ok(ChainState::AsBelieved);
        }
        let is_verified = catalog.timelines[&order.timeline].verified_ms(&last).is_some();
        match self.reader.base_head(&last) {
            Err(why) if why.is_of_object() => Ok(ChainState::Broken(why.text, last.mark.time_ms)),
            head => Ok(ChainState::From(last, head?, is_verified)),
        }
    }

    /// Labels a timeline as the newest if another one has later times, as after a wrong clock.
    /// Timelines that end within `live_ms` of now do not count: another runner may write them.
    /// That does not hold for one with a later label, which would win even after it was left.
    fn claim_newest(
        &self,
        catalog: &Catalog,
        timeline: Timeline,
        own_ms: u64,
        live_ms: u64,
    ) -> Result<(), ArchiveError> {
        let rank_ms = |objects: &TimelineObjects| objects.latest_ms().max(objects.claim_ms());
        let own_ms = catalog.timelines.get(&timeline).map_or(0, rank_ms).max(own_ms);
        let others = catalog.by_age().into_iter().filter(|(other, objects)| {
            let is_live = objects.latest_ms().abs_diff(catalog.now_ms) < live_ms;
            *other != timeline && (!is_live || objects.claim_ms() > own_ms)
        });
        let Some(time_ms) = others.map(|(_, it)| rank_ms(it)).max().filter(|it| *it >= own_ms)
        else {
            return Ok(());
        };
        let (kind, mark) = (ObjectKind::Newest, TimeMark { revision: 0, time_ms: time_ms + 1 });
        self.label(&Object { timeline, kind, mark, writer: self.writer, bytes: 0 })
    }

    fn take_base(&self, end: &Head) -> Result<SealedBase, ArchiveError> {
        let (snapshot, snapshot_bytes) = (self.snapshot)(end.cluster)?;
        let time_ms = (self.clock)();
        let described = describe(&snapshot, snapshot_bytes);
        let (revision, head) = described.map_err(|why| format!("the snapshot: {why}"))?;
        let head = BaseHead { cluster: end.cluster, changed_bytes: end.changed_bytes, ..head };
        let (timeline, mark) = (end.timeline, TimeMark { revision, time_ms });
        let base = Object { timeline, kind: ObjectKind::Base, mark, writer: self.writer, bytes: 0 };
        let (salt, mut file) = ((self.salt)()?, self.reader.scratch.file(0)?);
        let mut write = || {
            let mut writer =
                ObjectWriter::new((self.reader.keys, salt), &base.to_string(), &mut file)?;
            writer.write_all(&head.framed())?;
            io::copy(&mut read_scratch(&*snapshot, snapshot_bytes), &mut writer)?;
            writer.finish()
        };
        let bytes =
            write().map_err(|why| format!("cannot seal the base in --scratch-dir: {why}"))?;
        Ok(SealedBase { object: Object { bytes, ..base }, head, file: file.into() })
    }

    fn store_base(&self, SealedBase { object, file, .. }: &SealedBase) -> Result<(), ArchiveError> {
        let catalog = Catalog::recent(self.reader.archive, (self.clock)())?;
        if catalog.bases(object.timeline).is_empty() {
            self.claim_newest(&catalog, object.timeline, object.mark.time_ms, 0)?;
        }
        let source = &mut read_scratch(&**file, object.bytes);
        self.reader.archive.put(&object.to_string(), source, object.bytes)
    }

    fn verify(&self, base: &Object) -> Result<BaseVerdict, ArchiveError> {
        let catalog = Catalog::outline(self.reader.archive, (self.clock)())?;
        let before = catalog.bases(base.timeline).iter().rfind(|it| *it < base);
        let verdict = self.reader.verify_base(before, base, catalog.now_ms)?;
        if matches!(verdict, BaseVerdict::Intact | BaseVerdict::IntactAfter(_)) {
            let mark = TimeMark { time_ms: (self.clock)().max(base.mark.time_ms), ..base.mark };
            self.label(&Object { kind: ObjectKind::Verified, mark, ..*base })?;
        }
        Ok(verdict)
    }

    fn expire(&self, keep_ms: u64, unseen_ms: u64) -> Result<usize, ArchiveError> {
        let (catalog, mut deleted) = (Catalog::whole(self.reader.archive, (self.clock)())?, 0);
        for (timeline, retained) in catalog.retained(keep_ms, unseen_ms) {
            let mut delete = |mut objects: Vec<Object>| {
                objects.retain(|object| retained.has_expired(object));
                deleted += objects.len();
                self.delete(&objects)
            };
            // Without its segments a base would seem to have a hole after it.
            let objects = &catalog.timelines[&timeline];
            objects.bases.iter().try_for_each(|base| delete(vec![*base]))?;
            for run in objects.runs.iter().filter(|run| retained.has_expired(&run.front)) {
                if run.is_merged() {
                    delete(vec![run.front])?;
                    continue;
                }
                match self.reader.segments(run) {
                    // Another runner is at work there.
                    Err(why) if why.fault == ArchiveFault::Missing => {}
                    segments => delete(segments?.iter().map(|it| it.segment).collect())?,
                }
            }
            delete(objects.labels.clone())?;
        }
        Ok(deleted)
    }
}

/// The revision of a snapshot, and what a base says of it.
fn describe(source: impl BoltSource, bytes: u64) -> Result<(i64, BaseHead), ImportError> {
    let file = EtcdFile::open(source, bytes.saturating_sub(TRAILER_BYTES))?;
    let (mut records, compact, users) = (file.records()?, file.facts().compact, file.directory()?);
    let mut end = (Revision::EMPTY, None);
    while let Some((revision, record)) = records.next_record()? {
        let digest = end.1.filter(|_| revision == end.0).unwrap_or(0);
        end = (revision, record.map(|record| add_to_digest(digest, &record)));
    }
    let head = BaseHead {
        // A compaction may have taken a part of its own revision.
        digest: end.1.filter(|_| end.0 > compact),
        snapshot_bytes: bytes,
        auth_revision: users.revision,
        is_auth_enabled: users.enabled,
        ..BaseHead::default()
    };
    Ok((end.0.max(compact).0, head))
}
