//! `get`, `put`, `del`, `txn` and `compaction`.

use std::io::Read as _;

use bytes::Bytes;

use super::args::CtlArgs;
use super::print::OutputFormat;
use super::{BAD_ARGS, BAD_FEATURE, Ctl, CtlCommand, CtlError, ERROR, txn};
use crate::base::range::{KeyRange, RangeEnd};
use crate::console::flag::flag;
use crate::runtime::clock::pause;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;
use crate::wire::etcdserverpb::range_request::{SortOrder, SortTarget};

pub(super) const COMMANDS: [CtlCommand; 5] = [
    CtlCommand {
        name: "get",
        words: "KEY [END]",
        about: "Shows a key, or the keys from KEY up to but not including END.",
        flags: &[
            flag("prefix", "false", "all keys that begin with KEY"),
            flag("from-key", "false", "all keys from KEY on"),
            flag("rev", "0", "at this revision; 0: the newest"),
            flag("limit", "0", "at most this many; 0: all"),
            flag("keys-only", "false", "without the values"),
            flag("count-only", "false", "only how many there are, with --write-out=fields"),
            flag("print-value-only", "false", "without the keys"),
            flag("order", "", "ASCEND or DESCEND"),
            flag("sort-by", "", "CREATE, KEY, MODIFY, VALUE or VERSION"),
            flag("consistency", "l", "l: linearizable; s: serializable, from one server"),
            flag("stream", "false", "receive the answer in parts, by RangeStream"),
            flag("min-create-rev", "0", "only keys created at this revision or later"),
            flag("max-create-rev", "0", "only keys created at this revision or earlier"),
            flag("min-mod-rev", "0", "only keys last changed at this revision or later"),
            flag("max-mod-rev", "0", "only keys last changed at this revision or earlier"),
        ],
        run: get,
    },
    CtlCommand {
        name: "put",
        words: "KEY [VALUE]",
        about: "Writes a key. A VALUE that is not given is read from standard input. One that \
                begins with a dash comes after a --, as in: put KEY -- VALUE",
        flags: &[
            flag("lease", "0", "ID of a lease to attach the key to, in hexadecimal"),
            flag("prev-kv", "false", "also show the previous value"),
            flag("ignore-value", "false", "leave the value as it is"),
            flag("ignore-lease", "false", "leave the lease as it is"),
        ],
        run: put,
    },
    CtlCommand {
        name: "del",
        words: "KEY [END]",
        about: "Deletes a key, or the keys from KEY up to but not including END, and prints their \
                number.",
        flags: &[
            flag("prefix", "false", "all keys that begin with KEY"),
            flag("from-key", "false", "all keys from KEY on"),
            flag("range", "false", "do not wait two seconds before a range is deleted"),
            flag("prev-kv", "false", "also show the deleted keys and values"),
        ],
        run: delete,
    },
    txn::COMMAND,
    CtlCommand {
        name: "compaction",
        words: "REVISION",
        about: "Removes the history before a revision.",
        flags: &[flag("physical", "false", "wait until the space is free")],
        run: compact,
    },
];

fn get(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let request = range_request(&ctl.args)?;
    let api = ctl.connect()?;
    let answer = if ctl.args.is_on("stream") {
        let pieces = api.stream::<pb::RangeStreamResponse>(path::RANGE_STREAM, &request, true)?;
        let mut whole = pb::RangeResponse::default();
        while let Some(piece) = pieces.next_soon()? {
            let piece = piece.range_response.unwrap_or_default();
            whole.kvs.extend(piece.kvs);
            whole.header = piece.header.or(whole.header);
            whole.more |= piece.more;
            whole.count = whole.count.max(piece.count);
        }
        whole
    } else {
        api.ask::<pb::RangeResponse>(path::RANGE, &request)?
    };
    let (format, is_value_only) = (ctl.format, ctl.args.is_on("print-value-only"));
    if request.count_only && format.kind != OutputFormat::Fields {
        return Err(CtlError::new(BAD_ARGS, "--count-only is only for `--write-out=fields`"));
    }
    if is_value_only && format.kind != OutputFormat::Simple {
        return Err(CtlError::new(BAD_ARGS, "print-value-only is only for `--write-out=simple`"));
    }
    ctl.show(&answer, |out| {
        if is_value_only {
            answer.kvs.iter().for_each(|kv| format.bytes(out, &kv.value));
        } else {
            format.range(out, &answer);
        }
    })
}

