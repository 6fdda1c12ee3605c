//! The part of `utl move --check` that finds what would hurt only at the switch, or after it.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use super::local_etcd::LocalEtcd;
use crate::base::access::ROOT;
use crate::bolt::copy::BucketCopy;
use crate::client::endpoint::Endpoint;
use crate::client::{Api, ApiSettings, CallFailure, ClientError, UserCredentials};
use crate::migrate::findings::{Findings, Severity};
use crate::offline::import::EtcdFile;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;

/// Time for an etcd to hash a large store.
const HASH_TIME: Duration = Duration::from_secs(300);
/// A compaction between two hashes spoils a comparison.
const COMPARISONS_MAX: usize = 4;

/// What a member shows of one revision.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct HashedState {
    hash: u32,
    /// `None`: it has compacted that revision.
    compact: Option<i64>,
    /// It has revisions that this member lacks.
    is_ahead: bool,
}

type NamesByState = BTreeMap<HashedState, Vec<String>>;

pub(super) fn add_findings(
    etcd: &LocalEtcd,
    settings: &ApiSettings,
    file: &EtcdFile<BucketCopy>,
    findings: &mut Findings,
) {
    rights(settings, file, findings);
    alarms(etcd, findings);
    let not_compared = |why: &str| {
        let remedy = "compare them with `etcdctl endpoint hashkv --cluster`";
        (Severity::Warning, format!("the members were not compared ({why}): {remedy}"))
    };
    let (severity, text) = match compare(etcd, settings) {
        Ok(Some(groups)) if groups.len() < 2 => {
            (Severity::Fine, "all members have the same keys".to_owned())
        }
        Ok(Some(groups)) => {
            let groups: Vec<String> = groups.values().map(|names| names.join(" and ")).collect();
            let remedy = "find the right ones with `ringbolt utl diff`, and replace the others";
            (Severity::Problem, format!("the members differ, {}: {remedy}", groups.join(" from ")))
        }
        Ok(None) => not_compared("etcd keeps compacting"),
        Err(why) => not_compared(&why.text),
    };
    findings.add(severity, "data", text);
}

/// A compaction or a write between two hashes looks like a difference, but not twice the same one.
fn compare(etcd: &LocalEtcd, settings: &ApiSettings) -> Result<Option<NamesByState>, ClientError> {
    let mut before = None;
    for _ in 0..COMPARISONS_MAX {
        let (groups, has_moved_on) = hashes(etcd, settings)?;
        let compact = groups.keys().next().map(|state| state.compact);
        let is_comparable =
            groups.keys().all(|it| it.compact.is_some() && Some(it.compact) == compact);
        let is_lasting = groups.len() > 1 && before.as_ref() == Some(&groups);
        if is_lasting || is_comparable && (groups.len() < 2 || !has_moved_on) {
            return Ok(Some(groups));
        }
        before = Some(groups);
    }
    Ok(None)
}

/// Ringbolt has the rights of etcd 3.7.3. Earlier releases let anyone make some calls.
fn rights(settings: &ApiSettings, file: &EtcdFile<BucketCopy>, findings: &mut Findings) {
    let Some(directory) = file.directory().ok().filter(|directory| directory.enabled) else {
        return;
    };
    let anonymous = Api::connect(ApiSettings { login: UserCredentials::None, ..settings.clone() });
    let listed = anonymous.map(LocalEtcd).and_then(|etcd| {
        etcd.0.ask::<pb::MemberListResponse>(path::MEMBER_LIST, &pb::MemberListRequest::default())
    });
    if listed.is_err_and(|why| !why.failure.is_transient()) {
        return;
    }
    let others = directory.users.iter().filter(|(_, account)| !account.user.roles.contains(ROOT));
    let others: Vec<String> = others.map(|(name, _)| format!("{name:?}")).collect();
    let mut text =
        "after the switch, the member list, the status, alarms and leases need a login, \
                    so the --cluster of an older etcdctl fails: use `ringbolt ctl` instead"
            .to_owned();
    if !others.is_empty() {
        text += &format!(
            "; and only the role root may compact: grant it to those of {} that do, such as an API \
             server",
            others.join(", ")
        );
    }
    findings.add(Severity::Warning, "rights", text);
}

