//! Values that are as large as Kubernetes' objects, and compress and change as those do.
//!
//! ```text
//! name, UID | text of the kind | time | text of the workload | own IDs | times | stamp
//!  own        common             new    shared by neighbours   own       new with each write
//! ```

use xxhash_rust::xxh3::xxh3_64;

use crate::base::Tick;
use crate::base::prng::Prng;
use crate::bench::values::{MAGIC, UID_BYTES, ValueSource, filler, uid};

/// The texts of so many workloads are made. Others use them again.
const WORKLOAD_TEXTS: usize = 512;

/// The parts of the values of one resource, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct ObjectForm {
    /// A whole value.
    pub(super) bytes: usize,
    /// Words that all objects of the resource have. What is not named here is field names, which
    /// they have in common too.
    pub(super) common: usize,
    /// Words that only the objects of one workload have.
    pub(super) workload: usize,
    /// Hexadecimal digits that are the object's own.
    pub(super) own: usize,
    /// Those that each write changes, besides the stamp.
    pub(super) changing: usize,
    /// The bytes at the end of a key that tell the objects of a workload apart.
    pub(super) suffix: usize,
}

pub(super) struct ObjectValues {
    form: ObjectForm,
    common: Vec<u8>,
    workloads: Vec<Vec<u8>>,
    /// The bytes that the next value lacks.
    missing: usize,
    run: u64,
    value: Vec<u8>,
}

impl ObjectValues {
    /// `run` tells the stamps of this run from others.
    pub(super) fn new(form: ObjectForm, seed: u64, run: u64) -> ObjectValues {
        let mut prng = Prng::new(seed ^ form.bytes as u64);
        let named = form.common + form.workload + form.own + form.changing;
        let mut common = words(form.common, &mut prng);
        common.extend(filler(form.bytes - named - MAGIC.len() - UID_BYTES, &mut prng));
        let workloads = (0..WORKLOAD_TEXTS).map(|_| words(form.workload, &mut prng)).collect();
        ObjectValues { form, common, workloads, missing: 0, run, value: Vec::new() }
    }
}

impl ValueSource for ObjectValues {
    fn of(&mut self, key: &[u8], intended: Tick) -> &[u8] {
        let ObjectValues { form, common, workloads, value, .. } = self;
        let workload = xxh3_64(&key[..key.len() - form.suffix]) as usize % workloads.len();
        let mut own = Prng::new(xxh3_64(key));
        let mut changing = Prng::new(intended.0);
        value.clear();
        value.extend_from_slice(MAGIC);
        push_digits(value, form.own / 2, &mut own);
        // An object that grows shifts what follows its managed fields.
        value.extend_from_slice(&common[..common.len().saturating_sub(self.missing)]);
        push_digits(value, form.changing / 2, &mut changing);
        value.extend_from_slice(&workloads[workload]);
        push_digits(value, form.own.div_ceil(2), &mut own);
        push_digits(value, form.changing.div_ceil(2), &mut changing);
        value.extend_from_slice(&uid(intended.0, self.run));
        value
    }

    fn leave_out(&mut self, bytes: usize) {
        self.missing = bytes;
    }
}

/// Values as with encryption at rest: no two have anything in common.
pub(super) struct EncryptedValues {
    bytes: usize,
    run: u64,
    prng: Prng,
    value: Vec<u8>,
}

impl EncryptedValues {
    pub(super) fn new(bytes: usize, run: u64) -> EncryptedValues {
        EncryptedValues { bytes, run, prng: Prng::new(run ^ bytes as u64), value: Vec::new() }
    }
}

impl ValueSource for EncryptedValues {
    fn of(&mut self, _key: &[u8], intended: Tick) -> &[u8] {
        self.value.clear();
        self.value.extend_from_slice(MAGIC);
        while self.value.len() < self.bytes {
            self.value.extend_from_slice(&self.prng.next_u64().to_le_bytes());
        }
        self.value.truncate(self.bytes - UID_BYTES);
        self.value.extend_from_slice(&uid(intended.0, self.run));
        &self.value
    }
}

fn push_digits(out: &mut Vec<u8>, count: usize, prng: &mut Prng) {
    let mut bits = 0;
    for place in 0..count {
        bits = if place % 16 == 0 { prng.next_u64() } else { bits >> 4 };
        out.push(b"0123456789abcdef"[bits as usize & 15]);
    }
}

/// Names and settings. A third of the words is one that has been used before.
fn words(bytes: usize, prng: &mut Prng) -> Vec<u8> {
    let mut text = Vec::with_capacity(bytes + 16);
    while text.len() < bytes {
        let length = 4 + prng.below(9) as usize;
        if text.len() > length && prng.percent(33) {
            let from = prng.below((text.len() - length) as u64) as usize;
            text.extend_from_within(from..from + length);
        } else {
            text.extend((0..length).map(|_| b'a' + prng.below(26) as u8));
        }
        text.push(b"-./_"[prng.below(4) as usize]);
    }
    text.truncate(bytes);
    text
}
