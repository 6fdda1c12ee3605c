//! Sums up one span of a shard for an audit.
//!
//! Each version counts once: as the live version of its key, or with the change that has replaced
//! it. So the sum does not depend on whether a version is in a layer or in a tree. Large values and
//! deltas are not read, since the trees have the checksums of their versions.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::Store;
use crate::base::audit::{AuditSpan, SpanSum, hash_numbers};
use crate::base::canary::{Canary, is_planted};
use crate::base::change::end_of;
use crate::base::crc::crc32c;
use crate::base::range::{Direction, KeyRange};
use crate::base::record::{KeyTransition, Record};
use crate::base::{ChangeId, Revision};
use crate::shard::memtable::Versions;
use crate::shard::mvcc::source::{AsOf, Content, ReadStop, Walk};
use crate::shard::pages::PageRef;
use crate::shard::tree::{Replaced, ValueRef};

/// Upper estimates of CPU time: for a key or a change, for the search of a key in a tree, for a
/// byte that is summed up, for the read of a page, and for each of its bytes. They hold for a busy
/// processor of 2 GHz.
const ITEM_NS: u64 = 1_500;
const LOOKUP_NS: u64 = 3_000;
const SUMMED_BYTE_NS: u64 = 1;
const PAGE_NS: u64 = 45_000;
const PAGE_BYTE_NS: u64 = 1;
/// The work of one slice, by these estimates.
const SLICE_NS: u64 = 1_000_000;
/// A span does not end at a longer key. Its bounds go into messages and into a file.
const BOUND_BYTES_MAX: usize = 4_096;
/// Pages that are read at a time: a leaf and its patch. An audit has time, and reads nothing ahead.
const PAGES_AT_A_TIME: usize = 2;

/// For the first change of a key in the layers, the hash of the live version that it has replaced.
/// The walk over the keys notes these in passing. In the order of the history, each one could cost
/// the read of a page.
pub(super) type ReplacedHashes = BTreeMap<ChangeId, Option<u64>>;

/// The sum so far, and its cost.
#[derive(Debug, Default)]
struct RunningSum {
    sum: u64,
    work_ns: u64,
}

impl RunningSum {
    /// The hash of a live version. `value` stands for a value that the record lacks.
    fn hash(&mut self, record: &Record, value: Option<ValueRef>) -> u64 {
        if let Some(value) = value {
            return hash_version(record.at(), value.kv_crc, value.kv_len.into());
        }
        let len = record.kv().len() as u64;
        self.work_ns += len * SUMMED_BYTE_NS;
        hash_version(record.at(), crc32c(record.kv()), len)
    }

    /// The same, unless it is a tombstone.
    fn hash_if_live(&mut self, record: &Record, value: Option<ValueRef>) -> Option<u64> {
        (!record.is_tombstone()).then(|| self.hash(record, value))
    }

    /// Counts a change, given the hash of the live version that it has replaced.
    fn add_change(&mut self, place: ChangeId, deletes: bool, replaced: Option<u64>) {
        self.work_ns += ITEM_NS;
        if let Some(replaced) = replaced {
            let change = [place.0.0.cast_unsigned(), place.1.0.into(), deletes.into(), replaced];
            self.sum = self.sum.wrapping_add(hash_numbers(change));
        }
    }
}

fn hash_version(at: ChangeId, kv_crc: u32, kv_len: u64) -> u64 {
    let kv_crc = if is_planted(Canary::AuditIgnoresValues) { 0 } else { kv_crc };
    hash_numbers([at.0.0.cast_unsigned(), at.1.0.into(), kv_crc.into(), kv_len])
}

/// A sum under way.
#[derive(Debug)]
pub struct AuditScan {
    asked: AuditSpan,
    /// What is left of that span.
    rest: AuditSpan,
    /// The keys are read at this revision.
    revision: Revision,
    /// The span ends early after so much work.
    work_ns_max: u64,
    running: RunningSum,
}

impl AuditScan {
    /// Begins a sum. Nothing of the span may be pruned until it ends.
    #[must_use]
    pub fn new(span: AuditSpan, revision: Revision, work_ns_max: u64) -> AuditScan {
        AuditScan {
            rest: span.clone(),
            asked: span,
            revision,
            work_ns_max,
            running: RunningSum::default(),
        }
    }

    /// Goes on for a slice. Returns the sum when it is complete.
    ///
    /// # Errors
    /// [`ReadStop`] when a page is missing or damaged; the next step goes on from there.
    pub fn step(&mut self, store: &Store) -> Result<Option<SpanSum>, ReadStop> {
        let AuditScan { asked, rest, revision, work_ns_max, running } = self;
        let slice_end_ns = (running.work_ns + SLICE_NS).min(*work_ns_max);
        let walked = match rest {
            AuditSpan::Keys { after, upto } => {
                store.sum_keys(after, upto, *revision, running, slice_end_ns)
            }
            AuditSpan::History { after, upto } => {
                store.sum_history(after, *upto, running, slice_end_ns)
            }
            AuditSpan::Nothing => Ok(Walk::Ended),
        };
        let walked = walked.map_err(|stop| {
            let ReadStop::Wanted(mut pages) = stop else { return stop };
            pages.truncate(PAGES_AT_A_TIME);
            let cost = |page: &PageRef| PAGE_NS + u64::from(page.logical) * PAGE_BYTE_NS;
            running.work_ns += pages.iter().map(cost).sum::<u64>();
            ReadStop::Wanted(pages)
        })?;
        let span = match (asked.clone(), &*rest) {
            (span, _) if walked == Walk::Ended => span,
            _ if running.work_ns < *work_ns_max => return Ok(None),
            (_, AuditSpan::Keys { after, .. }) if after.len() > BOUND_BYTES_MAX => return Ok(None),
            (AuditSpan::Keys { after, .. }, AuditSpan::Keys { after: upto, .. }) => {
                AuditSpan::Keys { after, upto: upto.clone() }
            }
            (AuditSpan::History { after, .. }, AuditSpan::History { after: upto, .. }) => {
                AuditSpan::History { after, upto: *upto }
            }
            _ => unreachable!("the rest of a span is of its kind"),
        };
        Ok(Some(SpanSum { span, sum: running.sum, work_ns: running.work_ns }))
    }
}

