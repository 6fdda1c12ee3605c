//! `slow`: the latest slow calls of each member.

use std::cmp::Reverse;

use serde_json::json;

use super::{asked, escaped, is_unimplemented, positive, shorten, wants_json};
use crate::base::MemberId;
use crate::cli::ctl::endpoint::CLUSTER;
use crate::cli::ctl::{BAD_ARGS, Ctl, CtlCommand, CtlError, ERROR};
use crate::console::flag::flag;
use crate::console::screen::terminal_width;
use crate::console::table::columns;
use crate::console::units;
use crate::wire::ringbolt::{SlowRequest, SlowResponse, SlowRow};

pub(super) const COMMAND: CtlCommand = CtlCommand {
    name: "slow",
    words: "",
    about: "Shows the latest slow calls with their clients, the newest first. A member keeps 128, \
            by its --warning-unary-request-duration and --warning-apply-duration.",
    flags: &[
        CLUSTER,
        flag("limit", "20", "calls that are shown"),
        flag("sort", "ago", "ago (newest first), took (slowest first) or answer (largest first)"),
        flag(
            "width",
            "0",
            "columns that a line may take; 0: the terminal's, and any number in a pipe",
        ),
    ],
    run,
};

const SLOW: &str = "/ringbolt.Insight/Slow";
const HEAD: [&str; 7] = ["AGO", "TOOK", "ANSWER", "MEMBER", "CLIENT", "METHOD", "REQUEST"];
const MEMBER: usize = 3;
const CLIENT: usize = 4;
/// What a client's name keeps before the member's column goes: two dots and any IPv4 address.
const CLIENT_WIDTH_MIN: usize = 17;
/// Lines that a request may take below its call.
const REQUEST_LINES_MAX: usize = 2;
const INDENT: &str = "    ";

fn run(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [] = ctl.args.expect::<0>("slow accepts no arguments")?;
    let (limit, is_json) = (positive(ctl, "limit")?, wants_json(ctl)?);
    let order: fn(&SlowRow) -> u64 = match ctl.args.text("sort") {
        "ago" => |_| 0,
        "took" => |call| call.took_ns,
        "answer" => |call| call.response_bytes,
        _ => return Err(CtlError::new(BAD_ARGS, "--sort is ago, took or answer")),
    };
    let width = match usize::try_from(ctl.args.number("width")?) {
        Ok(0) => terminal_width().unwrap_or(usize::MAX),
        Ok(width) => width,
        Err(_) => return Err(CtlError::new(BAD_ARGS, "--width must not be negative")),
    };
    let (mut calls, mut result) = (Vec::new(), Ok(()));
    for endpoint in asked(&ctl.args)? {
        let api = ctl.args.connect_to(std::slice::from_ref(&endpoint));
        match api.and_then(|api| Ok(api.ask::<SlowResponse>(SLOW, &SlowRequest {})?)) {
            Ok(answer) => {
                let member = MemberId(answer.header.unwrap_or_default().member_id);
                calls.retain(|(known, _)| *known != member);
                calls.extend(answer.calls.into_iter().map(|call| (member, call)));
            }
            Err(why) => {
                let etcd = "it keeps no slow calls: search its log for \"took too long\"";
                let why = if is_unimplemented(why.failure) { etcd } else { &why.text };
                ctl.warn(&escaped(format!("{endpoint}: {why}").as_bytes()));
                result = Err(CtlError::new(ERROR, ""));
            }
        }
    }
    calls.sort_by_key(|(_, call)| (Reverse(order(call)), call.age_ns));
    calls.truncate(limit);
    if is_json {
        ctl.say(format!("{}\n", json!(calls.iter().map(json_of).collect::<Vec<_>>())))?;
    } else if !calls.is_empty() {
        ctl.say(table(&calls, width).join("\n") + "\n")?;
    } else if result.is_ok() {
        ctl.say("No call was slow\n")?;
    }
    result
}

/// One line for each call if all fit. Otherwise each request stands below its call.
fn table(calls: &[(MemberId, SlowRow)], width: usize) -> Vec<String> {
    let mut rows: Vec<Vec<String>> =
        [HEAD.map(String::from).into()].into_iter().chain(calls.iter().map(cells)).collect();
    let lay_out = |rows: &[Vec<String>]| columns(rows, &|at| at >= MEMBER);
    let widest = |rows: &[Vec<String>]| lay_out(rows).iter().map(String::len).max().unwrap_or(0);
    if widest(&rows) <= width {
        return lay_out(&rows);
    }
    let requests: Vec<String> = rows.iter_mut().filter_map(Vec::pop).collect();
    let client_width = rows.iter().map(|row| row[CLIENT].len()).max().unwrap_or(0);
    let spare = client_width.saturating_sub(CLIENT_WIDTH_MIN);
    let (excess, mut client) = (widest(&rows).saturating_sub(width), CLIENT);
    if excess > spare || excess > 0 && calls.iter().all(|(member, _)| *member == calls[0].0) {
        rows.iter_mut().for_each(|row| drop(row.remove(MEMBER)));
        client -= 1;
    }
    let room = client_width - widest(&rows).saturating_sub(width).min(spare);
    rows.iter_mut().for_each(|row| shorten(&mut row[client], room));
    let mut lines = Vec::new();
    for (at, (line, request)) in lay_out(&rows).into_iter().zip(requests).enumerate() {
        lines.push(line);
        lines.extend(wrapped(request, width).into_iter().filter(|_| at > 0));
    }
    lines.iter_mut().for_each(|line| line.truncate(width));
    lines
}

/// A request in indented lines. Its start has the keys, so its end is cut off.
fn wrapped(mut request: String, width: usize) -> Vec<String> {
    let room = width.saturating_sub(INDENT.len()).max(3);
    let most = room.saturating_mul(REQUEST_LINES_MAX);
    if request.len() > most {
        request.replace_range(most - 3.., "...");
    }
    let line = |part| format!("{INDENT}{}", String::from_utf8_lossy(part));
    request.as_bytes().chunks(room).map(line).collect()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_fit_any_width_and_keep_the_first_key() {
        let call = SlowRow {
            method: "/etcdserverpb.KV/Txn".into(),
            client: "kube-apiserver-etcd-client 10.200.100.101".into(),
            request: format!("compare:<key:\"/registry/pods/a\"> {}", "success:<> ".repeat(30)),
            ..SlowRow::default()
        };
        let calls = [1, 2].map(|at| (MemberId(u64::MAX - at), call.clone()));
        for width in 1..500 {
            let lines = table(&calls, width);
            assert!(lines.iter().all(|line| line.len() <= width), "{width}: {lines:?}");
            let has = |text| lines.iter().any(|line| line.contains(text));
            assert!(width < 60 || has("/registry/pods/a") && has("Txn") && has("10.200.100.101"));
            assert!(width < 80 || has("fffffffffffffffd"), "{width}: {lines:?}");
        }
        let whole = table(&calls, usize::MAX);
        assert!(whole.len() == 3 && whole[2].ends_with(call.request.trim_end()));
    }
}
