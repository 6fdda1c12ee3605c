//! `snapshot salvage`: a snapshot of what is left in damaged data directories.

use std::path::Path;

use super::snapshot::with_progress;
use super::{UtlCommand, UtlError, UtlOutput, file, needed};
use crate::base::range::{KeyRange, RangeEnd};
use crate::cli::ctl::quote::quoted;
use crate::console::args::Args;
use crate::console::flag::flag;
use crate::console::units;
use crate::offline::salvage::{SalvageReport, UNKNOWN_LEASE_TTL_S};
use crate::offline::shell::salvage::salvage;

pub(super) const COMMAND: UtlCommand = UtlCommand {
    name: "snapshot salvage",
    words: "FILE",
    about: "Writes a snapshot of all that can still be read in the data directory of a stopped, \
            damaged member, and lists the keys and ranges that it cannot read. With the \
            directories of several members of one cluster, it takes from each what the others \
            lack. No directory changes.\nThe snapshot has the newest value of each key, leases, \
            users and roles, but no history. It keeps the entries of the log that are not known \
            to be committed, because clients may have seen them acknowledged.",
    flags: &[flag("data-dir", "", "a member's directory; repeat the flag for each member")],
    run,
};

fn run(args: &Args, streams: &mut UtlOutput<'_>) -> Result<String, UtlError> {
    let one = || UtlError::of_words("snapshot salvage requires exactly one argument");
    let file = file(args).ok_or_else(one)?;
    needed(args, "data-dir").map_err(UtlError::of_words)?;
    let dirs: Vec<&Path> = args.flags.all("data-dir").iter().map(Path::new).collect();
    let report = with_progress(streams, "reading the store", |interval_ms, told| {
        salvage(&dirs, &file, interval_ms, told)
    })?;
    let losses = losses(&report);
    let verdict =
        if losses.is_empty() { "nothing is lost" } else { "it lacks what is listed above" };
    let lines: String = losses.iter().flat_map(|loss| ["Lost: ", loss, "\n"]).collect();
    let (revision, keys) = (report.revision, units::count(report.keys));
    Ok(format!("{lines}Snapshot saved at {file}; revision {revision}; keys: {keys}; {verdict}\n"))
}

fn losses(report: &SalvageReport) -> Vec<String> {
    let mut losses: Vec<_> = report.gaps.iter().map(|gap| keys(&gap.range, gap.keys_max)).collect();
    if let Some(dir) = &report.short_log {
        losses.push(format!("the last writes, because the log of {dir} is damaged or missing"));
    }
    for dir in &report.unread {
        losses.push(format!("any last writes that only {dir} had, which cannot be read"));
    }
    if report.lacks_meta {
        let text = "leases, alarms, users and roles; authentication is OFF in the snapshot";
        losses.push(text.to_owned());
    }
    if report.unknown_leases > 0 {
        let count = report.unknown_leases;
        losses.push(format!("the TTLs of {count} leases; each gets {UNKNOWN_LEASE_TTL_S} s"));
    }
    losses
}

fn keys(range: &KeyRange, keys_max: Option<u64>) -> String {
    let start = if range.start.is_empty() { "the first one".into() } else { quoted(&range.start) };
    let end = match &range.end {
        RangeEnd::Single => return format!("the key {start}"),
        RangeEnd::Open => "to the last one".to_owned(),
        RangeEnd::Before(end) => format!("to before {}", quoted(end)),
    };
    let count = keys_max.map_or("an unknown number of".into(), |count| format!("up to {count}"));
    format!("{count} keys from {start} {end}")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn lost_keys_are_escaped() {
        let key = Bytes::from_static(b"a\n\x1b\xff");
        assert_eq!(keys(&KeyRange::single(key.clone()), Some(1)), r#"the key "a\n\x1b\xff""#);
        let range = KeyRange { start: "A".into(), end: RangeEnd::Before(key) };
        assert_eq!(keys(&range, Some(3)), r#"up to 3 keys from "A" to before "a\n\x1b\xff""#);
        let all = "an unknown number of keys from the first one to the last one";
        assert_eq!(keys(&KeyRange::all(), None), all);
    }
}
