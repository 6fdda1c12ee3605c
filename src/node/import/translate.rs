//! Translates the entries that follow etcd's store into entries of our log, one for one, with the
//! same index and term. To raft a takeover is then a restart.
//!
//! Invariants:
//! - No checkpoint covers an entry that is not known to be committed.
//! - The digest after an entry depends only on the state, and not on where the import began.

mod following;
mod writer;

pub use writer::LogWriter;

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::apply::{EtcdState, Outcome, Undecided};
use super::log::{EtcdEntry, EtcdTail};
use super::{Import, ImportError, request, take_inputs};
use crate::auth::Policy;
use crate::base::access::Directory;
use crate::base::block::BLOCK_BYTES;
use crate::base::crc::crc32c;
use crate::base::effect::Effect;
use crate::base::log::{Entry, HardState};
use crate::base::members::Members;
use crate::base::{LeaseId, RaftIndex, Term};
use crate::bolt::read::BoltSource;
use crate::node::Input;
use crate::node::moving::{Note, add_digest};
use crate::node::offline::{OfflineProgress, OfflineShard, OfflineWork};
use crate::node::view::{Blocked, EvalView, Overlay, ReadCache};
use crate::orderer::Descriptor;
use crate::router::Router;
use crate::shard::eval::{ReadKey, ReadSet};
use crate::shard::mvcc::cursor::Budget;
use crate::shard::mvcc::source::ReadStop;
use crate::shard::reshard::{ReshardOp, Side};
use crate::shard::store::LiveRecords;
use crate::shard::wal::{self, ChainPoint};
use crate::wire::peer::Digests;

/// What is read at a time for the first digest.
const SLICE: Budget = Budget { keys: 10_000, bytes: 2 << 20 };

/// Our log after the imported store.
#[derive(Debug)]
pub struct TranslatedLog {
    /// The entries after the checkpoint.
    pub entries: Vec<Entry>,
    /// Term, vote and commit index.
    pub hard_state: HardState,
    /// What other members compare.
    pub digests: Digests,
}

/// What becomes of translated entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TranslatorMode {
    /// etcd serves. They go into checkpoints.
    Following,
    /// etcd serves, and the last checkpoint is begun. They go into the log.
    Prepared,
    /// etcd has stopped. They go into the log, and notes mean nothing.
    Ending,
}

/// A translation under way.
#[derive(Debug)]
pub struct Translator {
    shards: Vec<OfflineShard>,
    router: Router,
    /// The newest checkpoint.
    base: ChainPoint,
    data_dir: u128,
    state: EtcdState,
    /// Sum of the hashes of live keys, leases, users, roles and voters.
    sum: u64,
    /// The shards whose keys that sum lacks, the current one last.
    unsummed: Vec<LiveRecords>,
    summed_bytes: u64,
    untranslated: VecDeque<EtcdEntry>,
    /// What was read for the first of them, by all shards and by each.
    read: ReadSet,
    caches: Vec<RefCell<ReadCache>>,
    log: TranslatedLog,
    mode: TranslatorMode,
    /// The last entry that was translated.
    last: (RaftIndex, Term),
    bytes_since_checkpoint: u64,
    /// The note of that entry. The next one waits until it is taken.
    note: Option<Note>,
    /// The leases that were granted or revoked during a comparison with etcd.
    changed_leases: Option<BTreeSet<LeaseId>>,
}

impl Translator {
    /// Goes on from an import that is done.
    ///
    /// # Errors
    /// [`ImportError`]: the file is damaged.
    pub fn new<S: BoltSource>(
        import: Import<S>,
        tail: EtcdTail,
        (members, lease_ttl_min_s): (&Members, i64),
    ) -> Result<Translator, ImportError> {
        let Import { file, shards, router, start, data_dir, imported, .. } = import;
        let mut directory = Directory::new();
        let mut sum = members.voters().fold(0, |sum, id| xxh3_64_with_seed(b"voter", sum ^ id.0));
        for effect in file.access()? {
            let Effect::Access(change) = effect else { continue };
            // Members of old releases have hashed the same password differently.
            sum = sum.wrapping_add(xxh3_64(&change.key()));
            directory.apply(&change);
        }
        let state = EtcdState {
            revision: imported.revision,
            compact: imported.compact,
            leases: [].into(),
            full: [].into(),
            policy: Policy::new(Arc::new(directory)),
            lease_ttl_min_s,
        };
        let live = |_| LiveRecords::new(imported.revision, None, SLICE.bytes);
        let (hard_state, digests) = (tail.hard_state, Digests::default());
        let mut translator = Translator {
            unsummed: shards.iter().map(live).collect(),
            caches: shards.iter().map(|_| RefCell::default()).collect(),
            shards,
            router,
            base: start,
            data_dir,
            state,
            sum,
            summed_bytes: 0,
            untranslated: tail.entries.into(),
            read: ReadSet::new(),
            log: TranslatedLog { entries: Vec::new(), hard_state, digests },
            mode: TranslatorMode::Ending,
            last: tail.base,
            bytes_since_checkpoint: 0,
            note: None,
            changed_leases: None,
        };
        let mut leases = file.leases()?;
        while let Some(effect) = file.next_lease(&mut leases)? {
            translator.take_effect(&effect);
        }
        file.alarms()?.iter().for_each(|alarm| translator.take_effect(alarm));
        Ok(translator)
    }

