//! `check`: whether a server keeps up with a load, and what memory its keys take. The load is that
//! of `ringbolt bench put`.

use super::connect::{endpoints, metrics};
use super::kv::prefix_end;
use super::{BAD_FEATURE, Ctl, CtlCommand, CtlError, ERROR};
use crate::bench::cost::metric;
use crate::bench::result::{BenchRun, Series};
use crate::cli::bench::measure;
use crate::client::Api;
use crate::console::flag::{ToolFlag, flag};
use crate::console::login::SECRET;
use crate::console::progress::ProgressLine;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;

const LOAD: ToolFlag = flag("load", "s", "size of the load: s, m, l or xl");
const AUTO_COMPACT: ToolFlag = flag("auto-compact", "false", "compact the history afterwards");
const AUTO_DEFRAG: ToolFlag = flag("auto-defrag", "false", "defragment the servers afterwards");
const PERF_PREFIX: ToolFlag =
    flag("prefix", "/etcdctl-check-perf/", "prefix of the keys; they are deleted afterwards");
const SCALE_PREFIX: ToolFlag =
    flag("prefix", "/etcdctl-check-datascale/", "prefix of the keys; they are deleted afterwards");

pub(super) const COMMANDS: [CtlCommand; 2] = [
    CtlCommand {
        name: "check perf",
        words: "",
        about: "Writes for a minute and reports whether the servers kept up: 150 writes/s, with m \
                1000, with l 8000, with xl 15000. \"ringbolt bench\" measures more.",
        flags: &[LOAD, PERF_PREFIX, AUTO_COMPACT, AUTO_DEFRAG],
        run: perf,
    },
    CtlCommand {
        name: "check datascale",
        words: "",
        about: "Measures the memory that the first server needs for 10,000 keys of 1 KiB, with m \
                for 100,000, with l for 1,000,000, with xl for 3,000,000.",
        flags: &[LOAD, SCALE_PREFIX, AUTO_COMPACT, AUTO_DEFRAG],
        run: datascale,
    },
];

const INVALID: i32 = 3;
/// Above these a server is too slow.
const SLOWEST_S: f64 = 0.5;
const DEVIATION_S: f64 = 0.1;
/// Below this share of the load, too.
const SHARE_MIN: f64 = 0.9;

/// The load that `--load` names, as one of four.
fn load<T: Copy>(ctl: &Ctl<'_>, loads: [T; 4]) -> Result<T, CtlError> {
    let name = ctl.args.text("load");
    let names = [["s", "small"], ["m", "medium"], ["l", "large"], ["xl", "xLarge"]];
    let found = names.iter().position(|names| names.contains(&name));
    let unknown = || CtlError::new(BAD_FEATURE, format!("unknown load option {name}"));
    found.map(|at| loads[at]).ok_or_else(unknown)
}

fn perf(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let (rate, clients) = load(ctl, [(150, 50), (1000, 200), (8000, 500), (15_000, 1000)])?;
    refuse_keys(ctl)?;
    let rate_flag = format!("--rate={rate}");
    let flags = ["--key-size=256", "--val-size=1024", "--warmup=0s", "--duration=60s", &rate_flag];
    let run = put(ctl, clients, &flags)?;
    clean(ctl)?;
    let done = done(ctl, &run)?;
    let mut is_well = done.errors.is_empty();
    let mut judge = |passed: bool, pass: String, fail: String| {
        is_well &= passed;
        ctl.say(if passed { format!("PASS: {pass}\n") } else { format!("{fail}\n") })
    };
    let throughput = run.per_second(done.in_window);
    let seconds = |ns: f64| ns / 1e9;
    let slowest = seconds(done.service.max_ns() as f64);
    let deviation = seconds(done.service.histogram().stdev());
    judge(
        throughput / f64::from(rate) > SHARE_MIN,
        format!("Throughput is {throughput:.0} writes/s"),
        format!("FAIL: Throughput too low: {throughput:.0} writes/s"),
    )?;
    judge(
        slowest <= SLOWEST_S,
        format!("Slowest request took {slowest:.6}s"),
        format!("Slowest request took too long: {slowest:.6}s"),
    )?;
    judge(
        deviation <= DEVIATION_S,
        format!("Stddev is {deviation:.6}s"),
        format!("Stddev too high: {deviation:.6}s"),
    )?;
    if !is_well {
        ctl.say("FAIL\n")?;
        return Err(CtlError::new(ERROR, ""));
    }
    ctl.say("PASS\n")
}

