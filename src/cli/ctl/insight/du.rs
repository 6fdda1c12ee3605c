//! `du`: keys and bytes by prefix.

use prost::Message as _;
use serde_json::json;

use super::{columns, escaped, is_unimplemented, positive, wants_json};
use crate::base::usage::{Usage, UsageQuery, UsageTable};
use crate::cli::ctl::api::Api;
use crate::cli::ctl::kv::prefix_range;
use crate::cli::ctl::{BAD_ARGS, Ctl, CtlCommand, CtlError};
use crate::cli::flag::flag;
use crate::cli::units;
use crate::runtime::clock::Clock;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;
use crate::wire::ringbolt::{UsageRequest, UsageResponse, UsageRow};

pub(super) const COMMAND: CtlCommand = CtlCommand {
    name: "du",
    words: "[PREFIX]",
    about: "Shows what fills the store: live keys and their bytes by prefix, the largest first. Of \
            an etcd it has to read all keys with their values.",
    flags: &[
        flag("depth", "2", "segments after PREFIX by which keys are grouped"),
        flag("limit", "20", "rows, at most 1024"),
        flag("largest", "0", "list so many single keys instead"),
        flag("scan", "false", "read all keys in pages, as for an etcd"),
    ],
    run,
};

const USAGE: &str = "/ringbolt.Insight/Usage";
/// The time for a call unless the user gives one. A cold store has to read all its keys.
const CALL_TIME: &str = "5m";
/// A scan asks for about so many bytes at a time, and for at most so many keys.
const PAGE_BYTES: u64 = 8 << 20;
const PAGE_KEYS_MAX: u64 = 10_000;
const PROGRESS_EVERY_MS: u64 = 2_000;

fn run(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let prefix = match &ctl.args.words[..] {
        [] => Vec::new(),
        [prefix] => prefix.clone(),
        _ => return Err(CtlError::new(BAD_ARGS, "du takes one prefix at most")),
    };
    let (depth, limit) = match ctl.args.is_given("largest") {
        true => (0, positive(ctl, "largest")?),
        false => (positive(ctl, "depth")?, positive(ctl, "limit")?),
    };
    let (is_json, query) = (wants_json(ctl)?, UsageQuery { prefix: prefix.into(), depth });
    let mut api = ctl.connect()?;
    let status: pb::StatusResponse = api.ask(path::STATUS, &pb::StatusRequest {})?;
    if !ctl.args.is_given("command-timeout") {
        ctl.args.flags.set("command-timeout", CALL_TIME.to_owned());
        api.allow(ctl.args.time("command-timeout")?);
    }
    let depth = u32::try_from(depth).unwrap_or(u32::MAX);
    let request = UsageRequest { prefix: query.prefix.clone(), depth };
    let mut usage =
        match (!ctl.args.is_on("scan")).then(|| api.ask::<UsageResponse>(USAGE, &request)) {
            Some(Err(why)) if !is_unimplemented(&why) => return Err(why),
            Some(Ok(usage)) => usage,
            _ => scan(ctl, &api, &query)?,
        };
    usage.rows.truncate(limit);
    // A single key is counted whole or not at all.
    usage.is_estimate &= depth > 0;
    ctl.say(if is_json {
        format!("{}\n", json_of(&usage, &status))
    } else {
        text_of(&usage, &status, depth)
    })
}

/// Reads all keys, page by page at the newest revision, so that no compaction ends it.
fn scan(ctl: &mut Ctl<'_>, api: &Api, query: &UsageQuery) -> Result<UsageResponse, CtlError> {
    let (key, range_end) = prefix_range(&query.prefix);
    let mut request =
        pb::RangeRequest { key, range_end, limit: 100, serializable: true, ..Default::default() };
    let (mut table, clock, mut read) = (UsageTable::default(), Clock::new(), 0);
    let mut due = clock.now().plus_ms(PROGRESS_EVERY_MS);
    loop {
        let page: pb::RangeResponse = api.ask(path::RANGE, &request)?;
        let mut page_bytes = 1;
        for kv in &page.kvs {
            let bytes = kv.encoded_len() as u64;
            table.add(query.group_of(&kv.key).0, Usage { keys: 1, bytes });
            page_bytes += bytes;
        }
        let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(table.into()) };
        let keys = page.kvs.len() as u64;
        request.key = [&last.key[..], b"\0"].concat().into();
        request.limit =
            (keys * PAGE_BYTES / page_bytes).min(2 * keys).clamp(1, PAGE_KEYS_MAX) as i64;
        read += keys;
        if clock.now() >= due {
            due = clock.now().plus_ms(PROGRESS_EVERY_MS);
            let all = read + page.count.cast_unsigned().saturating_sub(keys);
            ctl.warn(&format!("read {} of {} keys", units::count(read), units::count(all)));
        }
    }
}

/// Revisions since the last compaction. A scan does not tell.
fn history(usage: &UsageResponse) -> Option<u64> {
    u64::try_from(usage.header?.revision.saturating_sub(usage.compact_revision.max(1))).ok()
}

fn text_of(usage: &UsageResponse, status: &pb::StatusResponse, depth: u32) -> String {
    let total = usage.total.clone().unwrap_or_default();
    let mark = if usage.is_estimate { "~" } else { "" };
    let cells = |keys: u64, bytes: u64, name: String| {
        let share = format!("{:.0}%", 100.0 * bytes as f64 / total.bytes.max(1) as f64);
        vec![units::count(keys), format!("{mark}{}", units::bytes(bytes as f64)), share, name]
    };
    let mut rows = vec![
        ["KEYS", "BYTES", "SHARE", if depth == 0 { "KEY" } else { "PREFIX" }]
            .map(String::from)
            .into(),
    ];
    let (mut keys, mut bytes) = (total.keys, total.bytes);
    for row in &usage.rows {
        let name =
            if row.name.is_empty() { "(keys without a folder)".into() } else { escaped(&row.name) };
        rows.push(cells(row.keys, row.bytes, name));
        (keys, bytes) = (keys.saturating_sub(row.keys), bytes.saturating_sub(row.bytes));
    }
    rows.extend((keys > 0).then(|| cells(keys, bytes, "(all others)".to_owned())));
    let mut text = columns(&rows, &|at| at == 3).join("\n");
    text += &format!(
        "\nLive data: {} in {} keys.",
        units::bytes(total.bytes as f64),
        units::count(total.keys)
    );
    text.extend(
        history(usage).map(|count| format!(" History: {} revisions.", units::count(count))),
    );
    text += &format!(" On disk: {}", units::bytes(status.db_size as f64));
    if status.db_size_quota > 0 {
        text += &format!(
            ", {:.0}% of the quota",
            100.0 * status.db_size as f64 / status.db_size_quota as f64
        );
    }
    text + ".\n"
}

fn json_of(usage: &UsageResponse, status: &pb::StatusResponse) -> serde_json::Value {
    let row =
        |row: &UsageRow| json!({"name": escaped(&row.name), "keys": row.keys, "bytes": row.bytes});
    let total = usage.total.clone().unwrap_or_default();
    json!({
        "rows": usage.rows.iter().map(row).collect::<Vec<_>>(),
        "is_estimate": usage.is_estimate,
        "keys": total.keys,
        "bytes": total.bytes,
        "history_revisions": history(usage),
        "disk_bytes": status.db_size,
        "quota_bytes": status.db_size_quota,
    })
}
