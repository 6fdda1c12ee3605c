//! Reads states from an archive. No server takes part: its leases would expire and shift revisions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io::{self, Read};

use bytes::Bytes;
use prost::Message as _;

use super::catalog::Plan;
use super::contents::{
    BaseHead, SEGMENT_BYTES_MAX, Segment, add_to_digest, records_of, revision_of,
};
use super::last_changes::LastChanges;
use super::name::{Object, ObjectKind};
use super::object::ObjectReader;
use super::segmenter::Head;
use super::{Archive, Keys, Scratch, ScratchFile, Sequential};
use crate::base::record::Record;
use crate::base::{ChangeId, LeaseId, Revision};
use crate::bolt::read::BoltSource;
use crate::node::import::{EtcdFile, ImportError};
use crate::node::{Bucket, Contents};

/// Bytes that are fetched at a time, of one object or of several.
const FETCH_BYTES: u64 = 8 << 20;
/// Segments that are fetched at the same time.
const FETCHES_MAX: usize = 16;
/// The TTL of a lease that was gone before anyone asked for it.
pub(super) const UNKNOWN_TTL_S: i64 = 60;
/// Bytes of the checksum after a snapshot's pages.
const TRAILER_BYTES: u64 = 32;

type RecordVisit<'v> = dyn FnMut(&Record) -> Result<(), String> + 'v;
type OpenBase = EtcdFile<Box<dyn ScratchFile>>;

/// An archive, and what it takes to read it. All errors are sentences that name the object.
#[derive(Clone, Copy)]
pub struct Replayer<'a> {
    /// The archive.
    pub archive: &'a dyn Archive,
    /// Its keys.
    pub keys: &'a Keys,
    /// For bases.
    pub scratch: &'a dyn Scratch,
    /// Hears of bytes that were fetched.
    pub progress: &'a (dyn Fn(u64) + Sync),
}

fn of(object: &Object, why: impl Display) -> String {
    format!("{object}: {why}")
}

/// The revision of a snapshot, and the digest of the changes of that revision if it has them.
///
/// # Errors
/// The snapshot is damaged.
pub fn end_of_snapshot(
    source: impl BoltSource,
    bytes: u64,
) -> Result<(i64, Option<u64>), ImportError> {
    let file = EtcdFile::open(source, bytes.saturating_sub(TRAILER_BYTES))?;
    let (mut records, compact) = (file.records()?, file.facts().compact);
    let mut end = (Revision::EMPTY, None);
    while let Some((revision, record)) = records.next_record()? {
        let digest = end.1.filter(|_| revision == end.0).unwrap_or(0);
        end = (revision, record.map(|record| add_to_digest(digest, &record)));
    }
    // A compaction may have taken a part of its own revision.
    Ok((end.0.max(compact).0, end.1.filter(|_| end.0 > compact)))
}