fn datascale(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let (keys, clients) =
        load(ctl, [(10_000, 50), (100_000, 200), (1_000_000, 500), (3_000_000, 1000)])?;
    refuse_keys(ctl)?;
    let before = resident_bytes(ctl)?;
    ctl.say(format!(
        "Start data scale check for work load [{keys} key-value pairs, 1024 bytes per key-value, \
         {clients} concurrent clients].\n"
    ))?;
    let (total, space) = (format!("--total={keys}"), format!("--key-space-size={keys}"));
    let run = put(ctl, clients, &["--key-size=512", "--val-size=512", &total, &space])?;
    let after = resident_bytes(ctl)?;
    clean(ctl)?;
    if !done(ctl, &run)?.errors.is_empty() {
        return Err(CtlError::new(ERROR, ""));
    }
    let used = (after - before) / f64::from(1 << 20);
    ctl.say(format!("PASS: Approximate system memory used : {used:.2} MB.\n"))
}

/// What the first server says of its memory.
fn resident_bytes(ctl: &Ctl<'_>) -> Result<f64, CtlError> {
    const NAME: &str = "process_resident_memory_bytes";
    let missing = || CtlError::new(ERROR, format!("the server's /metrics have no {NAME}"));
    metric(&metrics(&ctl.args)?, NAME).ok_or_else(missing)
}

/// Refuses a prefix below which there are keys: they would be deleted at the end.
fn refuse_keys(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let prefix = ctl.args.text("prefix").to_owned();
    let request = pb::RangeRequest {
        key: prefix.clone().into(),
        range_end: prefix_end(prefix.as_bytes()),
        limit: 1,
        ..Default::default()
    };
    if !ctl.connect()?.ask::<pb::RangeResponse>(path::RANGE, &request)?.kvs.is_empty() {
        let text =
            format!("prefix {prefix:?} has keys. Delete with etcdctl del --prefix {prefix} first");
        return Err(CtlError::new(INVALID, text));
    }
    Ok(())
}

/// Puts keys below the prefix.
fn put(ctl: &mut Ctl<'_>, clients: u32, flags: &[&str]) -> Result<BenchRun, CtlError> {
    let prefix = ctl.args.text("prefix");
    let mut words = vec![format!("--prefix={prefix}"), format!("--connections={clients}")];
    let scheme = if ctl.args.is_on("insecure-transport") { "" } else { "https://" };
    let endpoints = endpoints(&ctl.args)?.into_iter().map(|endpoint| {
        let has_scheme = endpoint.contains("//") || endpoint.starts_with("unix");
        if has_scheme { endpoint } else { format!("{scheme}{endpoint}") }
    });
    words.push(format!("--endpoints={}", endpoints.collect::<Vec<_>>().join(",")));
    let same = ["cacert", "cert", "key", "insecure-skip-tls-verify"];
    let same = same.into_iter().chain(SECRET);
    words.extend(same.map(|name| format!("--{name}={}", ctl.args.text(name))));
    words.extend(flags.iter().map(|flag| (*flag).to_owned()));
    let mut progress = ProgressLine { out: &mut *ctl.err, is_terminal: false, is_quiet: true };
    measure("put", &words, &mut progress).map_err(|why| CtlError::new(ERROR, why))
}

/// What came of the puts. Those that failed are named.
fn done<'r>(ctl: &mut Ctl<'_>, run: &'r BenchRun) -> Result<&'r Series, CtlError> {
    let done = run.series.first().ok_or_else(|| CtlError::new(ERROR, "nothing was measured"))?;
    if !done.errors.is_empty() {
        ctl.say("FAIL: too many errors\n")?;
    }
    for (error, count) in &done.errors {
        ctl.say(format!("FAIL: ERROR({error}) -> {count}\n"))?;
    }
    Ok(done)
}

/// Deletes the keys, and what else the flags want.
fn clean(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let prefix = ctl.args.text("prefix").to_owned();
    let request = pb::DeleteRangeRequest {
        range_end: prefix_end(prefix.as_bytes()),
        key: prefix.into(),
        ..Default::default()
    };
    let api: Api = ctl.connect()?;
    let deleted: pb::DeleteRangeResponse = api.ask(path::DELETE_RANGE, &request)?;
    if ctl.args.is_on("auto-compact") {
        let revision = deleted.header.map_or(0, |header| header.revision);
        let request = pb::CompactionRequest { revision, physical: true };
        api.ask::<pb::CompactionResponse>(path::COMPACT, &request)?;
        ctl.say(format!("Compacted with revision {revision}\n"))?;
    }
    if ctl.args.is_on("auto-defrag") {
        super::endpoint::defragment(ctl)?;
    }
    Ok(())
}
