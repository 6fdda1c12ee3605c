//! `diff`: the keys in which two snapshots or stopped members differ.

use std::io;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::snapshot::{INTERVALS_MS, line, with_progress};
use super::{BAD_FEATURE, UtlCommand, UtlError, UtlOutput};
use crate::base::LeaseId;
use crate::base::record::Record;
use crate::cli::ctl::quote::quoted;
use crate::console::args::Args;
use crate::console::flag::flag;
use crate::console::progress::ProgressLine;
use crate::console::units;
use crate::offline::diff::{ComparedKey, ComparedStore, StoreComparison};
use crate::offline::shell::diff::open_store;
use crate::offline::store::OfflineProgress;
use crate::runtime::clock::Clock;

// The exit codes of diff(1).
const DIFFERENT: i32 = 1;
const TROUBLE: i32 = 2;

/// Output that is gathered for one write.
const OUTPUT_BYTES: usize = 64 << 10;

pub(super) const COMMAND: UtlCommand = UtlCommand {
    name: "diff",
    words: "A B",
    about: "Lists the keys in which two stores differ. Each of A and B is a snapshot file, the \
            data directory of a stopped member, or a folder DATA_DIR/ringbolt/set-aside-*. Neither \
            changes. For a running member, save a snapshot first.\nWith -w json, each key has one \
            line, with both values in base64. The exit code is 0 if no key differs, 1 if some keys \
            differ, and 2 if the command fails.",
    flags: &[flag("prefix", "", "compare only the keys that begin with this text")],
    run,
};

/// A failure, with an exit code that no comparison has.
pub(super) fn trouble(why: impl ToString) -> UtlError {
    UtlError { code: TROUBLE, text: why.to_string() }
}

/// Writes the line of a key, or nothing if the key is equal.
type KeyPrinter = fn(&ComparedKey, &StoreComparison) -> Option<String>;

fn run(args: &Args, streams: &mut UtlOutput<'_>) -> Result<String, UtlError> {
    let [a, b] = &args.words[..] else {
        return Err(UtlError::of_words("diff requires exactly two arguments"));
    };
    let is_json = match args.flags.text("write-out") {
        "simple" => false,
        "json" => true,
        form => {
            let text = format!("--write-out of diff is simple or json, not {form:?}");
            return Err(UtlError { code: BAD_FEATURE, text });
        }
    };
    let prefix = args.flags.text("prefix").as_bytes();
    let mut open = |stage, word| {
        let path = String::from_utf8_lossy(word);
        let opened = with_progress(streams, stage, |interval_ms, told| {
            open_store(Path::new(&*path), prefix, interval_ms, told)
        });
        opened.map_err(trouble)
    };
    let mut comparison = StoreComparison::new(open("reading A", a)?, open("reading B", b)?);
    let counts = print_keys(&mut comparison, if is_json { json } else { simple }, streams)?;
    let summary = counts.summary(&comparison);
    match is_json {
        true => drop(writeln!(streams.err, "{summary}")),
        false => writeln!(streams.out, "{summary}").map_err(unwritten)?,
    }
    match counts.only_in_a + counts.only_in_b + counts.different {
        0 => Ok(String::new()),
        _ => Err(UtlError { code: DIFFERENT, text: String::new() }),
    }
}

fn print_keys(
    comparison: &mut StoreComparison,
    print: KeyPrinter,
    streams: &mut UtlOutput<'_>,
) -> Result<KeyCounts, UtlError> {
    let is_terminal = streams.is_terminal;
    let mut progress = ProgressLine { out: &mut *streams.err, is_terminal, is_quiet: false };
    let clock = Clock::new();
    let start = clock.now();
    let mut progress_at = start;
    let mut counts = KeyCounts::default();
    let mut lines = String::new();
    let compared = loop {
        let key = match comparison.next_key() {
            Ok(Some(key)) => key,
            ended => break ended,
        };
        counts.add(&key);
        lines.extend(print(&key, comparison));
        if lines.len() >= OUTPUT_BYTES {
            progress.end();
            streams.out.write_all(std::mem::take(&mut lines).as_bytes()).map_err(unwritten)?;
        }
        let now = clock.now();
        if now >= progress_at {
            progress_at = now.plus_ms(INTERVALS_MS[usize::from(!is_terminal)]);
            let done = OfflineProgress { bytes: counts.bytes, bytes_total: None };
            progress.line(&line("comparing", done, now.since(start)));
        }
    };
    progress.end();
    streams.out.write_all(lines.as_bytes()).map_err(unwritten)?;
    compared.map(|_| counts).map_err(trouble)
}