/// Ends a walk once the slice has done its work.
fn go_on(running: &RunningSum, slice_end_ns: u64) -> ControlFlow<()> {
    if running.work_ns < slice_end_ns { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
}

impl Store {
    /// Sums up the keys after `after`, which moves on by at least one key.
    fn sum_keys(
        &self,
        after: &mut Bytes,
        upto: &[u8],
        revision: Revision,
        running: &mut RunningSum,
        slice_end_ns: u64,
    ) -> Result<Walk, ReadStop> {
        let (mut reached, mut is_beyond) = (Vec::new(), false);
        let visit = |key: &[u8], live: Option<&Arc<Record>>, value: Option<ValueRef>| {
            is_beyond = !upto.is_empty() && key > upto;
            if is_beyond {
                return ControlFlow::Break(());
            }
            running.work_ns += ITEM_NS;
            let hash = live.map_or(0, |record| running.hash(record, value));
            running.sum = running.sum.wrapping_add(hash);
            self.note_replaced(key, running);
            key.clone_into(&mut reached);
            go_on(running, slice_end_ns)
        };
        let from = Some(&after[..]).filter(|key| !key.is_empty());
        let wanted = (AsOf::At(revision), Content::Keys);
        let walked = self.walk_stored(&KeyRange::all(), Direction::Ascending, from, wanted, visit);
        if !reached.is_empty() {
            *after = reached.into();
        }
        walked.map(|walked| if is_beyond { Walk::Ended } else { walked })
    }

    /// Notes what the layers have replaced of a key, if its page is in memory.
    fn note_replaced(&self, key: &[u8], running: &mut RunningSum) {
        let frozen = self.frozen.as_ref().and_then(|frozen| frozen.table.versions_of(key));
        let first = frozen.or_else(|| self.active.versions_of(key)).and_then(Versions::first);
        let Some(first) = first else { return };
        running.work_ns += LOOKUP_NS;
        if let Ok(hash) = self.hash_below(key, running) {
            self.replaced_hashes.borrow_mut().insert(first.at(), hash);
        }
    }

    /// Drops the notes of changes that have reached the trees, so there is at most one for each key
    /// in the layers.
    pub(super) fn prune_replaced_hashes(&mut self) {
        let hashes = self.replaced_hashes.get_mut();
        *hashes = hashes.split_off(&end_of(self.tree_revision));
    }

    /// The hash of a key's live version below the layers.
    fn hash_below(&self, key: &[u8], running: &mut RunningSum) -> Result<Option<u64>, ReadStop> {
        let stored = self.current(key)?;
        Ok(stored.and_then(|(it, _)| running.hash_if_live(&it.record, it.separated)))
    }

    /// Sums up the changes after `after`, which moves on by at least one change.
    fn sum_history(
        &self,
        after: &mut ChangeId,
        upto: ChangeId,
        running: &mut RunningSum,
        slice_end_ns: u64,
    ) -> Result<Walk, ReadStop> {
        if *after < end_of(self.tree_revision).min(upto) {
            let mut is_beyond = false;
            let walked = self.walk_undo(*after, &mut |place, undone| {
                is_beyond = place > upto;
                if is_beyond {
                    return ControlFlow::Break(());
                }
                let replaced = match &undone.replaced {
                    Replaced::Nothing => None,
                    Replaced::Whole { version, .. } => {
                        running.hash_if_live(&version.record, version.separated)
                    }
                    Replaced::Delta(old) => {
                        Some(hash_version(old.at(), old.kv_crc, old.kv_len.into()))
                    }
                };
                running.add_change(place, undone.turn == KeyTransition::Deleted, replaced);
                *after = place;
                go_on(running, slice_end_ns)
            })?;
            if walked == Walk::Broken {
                return Ok(if is_beyond { Walk::Ended } else { Walk::Broken });
            }
        }
        let (from, frozen) = (*after, self.frozen.as_ref().map(|frozen| &*frozen.table));
        let old =
            frozen.into_iter().flat_map(|layer| layer.history_after(from)).map(|it| (it, None));
        let young = self.active.history_after(from).map(|change| (change, frozen));
        let changes = old.chain(young).take_while(|((record, _), _)| record.at() <= upto);
        for ((record, versions), below) in changes {
            let below = below.and_then(|layer| layer.versions_of(record.key())?.last());
            let replaced = match version_before(versions, record).or(below) {
                Some(version) => running.hash_if_live(version, None),
                None => match self.replaced_hashes.borrow_mut().remove(&record.at()) {
                    Some(hash) => hash,
                    None => self.hash_below(record.key(), running)?,
                },
            };
            running.add_change(record.at(), record.is_tombstone(), replaced);
            *after = record.at();
            if go_on(running, slice_end_ns).is_break() {
                return Ok(Walk::Broken);
            }
        }
        Ok(Walk::Ended)
    }
}

/// The version before one of a key's versions in a layer.
fn version_before<'a>(versions: &'a Versions, record: &Record) -> Option<&'a Arc<Record>> {
    let earlier = record.revision.before();
    let within = versions.above(earlier).take_while(|version| version.at() < record.at()).last();
    within.or_else(|| versions.last_at(earlier))
}
