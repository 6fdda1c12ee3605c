//! A set of keys that are updated by compare and swap, as Kubernetes updates its objects.

use std::ops::Range;

use crate::base::Tick;
use crate::bench::engine::{BenchOp, Io};
use crate::bench::schedule::Share;
use crate::bench::values::{ValueSource, Values};
use crate::wire::client::message::{Put, TxnSummary, cas_delete, cas_put, path, txn_of_puts};

/// Writes the key of an object by its number.
pub(super) type KeyOf = Box<dyn Fn(u64, &mut Vec<u8>) + Send>;

/// One thread's objects: what it writes no other thread writes.
pub(super) struct Objects<V = Values> {
    key_of: KeyOf,
    pub(super) values: V,
    share: Share,
    /// Where each stands; 0 before it is there.
    revisions: Vec<i64>,
    is_busy: Vec<bool>,
    /// What the key of each is made from. No name is used twice.
    names: Vec<u64>,
    next_name: u64,
    /// Places of deleted objects.
    vacant: Vec<usize>,
    cursor: usize,
    created: usize,
    key: Vec<u8>,
    scratch: Vec<u8>,
}

impl<V: ValueSource> Objects<V> {
    /// A thread's share of `total` objects.
    pub(super) fn new(total: u64, key_of: KeyOf, values: V, share: Share) -> Objects<V> {
        let own = share.of(total) as usize;
        Objects {
            key_of,
            values,
            share,
            revisions: vec![0; own],
            is_busy: vec![false; own],
            names: (0..own as u64).collect(),
            next_name: own as u64,
            vacant: Vec::new(),
            cursor: 0,
            created: 0,
            key: Vec::new(),
            scratch: Vec::new(),
        }
    }

    /// This thread's objects.
    pub(super) fn len(&self) -> usize {
        self.revisions.len()
    }

    /// The key of an object.
    pub(super) fn key(&mut self, own: usize) -> &[u8] {
        let number = self.names[own] * self.share.workers as u64 + self.share.worker as u64;
        self.key.clear();
        (self.key_of)(number, &mut self.key);
        &self.key
    }

    /// Creates the next object, or finds where it stands.
    pub(super) fn create(&mut self, op: BenchOp, io: &mut Io) -> bool {
        if self.created == self.len() {
            return false;
        }
        let own = self.created;
        self.created += 1;
        self.swap(own, op, io);
        true
    }

    /// Updates the next object that is not being updated. False if there is none.
    pub(super) fn update(&mut self, op: BenchOp, io: &mut Io) -> bool {
        self.next_free().map(|own| self.swap(own, op, io)).is_some()
    }

    /// The next object that is not being written.
    pub(super) fn next_free(&mut self) -> Option<usize> {
        for _ in 0..self.len() {
            let own = self.cursor;
            self.cursor = if own + 1 < self.len() { own + 1 } else { 0 };
            if !self.is_busy[own] {
                return Some(own);
            }
        }
        None
    }

    /// An object drawn at random, or one after it that is not being written.
    pub(super) fn any_free(&mut self, io: &mut Io) -> Option<usize> {
        self.free_from(io.prng().below(self.len() as u64) as usize)
    }

    /// This object, or one after it that is not being written.
    pub(super) fn free_from(&mut self, own: usize) -> Option<usize> {
        self.cursor = own;
        self.next_free()
    }

    /// Updates an object drawn at random, or one after it that is free.
    pub(super) fn update_any(&mut self, op: BenchOp, io: &mut Io) -> bool {
        self.any_free(io).map(|own| self.swap(own, op, io)).is_some()
    }

    fn swap(&mut self, own: usize, op: BenchOp, io: &mut Io) {
        io.call(BenchOp { key: own as u64, ..op }, path::TXN, self.put_request(own, op.intended));
    }

    /// The transaction that creates or updates an object, which is busy from now on.
    pub(super) fn put_request(&mut self, own: usize, intended: Tick) -> &[u8] {
        self.is_busy[own] = true;
        self.key(own);
        let value = self.values.of(&self.key, intended);
        self.scratch.clear();
        let put = Put { key: &self.key, value, lease: 0 };
        cas_put(&mut self.scratch, &put, self.revisions[own]);
        &self.scratch
    }

    /// The transaction that deletes an object, which is busy from now on.
    pub(super) fn delete_request(&mut self, own: usize) -> &[u8] {
        self.is_busy[own] = true;
        self.key(own);
        self.scratch.clear();
        cas_delete(&mut self.scratch, &self.key, self.revisions[own]);
        &self.scratch
    }

    /// One transaction that writes several objects, whether or not they exist.
    pub(super) fn batch_request(&mut self, batch: Range<usize>, intended: Tick) -> &[u8] {
        self.scratch.clear();
        for own in batch {
            self.key(own);
            let put = Put { key: &self.key, value: self.values.of(&self.key, intended), lease: 0 };
            txn_of_puts(&mut self.scratch, [put].into_iter());
        }
        &self.scratch
    }

    /// These objects were last written at this revision.
    pub(super) fn set_revision(&mut self, batch: Range<usize>, revision: i64) {
        self.revisions[batch].fill(revision);
    }

    /// Makes a place for an object with a new name, which does not exist yet.
    pub(super) fn add(&mut self) -> usize {
        let own = self.vacant.pop().unwrap_or_else(|| {
            self.names.push(0);
            self.revisions.push(0);
            self.is_busy.push(false);
            self.len() - 1
        });
        (self.names[own], self.revisions[own]) = (self.next_name, 0);
        self.next_name += 1;
        own
    }

    /// An object is deleted. Its place stays busy until a new object takes it.
    pub(super) fn remove(&mut self, own: usize) {
        self.vacant.push(own);
    }

    /// The answer to a create or an update.
    pub(super) fn answered(&mut self, op: BenchOp, answer: &[u8]) -> Result<(), &'static str> {
        let was_created = self.revisions[op.key as usize] > 0;
        let read = TxnSummary::read(answer).map_err(|_| "an answer that cannot be read")?;
        if read.succeeded {
            self.revisions[op.key as usize] = read.revision;
            return Ok(());
        }
        self.revisions[op.key as usize] = read.found_mod_revision.unwrap_or(0);
        // An object that is there from an earlier run is as good as one just made.
        if was_created { Err("the compare failed") } else { Ok(()) }
    }

    /// The create or update is over.
    pub(super) fn ended(&mut self, op: BenchOp) {
        self.is_busy[op.key as usize] = false;
    }
}
