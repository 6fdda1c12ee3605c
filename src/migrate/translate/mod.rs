//! Translates the entries that follow etcd's store into entries of our log, one for one, with the
//! same index and term. To raft a takeover is then a restart.
//!
//! Invariants:
//! - No checkpoint covers an entry that is not known to be committed.
//! - The digest after an entry depends only on the state, and not on where the import began.
//!
//! Tests: tests.rs; tests/go/takeover_test.go compares the results with etcd's.

mod apply;
mod doubts;
mod error;
mod following;
mod hashing;
mod request;
#[cfg(test)]
mod tests;
mod writer;

pub use error::TranslateError;
pub(in crate::migrate) use request::{may_write, note_of};
pub use writer::LogWriter;

use std::collections::VecDeque;
use std::sync::Arc;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::agreement::{add_digest, digest_of};
use super::note::Note;
use crate::auth::Policy;
use crate::base::access::Directory;
use crate::base::block::BLOCK_BYTES;
use crate::base::crc::crc32c;
use crate::base::effect::Effect;
use crate::base::log::{Entry, HardState};
use crate::base::members::Members;
use crate::base::{ChangeId, LeaseId, RaftIndex, Term};
use crate::bolt::read::BoltSource;
use crate::node::Input;
use crate::offline::import::{
    EtcdEntry, EtcdTail, Import, ImportedStore, ValueHashes, check_size, take_inputs,
};
use crate::offline::store::{OfflineProgress, OfflineShard, OfflineWork};
use crate::orderer::Descriptor;
use crate::router::Router;
use crate::shard::eval::{ReadKey, ReadSet};
use crate::shard::mvcc::cursor::Budget;
use crate::shard::reshard::{ReshardError, ReshardOp, Side};
use crate::shard::store::LiveRecords;
use crate::shard::wal::{self, ChainPoint};
use crate::wire::peer::{CheckpointState, Digests};
use apply::{EtcdState, Outcome, Undecided};
use doubts::{Doubt, Doubts};
use hashing::Hashing;

/// Entries that are translated between two slices of a checkpoint.
const STEP_ENTRIES: usize = 8;
/// Entries whose pages are requested while the first one waits for its own.
const READ_AHEAD_ENTRIES: usize = 64;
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
    /// Sum of the hashes of live keys.
    keys_sum: u64,
    /// Sum of the hashes of leases, users, roles and voters.
    rest_sum: u64,
    /// Sum of the hashes of users and roles.
    accounts_sum: u64,
    large: ValueHashes,
    /// The shards whose small values `keys_sum` lacks, the current one last.
    unsummed: Vec<LiveRecords>,
    summed_bytes: u64,
    untranslated: VecDeque<EtcdEntry>,
    /// What was read for the first of them.
    read: ReadSet,
    /// It waits for a page.
    is_blocked: bool,
    /// The pages of the entries up to this one were requested.
    read_ahead: RaftIndex,
    log: TranslatedLog,
    mode: TranslatorMode,
    /// The last entry that was translated.
    last: (RaftIndex, Term),
    /// A checkpoint has to begin at that entry, when the one before it has ended.
    is_checkpoint_due: bool,
    bytes_since_checkpoint: u64,
    /// The note of that entry. The next one waits until it is taken.
    note: Option<Note>,
    doubts: Doubts,
    /// A doubt that was not taken yet.
    new_doubt: Option<String>,
    /// Revisions that a restore has skipped to.
    restore_marks: Vec<ChangeId>,
    hashing: Option<Hashing>,
}