fn put(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let request = put_request(&ctl.args, || {
        let mut value = Vec::new();
        std::io::stdin().read_to_end(&mut value).ok().map(|_| value)
    })?;
    let answer: pb::PutResponse = ctl.connect()?.ask(path::PUT, &request)?;
    let format = ctl.format;
    ctl.show(&answer, |out| format.put(out, &answer))
}

fn delete(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let request = delete_request(&ctl.args)?;
    if ctl.args.words.len() > 1 && !ctl.args.is_on("range") {
        ctl.warn(
            "Warning: the keys of this range will be deleted in 2 seconds; interrupt the command \
             to keep them. With --range it does not wait.",
        );
        pause(std::time::Duration::from_secs(2));
    }
    let answer: pb::DeleteRangeResponse = ctl.connect()?.ask(path::DELETE_RANGE, &request)?;
    let format = ctl.format;
    ctl.show(&answer, |out| format.delete(out, &answer))
}

fn compact(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [revision] = ctl.args.expect_texts("compaction command needs 1 argument")?;
    let wrong = |_| CtlError::new(ERROR, format!("{revision:?} is no revision"));
    let revision = revision.parse::<i64>().map_err(wrong)?;
    let request = pb::CompactionRequest { revision, physical: ctl.args.is_on("physical") };
    ctl.connect()?.ask::<pb::CompactionResponse>(path::COMPACT, &request)?;
    ctl.say(format!("compacted revision {revision}\n"))
}

// --- requests, for txn too --------------------------------------------------------------------

/// The end of all keys that begin with this one.
pub(super) fn prefix_end(key: &[u8]) -> Bytes {
    match KeyRange::of_prefix(Bytes::copy_from_slice(key)).end {
        RangeEnd::Before(end) => end,
        _ => Bytes::from_static(b"\0"),
    }
}

/// The key and the end of a request for all keys with a prefix, which may be empty.
pub(super) fn prefix_range(prefix: &[u8]) -> (Bytes, Bytes) {
    (Bytes::copy_from_slice(if prefix.is_empty() { b"\0" } else { prefix }), prefix_end(prefix))
}