    /// Bytes that count towards the quota. `None` if etcd has the alarm NOSPACE already.
    #[must_use]
    pub fn quota_bytes(&self) -> Option<u64> {
        let bytes = self.shards.iter().map(|shard| shard.store.bytes());
        self.state.full.is_empty().then(|| bytes.sum())
    }

    /// The index of the newest checkpoint, and the log after it so far.
    #[must_use]
    pub fn log(&self) -> (RaftIndex, &TranslatedLog) {
        (self.base.index, &self.log)
    }

    /// Whether a checkpoint or a read is under way.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.shards.iter().any(OfflineShard::is_busy)
    }

    /// The log, once all is done.
    #[must_use]
    pub fn into_log(self) -> TranslatedLog {
        self.log
    }

    /// Takes an effect other than a record into the state and its sum.
    fn take_effect(&mut self, effect: &Effect) {
        let hash = |id: LeaseId| xxh3_64_with_seed(b"lease", id.0.cast_unsigned());
        match *effect {
            Effect::Grant { id, .. } => self.sum = self.sum.wrapping_add(hash(id)),
            Effect::Revoke { id } => self.sum = self.sum.wrapping_sub(hash(id)),
            _ => {}
        }
        if let (Some(changed), Effect::Grant { id, .. } | Effect::Revoke { id }) =
            (&mut self.changed_leases, effect)
        {
            changed.insert(*id);
        }
        self.state.apply(effect);
    }

    fn digest(&self) -> u64 {
        let numbers = [self.state.revision.0.cast_unsigned(), self.state.policy.directory().word()];
        xxh3_64_with_seed(numbers.map(u64::to_le_bytes).as_flattened(), self.sum)
    }

    fn sum_keys(&mut self, out: &mut Vec<ReshardOp>) -> Result<(), ImportError> {
        let place = self.unsummed.len() - 1;
        let shard = &mut self.shards[place];
        match self.unsummed[place].step(&shard.store, SLICE) {
            Err(stop) => shard.request(stop, out).map_err(ImportError::Store)?,
            Ok(None) => {}
            Ok(Some(portion)) => {
                for record in portion.records {
                    self.sum = self.sum.wrapping_add(xxh3_64(record.kv()));
                    self.summed_bytes += record.kv().len() as u64;
                }
                self.unsummed.truncate(place + usize::from(portion.more_after.is_some()));
            }
        }
        if self.unsummed.is_empty() {
            let digest = self.digest();
            add_digest(&mut self.log.digests, (self.base.index, self.base.term), digest);
        }
        Ok(())
    }

    /// Translates the first entry, or reads what that needs.
    fn translate(
        &mut self,
        entry: &EtcdEntry,
        out: &mut Vec<ReshardOp>,
    ) -> Result<(), ImportError> {
        let refused = |what| ImportError::Untranslatable { index: entry.index, what };
        let data = entry.request.clone().ok_or(refused("a change of members"))?;
        let request = request::decode(data).map_err(refused)?;
        let decided = request.as_ref().map(|request| self.state.decide(request, &self.read));
        match decided.unwrap_or_else(|| Ok(Outcome::default())) {
            Err(Undecided::Refused(what)) => Err(refused(what)),
            Err(Undecided::Missing) => {
                self.read.take_missing().into_iter().try_for_each(|ask| self.gather(ask, out))
            }
            Ok(outcome) => {
                if let Some((header, request)) =
                    request.filter(|_| self.mode != TranslatorMode::Ending)
                {
                    let note = request::note_in(&request);
                    let mut is_permitted = || self.state.permits(&header, &request, &self.read);
                    self.note = note.filter(|_| is_permitted().is_ok_and(|it| it));
                }
                self.untranslated.pop_front();
                self.read = ReadSet::new();
                self.caches.iter_mut().for_each(|cache| cache.get_mut().clear());
                let translated = self.apply(entry, outcome)?;
                self.keep(translated)
            }
        }
    }

    /// Gives the read set the answers of all shards, or asks for the pages that one lacks.
    fn gather(&mut self, ask: ReadKey, out: &mut Vec<ReshardOp>) -> Result<(), ImportError> {
        let owner = match &ask {
            ReadKey::Key(key) | ReadKey::Head(key) => Some(self.router.shard_of(key)),
            _ => None,
        };
        let (overlay, mut answers) = (Overlay::default(), Vec::new());
        for (shard, cache) in self.shards.iter_mut().zip(&self.caches) {
            if owner.is_some_and(|owner| owner != shard.id) {
                continue;
            }
            let view = EvalView::new(&shard.store, &overlay, self.state.revision, cache);
            let stop: ReadStop = match view.give(&ask).map_err(|_| view.blocked()) {
                Ok(answer) => {
                    answers.push(answer);
                    continue;
                }
                Err(Blocked::Pages(stop)) => stop,
                Err(Blocked::Applied(_)) => unreachable!("nothing is in flight"),
                Err(Blocked::Slice) => unreachable!("the view has no limit"),
            };
            return shard.request(stop, out).map_err(ImportError::Store);
        }
        self.read.give_merged(&ask, answers);
        Ok(())
    }

    /// Changes the shards, and returns our entry.
    fn apply(&mut self, entry: &EtcdEntry, outcome: Outcome) -> Result<Entry, ImportError> {
        let (before, mut chunks) = (self.state.revision, Vec::new());
        for change in outcome.changes {
            super::etcd::check_size(change.record.key(), change.record.value())?;
            let [gone, come] = [change.previous.as_ref(), Some(&change.record)].map(|record| {
                record.filter(|it| !it.is_tombstone()).map_or(0, |it| xxh3_64(it.kv()))
            });
            self.sum = self.sum.wrapping_sub(gone).wrapping_add(come);
            self.state.revision = change.record.revision;
            let shard = self.router.shard_of(change.record.key());
            let effect = Effect::Record(change.record);
            self.shards[usize::from(shard.0)].apply(&effect);
            chunks.push(effect.log());
        }
        if let Some(effect) = &outcome.effect {
            self.take_effect(effect);
            self.shards.iter_mut().for_each(|shard| shard.apply(effect));
            chunks.push(effect.log());
        }
        let EtcdEntry { index, term, .. } = *entry;
        if !chunks.is_empty() {
            let (last, count) = (self.state.revision, u32::try_from(chunks.len()));
            let count = count.unwrap_or(u32::MAX);
            let descriptor = Descriptor { term, before, last, more: false, count }.encode();
            chunks.insert(0, (descriptor.clone(), crc32c(&descriptor)));
        }
        let digest = self.digest();
        add_digest(&mut self.log.digests, (index, term), digest);
        Ok(Entry { index, term, chunks })
    }

    /// Adds an entry to the log. If no frame holds it, a checkpoint covers it instead.
    fn keep(&mut self, entry: Entry) -> Result<(), ImportError> {
        let Entry { index, term, .. } = entry;
        self.last = (index, term);
        let bytes: usize = entry.chunks.iter().map(|(bytes, _)| bytes.len()).sum();
        self.bytes_since_checkpoint += bytes.next_multiple_of(BLOCK_BYTES) as u64;
        if self.mode == TranslatorMode::Following {
            if self.shards.iter().any(|shard| shard.store.wants_checkpoint()) {
                self.begin_checkpoint();
            }
        } else if wal::fits_a_frame(&entry) {
            self.log.entries.push(entry);
        } else if index <= self.log.hard_state.commit {
            self.begin_checkpoint();
        } else {
            let what = "an uncommitted request that changes too much";
            return Err(ImportError::Untranslatable { index, what });
        }
        Ok(())
    }

    /// The last entry has to be committed.
    fn begin_checkpoint(&mut self) {
        self.log.entries.clear();
        self.bytes_since_checkpoint = 0;
        self.base = ChainPoint::made(self.data_dir, self.last.0, self.last.1, 0);
        for shard in &mut self.shards {
            shard.store.cut(self.state.compact);
            shard.store.freeze(self.state.revision);
            shard.store.begin_checkpoint(self.base);
        }
    }
}

impl OfflineWork for Translator {
    type Failed = ImportError;

    fn step(
        &mut self,
        inputs: &mut VecDeque<(Side, Input)>,
        out: &mut Vec<ReshardOp>,
    ) -> Result<bool, ImportError> {
        let more = take_inputs(&mut self.shards, inputs, out)?;
        if more || self.is_busy() {
            return Ok(more);
        }
        if !self.unsummed.is_empty() {
            self.sum_keys(out)?;
        } else if let Some(entry) =
            self.untranslated.front().filter(|_| self.note.is_none()).cloned()
        {
            self.translate(&entry, out)?;
        }
        Ok(true)
    }

    fn is_done(&self) -> bool {
        self.unsummed.is_empty() && self.untranslated.is_empty() && !self.is_busy()
    }

    fn progress(&self) -> OfflineProgress {
        OfflineProgress { bytes: self.summed_bytes, bytes_total: None }
    }
}

impl TranslatedLog {
    /// The index of the last entry that was translated.
    #[must_use]
    pub fn last(&self) -> RaftIndex {
        self.entries.last().map_or(self.hard_state.commit, |entry| entry.index)
    }
}
