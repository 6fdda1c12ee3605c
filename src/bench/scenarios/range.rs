//! `range`: reads of one key or of many.

use super::put::{KeyGenerator, Putter};
use super::{BenchPlan, Scenario, prefix_end};
use crate::bench::args::{BenchArgs, Common, flag};
use crate::bench::engine::{BenchCallId, BenchOp, Io, Load, LoadSource, Phase};
use crate::bench::recorder::SeriesId;
use crate::bench::schedule::Share;
use crate::bench::values::{SizeRange, ValueShape, Values};
use crate::wire::client::message::{Range, RangeSummary, path};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "range",
    summary: "reads of one key or of many",
    about: "Measures reads of single keys or of lists, linearizable or serializable. The scenario \
            writes the keys first and then reads them at random.",
    flags: &[
        flag("consistency", "l", "l: linearizable; s: serializable"),
        flag("whole", "false", "read all keys instead of one"),
        flag("limit", "0", "largest number of keys in an answer; 0: no limit"),
        flag("count-only", "false", "request only the count"),
        flag("keys-only", "false", "request only the keys"),
        flag("descending", "false", "list the last key first"),
        flag("key-size", "8", "bytes of a key"),
        flag("val-size", "256", "bytes of a value"),
        flag("key-space-size", "10000", "different keys"),
        flag("sequential-keys", "false", "read the keys in order; false: at random"),
        flag("prefix", "range/", "prefix of every key"),
        flag("populate", "true", "write the keys first"),
    ],
    defaults: &[],
    short: &[("duration", "3s"), ("warmup", "500ms"), ("key-space-size", "2000")],
    plan,
};

#[derive(Clone, Debug)]
struct RangeOptions {
    is_serializable: bool,
    is_whole: bool,
    limit: i64,
    is_count_only: bool,
    is_keys_only: bool,
    is_descending: bool,
    prefix: Vec<u8>,
}

fn plan(args: &BenchArgs, common: &Common) -> Result<BenchPlan, String> {
    let want = RangeOptions {
        is_serializable: match args.text("consistency") {
            "l" => false,
            "s" => true,
            other => return Err(format!("--consistency is l or s, not {other:?}")),
        },
        is_whole: args.is_on("whole")?,
        limit: args.number("limit")?,
        is_count_only: args.is_on("count-only")?,
        is_keys_only: args.is_on("keys-only")?,
        is_descending: args.is_on("descending")?,
        prefix: args.text("prefix").as_bytes().to_vec(),
    };
    let keys = KeyGenerator::read(args)?;
    let (common, sizes) = (common.clone(), SizeRange::fixed(args.bytes("val-size")?));
    let mut phases = vec![common.measured("range")];
    let populates = args.is_on("populate")?;
    if populates {
        phases.insert(0, Phase::setup("put the keys"));
    }
    let load = move |share: Share| -> Box<dyn Load> {
        let seed = common.seed + share.worker as u64;
        Box::new(Ranges {
            putter: Putter::new(
                keys.clone(),
                Values::new(ValueShape::Random, sizes, seed, common.run),
            ),
            common: common.clone(),
            want: want.clone(),
            populates,
            is_putting: false,
            scratch: Vec::new(),
        })
    };
    Ok(BenchPlan::new(phases, vec!["range"], Box::new(load)))
}

struct Ranges {
    common: Common,
    putter: Putter,
    want: RangeOptions,
    populates: bool,
    is_putting: bool,
    scratch: Vec<u8>,
}

impl Load for Ranges {
    fn sources(&mut self, phase: usize, io: &mut Io) -> Vec<LoadSource> {
        self.putter.restart();
        self.is_putting = self.populates && phase == 0;
        if self.is_putting {
            return vec![self.putter.population(io.share())];
        }
        vec![self.common.source(io.share(), SeriesId(0))]
    }

    fn start(&mut self, _source: usize, op: BenchOp, io: &mut Io) -> bool {
        if self.is_putting {
            self.putter.populate(op, io);
            return true;
        }
        let key = self.putter.next_key(io);
        let end = if self.want.is_whole { prefix_end(&self.want.prefix) } else { Vec::new() };
        let range = Range {
            key: if self.want.is_whole { &self.want.prefix } else { key },
            range_end: &end,
            limit: self.want.limit,
            revision: 0,
            descending: self.want.is_descending,
            serializable: self.want.is_serializable,
            keys_only: self.want.is_keys_only,
            count_only: self.want.is_count_only,
        };
        self.scratch.clear();
        range.write(&mut self.scratch);
        io.call(op, path::RANGE, &self.scratch);
        true
    }

    fn message(
        &mut self,
        _call: BenchCallId,
        _op: BenchOp,
        answer: &[u8],
        _io: &mut Io,
    ) -> Result<(), &'static str> {
        if self.is_putting {
            return Ok(());
        }
        let read = RangeSummary::read(answer).map_err(|_| "an answer that cannot be read")?;
        if read.count == 0 { Err("the key is not there") } else { Ok(()) }
    }
}
