//! `move-back`: stops all changes of a Ringbolt cluster, and saves the snapshot from which etcd
//! goes on. An alarm in the log stops them, so no restart or election lets writes in again.

use std::fmt::Write as _;

use bytes::Bytes;

use super::connect::endpoints;
use super::storage::FORMAT;
use super::{BAD_ARGS, Ctl, CtlCommand, CtlError, ERROR};
use crate::base::effect::MOVE_BACK_ALARM;
use crate::base::format::StorageFormat;
use crate::base::shell::shell_word;
use crate::cli::flag::flag;
use crate::cli::units;
use crate::client::Api;
use crate::runtime::clock::Clock;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;
use crate::wire::ringbolt::{FormatRequest, FormatResponse};
use pb::alarm_request::AlarmAction;

const VERSIONS: [&str; 3] = ["3.5", "3.6", "3.7"];
const PROGRESS_EVERY_MS: u64 = 2_000;
const CANCEL: &str = "`ringbolt ctl move-back --cancel`";

pub(super) const COMMAND: CtlCommand = CtlCommand {
    name: "move-back",
    words: "[FILE]",
    about: "Stops all writes of a Ringbolt cluster, saves a snapshot to FILE, and prints the steps \
            that start etcd from it. Reads and watches go on. Writes stay stopped until --cancel.",
    flags: &[
        flag("to", "", "the version of etcd: 3.5, 3.6 or 3.7"),
        flag("cancel", "false", "let Ringbolt take writes again"),
        flag(
            "force",
            "false",
            "go on although members do not answer; with --cancel you confirm that no etcd was \
             started from the snapshot",
        ),
    ],
    run: |ctl| if ctl.args.is_on("cancel") { cancel(ctl) } else { move_back(ctl) },
};

fn move_back(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [file] = ctl.args.expect_texts("move-back expects one argument <filename>")?;
    let to = ctl.args.text("to").to_owned();
    if !VERSIONS.contains(&&to[..]) {
        return Err(CtlError::new(BAD_ARGS, "--to must name the version of etcd: 3.5, 3.6 or 3.7"));
    }
    // The member that saves has to be the one that is known to have applied the alarm.
    if endpoints(&ctl.args)?.len() != 1 {
        return Err(CtlError::new(BAD_ARGS, "--endpoints must name one member for move-back"));
    }
    let api = ctl.connect()?;
    let format = format_of(&api)?;
    // Only the first format admits members of a release that does not know the alarm.
    if format.format < StorageFormat::Separated as u32 {
        let remedy = "start or upgrade them; add --force only if they are gone for good";
        require_all(ctl, &format, remedy)?;
    }
    let was_stopped = !alarm(&api, AlarmAction::Get)?.is_empty();
    match stop_and_save(ctl, &api, &file) {
        Ok((revision, members)) => ctl.say(steps(&file, &to, revision, &members)),
        Err(why) => {
            let is_undone = !was_stopped && alarm(&api, AlarmAction::Deactivate).is_ok();
            let state = match is_undone {
                true => "the cluster takes writes again".to_owned(),
                false => format!("writes may be stopped until {CANCEL}"),
            };
            Err(why.within(&format!("the move has failed, so start no etcd from {file}; {state}")))
        }
    }
}

/// Returns the last revision, and the members.
fn stop_and_save(
    ctl: &mut Ctl<'_>,
    api: &Api,
    file: &str,
) -> Result<(i64, Vec<pb::Member>), CtlError> {
    alarm(api, AlarmAction::Activate)?;
    let revision = newest_revision(api)?;
    let list: pb::MemberListResponse =
        api.ask(path::MEMBER_LIST, &pb::MemberListRequest { linearizable: true })?;
    ctl.warn(&format!("Writes are stopped at revision {revision}. Saving {file}"));
    let clock = Clock::new();
    let mut due = clock.now().plus_ms(PROGRESS_EVERY_MS);
    api.save_snapshot(file, false, |bytes, left| {
        if clock.now() >= due {
            due = clock.now().plus_ms(PROGRESS_EVERY_MS);
            let [bytes, all] = [bytes, bytes + left].map(|bytes| units::bytes(bytes as f64));
            ctl.warn(&format!("{bytes} of {all}"));
        }
    })?;
    if alarm(api, AlarmAction::Get)?.is_empty() || newest_revision(api)? != revision {
        return Err(CtlError::new(ERROR, "another command has let writes in meanwhile"));
    }
    Ok((revision, list.members))
}

