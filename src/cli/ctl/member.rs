//! `member`, `move-leader` and `downgrade`: who is in the cluster, who leads it, and its version.

use super::args::CtlArgs;
use super::connect::endpoints;
use super::kv::is_serializable;
use super::print::simple::line;
use super::print::table::member_rows;
use super::print::{OutputFormat, table};
use super::quote::quoted;
use super::{BAD_ARGS, Ctl, CtlCommand, CtlError, ERROR};
use crate::client::Api;
use crate::console::flag::flag;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;
use pb::downgrade_request::DowngradeAction;

pub(super) const COMMANDS: [CtlCommand; 9] = [
    CtlCommand {
        name: "member list",
        words: "",
        about: "Lists the members: ID, whether it was started, name, peer and client URLs, whether \
                it is a learner.",
        flags: &[flag("consistency", "l", "l: linearizable; s: serializable, from one server")],
        run: list,
    },
    CtlCommand {
        name: "member add",
        words: "NAME",
        about: "Adds a member, and prints the settings to start it with.",
        flags: &[
            flag("peer-urls", "", "its peer URLs, separated by commas"),
            flag("learner", "false", "add it as a learner, without a vote until it is promoted"),
        ],
        run: add,
    },
    CtlCommand {
        name: "member remove",
        words: "ID",
        about: "Removes a member.",
        flags: &[],
        run: remove,
    },
    CtlCommand {
        name: "member update",
        words: "ID",
        about: "Changes the peer URLs of a member.",
        flags: &[flag("peer-urls", "", "its peer URLs, separated by commas")],
        run: update,
    },
    CtlCommand {
        name: "member promote",
        words: "ID",
        about: "Promotes a learner to a voting member.",
        flags: &[],
        run: promote,
    },
    CtlCommand {
        name: "move-leader",
        words: "ID",
        about: "Makes another member the leader. The leader must be among --endpoints.",
        flags: &[],
        run: move_leader,
    },
    CtlCommand {
        name: "downgrade validate",
        words: "VERSION",
        about: "Checks whether the cluster can be downgraded to a version.",
        flags: &[],
        run: |ctl| downgrade(ctl, DowngradeAction::Validate, "validate"),
    },
    CtlCommand {
        name: "downgrade enable",
        words: "VERSION",
        about: "Starts a downgrade: members of an earlier version may join.",
        flags: &[],
        run: |ctl| downgrade(ctl, DowngradeAction::Enable, "enable"),
    },
    CtlCommand {
        name: "downgrade cancel",
        words: "",
        about: "Cancels a downgrade.",
        flags: &[],
        run: |ctl| downgrade(ctl, DowngradeAction::Cancel, "cancel"),
    },
];

const MEMBER_ADD: &str = "/etcdserverpb.Cluster/MemberAdd";
const MEMBER_REMOVE: &str = "/etcdserverpb.Cluster/MemberRemove";
const MEMBER_UPDATE: &str = "/etcdserverpb.Cluster/MemberUpdate";
const MEMBER_PROMOTE: &str = "/etcdserverpb.Cluster/MemberPromote";
const MOVE_LEADER: &str = "/etcdserverpb.Maintenance/MoveLeader";
const DOWNGRADE: &str = "/etcdserverpb.Maintenance/Downgrade";

/// The member that the only word names, in hexadecimal.
fn member_id(args: &CtlArgs) -> Result<u64, CtlError> {
    let [id] = args.expect_texts("member ID is not provided")?;
    let wrong = |why| {
        CtlError::new(BAD_ARGS, format!("bad member ID arg {id:?} ({why}), expecting ID in Hex"))
    };
    u64::from_str_radix(&id, 16).map_err(wrong)
}

fn peer_urls(args: &CtlArgs) -> Result<Vec<String>, CtlError> {
    match args.text("peer-urls") {
        "" => Err(CtlError::new(BAD_ARGS, "member peer urls not provided")),
        urls => Ok(urls.split(',').map(str::to_owned).collect()),
    }
}

pub(super) fn ask_list(api: &Api, linearizable: bool) -> Result<pb::MemberListResponse, CtlError> {
    Ok(api.ask(path::MEMBER_LIST, &pb::MemberListRequest { linearizable })?)
}

fn list(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let is_linearizable = !is_serializable(&ctl.args)?;
    let answer = ask_list(&ctl.connect()?, is_linearizable)?;
    let (head, rows) = member_rows(&answer);
    if ctl.format.kind == OutputFormat::Table {
        return ctl.say(table::boxed(&head, &rows));
    }
    ctl.show(&answer, |out| out.extend(table::plain(&rows).into_bytes()))
}