impl Replayer<'_> {
    fn open(&self, object: &Object) -> io::Result<ObjectReader<impl Read>> {
        let (name, this) = (object.to_string(), *self);
        let source = Sequential::new(0..object.bytes, FETCH_BYTES, move |span| {
            this.archive.get(&name, span).inspect(|bytes| (this.progress)(bytes.len() as u64))
        });
        ObjectReader::new(self.keys, &object.to_string(), source)
    }

    /// What a base says of itself.
    pub fn base_head(&self, base: &Object) -> Result<BaseHead, String> {
        self.open(base).and_then(|mut it| BaseHead::read(&mut it)).map_err(|why| of(base, why))
    }

    /// The end of a timeline whose last object this is.
    pub fn head(&self, last: &Object) -> Result<Head, String> {
        let (cluster, digest, changed_bytes) = match last.kind {
            ObjectKind::Base => {
                self.base_head(last).map(|it| (it.cluster, it.digest, it.changed_bytes))?
            }
            _ => self
                .segment(last, self.open(last))
                .map(|it| (it.cluster, it.digest, it.changed_bytes))?,
        };
        let Object { timeline, mark, .. } = *last;
        Ok(Head { timeline, cluster, revision: last.revisions().1, digest, changed_bytes, mark })
    }

    /// Reads all of an object, to see that it is intact.
    pub fn check(&self, object: &Object) -> Result<(), String> {
        let read = self.open(object).and_then(|mut it| io::copy(&mut it, &mut io::sink()));
        read.map(drop).map_err(|why| of(object, why))
    }

    fn base(&self, base: &Object) -> Result<OpenBase, String> {
        let mut reader = self.open(base).map_err(|why| of(base, why))?;
        let bytes = BaseHead::read(&mut reader).map_err(|why| of(base, why))?.snapshot_bytes;
        let mut file = io::BufWriter::with_capacity(1 << 20, self.scratch.file(bytes)?);
        let copied = io::copy(&mut reader.take(bytes.saturating_add(1)), &mut file);
        if copied.map_err(|why| of(base, why))? != bytes {
            return Err(of(base, "its snapshot has another length than its head says"));
        }
        let file = file.into_inner().map_err(|why| of(base, why.into_error()))?;
        EtcdFile::open(file, bytes.saturating_sub(TRAILER_BYTES)).map_err(|why| of(base, why))
    }

    fn segment(&self, object: &Object, reader: io::Result<impl Read>) -> Result<Segment, String> {
        let mut plain = Vec::new();
        let read = reader.and_then(|it| it.take(SEGMENT_BYTES_MAX).read_to_end(&mut plain));
        if read.map_err(|why| of(object, why))? as u64 == SEGMENT_BYTES_MAX {
            return Err(of(object, "it holds 2 GiB or more"));
        }
        Segment::decode(Bytes::from(plain)).map_err(|why| of(object, why))
    }

    /// Visits segments in their order. An archive may be far away, so several are fetched at once.
    fn each_segment(
        &self,
        mut left: &[Object],
        visit: &mut dyn FnMut(&Object, Segment) -> Result<(), String>,
    ) -> Result<(), String> {
        while !left.is_empty() {
            let sums = left.iter().scan(0, |sum, object| {
                *sum += object.bytes;
                Some(*sum)
            });
            let count = sums.take(FETCHES_MAX).take_while(|sum| *sum <= FETCH_BYTES).count().max(1);
            let (batch, rest) = left.split_at(count);
            let readers: Vec<_> = std::thread::scope(|scope| {
                let opened: Vec<_> = batch.iter().map(|it| scope.spawn(|| self.open(it))).collect();
                opened.into_iter().map(|it| it.join().expect("a panic ends the process")).collect()
            });
            for (object, reader) in batch.iter().zip(readers) {
                visit(object, self.segment(object, reader)?)?;
            }
            left = rest;
        }
        Ok(())
    }

    /// Visits each record of a base, and then each change up to the plan's revision once.
    fn each_record(
        &self,
        (plan, segments): (&Plan, &[Object]),
        base: &OpenBase,
        leases: &mut dyn FnMut(BTreeMap<i64, i64>),
        visit: &mut RecordVisit<'_>,
    ) -> Result<(), String> {
        let mut records = base.records().map_err(|why| of(&plan.base, why))?;
        let mut reached = plan.base.mark.revision;
        while let Some((revision, record)) =
            records.next_record().map_err(|why| of(&plan.base, why))?
        {
            if revision.0 > reached {
                return Err(of(&plan.base, "it holds later revisions than its name says"));
            }
            record.iter().try_for_each(|record| visit(record))?;
        }
        // The digests of revisions that a later segment may repeat, and where they stand.
        let mut seen = BTreeMap::<i64, (u64, Object)>::new();
        self.each_segment(segments, &mut |object, segment| {
            let (first, last) = object.revisions();
            seen = seen.split_off(&first);
            let mut expected = first..=last;
            let odd = || of(object, "it holds other revisions than its name says");
            for events in segment.events.chunk_by(|one, next| revision_of(one) == revision_of(next))
            {
                let revision =
                    expected.next().filter(|it| *it == revision_of(&events[0])).ok_or_else(odd)?;
                let (records, digest) =
                    records_of(events).ok_or_else(|| of(object, "it holds a malformed change"))?;
                let (known, other) = *seen.entry(revision).or_insert((digest, *object));
                if known != digest {
                    return Err(of(
                        object,
                        format!("{other} has other changes at revision {revision}"),
                    ));
                }
                if reached < revision && revision <= plan.revision {
                    records.iter().try_for_each(&mut *visit)?;
                    reached = revision;
                }
            }
            leases(segment.leases);
            expected.next().map_or(Ok(()), |_| Err(odd()))
        })
    }

    fn each_live(
        &self,
        plan: &Plan,
        base: &OpenBase,
        visit: &mut dyn FnMut(ChangeId, u64),
    ) -> Result<(), String> {
        let mut changes = LastChanges::new(self.scratch)?;
        self.each_record((plan, &plan.segments), base, &mut drop, &mut |it| changes.add(it))?;
        changes.each_live(visit)
    }

    /// The number of keys of a state, and a sum over all of their fields.
    pub fn digest(&self, plan: &Plan) -> Result<(u64, u64), String> {
        let (mut keys, mut sum) = (0, 0_u64);
        let mut add = |_, version| (keys, sum) = (keys + 1, sum.wrapping_add(version));
        self.each_live(plan, &self.base(&plan.base)?, &mut add)?;
        Ok((keys, sum))
    }

    /// Visits the live records of a state. Returns the other buckets of a snapshot that is
    /// compacted at `compact`: the users and roles of the base, and the leases that the records
    /// name.
    pub fn restore(
        &self,
        plan: &Plan,
        compact: Revision,
        visit: &mut RecordVisit<'_>,
    ) -> Result<Vec<Bucket>, String> {
        let (base, mut live) = (self.base(&plan.base)?, Vec::new());
        self.each_live(plan, &base, &mut |place, _| live.push(place))?;
        live.sort_unstable();
        let is_needed = |segment: &&Object| {
            let (first, last) = segment.revisions();
            let is_needed = live
                .get(live.partition_point(|it| it.0.0 < first))
                .is_some_and(|it| it.0.0 <= last);
            (self.progress)(if is_needed { 0 } else { segment.bytes });
            is_needed
        };
        let segments: Vec<Object> = plan.segments.iter().filter(is_needed).copied().collect();
        let (mut ttls, mut named) =
            (base.lease_ttls().map_err(|why| of(&plan.base, why))?, BTreeSet::new());
        let mut note = |leases: BTreeMap<i64, i64>| {
            ttls.extend(
                leases
                    .into_iter()
                    .filter(|(_, ttl_s)| *ttl_s > 0)
                    .map(|(id, it)| (LeaseId(id), it)),
            );
        };
        self.each_record((plan, &segments), &base, &mut note, &mut |record| {
            if live.binary_search(&record.at()).is_err() {
                return Ok(());
            }
            named.extend(Some(record.lease).filter(|id| *id != LeaseId::NONE));
            visit(record)
        })?;
        let leases =
            named.into_iter().map(|id| (id, ttls.get(&id).copied().unwrap_or(UNKNOWN_TTL_S)));
        let contents = Contents::of_file(&base, leases.collect(), compact);
        Ok(contents.map_err(|why| of(&plan.base, why))?.buckets())
    }
}
