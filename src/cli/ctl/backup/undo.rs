//! `backup log`, `backup get` and `backup undelete`: finds a deletion, and takes it back.

use std::collections::BTreeMap;

use serde_json::json;

use super::restore::{AGO, REVISION, TIME, TIMELINE, target_of, time_of, with_remedy};
use super::{
    ARCHIVE, KEY_FILE, NO_ENCRYPTION, S3_ENDPOINT, S3_ROLE, SCRATCH, StageProgress, length_ms,
    open_storage,
};
use crate::backup::shell::RunningCluster;
use crate::backup::undo::{
    ChangeKind, Journal, JournalLine, KeyChoice, KeySelection, SelectedState, UndeletePlan,
};
use crate::backup::{Catalog, FRESH_MS, Plan, exact_time};
use crate::base::kube_key::KUBERNETES_PREFIX;
use crate::base::limits::REQUEST_BYTES_CEILING;
use crate::cli::ctl::args::CtlArgs;
use crate::cli::ctl::connect::endpoints;
use crate::cli::ctl::insight::{escaped, wants_json};
use crate::cli::ctl::{BAD_ARGS, Ctl, CtlCommand, CtlError};
use crate::client::Api;
use crate::console::flag::{ToolFlag, flag};
use crate::console::units;
use crate::runtime::clock::Clock;

const PREFIX: ToolFlag = flag("prefix", "false", "all keys that begin with KEY");
const NAMESPACE: ToolFlag =
    flag("namespace", "", "a Kubernetes namespace with its objects, in place of KEY");
const REGISTRY: ToolFlag =
    flag("etcd-prefix", KUBERNETES_PREFIX, "the --etcd-prefix of kube-apiserver");
const NEW_CLAIM: &str = "Warning: a claim that was created again does not have the old volume, so \
                         its pod starts without its data. See \"If a claim was created again\" in \
                         docs/undelete.md.";
/// Skipped keys that are named.
const NAMED_MAX: usize = 1_000;

pub(super) const LOG: CtlCommand = CtlCommand {
    name: "backup log",
    words: "[KEY]",
    about: "Lists the changes of a key, a prefix or a namespace, without their values.",
    flags: &[
        ARCHIVE,
        KEY_FILE,
        NO_ENCRYPTION,
        PREFIX,
        NAMESPACE,
        flag("since", "1d", "how far back to look"),
        flag("deletions", "false", "only deletions, and the update that began that of a namespace"),
        flag("each", "false", "a line for each deletion of a burst"),
        REGISTRY,
        S3_ENDPOINT,
        S3_ROLE,
    ],
    run: log,
};

pub(super) const GET: CtlCommand = CtlCommand {
    name: "backup get",
    words: "KEY",
    about: "Writes the value that a key had, byte for byte. Without a flag it is the newest one.",
    flags: &[
        ARCHIVE,
        KEY_FILE,
        NO_ENCRYPTION,
        AGO,
        TIME,
        REVISION,
        TIMELINE,
        SCRATCH,
        S3_ENDPOINT,
        S3_ROLE,
    ],
    run: get,
};

pub(super) const UNDELETE: CtlCommand = CtlCommand {
    name: "backup undelete",
    words: "[KEY]",
    about: "Writes the keys that existed at a moment, and are missing now, into the running \
            cluster. It overwrites nothing. Without --confirm it only shows its plan.",
    flags: &[
        ARCHIVE,
        KEY_FILE,
        NO_ENCRYPTION,
        PREFIX,
        NAMESPACE,
        AGO,
        TIME,
        REVISION,
        TIMELINE,
        flag("confirm", "false", "write the keys"),
        flag("other-cluster", "false", "go on although the archive is that of another cluster"),
        REGISTRY,
        SCRATCH,
        S3_ENDPOINT,
        S3_ROLE,
    ],
    run: undelete,
};

fn selection_of(args: &CtlArgs) -> Result<KeySelection, CtlError> {
    let choice = match (&args.words[..], args.text("namespace"), args.is_on("prefix")) {
        ([key], "", false) => KeyChoice::Key(key.clone()),
        ([prefix], "", true) => KeyChoice::Prefix(prefix.clone()),
        ([], name, false) if !name.is_empty() => KeyChoice::Namespace(name.to_owned()),
        _ => {
            return Err(CtlError::new(
                BAD_ARGS,
                "name one KEY, one KEY with --prefix, or a --namespace",
            ));
        }
    };
    Ok(KeySelection { choice, registry: args.text("etcd-prefix").to_owned() })
}