/// The status has the alarms, and asking for it writes nothing to etcd's log.
fn alarms(etcd: &LocalEtcd, findings: &mut Findings) {
    let errors = etcd.status().map(|status| status.errors).unwrap_or_default();
    if errors.iter().any(|error| error.contains("NOSPACE")) {
        let text = "etcd has the alarm NOSPACE, and Ringbolt would inherit it: free some space or \
                    raise --quota-backend-bytes, and run `etcdctl alarm disarm`";
        findings.add(Severity::Warning, "alarms", text);
    }
    if errors.iter().any(|error| error.contains("CORRUPT")) {
        let text = "etcd has the alarm CORRUPT: replace the damaged member, and disarm the alarm";
        findings.add(Severity::Problem, "alarms", text);
    }
}

/// Also returns whether a write may have come between two hashes of the newest revision.
fn hashes(etcd: &LocalEtcd, settings: &ApiSettings) -> Result<(NamesByState, bool), ClientError> {
    let request = pb::MemberListRequest { linearizable: true };
    let members = etcd.0.ask::<pb::MemberListResponse>(path::MEMBER_LIST, &request)?.members;
    if members.len() < 2 {
        return Ok((BTreeMap::new(), false));
    }
    let voters = members.iter().filter(|member| !member.is_learner);
    let apis: Vec<_> = voters
        .map(|it| Ok((&it.name, connect(it, settings)?)))
        .collect::<Result<_, ClientError>>()?;
    // After a linearizable read, a member that differs may still have another revision.
    let read = pb::RangeRequest { key: "move".into(), count_only: true, ..Default::default() };
    let revision_of = |etcd: &LocalEtcd| {
        let answer: pb::RangeResponse = etcd.0.ask(path::RANGE, &read)?;
        Ok::<_, ClientError>(answer.header.map_or(0, |header| header.revision))
    };
    let first = revision_of(etcd)?;
    let revisions: Vec<i64> =
        apis.iter().map(|(_, it)| revision_of(it)).collect::<Result<_, _>>()?;
    let last = revision_of(etcd)?;
    let hash = |etcd: &LocalEtcd, newest: i64| {
        // Some releases refuse to hash at the compact revision, unless it is the newest.
        let revision = if first == last && newest == first { 0 } else { first.min(newest) };
        etcd.0.ask::<pb::HashKvResponse>(path::HASH_KV, &pb::HashKvRequest { revision })
    };
    let answers: Vec<_> = thread::scope(|scope| {
        let asked =
            apis.iter().zip(&revisions).map(|((_, it), newest)| scope.spawn(|| hash(it, *newest)));
        Vec::from_iter(asked)
            .into_iter()
            .map(|one| one.join().expect("a panic ends the process"))
            .collect()
    });
    let mut groups = NamesByState::new();
    for (((name, _), answer), newest) in apis.iter().zip(answers).zip(revisions) {
        let (hash, compact) = match answer {
            Err(why) if why.failure == CallFailure::OutOfRange => (0, None),
            answer => answer.map(|it| (it.hash, Some(it.compact_revision)))?,
        };
        let state = HashedState { hash, compact, is_ahead: newest > last };
        groups.entry(state).or_default().push((*name).clone());
    }
    Ok((groups, first == last && revision_of(etcd)? != last))
}

/// Calls another member as the move calls this one.
fn connect(member: &pb::Member, settings: &ApiSettings) -> Result<LocalEtcd, ClientError> {
    let tls = settings.endpoints.iter().find_map(|(_, tls)| tls.clone());
    let urls = member.client_ur_ls.iter().filter_map(|url| Endpoint::parse(url, None).ok());
    let with_tls =
        |it: Endpoint| (it.clone(), tls.clone().filter(|_| it.is_secure() == Some(true)));
    let endpoints: Vec<_> = urls.map(with_tls).collect();
    let elsewhere = || {
        ClientError::new(CallFailure::Other, format!("{} is not at its client URL", member.name))
    };
    if endpoints.is_empty() {
        return Err(elsewhere());
    }
    let mut etcd = LocalEtcd(Api::connect(ApiSettings { endpoints, ..settings.clone() })?);
    etcd.status()?.header.filter(|header| header.member_id == member.id).ok_or_else(elsewhere)?;
    etcd.0.allow(HASH_TIME);
    Ok(etcd)
}