fn add(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [name] = ctl.args.expect_texts("member add takes one argument, the member's name")?;
    let peer_ur_ls = peer_urls(&ctl.args)?;
    let is_learner = ctl.args.is_on("learner");
    let request = pb::MemberAddRequest { peer_ur_ls, is_learner };
    let answer: pb::MemberAddResponse = ctl.connect()?.ask(MEMBER_ADD, &request)?;
    let urls = ctl.args.text("peer-urls").to_owned();
    ctl.show(&answer, |out| {
        let member = answer.member.clone().unwrap_or_default();
        let role = if member.is_learner { " as learner " } else { " " };
        let cluster = answer.header.map_or(0, |header| header.cluster_id);
        line!(out, "Member {:16x} added{role}to cluster {cluster:16x}\n", member.id);
        let peers = answer.members.iter().flat_map(|peer| {
            let called = if peer.id == member.id { &name } else { &peer.name };
            peer.peer_ur_ls.iter().map(move |url| format!("{called}={url}"))
        });
        let peers: Vec<String> = peers.collect();
        line!(out, "ETCD_NAME={}", quoted(name.as_bytes()));
        line!(out, "ETCD_INITIAL_CLUSTER={}", quoted(peers.join(",").as_bytes()));
        line!(out, "ETCD_INITIAL_ADVERTISE_PEER_URLS={}", quoted(urls.as_bytes()));
        line!(out, "ETCD_INITIAL_CLUSTER_STATE=\"existing\"");
    })
}

/// `Member ... removed from cluster ...`
fn said(out: &mut Vec<u8>, id: u64, done: &str, header: Option<pb::ResponseHeader>) {
    let cluster = header.map_or(0, |header| header.cluster_id);
    line!(out, "Member {id:16x} {done} cluster {cluster:16x}");
}

fn remove(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let id = member_id(&ctl.args)?;
    let request = pb::MemberRemoveRequest { id };
    let answer: pb::MemberRemoveResponse = ctl.connect()?.ask(MEMBER_REMOVE, &request)?;
    ctl.show(&answer, |out| said(out, id, "removed from", answer.header))
}

fn update(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let id = member_id(&ctl.args)?;
    let request = pb::MemberUpdateRequest { id, peer_ur_ls: peer_urls(&ctl.args)? };
    let answer: pb::MemberUpdateResponse = ctl.connect()?.ask(MEMBER_UPDATE, &request)?;
    ctl.show(&answer, |out| said(out, id, "updated in", answer.header))
}

fn promote(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let id = member_id(&ctl.args)?;
    let request = pb::MemberPromoteRequest { id };
    let answer: pb::MemberPromoteResponse = ctl.connect()?.ask(MEMBER_PROMOTE, &request)?;
    ctl.show(&answer, |out| said(out, id, "promoted in", answer.header))
}

fn move_leader(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let target_id = member_id(&ctl.args)?;
    let endpoints = endpoints(&ctl.args)?;
    for endpoint in &endpoints {
        let api = ctl.args.connect_to(std::slice::from_ref(endpoint))?;
        let status: pb::StatusResponse = api.ask(path::STATUS, &pb::StatusRequest {})?;
        let leader = status.leader;
        if status.header.is_none_or(|header| header.member_id != leader) {
            continue;
        }
        let request = pb::MoveLeaderRequest { target_id };
        let answer: pb::MoveLeaderResponse = api.ask(MOVE_LEADER, &request)?;
        return ctl.show(&answer, |out| {
            line!(out, "Leadership transferred from {leader:x} to {target_id:x}");
        });
    }
    let text = format!("no leader endpoint given at [{}]", endpoints.join(" "));
    Err(CtlError::new(BAD_ARGS, text))
}

fn downgrade(ctl: &mut Ctl<'_>, action: DowngradeAction, name: &str) -> Result<(), CtlError> {
    let version = if action == DowngradeAction::Cancel {
        String::new()
    } else {
        let [version] = ctl.args.expect_texts("TARGET_VERSION not provided")?;
        version
    };
    let request = pb::DowngradeRequest { action: action.into(), version };
    let answer: pb::DowngradeResponse = ctl.connect()?.ask(DOWNGRADE, &request)?;
    ctl.show(&answer, |out| {
        line!(out, "Downgrade {name} success, cluster version {}", answer.version);
    })
}

/// The members, for a command with `--cluster`.
pub(super) fn all_members(
    args: &CtlArgs,
    is_linearizable: bool,
) -> Result<impl Iterator<Item = pb::Member>, CtlError> {
    let answer = args.connect().and_then(|api| ask_list(&api, is_linearizable));
    let what = "failed to fetch endpoints from etcd cluster member list:";
    let wrong = |why: CtlError| CtlError::new(ERROR, format!("{what} {}", why.text));
    Ok(answer.map_err(wrong)?.members.into_iter())
}