fn log(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let (selection, is_json, now_ms) =
        (selection_of(&ctl.args)?, wants_json(ctl)?, Clock::unix_ms());
    let since_ms = now_ms.saturating_sub(length_ms(&ctl.args, "since")?);
    let (only_deletions, sums_bursts) = (ctl.args.is_on("deletions"), !ctl.args.is_on("each"));
    let (storage, progress) = (open_storage(&ctl.args, false)?, StageProgress::new());
    let mut catalog = Catalog::recent(&*storage.archive, now_ms)?;
    while catalog.unlisted_before_ms() > Some(since_ms) && catalog.list_older(&*storage.archive)? {}
    let (mut spans, mut lines, mut closed) = (catalog.spans(), 0, None);
    spans.retain(|span| span.to.time_ms >= since_ms);
    for span in &spans {
        if spans.len() > 1 && !is_json {
            ctl.say(format!(
                "Timeline {}, from {}\n",
                span.timeline,
                exact_time(span.from.time_ms)
            ))?;
        }
        let print = &mut |line: JournalLine| {
            progress.with_line(|line| line.end());
            let head = if lines == 0 && !is_json {
                "TIME                  REVISION       CHANGE        SIZE  KEY\n"
            } else {
                ""
            };
            lines += 1;
            let text =
                if is_json { json_of(&line, &span.timeline.to_string()) } else { text_of(&line) };
            ctl.say(format!("{head}{text}\n")).map_err(|why| closed.insert(why).text.clone())
        };
        progress.begin("reading the changes", span.bytes);
        let mut journal =
            Journal { selection: &selection, since_ms, only_deletions, sums_bursts, print };
        let read = journal.read(&storage.reader(&|bytes| progress.add(bytes)), &mut catalog, span);
        read.map_err(|why| closed.take().unwrap_or_else(|| with_remedy(why).into()))?;
    }
    progress.with_line(|line| line.end());
    if lines == 0 {
        let since = exact_time(since_ms);
        ctl.warn(&format!("The archive has no such change since {since}; see --since"));
    }
    let end_ms = catalog.spans().iter().map(|span| span.to.time_ms).max();
    if let Some(end_ms) = end_ms.filter(|end_ms| lines == 0 || end_ms + FRESH_MS < now_ms) {
        let (end, age) = (exact_time(end_ms), now_ms.saturating_sub(end_ms) / 1_000);
        ctl.warn(&format!("The archive ends at {end}, {age} s ago. It has no later changes."));
    }
    Ok(())
}

fn name_of(kind: ChangeKind) -> &'static str {
    match kind {
        ChangeKind::Created => "created",
        ChangeKind::Updated => "updated",
        ChangeKind::Terminating => "terminating",
        ChangeKind::Deleted => "deleted",
    }
}

fn keys(count: usize) -> String {
    format!("{} {}", units::count(count as u64), if count == 1 { "key" } else { "keys" })
}

/// Such as `12 pods, 1 secrets`, the most frequent first.
fn counts_of(resources: &BTreeMap<Vec<u8>, usize>) -> Vec<String> {
    let mut counts: Vec<_> = resources.iter().collect();
    counts.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
    let name = |resource: &[u8]| {
        if resource.is_empty() { "other keys".to_owned() } else { escaped(resource) }
    };
    counts
        .into_iter()
        .map(|(resource, count)| format!("{} {}", units::count(*count as u64), name(resource)))
        .collect()
}

fn text_of(line: &JournalLine) -> String {
    let (first, last) = line.revisions;
    // Rounded up, as the change had happened by then.
    let time = format!("{}Z", &exact_time(line.time_ms + 999)[..19]);
    let revisions = if first == last { first.to_string() } else { format!("{first}-{last}") };
    let size = if line.kind == ChangeKind::Deleted {
        "-".to_owned()
    } else {
        line.value_bytes.to_string()
    };
    let mut what = match line.burst.values().sum() {
        0_usize => escaped(&line.key),
        count => format!("{}: {}", keys(count), counts_of(&line.burst).join(", ")),
    };
    what.extend(line.before.map(|before| format!("  (before it: --revision {before})")));
    let remark = if line.is_untimed { "  (or earlier: the backup was not running)" } else { "" };
    format!("{time}  {revisions:<13}  {:<11}  {size:>5}  {what}{remark}", name_of(line.kind))
}

fn json_of(line: &JournalLine, timeline: &str) -> String {
    let burst: BTreeMap<_, _> =
        line.burst.iter().map(|(name, count)| (escaped(name), count)).collect();
    let line = json!({
        "time": exact_time(line.time_ms),
        "time_is_exact": !line.is_untimed,
        "timeline": timeline,
        "revision": line.revisions.0,
        "last_revision": line.revisions.1,
        "revision_before_deletion": line.before,
        "change": name_of(line.kind),
        "key": escaped(&line.key),
        "size": line.value_bytes,
        "burst": (!burst.is_empty()).then_some(burst),
    });
    line.to_string()
}

