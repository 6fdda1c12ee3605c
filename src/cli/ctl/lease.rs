//! `lease`: grants, renewals and what is known of them.

use std::io::Write as _;
use std::time::Duration;

use super::args::CtlArgs;
use super::kv::lease_id;
use super::print::OutputFormat;
use super::print::simple::line;
use super::{BAD_ARGS, BAD_CONNECTION, Ctl, CtlCommand, CtlError, ERROR};
use crate::base::Tick;
use crate::client::Api;
use crate::console::flag::flag;
use crate::runtime::clock::{Clock, pause};
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;

pub(super) const COMMANDS: [CtlCommand; 5] = [
    CtlCommand {
        name: "lease grant",
        words: "TTL",
        about: "Grants a lease that expires after TTL seconds unless it is renewed.",
        flags: &[],
        run: grant,
    },
    CtlCommand {
        name: "lease revoke",
        words: "LEASE",
        about: "Revokes a lease and deletes the keys attached to it.",
        flags: &[],
        run: revoke,
    },
    CtlCommand {
        name: "lease timetolive",
        words: "LEASE",
        about: "Shows the remaining time of a lease.",
        flags: &[flag("keys", "false", "also show the attached keys")],
        run: time_to_live,
    },
    CtlCommand { name: "lease list", words: "", about: "Lists all leases.", flags: &[], run: list },
    CtlCommand {
        name: "lease keep-alive",
        words: "LEASE",
        about: "Renews a lease for as long as this command runs.",
        flags: &[flag("once", "false", "renew it once")],
        run: keep_alive,
    },
];

/// The one lease that the words name.
fn lease(args: &CtlArgs, command: &str) -> Result<i64, CtlError> {
    let what = format!("lease {command} command needs lease ID as argument");
    let [id] = args.expect_texts(&what)?;
    lease_id(&id)
}

fn grant(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [ttl] = ctl.args.expect_texts("lease grant command needs TTL argument")?;
    let wrong = |why| CtlError::new(BAD_ARGS, format!("bad TTL {ttl:?} ({why})"));
    let request = pb::LeaseGrantRequest { ttl: ttl.parse().map_err(wrong)?, id: 0 };
    let answer = ctl.connect()?.ask::<pb::LeaseGrantResponse>(path::LEASE_GRANT, &request);
    let answer = answer.map_err(|why| CtlError::from(why).within("failed to grant lease"))?;
    ctl.show(&answer, |out| {
        line!(out, "lease {:016x} granted with TTL({}s)", answer.id, answer.ttl);
    })
}

fn revoke(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let id = lease(&ctl.args, "revoke")?;
    let request = pb::LeaseRevokeRequest { id };
    let answer = ctl.connect()?.ask::<pb::LeaseRevokeResponse>(path::LEASE_REVOKE, &request);
    let answer = answer.map_err(|why| CtlError::from(why).within("failed to revoke lease"))?;
    ctl.show(&answer, |out| line!(out, "lease {id:016x} revoked"))
}

fn time_to_live(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let (id, keys) = (lease(&ctl.args, "timetolive")?, ctl.args.is_on("keys"));
    let request = pb::LeaseTimeToLiveRequest { id, keys };
    let answer =
        ctl.connect()?.ask::<pb::LeaseTimeToLiveResponse>(path::LEASE_TIME_TO_LIVE, &request);
    let answer = answer.map_err(|why| CtlError::from(why).with_code(BAD_CONNECTION))?;
    ctl.show(&answer, |out| {
        let pb::LeaseTimeToLiveResponse { granted_ttl, ttl, .. } = answer;
        if granted_ttl == 0 && ttl == -1 {
            return line!(out, "lease {id:016x} already expired");
        }
        let _ = write!(out, "lease {id:016x} granted with TTL({granted_ttl}s), remaining({ttl}s)");
        if keys {
            let all = answer.keys.join(&b' ');
            out.extend([b", attached keys([", &all[..], b"])"].concat());
        }
        out.push(b'\n');
    })
}

fn list(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let answer = ctl
        .connect()?
        .ask::<pb::LeaseLeasesResponse>(path::LEASE_LEASES, &pb::LeaseLeasesRequest {});
    let answer = answer.map_err(|why| CtlError::from(why).with_code(BAD_CONNECTION))?;
    ctl.show(&answer, |out| {
        line!(out, "found {} leases", answer.leases.len());
        answer.leases.iter().for_each(|lease| line!(out, "{:016x}", lease.id));
    })
}

fn keep_alive(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let (id, is_once) = (lease(&ctl.args, "keep-alive")?, ctl.args.is_on("once"));
    let args = ctl.args.clone();
    let mut show = |answer: &pb::LeaseKeepAliveResponse| {
        ctl.show(answer, |out| {
            line!(out, "lease {id:016x} keepalived with TTL({})", answer.ttl);
        })
    };
    if is_once {
        let answer = renew(&args.connect()?, id).map_err(|why| why.with_code(BAD_CONNECTION))?;
        if answer.ttl > 0 {
            return show(&answer);
        }
        return Err(CtlError::new(BAD_CONNECTION, "etcdserver: requested lease not found"));
    }
    keep(&args, id, show)?;
    if ctl.format.kind == OutputFormat::Simple {
        ctl.say(format!("lease {id:016x} expired or revoked.\n"))?;
    }
    Ok(())
}

fn renew(api: &Api, id: i64) -> Result<pb::LeaseKeepAliveResponse, CtlError> {
    let request = pb::LeaseKeepAliveRequest { id };
    let stream = api.stream(path::LEASE_KEEP_ALIVE, &request, true)?;
    let none = || CtlError::new(ERROR, "the server did not answer");
    stream.next_soon()?.ok_or_else(none)
}

/// Renews a lease until it is gone, whatever becomes of connections in the meantime.
pub(super) fn keep(
    args: &CtlArgs,
    id: i64,
    mut told: impl FnMut(&pb::LeaseKeepAliveResponse) -> Result<(), CtlError>,
) -> Result<(), CtlError> {
    let clock = Clock::new();
    let mut lives_until: Option<Tick> = None;
    let mut connection: Option<Api> = None;
    loop {
        let api = connection.take().map_or_else(|| args.connect(), Ok);
        match api.and_then(|api| renew(&api, id).map(|answer| (api, answer))) {
            Ok((_, answer)) if answer.ttl <= 0 => return Ok(()),
            Ok((api, answer)) => {
                connection = Some(api);
                told(&answer)?;
                let ttl_ms = answer.ttl.unsigned_abs().saturating_mul(1_000);
                lives_until = Some(clock.now().plus_ms(ttl_ms));
                pause(Duration::from_millis(ttl_ms / 3));
            }
            Err(why) => match lives_until {
                None => return Err(why.with_code(BAD_CONNECTION)),
                Some(end) if clock.now() >= end => return Ok(()),
                Some(_) => pause(Duration::from_millis(500)),
            },
        }
    }
}
