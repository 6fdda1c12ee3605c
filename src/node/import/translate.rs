//! Translates the entries that follow etcd's store into entries of our log, one for one, with the
//! same index and term. To raft a takeover is then a restart.
//!
//! Invariants:
//! - No checkpoint covers an entry that is not known to be committed.
//! - The digest after an entry depends only on the state, and not on where the import began.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::apply::{EtcdState, Outcome, Undecided};
use super::log::{EtcdEntry, EtcdTail};
use super::{Import, ImportError, request, take_inputs};
use crate::auth::Policy;
use crate::base::access::Directory;
use crate::base::effect::Effect;
use crate::base::log::{Entry, HardState};
use crate::base::members::Members;
use crate::base::{LeaseId, RaftIndex, Tick};
use crate::bolt::read::BoltSource;
use crate::node::Input;
use crate::node::moving::add_digest;
use crate::node::offline::{OfflineProgress, OfflineShard, OfflineWork};
use crate::node::view::{Blocked, EvalView, Overlay, ReadCache};
use crate::orderer::Descriptor;
use crate::router::Router;
use crate::shard::disk::DiskFault;
use crate::shard::eval::{ReadKey, ReadSet};
use crate::shard::mvcc::cursor::Budget;
use crate::shard::mvcc::live::LiveRecords;
use crate::shard::mvcc::source::ReadStop;
use crate::shard::reshard::{ReshardOp, Side};
use crate::shard::wal::{self, ChainPoint, Layout, LogOp, Recovered, Wal};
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
        };
        let mut leases = file.leases()?;
        while let Some(effect) = file.next_lease(&mut leases)? {
            translator.note(&effect);
        }
        file.alarms()?.iter().for_each(|alarm| translator.note(alarm));
        Ok(translator)
    }

    /// Bytes that count towards the quota. `None` if etcd has the alarm NOSPACE already.
    #[must_use]
    pub fn quota_bytes(&self) -> Option<u64> {
        let bytes = self.shards.iter().map(|shard| shard.store.bytes());
        self.state.full.is_empty().then(|| bytes.sum())
    }

    /// The log, once all is done.
    #[must_use]
    pub fn into_log(self) -> TranslatedLog {
        self.log
    }

    /// Takes an effect other than a record into the state and its sum.
    fn note(&mut self, effect: &Effect) {
        let hash = |id: LeaseId| xxh3_64_with_seed(b"lease", id.0.cast_unsigned());
        match *effect {
            Effect::Grant { id, .. } => self.sum = self.sum.wrapping_add(hash(id)),
            Effect::Revoke { id } => self.sum = self.sum.wrapping_sub(hash(id)),
            _ => {}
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
            Ok(Some((records, is_last))) => {
                for record in records {
                    self.sum = self.sum.wrapping_add(xxh3_64(record.kv()));
                    self.summed_bytes += record.kv().len() as u64;
                }
                self.unsummed.truncate(place + usize::from(!is_last));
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
        let decided = request.map(|request| self.state.decide(&request, &self.read));
        match decided.unwrap_or_else(|| Ok(Outcome::default())) {
            Err(Undecided::Refused(what)) => Err(refused(what)),
            Err(Undecided::Missing) => {
                self.read.take_missing().into_iter().try_for_each(|ask| self.gather(ask, out))
            }
            Ok(outcome) => {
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
            ReadKey::Key(key) => Some(self.router.shard_of(key)),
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
            };
            return shard.request(stop, out).map_err(ImportError::Store);
        }
        answers.into_iter().for_each(|answer| self.read.give(ask.clone(), answer));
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
            self.note(effect);
            self.shards.iter_mut().for_each(|shard| shard.apply(effect));
            chunks.push(effect.log());
        }
        let EtcdEntry { index, term, .. } = *entry;
        if !chunks.is_empty() {
            let (last, count) = (self.state.revision, u32::try_from(chunks.len()));
            let count = count.unwrap_or(u32::MAX);
            let descriptor = Descriptor { term, before, last, more: false, count }.encode();
            chunks.insert(0, (descriptor.clone(), crc32c::crc32c(&descriptor)));
        }
        let digest = self.digest();
        add_digest(&mut self.log.digests, (index, term), digest);
        Ok(Entry { index, term, chunks })
    }

    /// Adds an entry to the log. If no frame holds it, a checkpoint covers it instead.
    fn keep(&mut self, entry: Entry) -> Result<(), ImportError> {
        let Entry { index, term, .. } = entry;
        if wal::fits_a_frame(&entry) {
            self.log.entries.push(entry);
            return Ok(());
        }
        if index > self.log.hard_state.commit {
            let what = "an uncommitted request that changes too much";
            return Err(ImportError::Untranslatable { index, what });
        }
        self.log.entries.clear();
        self.base = ChainPoint::made(self.data_dir, index, term, 0);
        for shard in &mut self.shards {
            shard.store.freeze(self.state.revision);
            shard.store.begin_checkpoint(self.base);
        }
        Ok(())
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
        if more || self.shards.iter().any(OfflineShard::is_busy) {
            return Ok(more);
        }
        if !self.unsummed.is_empty() {
            self.sum_keys(out)?;
        } else if let Some(entry) = self.untranslated.front().cloned() {
            self.translate(&entry, out)?;
        }
        Ok(true)
    }

    fn is_done(&self) -> bool {
        let is_busy = self.shards.iter().any(OfflineShard::is_busy);
        self.unsummed.is_empty() && self.untranslated.is_empty() && !is_busy
    }

    fn progress(&self) -> OfflineProgress {
        OfflineProgress { bytes: self.summed_bytes, bytes_total: None }
    }
}

impl TranslatedLog {
    /// Writes the entries and the vote to an empty log. `carry_out` does one operation to its end.
    ///
    /// # Errors
    /// What the disk has said.
    pub fn write(
        &self,
        (layout, empty): (Layout, &Recovered),
        carry_out: &mut dyn FnMut(LogOp) -> Result<(), DiskFault>,
    ) -> Result<(), DiskFault> {
        let (mut ops, now, hard_state) = (Vec::new(), Tick(0), Some(self.hard_state));
        let mut wal = Wal::open(layout, empty, now, &mut ops);
        let (mut entries, mut is_stamped) = (VecDeque::from(self.entries.clone()), false);
        loop {
            while let Some(op) = ops.pop() {
                let token = op.token;
                carry_out(op)?;
                wal.on_done(token, Ok(()), &mut ops).map_err(|fault| fault.cause)?;
            }
            if is_stamped {
                return Ok(());
            }
            is_stamped = entries.is_empty();
            match is_stamped {
                true => wal.stamp(now, hard_state, &mut ops),
                false => wal.append(now, &mut entries, hard_state, &mut ops),
            }
        }
    }

    /// The index of the last entry that was translated.
    #[must_use]
    pub fn last(&self) -> RaftIndex {
        self.entries.last().map_or(self.hard_state.commit, |entry| entry.index)
    }
}
