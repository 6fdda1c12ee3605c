//! `endpoint`, `alarm`, `defrag` and `snapshot`: how each server is, and what is done to it.

use std::thread;

use super::args::CtlArgs;
use super::connect::endpoints;
use super::member::all_members;
use super::move_back::CANCEL;
use super::print::OutputFormat;
use super::print::fields::FieldLines;
use super::print::json::Json;
use super::print::simple::line;
use super::print::table::{self, status_row};
use super::{Ctl, CtlCommand, CtlError, ERROR};
use crate::client::{Api, CallFailure, ClientError};
use crate::config::go;
use crate::console::flag::{ToolFlag, flag};
use crate::migrate::shell::back::stop_alarm;
use crate::runtime::clock::Clock;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;
use pb::alarm_request::AlarmAction;

pub(super) const CLUSTER: ToolFlag =
    flag("cluster", "false", "all members, not only those in --endpoints");

pub(super) const COMMANDS: [CtlCommand; 7] = [
    CtlCommand {
        name: "endpoint health",
        words: "",
        about: "Checks that each server answers a linearizable read and has no alarm.",
        flags: &[CLUSTER],
        run: health,
    },
    CtlCommand {
        name: "endpoint status",
        words: "",
        about: "Shows the status of each server: endpoint, ID, version, storage version, size, \
                size in use, share not in use, quota, whether it is the leader, whether it is a \
                learner, term, index, applied index, errors, target version of a downgrade, \
                whether one is in progress.",
        flags: &[CLUSTER],
        run: status,
    },
    CtlCommand {
        name: "endpoint hashkv",
        words: "",
        about: "Shows a hash of each server's keys and history.",
        flags: &[CLUSTER, flag("rev", "0", "up to this revision; 0: the newest")],
        run: hash,
    },
    CtlCommand {
        name: "alarm list",
        words: "",
        about: "Lists the active alarms.",
        flags: &[],
        run: |ctl| alarm(ctl, AlarmAction::Get),
    },
    CtlCommand {
        name: "alarm disarm",
        words: "",
        about: "Disarms all alarms.",
        flags: &[],
        run: |ctl| alarm(ctl, AlarmAction::Deactivate),
    },
    CtlCommand {
        name: "defrag",
        words: "",
        about: "Defragments each server.",
        flags: &[CLUSTER],
        run: defragment,
    },
    CtlCommand {
        name: "snapshot save",
        words: "FILE",
        about: "Saves a snapshot of a server to a file. No timeout applies unless \
                --command-timeout is given.",
        flags: &[],
        run: save,
    },
];

const DEFRAGMENT: &str = "/etcdserverpb.Maintenance/Defragment";

/// The servers that the command is about.
fn asked(args: &CtlArgs) -> Result<Vec<String>, CtlError> {
    if !args.is_on("cluster") {
        return endpoints(args);
    }
    Ok(all_members(args, true)?.flat_map(|member| member.client_ur_ls).collect())
}

fn connect(args: &CtlArgs, endpoint: &str) -> Result<Api, CtlError> {
    args.connect_to(&[endpoint.to_owned()])
}

/// What is known of a list of servers, in all formats.
struct EndpointTable {
    head: &'static [&'static str],
    rows: Vec<Vec<String>>,
    fields: FieldLines,
    json: Vec<Json>,
}