/// A reader that has closed the stream, such as `head`, wants no message.
fn unwritten(why: io::Error) -> UtlError {
    match why.kind() {
        io::ErrorKind::BrokenPipe => trouble(""),
        _ => trouble(format!("cannot write the result: {why}")),
    }
}

#[derive(Default)]
struct KeyCounts {
    only_in_a: u64,
    only_in_b: u64,
    different: u64,
    equal: u64,
    /// Of one version of each key.
    bytes: u64,
}

impl KeyCounts {
    fn add(&mut self, key: &ComparedKey) {
        let (count, record) = match key {
            ComparedKey::OnlyInA(record) => (&mut self.only_in_a, record),
            ComparedKey::OnlyInB(record) => (&mut self.only_in_b, record),
            ComparedKey::Different(record, _) => (&mut self.different, record),
            ComparedKey::Equal(record) => (&mut self.equal, record),
        };
        *count += 1;
        self.bytes += record.kv().len() as u64;
    }

    fn summary(&self, comparison: &StoreComparison) -> String {
        format!(
            "{} only in A, {} only in B, {} different, {} equal; A is at revision {}, B at \
             revision {}",
            units::count(self.only_in_a),
            units::count(self.only_in_b),
            units::count(self.different),
            units::count(self.equal),
            comparison.a.revision,
            comparison.b.revision
        )
    }
}

fn simple(key: &ComparedKey, _: &StoreComparison) -> Option<String> {
    let only_in = |store, record: &Record| {
        format!("only in {store}  {}  mod revision {}\n", quoted(record.key()), record.revision)
    };
    let (a, b) = match key {
        ComparedKey::OnlyInA(a) => return Some(only_in('A', a)),
        ComparedKey::OnlyInB(b) => return Some(only_in('B', b)),
        ComparedKey::Equal(_) => return None,
        ComparedKey::Different(a, b) => (a, b),
    };
    let revisions = |record: &Record| (record.create, record.revision, record.version);
    let fields = [
        ("value", a.value() != b.value()),
        ("lease", a.lease != b.lease),
        ("revisions", revisions(a) != revisions(b)),
    ];
    let names: Vec<_> = fields.iter().filter(|(_, differs)| *differs).map(|it| it.0).collect();
    Some(format!(
        "different  {}  mod revision {} in A, {} in B; differs in {}\n",
        quoted(a.key()),
        a.revision,
        b.revision,
        names.join(", ")
    ))
}

fn json(key: &ComparedKey, comparison: &StoreComparison) -> Option<String> {
    let (a, b) = match key {
        ComparedKey::OnlyInA(a) => (Some(&**a), None),
        ComparedKey::OnlyInB(b) => (None, Some(&**b)),
        ComparedKey::Different(a, b) => (Some(&**a), Some(&**b)),
        ComparedKey::Equal(_) => return None,
    };
    let key = BASE64.encode(a.or(b)?.key());
    let a = json_version(a, &comparison.a);
    let b = json_version(b, &comparison.b);
    Some(format!("{{\"key\":\"{key}\",\"a\":{a},\"b\":{b}}}\n"))
}

/// A lease ID is a string, because many readers of JSON would round it.
fn json_version(record: Option<&Record>, store: &ComparedStore) -> String {
    let Some(record) = record else { return "null".to_owned() };
    let Record { create, revision, version, lease, .. } = record;
    let value = BASE64.encode(record.value());
    let ttl = store.lease_ttls.get(lease).map(|ttl_s| format!(",\"lease_ttl\":{ttl_s}"));
    let lease = match *lease {
        LeaseId::NONE => String::new(),
        LeaseId(id) => format!(",\"lease\":\"{id}\"{}", ttl.unwrap_or_default()),
    };
    format!(
        "{{\"create_revision\":{create},\"mod_revision\":{revision},\"version\":{version},\
         \"value\":\"{value}\"{lease}}}"
    )
}