/// The selected keys at the moment that the flags name. `accept` gets the archive's cluster ID.
fn read_state(
    ctl: &mut Ctl<'_>,
    selection: KeySelection,
    accept: &dyn Fn(u64) -> Result<(), String>,
) -> Result<(SelectedState, Plan), CtlError> {
    let ((target, timeline), progress) = (target_of(&ctl.args)?, StageProgress::new());
    let (storage, add) = (open_storage(&ctl.args, false)?, |bytes| progress.add(bytes));
    let (reader, mut catalog) =
        (storage.reader(&add), Catalog::recent(&*storage.archive, Clock::unix_ms())?);
    let plan = reader.plan(&mut catalog, target, timeline).map_err(|why| why.to_string())?;
    let restoration = reader.begin_restore(&mut catalog, &plan, &mut |bytes, head| {
        progress.begin("reading the base", bytes);
        accept(head.cluster)
    });
    let restoration = restoration.map_err(with_remedy)?;
    progress.begin("reading the changes", restoration.bytes() / 2);
    let state =
        SelectedState::read(selection, &restoration, &storage.scratch).map_err(with_remedy)?;
    progress.with_line(|line| line.end());
    plan.warnings
        .iter()
        .chain(&restoration.warnings)
        .for_each(|it| ctl.warn(&format!("Warning: {it}.")));
    Ok((state, plan))
}

fn get(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [key] = ctl.args.expect::<1>("backup get expects one argument <key>")?.clone();
    let selection = KeySelection {
        choice: KeyChoice::Key(key.clone()),
        registry: KUBERNETES_PREFIX.to_owned(),
    };
    let (state, plan) = read_state(ctl, selection, &|_| Ok(()))?;
    let missing = || {
        let (key, time) = (escaped(&key), time_of(&plan, Clock::unix_ms()));
        format!(
            "{key} did not exist at revision {} {time}: `backup log` shows its changes",
            plan.revision
        )
    };
    ctl.say(state.value(&key)?.ok_or_else(missing)?)
}

fn undelete(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let selection = selection_of(&ctl.args)?;
    if !["ago", "time", "revision"].iter().any(|name| ctl.args.is_given(name)) {
        let text = "name the moment before the deletion with --revision, --time or --ago; \
                    `backup log` shows it";
        return Err(CtlError::new(BAD_ARGS, text));
    }
    if wants_json(ctl)? {
        return Err(CtlError::new(BAD_ARGS, "backup undelete prints only text: omit --write-out"));
    }
    let mut settings = ctl.args.api_settings(&endpoints(&ctl.args)?)?;
    settings.request_bytes_max = 2 * REQUEST_BYTES_CEILING;
    let progress = StageProgress::new();
    let step = || progress.add(1);
    let mut cluster = RunningCluster::new(Api::connect(settings)?, selection.some_key(), &step)?;
    let (own, is_any) = (cluster.id(), ctl.args.is_on("other-cluster"));
    let (state, moment) =
        read_state(ctl, selection.clone(), &|archived| match archived == own || is_any {
            true => Ok(()),
            false => Err(format!(
                "the archive is that of cluster {archived:x}, and --endpoints names cluster \
                 {own:x}: give --other-cluster if that is meant"
            )),
        })?;
    progress.begin("comparing with the cluster", state.len() as u64);
    let plan = UndeletePlan::make(&state, &mut cluster)?;
    progress.with_line(|line| line.end());
    ctl.say(describe(&plan, &moment))?;
    plan.warnings.iter().for_each(|it| ctl.warn(&format!("Warning: {it}.")));
    if plan.recreated_claims > 0 {
        ctl.warn(NEW_CLAIM);
    }
    if plan.writes.is_empty() {
        return Ok(());
    } else if !ctl.args.is_on("confirm") {
        return ctl.say("Nothing was written. To do it, add --confirm.\n");
    }
    progress.begin("writing", plan.writes.len() as u64);
    let mut written = 0;
    for key in &plan.writes {
        let value = state.value(key)?.expect("the plan has only keys of the state");
        let failed = |why| {
            format!(
                "{written} keys are back, and {} is not: {why}; run the command again",
                escaped(key)
            )
        };
        if cluster.create(key, value).map_err(failed)? {
            written += 1;
        } else {
            progress.with_line(|line| line.end());
            ctl.say(format!("Left alone: {}: it was created again meanwhile\n", escaped(key)))?;
            if selection.is_claim(key) {
                ctl.warn(NEW_CLAIM);
            }
        }
    }
    progress.with_line(|line| line.end());
    ctl.say(format!("Wrote {}.\n", keys(written)))
}

fn describe(plan: &UndeletePlan, moment: &Plan) -> String {
    let (count, time) = (keys(plan.writes.len()), time_of(moment, Clock::unix_ms()));
    let mut lines = vec![format!("{count} of revision {} {time} can come back", moment.revision)];
    lines.extend(counts_of(&plan.resources).into_iter().map(|count| format!("  {count}")));
    let more = plan.skipped.len().saturating_sub(NAMED_MAX);
    for (count, what) in [
        (plan.unread, "Encrypted or not of Kubernetes, and so written unchecked"),
        (plan.present, "Still there, and left as they are"),
        (plan.leased, "Left out because of a lease, such as events"),
    ] {
        lines.extend((count > 0).then(|| format!("{what}: {}", keys(count))));
    }
    let skipped = plan.skipped.iter().take(NAMED_MAX);
    lines.extend(skipped.map(|(key, why)| format!("Left alone: {}: {why}", escaped(key))));
    lines.extend((more > 0).then(|| format!("Left alone: {more} more")));
    lines.join("\n") + "\n"
}
