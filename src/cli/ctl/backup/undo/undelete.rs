//! `backup undelete`: shows a plan, and carries it out.

use std::path::Path;

use super::{ALL_NAMESPACES, NAMESPACE, PREFIX, REGISTRY};
use super::{by_frequency, keys, read_state, selection_of};
use crate::backup::Plan;
use crate::backup::shell::RunningCluster;
use crate::backup::undo::{KeySelection, OverwritePlan, SelectedState, UndeletePlan, WriteEvent};
use crate::base::limits::REQUEST_BYTES_CEILING;
use crate::cli::ctl::backup::restore::{AGO, REVISION, TIME, TIMELINE, time_of};
use crate::cli::ctl::backup::{
    ARCHIVE, KEY_FILE, NO_ENCRYPTION, S3_ENDPOINT, S3_ROLE, SCRATCH, StageProgress, length_ms,
};
use crate::cli::ctl::connect::endpoints;
use crate::cli::ctl::insight::{escaped, wants_json};
use crate::cli::ctl::{BAD_ARGS, Ctl, CtlCommand, CtlError};
use crate::client::Api;
use crate::console::flag::flag;
use crate::runtime::clock::Clock;
use crate::runtime::storage::file::TempFile;

const UNCONFIRMED: &str = "Nothing was written. To do it, add --confirm.\n";
/// Bytes of a key that the name of a saved value has.
const FILE_NAME_BYTES: usize = 200;

pub(in crate::cli::ctl::backup) const UNDELETE: CtlCommand = CtlCommand {
    name: "backup undelete",
    words: "[KIND[/NAME]... | KEY]",
    about: "Writes the objects or keys that existed at a moment, and are missing now, into the \
            running cluster. Then it checks that they stay. Without --confirm it only shows its \
            plan.",
    flags: &[
        ARCHIVE,
        KEY_FILE,
        NO_ENCRYPTION,
        PREFIX,
        NAMESPACE,
        ALL_NAMESPACES,
        AGO,
        TIME,
        REVISION,
        TIMELINE,
        flag("confirm", "false", "write the keys"),
        flag("force", "", "write this KIND/NAME or key although it may do harm; may be repeated"),
        flag("wait", "", "time until the objects are checked; empty: 2 to 60 s, as the plan needs"),
        flag("overwrite", "false", "set one object that exists back to that moment"),
        flag(
            "save-to",
            "",
            "new file for the value that --overwrite replaces; empty: in this folder",
        ),
        flag("other-cluster", "false", "go on although the archive is that of another cluster"),
        REGISTRY,
        SCRATCH,
        S3_ENDPOINT,
        S3_ROLE,
    ],
    run: undelete,
};

/// A command that has read the archive.
struct UndeleteRun<'r> {
    state: SelectedState,
    moment: Plan,
    cluster: RunningCluster<'r>,
    progress: &'r StageProgress,
    /// What `--wait` says.
    wait_ms: Option<u64>,
}

fn undelete(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let is_overwrite = ctl.args.is_on("overwrite");
    let selection = selection_of(&ctl.args, is_overwrite)?;
    let mistake = if !["ago", "time", "revision"].iter().any(|name| ctl.args.is_given(name)) {
        Some(
            "name the moment before the deletion with --revision, --time or --ago; `backup log` \
             shows it",
        )
    } else if wants_json(ctl)? {
        Some("backup undelete prints only text: omit --write-out")
    } else {
        (ctl.args.is_given("save-to") && !is_overwrite).then_some("--save-to needs --overwrite")
    };
    mistake.map_or(Ok(()), |text| Err(CtlError::new(BAD_ARGS, text)))?;
    let wait_ms = ctl.args.is_given("wait").then(|| length_ms(&ctl.args, "wait")).transpose()?;
    let mut settings = ctl.args.api_settings(&endpoints(&ctl.args)?)?;
    settings.request_bytes_max = 2 * REQUEST_BYTES_CEILING;
    let progress = &StageProgress::new();
    let step = || progress.add(1);
    let cluster = RunningCluster::new(Api::connect(settings)?, &step)?;
    let id = Some(cluster.id()).filter(|_| !ctl.args.is_on("other-cluster"));
    let (state, moment) = read_state(ctl, selection, id, true)?;
    progress.begin("comparing with the cluster", state.len() as u64);
    let run = UndeleteRun { state, moment, cluster, progress, wait_ms };
    if is_overwrite { run.overwrite(ctl) } else { run.create(ctl) }
}

