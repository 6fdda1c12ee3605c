//! `move-back`: stops all changes of a Ringbolt cluster, saves the snapshot from which etcd goes
//! on, and prints the remaining steps.

mod verify;

use std::collections::BTreeSet;
use std::path::Path;
use std::thread;

use super::args::CtlArgs;
use super::connect::endpoints;
use super::{BAD_ARGS, Ctl, CtlCommand, CtlError, ERROR};
use crate::base::format::StorageFormat;
use crate::client::Api;
use crate::config::EtcdRelease;
use crate::console::flag::flag;
use crate::console::units;
use crate::migrate::back::BackOutcome;
use crate::migrate::back_steps::{BackMember, WayBack};
use crate::migrate::shell::back::{BackNews, BackShell, saved_bytes, stop_alarm};
use crate::offline::shell::import::short_checksum;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;
use crate::wire::ringbolt::{FormatRequest, FormatResponse};
use pb::alarm_request::AlarmAction;

pub(super) const CANCEL: &str = "`ringbolt ctl move-back --cancel`";

pub(super) const COMMAND: CtlCommand = CtlCommand {
    name: "move-back",
    words: "[FILE]",
    about: "Stops all writes of a Ringbolt cluster, saves a snapshot to FILE, and prints the steps \
            that start etcd from it. Reads and watches go on. Writes stay stopped until --cancel.",
    flags: &[
        flag("to", "", "the version of etcd: 3.5, 3.6 or 3.7"),
        flag("cancel", "false", "let Ringbolt take writes again"),
        flag("verify", "false", "prove that all members are etcd now, and serve the data of FILE"),
        flag(
            "expect-checksum",
            "",
            "with --verify: refuse another FILE than the printed steps name",
        ),
        flag(
            "force",
            "false",
            "go on although members do not answer, or the alarm CORRUPT names this one; with \
             --cancel you confirm that no etcd was started from the snapshot",
        ),
    ],
    run: |ctl| match (ctl.args.is_on("cancel"), ctl.args.is_on("verify")) {
        (false, false) => move_back(ctl),
        (true, false) => cancel(ctl),
        (false, true) => verify::verify(ctl),
        (true, true) => Err(CtlError::new(BAD_ARGS, "--cancel and --verify exclude each other")),
    },
};

fn move_back(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [file] = ctl.args.expect_texts("move-back expects one argument <filename>")?;
    let to = ctl.args.text("to");
    let Some(release) = EtcdRelease::of(to).filter(|release| release.to_string() == to) else {
        return Err(CtlError::new(BAD_ARGS, "--to must name the version of etcd: 3.5, 3.6 or 3.7"));
    };
    // The member that saves has to be the one that is known to have applied the alarm.
    if endpoints(&ctl.args)?.len() != 1 {
        return Err(CtlError::new(BAD_ARGS, "--endpoints must name one member for move-back"));
    }
    let mut shell = BackShell::new().map_err(|why| CtlError::new(ERROR, why))?;
    let api = ctl.connect()?;
    let format = format_of(&api)?;
    // Only the first format admits members of a release that does not know the alarm.
    if format.format < StorageFormat::Separated as u32 {
        let remedy = "start or upgrade them; add --force only if they are gone for good";
        require_all(ctl, &format, remedy)?;
    }
    refuse_corrupt(ctl, &api)?;
    let was_stopped = stop_alarm(&api, AlarmAction::Get)?;
    let outcome = shell.run(&api, &file, was_stopped, &mut |news| match news {
        BackNews::Stopped(revision) => ctl.warn(&format!(
            "Writes are stopped at revision {revision}. Saving {file}. If this command is killed, \
             {CANCEL} lets them in again"
        )),
        BackNews::Saved(bytes, left) => {
            let [bytes, all] = [bytes, bytes + left].map(|bytes| units::bytes(bytes as f64));
            ctl.warn(&format!("{bytes} of {all}"));
        }
    });
    let (why, state) = match outcome {
        BackOutcome::Saved(revision) => {
            let stopped = format!("writes are stopped: run this command again, or {CANCEL}");
            let (members, alarms) =
                survey(&ctl.args, &api, format).map_err(|why| why.within(&stopped))?;
            let checksum = short_checksum(Path::new(&file), None)
                .map_err(|why| CtlError::new(ERROR, why.to_string()).within(&stopped))?;
            let file_bytes = saved_bytes(&file);
            let way = WayBack { file, file_bytes, revision, checksum, release, members, alarms };
            return ctl.say(way.steps());
        }
        BackOutcome::Undone(why) => (why, "the cluster takes writes again".to_owned()),
        BackOutcome::MayBeStopped(why) => (why, format!("writes may be stopped until {CANCEL}")),
    };
    let text = format!("the move has failed, so start no etcd from {file}; {state} ({why})");
    Err(CtlError::new(shell.signal.map_or(ERROR, |signal| 128 + signal), text))
}