/// What the words and `--prefix` or `--from-key` name: a key and an end.
fn range(args: &CtlArgs) -> Result<(Bytes, Bytes), CtlError> {
    let bad = |text: String| Err(CtlError::new(BAD_ARGS, text));
    let (is_prefix, is_from) = (args.is_on("prefix"), args.is_on("from-key"));
    let (key, end) = match &args.words[..] {
        [key] => (key.clone(), Bytes::new()),
        [key, end] => (key.clone(), end.clone().into()),
        _ => {
            let name = args.command.name;
            return bad(format!(
                "{name} command needs one argument as key and an optional argument as range_end"
            ));
        }
    };
    if is_prefix && is_from {
        return bad("`--prefix` and `--from-key` cannot be set at the same time, choose one".into());
    }
    if !is_prefix && !is_from {
        return Ok((key.into(), end));
    }
    if args.words.len() > 1 {
        return bad(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` \
                    is set"
                .into(),
        );
    }
    Ok(match (key.is_empty(), is_prefix) {
        (true, _) => (Bytes::from_static(b"\0"), Bytes::from_static(b"\0")),
        (false, true) => (key.clone().into(), prefix_end(&key)),
        (false, false) => (key.into(), Bytes::from_static(b"\0")),
    })
}

pub(super) fn is_serializable(args: &CtlArgs) -> Result<bool, CtlError> {
    match args.text("consistency") {
        "l" => Ok(false),
        "s" => Ok(true),
        other => Err(CtlError::new(BAD_FEATURE, format!("unknown consistency flag {other:?}"))),
    }
}

pub(super) fn range_request(args: &CtlArgs) -> Result<pb::RangeRequest, CtlError> {
    let (key, range_end) = range(args)?;
    let (keys_only, count_only) = (args.is_on("keys-only"), args.is_on("count-only"));
    if keys_only && count_only {
        let text = "`--keys-only` and `--count-only` cannot be set at the same time, choose one";
        return Err(CtlError::new(BAD_ARGS, text));
    }
    let bad = |text: String| CtlError::new(BAD_FEATURE, text);
    let sort_order = match args.text("order").to_ascii_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return Err(bad(format!("bad sort order {}", args.text("order")))),
    };
    let sort_target = match args.text("sort-by").to_ascii_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return Err(bad(format!("bad sort target {}", args.text("sort-by")))),
    };
    // Keys come in their order anyway, and a sort that changes nothing is not asked for.
    let is_idle = sort_order == SortOrder::Ascend && sort_target == SortTarget::Key;
    let bounds = |min: &str, max: &str| {
        let (least, most) = (args.number(min)?, args.number(max)?);
        if most > 0 && least > most {
            return Err(bad(format!("--{min} {least} is above --{max} {most}")));
        }
        Ok((least, most))
    };
    let (min_create_revision, max_create_revision) = bounds("min-create-rev", "max-create-rev")?;
    let (min_mod_revision, max_mod_revision) = bounds("min-mod-rev", "max-mod-rev")?;
    Ok(pb::RangeRequest {
        key,
        range_end,
        limit: args.number("limit")?,
        revision: args.number("rev")?.max(0),
        sort_order: if is_idle { SortOrder::None } else { sort_order }.into(),
        sort_target: sort_target.into(),
        serializable: is_serializable(args)?,
        keys_only,
        count_only,
        min_mod_revision,
        max_mod_revision,
        min_create_revision,
        max_create_revision,
    })
}

/// `read` gives a value that is not among the words.
pub(super) fn put_request(
    args: &CtlArgs,
    read: impl FnOnce() -> Option<Vec<u8>>,
) -> Result<pb::PutRequest, CtlError> {
    let needs = "put command needs 1 argument and input from stdin or 2 arguments";
    let bad = |text: &str| CtlError::new(BAD_ARGS, text);
    let ignore_value = args.is_on("ignore-value");
    let (key, value) = match &args.words[..] {
        [] => return Err(bad(needs)),
        [key] if ignore_value => (key.clone(), Vec::new()),
        [_, ..] if ignore_value => {
            return Err(bad("put command needs only 1 argument when 'ignore-value' is set"));
        }
        [key] => {
            let value = read().filter(|value| !value.is_empty()).ok_or_else(|| bad(needs))?;
            (key.clone(), value)
        }
        [key, value, ..] => (key.clone(), value.clone()),
    };
    Ok(pb::PutRequest {
        key: key.into(),
        value: value.into(),
        lease: lease_id(args.text("lease"))?,
        prev_kv: args.is_on("prev-kv"),
        ignore_value,
        ignore_lease: args.is_on("ignore-lease"),
    })
}

pub(super) fn delete_request(args: &CtlArgs) -> Result<pb::DeleteRangeRequest, CtlError> {
    let (key, range_end) = range(args)?;
    Ok(pb::DeleteRangeRequest { key, range_end, prev_kv: args.is_on("prev-kv") })
}

/// The ID of a lease, in hexadecimal.
pub(super) fn lease_id(text: &str) -> Result<i64, CtlError> {
    let wrong = |why| {
        CtlError::new(BAD_ARGS, format!("bad lease ID {text:?} ({why}), expecting ID in Hex"))
    };
    i64::from_str_radix(text, 16).map_err(wrong)
}