impl UndeleteRun<'_> {
    fn create(mut self, ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
        let plan = UndeletePlan::make(&self.state, &mut self.cluster, ctl.args.flags.all("force"))?;
        let (selection, progress) = (&self.state.selection, self.progress);
        progress.with_line(|line| line.end());
        ctl.say(self.describe(&plan))?;
        plan.forecast.warnings.iter().for_each(|it| ctl.warn(&format!("Warning: {it}.")));
        if !ctl.args.is_on("confirm") {
            plan.check()?;
            return ctl.say(if plan.writes().next().is_some() { UNCONFIRMED } else { "" });
        }
        // The list of what is written shows how far the command is.
        progress.stop();
        let tell = &mut |event: WriteEvent<'_>| {
            let line = match event {
                WriteEvent::Wrote(key) => format!("Wrote {}", with_key(selection, key)),
                WriteEvent::LeftAlone(key, why) => {
                    format!("Left alone: {}: {why}", selection.label(key))
                }
                WriteEvent::Warning(text) => return ctl.warn(&format!("Warning: {text}.")),
                WriteEvent::Written(count, 0) => format!("Wrote {}.", keys(count)),
                WriteEvent::Written(count, ms) => {
                    format!(
                        "Wrote {}.\nWaiting {} s to see whether they stay.",
                        keys(count),
                        ms.div_ceil(1_000)
                    )
                }
                WriteEvent::Stayed(count) => format!("{} stayed.", keys(count)),
            };
            // A closed output must not leave a namespace half written.
            drop(ctl.say(line + "\n"));
        };
        let wait_ms = self.wait_ms.unwrap_or(plan.forecast.wait_ms);
        Ok(plan.carry_out(&self.state, &mut self.cluster, wait_ms, tell)?)
    }

    fn moment(&self) -> String {
        format!("revision {} {}", self.moment.revision, time_of(&self.moment, Clock::unix_ms()))
    }

    fn describe(&self, plan: &UndeletePlan) -> String {
        let selection = &self.state.selection;
        let mut lines =
            vec![format!("{} of {} can come back", keys(plan.writes().count()), self.moment())];
        lines.extend(plan.writes().map(|key| format!("  {}", selection.registry.name(key))));
        for (count, what) in [
            (plan.present, "Still there, and left as they are"),
            (plan.back, "Back already"),
            (plan.leased, "Left out because of a lease, such as events"),
        ] {
            lines.extend((count > 0).then(|| format!("{what}: {}", keys(count))));
        }
        let replaced = plan.replaced.iter();
        let replaced = by_frequency(
            replaced.map(|(it, count)| (*count, selection.registry.counted(it, *count))),
        );
        lines.extend(
            (!replaced.is_empty()).then(|| format!("Left to their controllers: {replaced}")),
        );
        let skipped = plan.skipped.iter();
        lines.extend(
            skipped.map(|(key, why)| format!("Left alone: {}: {why}", selection.label(key))),
        );
        let force = "To write an object in spite of such a risk, add --force KIND/NAME.";
        lines.extend(plan.has_hazards.then(|| force.to_owned()));
        lines.extend((!plan.forecast.effects.is_empty()).then(|| "What will happen:".to_owned()));
        lines.extend(plan.forecast.effects.iter().map(|effect| format!("  {effect}")));
        lines.join("\n") + "\n"
    }

    fn overwrite(mut self, ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
        let plan =
            OverwritePlan::make(&self.state, &mut self.cluster, ctl.args.flags.all("force"))?;
        let (live, name) = (&plan.live, self.state.selection.label(&plan.live.key));
        self.progress.stop();
        if live.value == plan.value {
            return ctl.say(format!("{name} already has its value of {}\n", self.moment()));
        }
        ctl.say(format!(
            "{name} can be set back to {}. It was last changed at revision {}.\n",
            self.moment(),
            live.mod_revision
        ))?;
        plan.warnings.iter().for_each(|it| ctl.warn(&format!("Warning: {it}.")));
        if !ctl.args.is_on("confirm") {
            return ctl.say(UNCONFIRMED);
        }
        let path = match ctl.args.text("save-to") {
            "" => file_name(&live.key, live.mod_revision),
            path if Path::new(path).exists() => {
                return Err(CtlError::new(
                    BAD_ARGS,
                    format!("{path} exists: name a new file in --save-to"),
                ));
            }
            path => path.to_owned(),
        };
        let saved = TempFile::create(&path)
            .and_then(|mut file| file.write(&live.value).and_then(|()| file.finish()));
        saved
            .map_err(|why| format!("{why}. Nothing was written: name another file in --save-to"))?;
        ctl.say(format!("Saved the present value in {path}\n"))?;
        plan.write(&mut self.cluster)?;
        let key = with_key(&self.state.selection, &live.key);
        ctl.say(format!(
            "Wrote {key}\nTo undo that, overwrite it with --revision {}.\n",
            live.mod_revision
        ))?;
        Ok(plan.look_again(&self.state, &mut self.cluster, self.wait_ms.unwrap_or(plan.wait_ms))?)
    }
}

/// The name of an object, and its key.
fn with_key(selection: &KeySelection, key: &[u8]) -> String {
    match (selection.registry.name(key), escaped(key)) {
        (name, key) if name == key => key,
        (name, key) => format!("{name}  ({key})"),
    }
}

/// Such as `registry_configmaps_shop_settings.115.saved`.
fn file_name(key: &[u8], revision: i64) -> String {
    let letter = |byte: &u8| {
        if byte.is_ascii_alphanumeric() || b".-".contains(byte) { char::from(*byte) } else { '_' }
    };
    let name: String = key.iter().take(FILE_NAME_BYTES).map(letter).collect();
    format!("{}.{revision}.saved", name.trim_start_matches(['_', '.', '-']))
}