impl EndpointTable {
    fn new(ctl: &Ctl<'_>, head: &'static [&'static str]) -> EndpointTable {
        EndpointTable {
            head,
            rows: Vec::new(),
            fields: FieldLines::new(ctl.format.is_hex),
            json: Vec::new(),
        }
    }

    fn show(self, ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
        match ctl.format.kind {
            OutputFormat::Simple => ctl.say(table::plain(&self.rows)),
            OutputFormat::Table => ctl.say(table::boxed(self.head, &self.rows)),
            OutputFormat::Fields => ctl.say(self.fields.into_bytes()),
            OutputFormat::Json => ctl.say(Json::list(self.json).line()),
            OutputFormat::Protobuf => Err(ctl.format.unsupported()),
        }
    }
}

// --- endpoint ---------------------------------------------------------------------------------

/// How long a server took, and what is wrong with it.
struct EndpointHealth {
    took: String,
    error: String,
}

impl EndpointHealth {
    fn of(args: &CtlArgs, endpoint: &str) -> EndpointHealth {
        let clock = Clock::new();
        let asked = connect(args, endpoint).and_then(|api| {
            let request = pb::RangeRequest { key: "health".into(), ..Default::default() };
            match api.ask::<pb::RangeResponse>(path::RANGE, &request) {
                // A user who may not read the key was refused by a cluster that works.
                Err(why) if why.failure != CallFailure::PermissionDenied => Err(why.into()),
                _ => Ok(api),
            }
        });
        let took = go::print_duration(clock.now().0 as i64);
        let error =
            match asked.map(|api| api.ask::<pb::AlarmResponse>(path::ALARM, &alarms_request())) {
                Err(why) => why.text,
                Ok(Err(_)) => "Unable to fetch the alarm list".to_owned(),
                Ok(Ok(answer)) if answer.alarms.is_empty() => String::new(),
                Ok(Ok(answer)) => {
                    let names = answer.alarms.iter().map(|alarm| alarm.alarm().as_str_name());
                    names.fold("Active Alarm(s): ".to_owned(), |text, name| text + name + " ")
                }
            };
        EndpointHealth { took, error }
    }
}

fn health(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let endpoints = asked(&ctl.args)?;
    let args = &ctl.args;
    let all: Vec<EndpointHealth> = thread::scope(|scope| {
        let all: Vec<_> =
            endpoints.iter().map(|one| scope.spawn(|| EndpointHealth::of(args, one))).collect();
        all.into_iter().map(|one| one.join().expect("a panic ends the process")).collect()
    });
    let mut page = EndpointTable::new(ctl, &["endpoint", "health", "took", "error"]);
    for (endpoint, EndpointHealth { took, error }) in endpoints.iter().zip(&all) {
        let is_well = error.is_empty();
        page.rows.push(vec![endpoint.clone(), is_well.to_string(), took.clone(), error.clone()]);
        page.fields.text("Endpoint", endpoint);
        page.fields.plain("Health", is_well);
        page.fields.plain("Took", took);
        page.fields.plain("Error", error);
        page.fields.end();
        let mut members = vec![
            ("endpoint".to_owned(), Json::text(endpoint)),
            ("health".to_owned(), Json::plain(is_well)),
            ("took".to_owned(), Json::text(took)),
        ];
        if !is_well {
            members.push(("error".to_owned(), Json::text(error)));
        }
        page.json.push(Json::Object(members));
    }
    if ctl.format.kind == OutputFormat::Simple {
        for (endpoint, EndpointHealth { took, error }) in endpoints.iter().zip(&all) {
            if error.is_empty() {
                let text = "is healthy: successfully committed proposal: took";
                ctl.say(format!("{endpoint} {text} = {took}\n"))?;
            } else {
                let text = "is unhealthy: failed to commit proposal";
                ctl.warn(&format!("{endpoint} {text}: {error}"));
            }
        }
    } else {
        page.show(ctl)?;
    }
    let is_well = all.iter().all(|one| one.error.is_empty());
    if is_well { Ok(()) } else { Err(CtlError::new(ERROR, "unhealthy cluster")) }
}

/// Asks servers one by one; those that do not answer are named, and the last failure is given.
fn ask_each<A: prost::Message + Default>(
    ctl: &mut Ctl<'_>,
    what: &str,
    ask: impl Fn(&Api) -> Result<A, ClientError>,
    mut told: impl FnMut(&str, &A),
) -> Result<Option<CtlError>, CtlError> {
    let mut failed = None;
    for endpoint in asked(&ctl.args)? {
        match connect(&ctl.args, &endpoint).and_then(|api| Ok(ask(&api)?)) {
            Ok(answer) => told(&endpoint, &answer),
            Err(why) => {
                ctl.warn(&format!(
                    "Failed to get the {what} of endpoint {endpoint} ({})",
                    why.text
                ));
                failed = Some(why);
            }
        }
    }
    Ok(failed)
}

fn status(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let mut page = EndpointTable::new(ctl, &table::STATUS_HEAD);
    let ask = |api: &Api| api.ask::<pb::StatusResponse>(path::STATUS, &pb::StatusRequest {});
    let failed = ask_each(ctl, "status", ask, |endpoint, answer| {
        page.rows.push(status_row(endpoint, answer));
        page.fields.status(endpoint, answer);
        let (endpoint, status) = (Json::text(endpoint), Json::of(answer));
        page.json.push(Json::object([("Endpoint", endpoint), ("Status", status)]));
    })?;
    page.show(ctl)?;
    failed.map_or(Ok(()), |_| Err(CtlError::new(ERROR, "")))
}

fn hash(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let mut page = EndpointTable::new(ctl, &["endpoint", "hash", "hash_revision"]);
    let revision = ctl.args.number("rev")?;
    let ask = |api: &Api| api.ask(path::HASH_KV, &pb::HashKvRequest { revision });
    let failed = ask_each(ctl, "hash", ask, |endpoint, answer: &pb::HashKvResponse| {
        let (hash, revision) = (answer.hash.to_string(), answer.hash_revision.to_string());
        page.rows.push(vec![endpoint.to_owned(), hash, revision]);
        page.fields.header(answer.header.as_ref());
        page.fields.text("Endpoint", endpoint);
        page.fields.plain("Hash", answer.hash);
        page.fields.plain("HashRevision", answer.hash_revision);
        page.fields.end();
        let (endpoint, hash) = (Json::text(endpoint), Json::of(answer));
        page.json.push(Json::object([("Endpoint", endpoint), ("HashKV", hash)]));
    })?;
    page.show(ctl)?;
    failed.map_or(Ok(()), Err)
}

// --- alarm, defrag, snapshot ------------------------------------------------------------------

fn alarms_request() -> pb::AlarmRequest {
    pb::AlarmRequest { action: AlarmAction::Get.into(), member_id: 0, alarm: 0 }
}

fn alarm(ctl: &mut Ctl<'_>, action: AlarmAction) -> Result<(), CtlError> {
    let what = format!("{} command accepts no arguments", ctl.args.command.name);
    let [] = ctl.args.expect::<0>(&what)?;
    let api = ctl.connect()?;
    let mut answer: pb::AlarmResponse = api.ask(path::ALARM, &alarms_request())?;
    if stop_alarm(&api, AlarmAction::Get) == Ok(true) {
        ctl.warn(&format!(
            "A move back to etcd has stopped all writes; {CANCEL} lets them in again"
        ));
    }
    if action == AlarmAction::Deactivate {
        let raised = std::mem::take(&mut answer).alarms;
        for alarm in raised {
            let (member_id, alarm) = (alarm.member_id, alarm.alarm);
            let request = pb::AlarmRequest { action: action.into(), member_id, alarm };
            let one: pb::AlarmResponse = api.ask(path::ALARM, &request)?;
            answer.alarms.extend(one.alarms);
        }
    }
    ctl.show(&answer, |out| {
        for alarm in &answer.alarms {
            let name = alarm.alarm().as_str_name();
            line!(out, "memberID:{} alarm:{name}", alarm.member_id);
        }
    })
}

pub(super) fn defragment(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let mut is_done = true;
    for endpoint in asked(&ctl.args)? {
        let clock = Clock::new();
        let request = pb::DefragmentRequest {};
        let done = connect(&ctl.args, &endpoint)
            .and_then(|api| Ok(api.ask::<pb::DefragmentResponse>(DEFRAGMENT, &request)?));
        let took = go::print_duration(clock.now().0 as i64);
        match done {
            Ok(_) => {
                ctl.say(format!("Finished defragmenting etcd member[{endpoint}]. took {took}\n"))?
            }
            Err(why) => {
                is_done = false;
                ctl.warn(&format!(
                    "Failed to defragment etcd member[{endpoint}]. took {took}. ({})",
                    why.text
                ));
            }
        }
    }
    if is_done { Ok(()) } else { Err(CtlError::new(ERROR, "")) }
}

fn save(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    const FAILED: i32 = 5;
    let [file] = ctl.args.expect_texts("snapshot save expects one argument <filename>")?;
    let endpoints = endpoints(&ctl.args)?;
    if endpoints.len() != 1 {
        let text = "snapshot must be requested to one selected node, not multiple";
        return Err(CtlError::new(FAILED, format!("{text} [{}]", endpoints.join(" "))));
    }
    let is_short = ctl.args.is_given("command-timeout");
    let saved = ctl.connect().and_then(|api| Ok(api.save_snapshot(&file, is_short, |_, _| {})?));
    let version = saved.map_err(|why| why.with_code(FAILED))?;
    ctl.say(format!("Snapshot saved at {file}\n"))?;
    if version.is_empty() { Ok(()) } else { ctl.say(format!("Server version {version}\n")) }
}
