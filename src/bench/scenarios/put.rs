//! `put`: as etcd's own benchmark tool puts.

use super::{BenchPlan, Scenario};
use crate::bench::args::{BenchArgs, Common, flag};
use crate::bench::engine::{BenchCallId, BenchOp, Io, Load, LoadSource, Pace, Phase};
use crate::bench::recorder::SeriesId;
use crate::bench::schedule::Share;
use crate::bench::values::{SizeRange, ValueShape, Values};
use crate::wire::client::message::{self, Put, path};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "put",
    summary: "small writes, as etcd's benchmark tool sends them",
    about: "Measures how many small durable writes a server accepts, and how fast. Keys and values \
            are like those of etcd's benchmark tool, so the results are comparable.",
    flags: &[
        flag("key-size", "8", "bytes of a key"),
        flag("val-size", "256", "bytes of a value"),
        flag("key-space-size", "100000", "different keys"),
        flag("sequential-keys", "true", "use the keys in order; false: at random"),
        flag("prefix", "", "prefix of every key"),
        flag("values", "random", "content of the values: random, lease, pod or event"),
        flag("populate", "false", "first write every key once"),
    ],
    defaults: &[],
    short: &[("duration", "3s"), ("warmup", "500ms")],
    plan,
};

fn plan(args: &BenchArgs, common: &Common) -> Result<BenchPlan, String> {
    let keys = KeyGenerator::read(args)?;
    let (common, sizes) = (common.clone(), SizeRange::fixed(args.bytes("val-size")?));
    let shape = match args.text("values") {
        "random" => ValueShape::Random,
        "lease" => ValueShape::Object("Lease"),
        "pod" => ValueShape::Object("Pod"),
        "event" => ValueShape::Object("Event"),
        other => return Err(format!("--values is random, lease, pod or event, not {other:?}")),
    };
    let mut phases = vec![common.measured("put")];
    let populates = args.is_on("populate")?;
    if populates {
        phases.insert(0, Phase::setup("put the keys"));
    }
    let load = move |share: Share| -> Box<dyn Load> {
        let seed = common.seed + share.worker as u64;
        Box::new(PutLoad {
            putter: Putter::new(keys.clone(), Values::new(shape, sizes, seed, common.run)),
            common: common.clone(),
            populates,
            is_populating: false,
        })
    };
    Ok(BenchPlan::new(phases, vec!["put"], Box::new(load)))
}

/// Keys as etcd's tool makes them: a number as a varint, filled up with zeros.
#[derive(Clone, Debug)]
pub(super) struct KeyGenerator {
    prefix: Vec<u8>,
    key_bytes: usize,
    pub(super) space: u64,
    is_sequential: bool,
}

impl KeyGenerator {
    pub(super) fn read(args: &BenchArgs) -> Result<KeyGenerator, String> {
        let key_bytes = args.count("key-size")?;
        let space = args.count("key-space-size")? as u64;
        let mut longest = Vec::new();
        varint(&mut longest, space);
        if key_bytes < longest.len() {
            let needed = longest.len();
            return Err(format!("--key-size must be at least {needed} for {space} different keys"));
        }
        Ok(KeyGenerator {
            prefix: args.text("prefix").as_bytes().to_vec(),
            key_bytes,
            space,
            is_sequential: args.is_on("sequential-keys")?,
        })
    }

    /// The key of this number.
    pub(super) fn write(&self, number: u64, out: &mut Vec<u8>) {
        out.clear();
        out.extend_from_slice(&self.prefix);
        varint(out, number);
        out.resize(self.prefix.len() + self.key_bytes, 0);
    }

    /// The number of a thread's next key, after `count` others.
    pub(super) fn pick(&self, count: u64, io: &mut Io) -> u64 {
        if self.is_sequential {
            let share = io.share();
            (count * share.workers as u64 + share.worker as u64) % self.space
        } else {
            io.prng().below(self.space)
        }
    }
}

/// A signed varint, as Go writes one.
fn varint(out: &mut Vec<u8>, number: u64) {
    prost::encoding::encode_varint(number << 1, out);
}

/// Puts keys, one call each.
pub(super) struct Putter {
    pub(super) keys: KeyGenerator,
    values: Values,
    count: u64,
    key: Vec<u8>,
    scratch: Vec<u8>,
}

impl Putter {
    pub(super) fn new(keys: KeyGenerator, values: Values) -> Putter {
        Putter { keys, values, count: 0, key: Vec::new(), scratch: Vec::new() }
    }

    /// Begins again with the first key.
    pub(super) fn restart(&mut self) {
        self.count = 0;
    }

    /// The next key of this thread.
    pub(super) fn next_key(&mut self, io: &mut Io) -> &[u8] {
        let number = self.keys.pick(self.count, io);
        self.count += 1;
        self.keys.write(number, &mut self.key);
        &self.key
    }

    /// Puts the next key.
    pub(super) fn put(&mut self, op: BenchOp, io: &mut Io) {
        self.next_key(io);
        self.send(op, io);
    }

    /// What puts this thread's share of all keys, each once.
    pub(super) fn population(&self, share: Share) -> LoadSource {
        let total = Some(share.of(self.keys.space));
        LoadSource { pace: Pace::Closed(64), total, series: SeriesId(0) }
    }

    /// Puts the next key of that.
    pub(super) fn populate(&mut self, op: BenchOp, io: &mut Io) {
        let share = io.share();
        self.keys.write(self.count * share.workers as u64 + share.worker as u64, &mut self.key);
        self.count += 1;
        self.send(op, io);
    }

    fn send(&mut self, op: BenchOp, io: &mut Io) {
        let value = self.values.of(&self.key, op.intended);
        self.scratch.clear();
        Put { key: &self.key, value, lease: 0 }.write(&mut self.scratch);
        io.call(op, path::PUT, &self.scratch);
    }
}

struct PutLoad {
    common: Common,
    putter: Putter,
    populates: bool,
    is_populating: bool,
}

impl Load for PutLoad {
    fn sources(&mut self, phase: usize, io: &mut Io) -> Vec<LoadSource> {
        self.putter.restart();
        self.is_populating = self.populates && phase == 0;
        vec![if self.is_populating {
            self.putter.population(io.share())
        } else {
            self.common.source(io.share(), SeriesId(0))
        }]
    }

    fn start(&mut self, _source: usize, op: BenchOp, io: &mut Io) -> bool {
        if self.is_populating {
            self.putter.populate(op, io);
        } else {
            self.putter.put(op, io);
        }
        true
    }

    fn message(
        &mut self,
        _call: BenchCallId,
        _op: BenchOp,
        answer: &[u8],
        _io: &mut Io,
    ) -> Result<(), &'static str> {
        revision_of(answer).map(|_| ())
    }
}

/// The revision in an answer, which every answer has.
pub(super) fn revision_of(answer: &[u8]) -> Result<i64, &'static str> {
    match message::revision(answer) {
        Ok(revision) if revision > 0 => Ok(revision),
        Ok(_) => Err("an answer without a revision"),
        Err(_) => Err("an answer that cannot be read"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_signed_varints_of_one_length() {
        let keys = KeyGenerator {
            prefix: b"p/".to_vec(),
            key_bytes: 8,
            space: 100_000,
            is_sequential: true,
        };
        let mut key = Vec::new();
        keys.write(300, &mut key);
        assert_eq!(key, b"p/\xd8\x04\0\0\0\0\0\0");
        keys.write(0, &mut key);
        assert_eq!(key, b"p/\0\0\0\0\0\0\0\0");
    }
}
