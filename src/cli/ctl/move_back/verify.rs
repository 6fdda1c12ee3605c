//! `move-back --verify`: the last step of a move back.

use std::path::Path;
use std::time::Duration;

use crate::base::Revision;
use crate::cli::ctl::member::ask_list;
use crate::cli::ctl::{Ctl, CtlError, ERROR};
use crate::client::{Api, CallFailure, ClientError};
use crate::config::{InitialCluster, Url};
use crate::migrate::back_proof::{BackVerdict, ServedState, judge};
use crate::migrate::back_steps::cluster_token;
use crate::offline::import::FileHash;
use crate::offline::shell::import::{fingerprint, short_checksum};
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;
use crate::wire::ringbolt::{FormatRequest, FormatResponse};

/// Time for an etcd to count and to hash a large store.
const READ_TIME: Duration = Duration::from_secs(600);

const NOT_STARTED: &str = "it has not started yet as etcd; if Ringbolt runs there, stop it, repeat \
                           its restore, and start etcd";

pub(super) fn verify(ctl: &mut Ctl<'_>) -> Result<(), CtlError> {
    let [file] = ctl.args.expect_texts("move-back --verify expects one argument <filename>")?;
    let (file, failed) = (Path::new(&file), |why| CtlError::new(ERROR, why));
    let pb::MemberListResponse { header, members } = ask_list(&ctl.connect()?, true)?;
    let expected = ctl.args.is_given("expect-checksum").then(|| ctl.args.text("expect-checksum"));
    let checksum = short_checksum(file, expected).map_err(|why| failed(why.to_string()))?;
    ctl.warn(&format!("Reading {}", file.display()));
    let (snapshot, keys, saved) = fingerprint(file).map_err(failed)?;
    let has_restored_id = header.map(|it| it.cluster_id) == restored_id(&members, &checksum);
    let mut is_proven = true;
    let listed = |url: &String| members.iter().any(|member| member.peer_ur_ls.contains(url));
    let voters = saved.voters().filter_map(|id| saved.get(id));
    for url in voters.flat_map(|member| &member.peer_urls).filter(|url| !listed(url)) {
        is_proven = false;
        ctl.say(format!("{url}: FAILED: the snapshot has this member, and the cluster has not\n"))?;
    }
    for member in members.iter().filter(|member| !member.is_learner) {
        let served = match &member.client_ur_ls[..] {
            [] => Err(NOT_STARTED.to_owned()),
            urls => {
                let api = ctl.args.connect_to(urls);
                api.and_then(|api| Ok(examine(api, snapshot.revision, has_restored_id)?))
                    .map_err(|why| why.text)
            }
        };
        let name =
            if member.name.is_empty() { member.peer_ur_ls.join(",") } else { member.name.clone() };
        match served.map_or_else(BackVerdict::Wrong, |served| judge(snapshot, keys, &served)) {
            BackVerdict::Proven(how) => ctl.say(format!("{name}: {how}\n"))?,
            BackVerdict::Wrong(why) => {
                is_proven = false;
                ctl.say(format!("{name}: FAILED: {why}\n"))?;
            }
        }
    }
    match is_proven {
        true => ctl.say("The move back is complete\n"),
        false => Err(CtlError::new(ERROR, "the move back is not complete")),
    }
}

/// The ID that the printed commands give a cluster of these members.
fn restored_id(members: &[pb::Member], checksum: &str) -> Option<u64> {
    let voters = || members.iter().filter(|member| !member.is_learner);
    let urls = voters().flat_map(|it| {
        it.peer_ur_ls.iter().map(|url| Some((it.name.clone(), Url::parse(url).ok()?)))
    });
    let first = voters().next()?;
    let group = InitialCluster {
        name: first.name.clone(),
        members: urls.collect::<Option<_>>()?,
        token: cluster_token(checksum),
        advertise_peer: Url::parse_list(&first.peer_ur_ls.join(",")).ok()?,
        existing: false,
    };
    group.ids(&|_| None).ok().map(|(_, cluster)| cluster)
}

fn examine(mut api: Api, at: Revision, has_restored_id: bool) -> Result<ServedState, ClientError> {
    let format = api.ask::<FormatResponse>(path::STORAGE_FORMAT, &FormatRequest {});
    let is_ringbolt = !format.is_err_and(|why| why.failure == CallFailure::Unimplemented);
    let probe = pb::RangeRequest { key: "move-back".into(), ..Default::default() };
    let newest: pb::RangeResponse = api.ask(path::RANGE, &probe)?;
    let status: pb::StatusResponse = api.ask(path::STATUS, &pb::StatusRequest {})?;
    api.allow(READ_TIME);
    let (key, range_end) = ("\0".into(), "\0".into());
    let count = pb::RangeRequest { key, range_end, revision: at.0, count_only: true, ..probe };
    let counted: Option<pb::RangeResponse> = unless_out_of_range(api.ask(path::RANGE, &count))?;
    let hashed = api.ask(path::HASH_KV, &pb::HashKvRequest { revision: at.0 });
    let hashed: Option<pb::HashKvResponse> = unless_out_of_range(hashed)?;
    Ok(ServedState {
        is_ringbolt,
        has_restored_id,
        revision: Revision(newest.header.map_or(0, |header| header.revision)),
        keys: counted.map(|answer| answer.count.unsigned_abs()),
        hash: hashed.map(|it| FileHash {
            hash: it.hash,
            revision: at,
            compact: Revision(it.compact_revision),
        }),
        errors: status.errors,
    })
}

fn unless_out_of_range<A>(answer: Result<A, ClientError>) -> Result<Option<A>, ClientError> {
    match answer {
        Err(why) if why.failure == CallFailure::OutOfRange => Ok(None),
        answer => answer.map(Some),
    }
}