/// After this linearizable read the member holds all that came before it.
fn newest_revision(api: &Api) -> Result<i64, CtlError> {
    let key = Bytes::from_static(b"move-back");
    let read = pb::RangeRequest { key, count_only: true, ..pb::RangeRequest::default() };
    let read: pb::RangeResponse = api.ask(path::RANGE, &read)?;
    Ok(read.header.map_or(0, |header| header.revision))
}

fn cancel(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [] = ctl.args.expect::<0>("move-back --cancel accepts no arguments")?;
    let api = ctl.connect()?;
    let format = format_of(&api)?;
    if alarm(&api, AlarmAction::Get)?.is_empty() {
        return ctl.say("No move back is under way\n");
    }
    let remedy = "start them, or add --force if you are sure that no etcd was started from the \
                  snapshot";
    require_all(ctl, &format, remedy)?;
    alarm(&api, AlarmAction::Deactivate)?;
    ctl.say("The cluster takes writes again. Do not start etcd from the snapshot\n")
}

fn format_of(api: &Api) -> Result<FormatResponse, CtlError> {
    let format = api.ask(FORMAT, &FormatRequest {});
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
    let what = "these members do not answer, or run an earlier release";
    Err(CtlError::new(ERROR, format!("{what}: {}; {remedy}", ids.join(", "))))
}

/// Raises, clears or lists the alarm that stops writes.
fn alarm(api: &Api, action: AlarmAction) -> Result<Vec<pb::AlarmMember>, CtlError> {
    let (member_id, alarm) = (MOVE_BACK_ALARM.0.0, pb::AlarmType::Corrupt.into());
    let request = pb::AlarmRequest { action: action.into(), member_id, alarm };
    let mut answer: pb::AlarmResponse = api.ask(path::ALARM, &request)?;
    answer.alarms.retain(|one| one.member_id == member_id);
    Ok(answer.alarms)
}

fn steps(file: &str, to: &str, revision: i64, members: &[pb::Member]) -> String {
    let voters = || members.iter().filter(|one| !one.is_learner && !one.name.is_empty());
    let urls = voters()
        .flat_map(|one| one.peer_ur_ls.iter().map(move |url| format!("{}={url}", one.name)));
    let cluster = shell_word(&urls.collect::<Vec<_>>().join(","));
    let mut text = format!(
        "Snapshot saved at {file}; revision {revision}\n\n\
         1. Stop all members, and move their data directories away.\n\
         2. Copy the snapshot to each machine. Restore it with the etcdutl of etcd {to}:\n\n"
    );
    for member in voters() {
        let [file, name, urls] = [file, &member.name, &member.peer_ur_ls.join(",")].map(shell_word);
        // Memory takes every byte.
        let _ = writeln!(
            text,
            "   etcdutl snapshot restore {file} --data-dir \"$DATA_DIR\" --name {name} \
             --initial-advertise-peer-urls {urls} --initial-cluster {cluster} \
             --initial-cluster-token back-{revision}"
        );
    }
    text + &format!(
        "\n3. Start etcd {to} on each machine.\n\nTo stay with Ringbolt instead, run {CANCEL}.\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_steps_restore_each_voter_and_quote_its_words() {
        let member = |name: &str, is_learner| pb::Member {
            name: name.to_owned(),
            peer_ur_ls: vec!["https://[::1]:2380".to_owned()],
            is_learner,
            ..pb::Member::default()
        };
        let text = steps("back.db", "3.6", 7, &[member("it's", false), member("learner", true)]);
        let commands: Vec<&str> = text.lines().filter(|line| line.starts_with("   ")).collect();
        let expected = concat!(
            r#"   etcdutl snapshot restore back.db --data-dir "$DATA_DIR" --name 'it'\''s' "#,
            r"--initial-advertise-peer-urls 'https://[::1]:2380' ",
            r"--initial-cluster 'it'\''s=https://[::1]:2380' --initial-cluster-token back-7"
        );
        assert_eq!(commands, [expected]);
    }
}
