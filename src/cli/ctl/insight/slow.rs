//! `slow`: the latest slow calls of each member.

use serde_json::json;

use super::{asked, columns, escaped, is_unimplemented, positive, wants_json};
use crate::base::MemberId;
use crate::cli::ctl::api::Api;
use crate::cli::ctl::endpoint::CLUSTER;
use crate::cli::ctl::{Ctl, CtlCommand, CtlError, ERROR};
use crate::cli::flag::flag;
use crate::cli::units;
use crate::wire::ringbolt::{SlowRequest, SlowResponse, SlowRow};

pub(super) const COMMAND: CtlCommand = CtlCommand {
    name: "slow",
    words: "",
    about: "Shows the latest slow calls with their clients, the newest first. A member keeps 128, \
            by its --warning-unary-request-duration and --warning-apply-duration.",
    flags: &[CLUSTER, flag("limit", "20", "calls that are shown")],
    run,
};

const SLOW: &str = "/ringbolt.Insight/Slow";

fn run(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [] = ctl.args.expect::<0>("slow accepts no arguments")?;
    let (limit, is_json) = (positive(ctl, "limit")?, wants_json(ctl)?);
    let (mut calls, mut result) = (Vec::new(), Ok(()));
    for endpoint in asked(&ctl.args)? {
        let api = Api::connect_to(&ctl.args, std::slice::from_ref(&endpoint));
        match api.and_then(|api| api.ask::<SlowResponse>(SLOW, &SlowRequest {})) {
            Ok(answer) => {
                let member = MemberId(answer.header.unwrap_or_default().member_id);
                calls.retain(|(known, _)| *known != member);
                calls.extend(answer.calls.into_iter().map(|call| (member, call)));
            }
            Err(why) => {
                let etcd = "it keeps no slow calls: search its log for \"took too long\"";
                let why = if is_unimplemented(&why) { etcd } else { &why.text };
                ctl.warn(&escaped(format!("{endpoint}: {why}").as_bytes()));
                result = Err(CtlError::new(ERROR, ""));
            }
        }
    }
    calls.sort_by_key(|(_, call)| call.age_ns);
    calls.truncate(limit);
    if is_json {
        ctl.say(format!("{}\n", json!(calls.iter().map(json_of).collect::<Vec<_>>())))?;
    } else if !calls.is_empty() {
        let head = ["AGO", "TOOK", "ANSWER", "MEMBER", "CLIENT", "METHOD", "REQUEST"];
        let rows: Vec<_> =
            [head.map(String::from).into()].into_iter().chain(calls.iter().map(cells)).collect();
        ctl.say(columns(&rows, &|at| at > 2).join("\n") + "\n")?;
    } else if result.is_ok() {
        ctl.say("No call was slow\n")?;
    }
    result
}

fn cells((member, call): &(MemberId, SlowRow)) -> Vec<String> {
    vec![
        units::time(call.age_ns as f64),
        units::time(call.took_ns as f64),
        if call.has_failed { "failed".into() } else { units::bytes(call.response_bytes as f64) },
        format!("{member:x}"),
        escaped(call.client.as_bytes()),
        escaped(call.method.rsplit('/').next().unwrap_or_default().as_bytes()),
        // The member has escaped the keys in it.
        call.request.replace(|it: char| !(' '..='~').contains(&it), "?"),
    ]
}

fn json_of((member, call): &(MemberId, SlowRow)) -> serde_json::Value {
    json!({
        "seconds_ago": call.age_ns as f64 / 1e9,
        "seconds": call.took_ns as f64 / 1e9,
        "member": format!("{member:x}"),
        "client": escaped(call.client.as_bytes()),
        "method": call.method,
        "request": call.request,
        "response_bytes": call.response_bytes,
        "has_failed": call.has_failed,
    })
}
