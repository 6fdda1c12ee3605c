//! `du`: live data and history by prefix.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use prost::Message as _;
use serde_json::json;

use super::{escaped, is_unimplemented, positive, wants_json};
use crate::base::usage::{Usage, UsageQuery, UsageTable};
use crate::cli::ctl::kv::prefix_range;
use crate::cli::ctl::{BAD_ARGS, Ctl, CtlCommand, CtlError};
use crate::client::Api;
use crate::console::flag::flag;
use crate::console::table::columns;
use crate::console::units;
use crate::runtime::clock::Clock;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;
use crate::wire::ringbolt::{UsageHistory, UsageRequest, UsageResponse, UsageRow};

pub(super) const COMMAND: CtlCommand = CtlCommand {
    name: "du",
    words: "[PREFIX]",
    about: "Shows what fills the store: live keys and their history by prefix, the largest first. \
            Against etcd it has to read every value, and cannot show the history.",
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
            Some(Err(why)) if !is_unimplemented(why.failure) => return Err(why.into()),
            Some(Ok(usage)) => usage,
            _ => scan(ctl, &api, &query)?,
        };
    // A single key is counted whole or not at all.
    usage.is_estimate &= depth > 0;
    ctl.say(if is_json {
        format!("{}\n", json_of(&usage, &status, limit))
    } else {
        format!("{}\n{}", table_of(&usage, depth, limit), summary_of(&usage, &status))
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
        let Some(last) = page.kvs.last().filter(|_| page.more) else {
            return Ok(UsageResponse { history: None, ..table.into() });
        };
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
fn revisions(usage: &UsageResponse) -> Option<u64> {
    u64::try_from(usage.header?.revision.saturating_sub(usage.compact_revision.max(1))).ok()
}

/// One row of the table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct GroupSize {
    keys: u64,
    bytes: u64,
    history_bytes: u64,
}

impl GroupSize {
    fn sum(self) -> u64 {
        self.bytes.saturating_add(self.history_bytes)
    }
}

/// The groups with the most live data and history together, and then all others as one.
fn largest(usage: &UsageResponse, total: GroupSize, limit: usize) -> Vec<(String, GroupSize)> {
    let mut groups: BTreeMap<&[u8], GroupSize> = BTreeMap::new();
    for row in &usage.rows {
        groups.insert(&row.name, GroupSize { keys: row.keys, bytes: row.bytes, history_bytes: 0 });
    }
    for row in usage.history.iter().flat_map(|history| &history.rows) {
        groups.entry(&row.name).or_default().history_bytes = row.bytes;
    }
    let name = |name: &[u8]| match name {
        [] => "(keys without a folder)".to_owned(),
        name => escaped(name),
    };
    let mut rows: Vec<_> = groups.into_iter().map(|(group, it)| (name(group), it)).collect();
    rows.sort_by_key(|(_, figures)| Reverse(figures.sum()));
    rows.truncate(limit);
    let others = rows.iter().fold(total, |left, (_, row)| GroupSize {
        keys: left.keys.saturating_sub(row.keys),
        bytes: left.bytes.saturating_sub(row.bytes),
        history_bytes: left.history_bytes.saturating_sub(row.history_bytes),
    });
    rows.extend((others != GroupSize::default()).then(|| ("(all others)".to_owned(), others)));
    rows
}

fn table_of(usage: &UsageResponse, depth: u32, limit: usize) -> String {
    let UsageRow { keys, bytes, .. } = usage.total.clone().unwrap_or_default();
    let history = usage.history.as_ref();
    let history_bytes = history.and_then(|it| it.total.as_ref()).map_or(0, |total| total.bytes);
    let total = GroupSize { keys, bytes, history_bytes };
    let size = |bytes: u64, is_estimate: bool| {
        format!("{}{}", if is_estimate { "~" } else { "" }, units::bytes(bytes as f64))
    };
    let head = ["KEYS", "BYTES", "HISTORY", "SHARE", if depth == 0 { "KEY" } else { "PREFIX" }];
    let mut rows = vec![Vec::from(head.map(String::from))];
    rows.extend(largest(usage, total, limit).into_iter().map(|(name, row)| {
        vec![
            units::count(row.keys),
            size(row.bytes, usage.is_estimate),
            size(row.history_bytes, history.is_some_and(|it| it.is_estimate)),
            format!("{:.0}%", 100.0 * row.sum() as f64 / total.sum().max(1) as f64),
            name,
        ]
    }));
    if history.is_none() {
        rows.iter_mut().for_each(|row| drop(row.remove(2)));
    }
    let last = rows[0].len() - 1;
    columns(&rows, &|at| at == last).join("\n")
}

/// The key with the most history, if that is a hundredth of all history or more.
fn outstanding_key(history: &UsageHistory) -> Option<&UsageRow> {
    let total = history.total.as_ref()?.bytes;
    history.keys.first().filter(|key| key.bytes >= total / 100)
}

fn summary_of(usage: &UsageResponse, status: &pb::StatusResponse) -> String {
    let size = |bytes: u64| units::bytes(bytes as f64);
    let total = usage.total.clone().unwrap_or_default();
    let mut text =
        format!("Live data: {} in {} keys.", size(total.bytes), units::count(total.keys));
    if let Some(revisions) = revisions(usage) {
        let total = usage.history.as_ref().and_then(|history| history.total.as_ref());
        let bytes = total.map_or(String::new(), |total| format!(", {}", size(total.bytes)));
        text += &format!(" History: {} revisions{bytes}.", units::count(revisions));
    }
    let in_use = status.db_size_in_use as f64;
    text += &format!(
        "\nOn disk: {}. In use: {}",
        units::bytes(status.db_size as f64),
        units::bytes(in_use)
    );
    if status.db_size_quota > 0 {
        text += &format!(", {:.0}% of the quota", 100.0 * in_use / status.db_size_quota as f64);
    }
    text += ".\n";
    if let Some(key) = usage.history.as_ref().and_then(outstanding_key) {
        let (name, versions) = (escaped(&key.name), units::count(key.keys));
        text += &format!("Most history: {name}, {} in {versions} old versions.\n", size(key.bytes));
    }
    text
}

fn json_of(usage: &UsageResponse, status: &pb::StatusResponse, limit: usize) -> serde_json::Value {
    let rows = |rows: &[UsageRow], count: &str| -> Vec<_> {
        let row =
            |it: &UsageRow| json!({"name": escaped(&it.name), count: it.keys, "bytes": it.bytes});
        rows.iter().take(limit).map(row).collect()
    };
    let history = usage.history.as_ref().map(|history| {
        let total = history.total.clone().unwrap_or_default();
        json!({
            "rows": rows(&history.rows, "versions"),
            "is_estimate": history.is_estimate,
            "versions": total.keys,
            "bytes": total.bytes,
            "largest_keys": rows(&history.keys, "versions"),
        })
    });
    let total = usage.total.clone().unwrap_or_default();
    json!({
        "rows": rows(&usage.rows, "keys"),
        "is_estimate": usage.is_estimate,
        "keys": total.keys,
        "bytes": total.bytes,
        "history_revisions": revisions(usage),
        "history": history,
        "disk_bytes": status.db_size,
        "in_use_bytes": status.db_size_in_use,
        "quota_bytes": status.db_size_quota,
    })
}