/// Refuses, without `--force`, to give every etcd the data of a member that may be wrong.
fn refuse_corrupt(ctl: &mut Ctl<'_>, api: &Api) -> Result<(), CtlError> {
    let answer: pb::AlarmResponse = api.ask(path::ALARM, &pb::AlarmRequest::default())?;
    let own = answer.header.map_or(0, |header| header.member_id);
    let mut corrupt = answer.alarms.iter().filter(|it| it.alarm() == pb::AlarmType::Corrupt);
    let why = match corrupt.find(|alarm| [0, own].contains(&alarm.member_id)) {
        None => return Ok(()),
        Some(pb::AlarmMember { member_id: 0, .. }) => {
            "the alarm CORRUPT says that no majority has the same data: compare the members with \
             `ringbolt utl diff`, and add --force at the one whose data every etcd is to get"
        }
        Some(_) => {
            "the alarm CORRUPT names this member, and every etcd would get its data: name another \
             member in --endpoints"
        }
    };
    if !ctl.args.is_on("force") {
        return Err(CtlError::new(ERROR, why));
    }
    ctl.warn("The alarm CORRUPT says that this member's data may be wrong. Every etcd will get it");
    Ok(())
}

/// Asks each member for its settings, and which alarms are raised. `own` is what the
/// connected member has answered. The others are asked at their client URLs.
fn survey(
    args: &CtlArgs,
    api: &Api,
    own: FormatResponse,
) -> Result<(Vec<BackMember>, BTreeSet<&'static str>), CtlError> {
    let mut list: pb::MemberListResponse =
        api.ask(path::MEMBER_LIST, &pb::MemberListRequest { linearizable: true })?;
    list.members.sort_by(|one, other| one.name.cmp(&other.name));
    let alarms: pb::AlarmResponse = api.ask(path::ALARM, &pb::AlarmRequest::default())?;
    let settings_of = |member: &pb::Member| {
        let is_from_it =
            |answer: &FormatResponse| answer.header.is_some_and(|it| it.member_id == member.id);
        let asked = || {
            let urls = Some(&member.client_ur_ls).filter(|urls| !urls.is_empty())?;
            format_of(&args.connect_to(urls).ok()?).ok().filter(is_from_it)
        };
        Some(own.clone()).filter(is_from_it).or_else(asked)?.settings
    };
    let members = thread::scope(|scope| {
        let ask = |member| scope.spawn(move || (pb::Member::clone(member), settings_of(member)));
        let asked: Vec<_> = list.members.iter().map(ask).collect();
        asked.into_iter().map(|one| one.join().expect("a panic ends the process")).collect()
    });
    Ok((members, alarms.alarms.iter().map(|alarm| alarm.alarm().as_str_name()).collect()))
}

fn cancel(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [] = ctl.args.expect::<0>("move-back --cancel accepts no arguments")?;
    let api = ctl.connect()?;
    let format = format_of(&api)?;
    if !stop_alarm(&api, AlarmAction::Get)? {
        return ctl.say("No move back is under way\n");
    }
    let remedy = "start them, or add --force if you are sure that no etcd was started from the \
                  snapshot";
    require_all(ctl, &format, remedy)?;
    stop_alarm(&api, AlarmAction::Deactivate)?;
    ctl.say("The cluster takes writes again. Do not start etcd from the snapshot\n")
}

fn format_of(api: &Api) -> Result<FormatResponse, CtlError> {
    let format = api.ask(path::STORAGE_FORMAT, &FormatRequest {});
    format.map_err(|why| {
        CtlError::from(why).within("move-back needs an endpoint that runs this Ringbolt")
    })
}

/// Refuses, without `--force`, while a member is not connected or runs an earlier release.
fn require_all(ctl: &Ctl<'_>, format: &FormatResponse, remedy: &str) -> Result<(), CtlError> {
    if format.unready.is_empty() || ctl.args.is_on("force") {
        return Ok(());
    }
    let ids: Vec<String> = format.unready.iter().map(|id| format!("{id:x}")).collect();
    let what = "these members do not answer, or run etcd or an earlier release";
    Err(CtlError::new(ERROR, format!("{what}: {}; {remedy}", ids.join(", "))))
}
