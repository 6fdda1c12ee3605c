//! `backup log`, `backup get` and `backup undelete`: finds a deletion, and takes it back.
//!
//! Invariants:
//! - Only `get` shows a value.
//! - Nothing is written without `--confirm`.
//!
//! Tests: tests/go/undelete_test.go.

mod log;
mod undelete;

pub(super) use log::LOG;
pub(super) use undelete::UNDELETE;

use super::restore::{AGO, REVISION, TIME, TIMELINE, target_of, with_remedy};
use super::{
    ARCHIVE, KEY_FILE, NO_ENCRYPTION, S3_ENDPOINT, S3_ROLE, SCRATCH, StageProgress, open_storage,
};
use crate::backup::undo::{KeySelection, SelectedState, SelectionFlags, UndeleteError};
use crate::backup::{Catalog, Plan};
use crate::base::kube_key::KUBERNETES_PREFIX;
use crate::cli::ctl::args::CtlArgs;
use crate::cli::ctl::{BAD_ARGS, Ctl, CtlCommand, CtlError};
use crate::console::flag::{ToolFlag, flag};
use crate::console::units;
use crate::runtime::clock::Clock;

const PREFIX: ToolFlag = flag("prefix", "false", "all keys that begin with KEY");
const NAMESPACE: ToolFlag =
    flag("namespace", "", "also -n; the namespace of the objects; without any, all that is in it");
const ALL_NAMESPACES: ToolFlag =
    flag("all-namespaces", "false", "also -A; the objects of the whole cluster");
const REGISTRY: ToolFlag =
    flag("etcd-prefix", KUBERNETES_PREFIX, "the --etcd-prefix of kube-apiserver");

pub(super) const GET: CtlCommand = CtlCommand {
    name: "backup get",
    words: "KIND/NAME | KEY",
    about: "Writes the value that a key had, byte for byte. Without a flag it is the newest one.",
    flags: &[
        ARCHIVE,
        KEY_FILE,
        NO_ENCRYPTION,
        flag("namespace", "", "also -n; the namespace of the object"),
        AGO,
        TIME,
        REVISION,
        TIMELINE,
        REGISTRY,
        SCRATCH,
        S3_ENDPOINT,
        S3_ROLE,
    ],
    run: get,
};

impl From<UndeleteError> for CtlError {
    fn from(why: UndeleteError) -> CtlError {
        match why {
            UndeleteError::Archive(why) => with_remedy(why).into(),
            UndeleteError::Cluster(text) | UndeleteError::Failed(text) => text.into(),
        }
    }
}

/// With `is_single`, a namespace does not stand for its contents.
fn selection_of(args: &CtlArgs, is_single: bool) -> Result<KeySelection, CtlError> {
    let flags = SelectionFlags {
        namespace: args.text("namespace"),
        is_all_namespaces: args.is_on("all-namespaces"),
        is_prefix: args.is_on("prefix"),
        includes_contents: !is_single,
        registry: args.text("etcd-prefix"),
    };
    let usage = "name objects as for kubectl, such as `-n shop` or `-n shop service/web`; or one \
                 KEY, with or without --prefix";
    KeySelection::parse(&args.words, flags).ok_or_else(|| CtlError::new(BAD_ARGS, usage))
}

fn keys(count: usize) -> String {
    format!("{} {}", units::count(count as u64), if count == 1 { "key" } else { "keys" })
}

/// Joins texts that stand for so many keys each, the most frequent first.
fn by_frequency(counts: impl Iterator<Item = (usize, String)>) -> String {
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(count, _)| std::cmp::Reverse(*count));
    Vec::from_iter(counts.into_iter().map(|(_, text)| text)).join(", ")
}

/// The selected keys at the moment that the flags name. `cluster` is the ID that the archive has
/// to have. With `needs_fates`, the later changes are read too.
fn read_state(
    ctl: &mut Ctl<'_>,
    selection: KeySelection,
    cluster: Option<u64>,
    needs_fates: bool,
) -> Result<(SelectedState, Plan), CtlError> {
    let ((target, timeline), progress) = (target_of(&ctl.args)?, StageProgress::new());
    let (storage, add) = (open_storage(&ctl.args, false)?, |bytes| progress.add(bytes));
    let (reader, mut catalog) =
        (storage.reader(&add), Catalog::recent(&*storage.archive, Clock::unix_ms())?);
    let plan = reader.plan(&mut catalog, target, timeline).map_err(|why| why.to_string())?;
    let restoration = reader.begin_restore(&mut catalog, &plan, &mut |bytes, head| {
        progress.begin("reading the base", bytes);
        cluster.filter(|own| *own != head.cluster).map_or(Ok(()), |own| {
            Err(format!(
                "the archive is that of cluster {:x}, and --endpoints names cluster {own:x}: give \
                 --other-cluster if that is meant",
                head.cluster
            ))
        })
    });
    let restoration = restoration.map_err(with_remedy)?;
    progress.begin("reading the changes", restoration.bytes() / 2);
    let state = SelectedState::read(selection, &plan, &restoration, &storage.scratch);
    let mut state = state.map_err(with_remedy)?;
    let mut warnings = [&plan.warnings[..], &restoration.warnings].concat();
    if needs_fates {
        let begin = &|bytes| progress.begin("reading the later changes", bytes);
        let read = state.read_later_changes(&reader, &mut catalog, &plan, begin);
        warnings.extend(read.err().map(|why| format!("some later changes are unknown: {why}")));
    }
    progress.with_line(|line| line.end());
    warnings.iter().for_each(|it| ctl.warn(&format!("Warning: {it}.")));
    Ok((state, plan))
}

fn get(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    if ctl.args.words.is_empty() {
        return Err(CtlError::new(BAD_ARGS, "backup get expects one object or key"));
    }
    let (state, _) = read_state(ctl, selection_of(&ctl.args, true)?, None, false)?;
    ctl.say(state.only_key()?.1)
}