impl Translator {
    /// Goes on from an import that is done.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn new<S: BoltSource>(
        import: Import<S>,
        tail: EtcdTail,
        (members, lease_ttl_min_s): (&Members, i64),
    ) -> Result<Translator, TranslateError> {
        let store = import.into_store();
        let ImportedStore { file, shards, router, start, data_dir, imported, large, .. } = store;
        let restore_marks = store.restore_marks;
        let mut directory = Directory::new();
        let voters_sum =
            members.voters().fold(0, |sum, id| xxh3_64_with_seed(b"voter", sum ^ id.0));
        let mut accounts_sum = 0_u64;
        for effect in file.access()? {
            let Effect::Access(change) = effect else { continue };
            // Members of old releases have hashed the same password differently.
            accounts_sum = accounts_sum.wrapping_add(xxh3_64(&change.key()));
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
        let live =
            |_| LiveRecords::new(imported.revision, None, SLICE.bytes).without_large_values();
        let (hard_state, digests) = (tail.hard_state, Digests::default());
        let mut translator = Translator {
            unsummed: shards.iter().map(live).collect(),
            shards,
            router,
            base: start,
            data_dir,
            state,
            keys_sum: large.sum(),
            rest_sum: voters_sum.wrapping_add(accounts_sum),
            accounts_sum,
            large,
            summed_bytes: 0,
            untranslated: tail.entries.into(),
            read: ReadSet::new(),
            is_blocked: false,
            read_ahead: tail.base.0,
            log: TranslatedLog { entries: Vec::new(), hard_state, digests },
            mode: TranslatorMode::Ending,
            last: tail.base,
            is_checkpoint_due: false,
            bytes_since_checkpoint: 0,
            note: None,
            doubts: Doubts::default(),
            new_doubt: None,
            restore_marks,
            hashing: None,
        };
        for (id, ttl_s) in file.lease_ttls()? {
            translator.take_effect(&Effect::Grant { id, ttl_s });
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
        self.is_checkpoint_due || self.shards.iter().any(OfflineShard::is_busy)
    }

    fn has_checkpoint(&self) -> bool {
        self.shards.iter().any(|shard| shard.store.has_checkpoint())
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
            Effect::Grant { id, .. } => self.rest_sum = self.rest_sum.wrapping_add(hash(id)),
            Effect::Revoke { id } => self.rest_sum = self.rest_sum.wrapping_sub(hash(id)),
            _ => {}
        }
        if let (Some(hashing), Effect::Grant { id, .. } | Effect::Revoke { id }) =
            (&mut self.hashing, effect)
        {
            hashing.changed_leases.insert(*id);
        }
        self.state.apply(effect);
    }

    fn digest(&self) -> u64 {
        digest_of(&self.summary())
    }

    /// The present state, as that of the newest checkpoint.
    fn summary(&self) -> CheckpointState {
        let directory = self.state.policy.directory();
        CheckpointState {
            index: self.base.index.0,
            term: self.base.term.0,
            revision: self.state.revision.0,
            keys: self.keys_sum,
            rest: self.rest_sum,
            accounts: self.accounts_sum,
            auth_revision: directory.revision,
            has_auth: directory.enabled,
        }
    }

    fn sum_keys(&mut self, out: &mut Vec<ReshardOp>) -> Result<(), ReshardError> {
        let place = self.unsummed.len() - 1;
        let shard = &mut self.shards[place];
        match self.unsummed[place].step(&shard.store, SLICE) {
            Err(stop) => {
                shard.request(stop, out)?;
                self.is_blocked = shard.has_operations();
            }
            Ok(None) => {}
            Ok(Some(portion)) => {
                for record in portion.records.iter().filter(|it| !ValueHashes::is_large(it)) {
                    self.keys_sum = self.keys_sum.wrapping_add(ValueHashes::hash(record));
                    self.summed_bytes += record.kv().len() as u64;
                }
                self.unsummed.truncate(place + usize::from(portion.more_after.is_some()));
            }
        }
        if self.unsummed.is_empty() {
            let digest = self.digest();
            add_digest(&mut self.log.digests, (self.base.index, self.base.term), digest);
            self.log.digests.checkpoint = Some(self.summary());
        }
        Ok(())
    }

    /// Whether the next entry can be translated now.
    fn may_translate(&self) -> bool {
        let is_held = self.is_blocked || self.is_checkpoint_due || self.note.is_some();
        let has_room = || self.shards.iter().all(|shard| shard.store.has_room(0));
        !self.untranslated.is_empty() && !is_held && has_room()
    }

    /// Translates the first entry, or requests the pages that it needs.
    fn translate(&mut self, out: &mut Vec<ReshardOp>) -> Result<(), TranslateError> {
        let entry = self.untranslated.front().expect("there is an entry").clone();
        let refused = |what| TranslateError::Untranslatable { index: entry.index, what };
        let request = request::decode(&entry).map_err(|what| refused(what.to_owned()))?;
        let described = || request.as_ref().map(request::describe).unwrap_or_default();
        let outcome = loop {
            let decided = request.as_ref().map(|request| self.state.decide(request, &self.read));
            match decided.unwrap_or_else(|| Ok(Outcome::default())) {
                Ok(outcome) => break outcome,
                Err(Undecided::Refused(what)) => {
                    return Err(refused(format!("{} {what}", described())));
                }
                Err(Undecided::Doubtful(checks)) => {
                    let text = format!("{} that only some releases permit", described());
                    let (index, revision) = (entry.index, self.state.revision);
                    if self.doubts.add(checks, Doubt { index, revision, text: text.clone() }) {
                        if self.mode == TranslatorMode::Ending {
                            return Err(refused(text));
                        }
                        self.new_doubt = Some(text);
                    }
                    break Outcome::default();
                }
                Err(Undecided::Missing) if self.gather(out)? => {}
                Err(Undecided::Missing) => return Ok(self.read_ahead(out)?),
            }
        };
        if let Some((header, request)) = request.filter(|_| self.mode != TranslatorMode::Ending) {
            let note = request::note_in(&request);
            let mut is_permitted = || self.state.permits(&header, &request, &self.read);
            self.note = note.filter(|_| is_permitted().is_ok_and(|it| it));
        }
        self.untranslated.pop_front();
        self.read = ReadSet::new();
        self.shards.iter_mut().for_each(OfflineShard::end_evaluation);
        let translated = self.apply(&entry, outcome)?;
        self.keep(translated)
    }

    /// Gives the read set what it lacks. False if pages have to come first.
    fn gather(&mut self, out: &mut Vec<ReshardOp>) -> Result<bool, ReshardError> {
        let (missing, mut is_complete) = (self.read.take_missing(), true);
        assert!(!missing.is_empty(), "an evaluation waits for nothing");
        'asks: for ask in missing {
            let owner = match &ask {
                ReadKey::Key(key) | ReadKey::Head(key) => Some(self.router.shard_of(key)),
                _ => None,
            };
            let mut answers = Vec::new();
            for shard in self.shards.iter_mut().filter(|it| owner.is_none_or(|id| id == it.id)) {
                match shard.give(&ask, self.state.revision) {
                    Ok(answer) => answers.push(answer),
                    Err(stop) => {
                        shard.request(stop, out)?;
                        self.is_blocked |= shard.has_operations();
                        is_complete = false;
                        continue 'asks;
                    }
                }
            }
            self.read.give_merged(&ask, answers);
        }
        Ok(is_complete)
    }

    /// Requests the pages that the next entries will look at.
    fn read_ahead(&mut self, out: &mut Vec<ReshardOp>) -> Result<(), ReshardError> {
        let next = self.untranslated.iter().take(READ_AHEAD_ENTRIES);
        let known = self.read_ahead;
        for entry in next.filter(|entry| entry.index > known) {
            self.read_ahead = entry.index;
            let Some(key) = request::key_in(entry) else { continue };
            let shard = &mut self.shards[usize::from(self.router.shard_of(&key).0)];
            if let Err(stop) = shard.store.newest_head(&key) {
                shard.request(stop, out)?;
            }
        }
        Ok(())
    }

    /// Changes the shards, and returns our entry.
    fn apply(&mut self, entry: &EtcdEntry, outcome: Outcome) -> Result<Entry, TranslateError> {
        let (before, mut chunks) = (self.state.revision, Vec::new());
        for (record, previous) in outcome.changes {
            check_size(record.key(), record.value())?;
            let hash = ValueHashes::hash(&record);
            let replaced = self.large.replace(&record, hash).unwrap_or_else(|| {
                let previous = previous.get().expect("a small value is read with its key");
                previous.as_deref().map_or(0, ValueHashes::hash)
            });
            self.keys_sum = self.keys_sum.wrapping_sub(replaced).wrapping_add(hash);
            self.state.revision = record.revision;
            let shard = self.router.shard_of(record.key());
            let effect = Effect::Record(record);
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
    fn keep(&mut self, entry: Entry) -> Result<(), TranslateError> {
        let Entry { index, term, .. } = entry;
        self.last = (index, term);
        let bytes: usize = entry.chunks.iter().map(|(bytes, _)| bytes.len()).sum();
        self.bytes_since_checkpoint += bytes.next_multiple_of(BLOCK_BYTES) as u64;
        if self.mode == TranslatorMode::Following {
            self.is_checkpoint_due |= self.shards.iter().any(|it| it.store.wants_checkpoint());
        } else if wal::fits_a_frame(&entry) {
            self.log.entries.push(entry);
        } else if index <= self.log.hard_state.commit {
            self.is_checkpoint_due = true;
        } else {
            let what = "an uncommitted request that changes too much".to_owned();
            return Err(TranslateError::Untranslatable { index, what });
        }
        Ok(())
    }

    /// The last entry has to be committed.
    fn begin_checkpoint(&mut self) {
        assert!(self.last.0 <= self.log.hard_state.commit, "a checkpoint of what may be replaced");
        self.log.entries.clear();
        (self.is_checkpoint_due, self.bytes_since_checkpoint) = (false, 0);
        self.base = ChainPoint::made(self.data_dir, self.last.0, self.last.1, 0);
        self.log.digests.checkpoint = Some(self.summary());
        for shard in &mut self.shards {
            // A hash needs the history that it began with.
            if self.hashing.is_none() {
                shard.store.cut(self.state.compact);
            }
            shard.store.freeze(self.state.revision);
            shard.store.begin_checkpoint(self.base);
        }
    }
}

impl OfflineWork for Translator {
    type Failed = TranslateError;

    fn step(
        &mut self,
        inputs: &mut VecDeque<(Side, Input)>,
        out: &mut Vec<ReshardOp>,
    ) -> Result<bool, TranslateError> {
        self.is_blocked &= inputs.is_empty();
        let mut more = take_inputs(&mut self.shards, inputs, out)?;
        if self.is_checkpoint_due && !self.has_checkpoint() {
            self.begin_checkpoint();
            return Ok(true);
        }
        if !self.unsummed.is_empty() {
            if !self.is_blocked {
                self.sum_keys(out)?;
            }
            return Ok(more || !self.is_blocked);
        }
        if self.untranslated.is_empty() {
            more |= self.hash_slice(out)?;
        }
        for _ in 0..STEP_ENTRIES {
            if self.may_translate() {
                self.translate(out)?;
                more = true;
            }
        }
        Ok(more)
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
