//! What was seen of a cluster. Each source shows a part of a member, and the parts are merged.

use std::collections::BTreeSet;

use serde::{Serialize, Serializer};

use super::metrics::{MetricsPage, Scrapes};
use crate::base::members::histories_differ;
use crate::base::{RaftIndex, Term};
use crate::orderer::LogPoint;
use crate::peers::Hello;
use crate::wire::etcdserverpb as pb;

/// All that the doctor knows.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Examination {
    /// Seconds since 1970.
    pub(crate) now_s: u64,
    /// The members that have answered, or whose directory was read.
    pub(crate) members: Vec<MemberFacts>,
    /// Directories without a store of Ringbolt that could be read.
    pub(crate) directories: Vec<DirectoryFacts>,
    pub(crate) unanswered: Vec<Unanswered>,
    pub(crate) certificates: Vec<CertificateExpiry>,
    /// The names or IDs of the members that the operator has declared gone for good.
    pub(crate) gone: Vec<String>,
    /// The metrics of the backup, if the operator has named it. They are empty if it is down.
    pub(crate) backup: Option<MetricsPage>,
}

/// A URL at which no member has answered.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Unanswered {
    pub(crate) url: String,
    pub(crate) why: String,
    /// Whether the operator has named it.
    pub(crate) is_given: bool,
    /// Whether a server runs there, and TLS has failed.
    pub(crate) is_tls_refused: bool,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct CertificateExpiry {
    /// Such as "the certificate at URL".
    pub(crate) what: String,
    /// Seconds since 1970.
    pub(crate) at_s: u64,
}

/// How far a member is from serving. A later value is closer to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Presence {
    #[default]
    Stopped,
    /// It runs, but has not answered a client.
    Running,
    TakingOver,
    Serving,
}

/// One member. What no source has shown is `None`.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct MemberFacts {
    #[serde(serialize_with = "hex")]
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) presence: Presence,
    pub(crate) cluster_id: Option<u64>,
    pub(crate) origin: Option<HistoryOrigin>,
    pub(crate) is_etcd: Option<bool>,
    pub(crate) version: Option<String>,
    /// The commit of Ringbolt's build.
    pub(crate) commit: Option<String>,
    pub(crate) has_leader: Option<bool>,
    pub(crate) is_leader: Option<bool>,
    /// Whether it has answered a linearizable read.
    pub(crate) reads: Option<bool>,
    pub(crate) term: Option<u64>,
    pub(crate) applied_index: Option<u64>,
    pub(crate) last_entry: Option<LastEntry>,
    /// Some of its committed entries.
    #[serde(skip)]
    pub(crate) committed: Vec<LogPoint>,
    /// Whether it has a whole store.
    pub(crate) has_store: Option<bool>,
    /// It may have forgotten what it acknowledged.
    pub(crate) is_lost: bool,
    /// A quorum has contradicted it, or an audit or an alarm has, and no quorum has decided.
    pub(crate) differs: bool,
    /// The newest one that it knows to be committed.
    pub(crate) revision: Option<u64>,
    /// That of its last entry, if it is stopped.
    pub(crate) last_revision: Option<u64>,
    pub(crate) keys: Option<u64>,
    pub(crate) bytes_in_use: Option<u64>,
    pub(crate) quota_bytes: Option<u64>,
    pub(crate) alarms: BTreeSet<RaisedAlarm>,
    /// The members as it knows them.
    pub(crate) listed: Vec<ListedMember>,
    /// Whether it has answered the calls of the API.
    pub(crate) has_api: bool,
    /// Why it has refused them, at one of its ports.
    pub(crate) refusal: Option<String>,
    pub(crate) metrics: Option<Scrapes>,
    pub(crate) directory: Option<DirectoryFacts>,
}

/// Where a history began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct HistoryOrigin {
    /// 0: not known.
    pub(crate) history_id: u64,
    /// Names the snapshot of a restore; 0: none.
    pub(crate) snapshot_id: u64,
    /// When it was last forced; 0: never.
    pub(crate) forced_ms: u64,
}

/// The end of a log. The order is raft's: the term counts first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct LastEntry {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

impl From<LogPoint> for LastEntry {
    fn from(LogPoint { term: Term(term), index: RaftIndex(index), .. }: LogPoint) -> LastEntry {
        LastEntry { term, index }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct RaisedAlarm {
    /// Otherwise it is NOSPACE.
    pub(crate) is_corrupt: bool,
    #[serde(serialize_with = "hex")]
    pub(crate) member: u64,
}

/// An entry of the member list. Metrics show only the ID and the vote.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct ListedMember {
    #[serde(serialize_with = "hex")]
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) is_learner: bool,
    pub(crate) peer_urls: Vec<String>,
    pub(crate) client_urls: Vec<String>,
}

impl From<pb::Member> for ListedMember {
    fn from(member: pb::Member) -> ListedMember {
        let pb::Member { id, name, peer_ur_ls, client_ur_ls, is_learner } = member;
        ListedMember { id, name, is_learner, peer_urls: peer_ur_ls, client_urls: client_ur_ls }
    }
}

#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct DirectoryFacts {
    pub(crate) path: String,
    pub(crate) state: DirectoryState,
    /// For each folder with data that the member has set aside: what to do about it.
    pub(crate) set_aside: Vec<String>,
    pub(crate) free_bytes: Option<u64>,
    /// What the purge of a package would do to it.
    pub(crate) purge_warning: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum DirectoryState {
    #[default]
    Intact,
    /// A restore has made it, and no member has served from it.
    Restored,
    /// Its log or its pages are.
    Damaged(String),
    /// No member starts from it, for another reason.
    Refused(String),
    Empty,
    /// It is etcd's, and no takeover has begun.
    Etcd,
    /// It is still etcd's, and a move or a takeover has begun.
    Moving,
    /// etcd is fenced, and the takeover was interrupted.
    Fenced,
}

fn hex<S: Serializer>(id: &u64, out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(&format!("{id:x}"))
}

impl Examination {
    /// Takes what one source shows. The directory of a stopped member may be a copy, so it stays
    /// apart.
    pub(super) fn add(&mut self, seen: MemberFacts) {
        let is_same = |known: &&mut MemberFacts| {
            known.id == seen.id
                && known.presence.min(seen.presence) != Presence::Stopped
                && known.cluster_id.zip(seen.cluster_id).is_none_or(|(a, b)| a == b)
        };
        match self.members.iter_mut().find(is_same) {
            Some(known) => known.merge(seen),
            None => self.members.push(seen),
        }
    }

    /// A member's name, or else its ID.
    pub(super) fn name_of(&self, id: u64) -> String {
        let own = self.members.iter().map(|member| (member.id, &member.name));
        let listed =
            self.members.iter().flat_map(|member| &member.listed).map(|it| (it.id, &it.name));
        let found = own.chain(listed).find(|(known, name)| *known == id && !name.is_empty());
        found.map_or_else(|| format!("{id:x}"), |(_, name)| name.clone())
    }

    /// The alarms that any member shows.
    pub(super) fn alarms(&self) -> BTreeSet<RaisedAlarm> {
        self.members.iter().flat_map(|member| &member.alarms).copied().collect()
    }
}

impl MemberFacts {
    /// What was seen first stays.
    pub(super) fn merge(&mut self, other: MemberFacts) {
        macro_rules! fill {
            ($($field:ident),*) => { $(self.$field = self.$field.take().or(other.$field);)* };
        }
        // A leader that has lost its quorum may have given up between two looks.
        self.has_leader = self.has_leader.into_iter().chain(other.has_leader).min();
        self.reads = self.reads.max(other.reads);
        fill!(cluster_id, origin, is_etcd, version, commit, is_leader, term, applied_index);
        fill!(last_entry, has_store, revision, keys, bytes_in_use, quota_bytes, refusal);
        fill!(last_revision, metrics, directory);
        self.presence = self.presence.max(other.presence);
        self.has_api |= other.has_api;
        self.is_lost |= other.is_lost;
        self.differs |= other.differs;
        self.committed.extend(other.committed);
        self.alarms.extend(other.alarms);
        if self.name.is_empty() {
            self.name = other.name;
        }
        if self.listed.iter().all(|member| member.peer_urls.is_empty()) && !other.listed.is_empty()
        {
            self.listed = other.listed;
        }
    }

    /// What the metrics show, if they are a member's.
    pub(super) fn of_metrics(scrapes: Scrapes) -> Option<MemberFacts> {
        let page = &scrapes.now;
        let id = page.raised("etcd_server_id").next()?.id("server_id")?;
        let history = page.raised("ringbolt_history_info").next();
        let version = page.label("ringbolt_version", "version");
        let is_on = |name| page.value(name).map(|value| value > 0.0);
        let last = page.count("ringbolt_log_last_term").zip(page.count("ringbolt_log_last_index"));
        let alarms = page.raised("etcd_debugging_server_alarms").filter_map(|alarm| {
            Some(RaisedAlarm {
                is_corrupt: alarm.get("alarm_type")? == "CORRUPT",
                member: alarm.id("server_id")?,
            })
        });
        let others = page.series("ringbolt_member_votes").filter(|(_, votes)| *votes == 0.0);
        let learners: Vec<u64> = others.filter_map(|(it, _)| it.id("server_id")).collect();
        let listed = page.raised("etcd_network_known_peers").filter_map(|peer| peer.id("Remote"));
        let listed = listed.map(|id| ListedMember {
            id,
            is_learner: learners.contains(&id),
            ..Default::default()
        });
        Some(MemberFacts {
            id,
            presence: Presence::Running,
            cluster_id: history.and_then(|it| it.id("cluster_id")),
            origin: history.map(|it| HistoryOrigin {
                history_id: it.id("history_id").unwrap_or(0),
                snapshot_id: it.id("snapshot_id").unwrap_or(0),
                forced_ms: it.get("forced_ms").and_then(|ms| ms.parse().ok()).unwrap_or(0),
            }),
            is_etcd: Some(version.is_none()),
            version: version
                .or(page.label("etcd_server_version", "server_version"))
                .map(str::to_owned),
            commit: page.label("ringbolt_build_info", "commit").map(str::to_owned),
            has_leader: is_on("etcd_server_has_leader"),
            is_leader: is_on("etcd_server_is_leader"),
            term: page.count("ringbolt_raft_term"),
            applied_index: page.count("etcd_server_proposals_applied_total"),
            last_entry: last.map(|(term, index)| LastEntry { term, index }),
            has_store: is_on("ringbolt_has_store"),
            is_lost: page.is_on("ringbolt_lost"),
            differs: page.is_on("ringbolt_suspect") || page.is_on("ringbolt_disputed"),
            revision: page.count("etcd_debugging_mvcc_current_revision"),
            keys: page.count("etcd_debugging_mvcc_keys_total"),
            bytes_in_use: page.count("etcd_mvcc_db_total_size_in_use_in_bytes"),
            quota_bytes: page.count("etcd_server_quota_backend_bytes").filter(|bytes| *bytes > 0),
            alarms: alarms.collect(),
            listed: listed.collect(),
            metrics: Some(scrapes.clone()),
            ..MemberFacts::default()
        })
    }

    /// What the call Status shows. Ringbolt's version there is that of the etcd it stands for.
    pub(super) fn of_status(status: &pb::StatusResponse, is_etcd: bool) -> MemberFacts {
        let header = status.header.unwrap_or_default();
        let alarm = |error: &String| {
            let id =
                error.strip_prefix("memberID:").and_then(|it| it.split(' ').next()?.parse().ok());
            let is_corrupt = error.contains("alarm:CORRUPT");
            error.contains("alarm:").then(|| RaisedAlarm { is_corrupt, member: id.unwrap_or(0) })
        };
        MemberFacts {
            id: header.member_id,
            presence: Presence::Serving,
            cluster_id: Some(header.cluster_id),
            has_api: true,
            is_etcd: Some(is_etcd),
            version: is_etcd.then(|| status.version.clone()),
            has_leader: Some(status.leader != 0),
            is_leader: Some(status.leader == header.member_id),
            term: Some(status.raft_term),
            applied_index: Some(status.raft_applied_index),
            revision: Some(header.revision.unsigned_abs()),
            bytes_in_use: Some(status.db_size_in_use.unsigned_abs()),
            quota_bytes: u64::try_from(status.db_size_quota).ok().filter(|bytes| *bytes > 0),
            alarms: status.errors.iter().filter_map(alarm).collect(),
            ..MemberFacts::default()
        }
    }

    /// What a member says at its peer port.
    pub(super) fn of_hello(hello: Hello) -> MemberFacts {
        let (id, cluster_id) = (hello.from, Some(hello.cluster));
        let known = MemberFacts { id, cluster_id, is_etcd: Some(false), ..MemberFacts::default() };
        if hello.takes_over {
            return MemberFacts { presence: Presence::TakingOver, ..known };
        }
        let forced_ms = hello.lineage().forced_ms();
        let standing = hello.standing.as_ref();
        // Releases before 0.2.0 tell neither a lineage nor a revision.
        let revision = hello.lineage.map(|_| hello.revision.unsigned_abs());
        MemberFacts {
            presence: Presence::Running,
            origin: Some(HistoryOrigin {
                history_id: hello.history,
                snapshot_id: hello.birth,
                forced_ms,
            }),
            has_leader: Some(hello.has_leader),
            is_leader: standing.map(|it| it.leader == id),
            term: standing.map(|it| it.term),
            last_entry: standing.map(|it| LogPoint::decode(&it.last.unwrap_or_default()).into()),
            committed: standing.iter().flat_map(|it| &it.committed).map(LogPoint::decode).collect(),
            has_store: revision.map(|revision| revision > 0),
            is_lost: standing.map_or(!hello.has_past(), |it| it.is_lost),
            differs: standing
                .is_some_and(|it| it.is_suspect || it.wants_rejoin || it.audited.is_none()),
            revision: revision.filter(|revision| *revision > 0),
            keys: revision.map(|_| hello.keys),
            listed: hello.members.into_iter().map(ListedMember::from).collect(),
            name: hello.name,
            version: Some(hello.release),
            ..known
        }
    }

    pub(super) fn page(&self) -> Option<&MetricsPage> {
        self.metrics.as_ref().map(|scrapes| &scrapes.now)
    }

    /// Whether it is part of a quorum.
    pub(super) fn is_led(&self) -> bool {
        self.reads == Some(true) || self.has_leader == Some(true)
    }

    /// Whether its log has an entry or its store a key, or it is too damaged to tell.
    pub(super) fn has_data(&self) -> bool {
        self.last_entry.is_some_and(|last| last.index > 0)
            || self.revision.is_some_and(|revision| revision > 1)
            || self.damage().is_some()
    }

    pub(super) fn damage(&self) -> Option<&str> {
        let DirectoryState::Damaged(why) = self.state()? else { return None };
        // The rest is advice for a member that knows nothing of the others.
        why.split("; ").next()
    }

    /// Whether no member starts from its directory, and not because of damage.
    pub(super) fn is_refused(&self) -> bool {
        matches!(self.state(), Some(DirectoryState::Refused(_)))
    }

    pub(super) fn forced_ms(&self) -> Option<u64> {
        self.origin.map(|origin| origin.forced_ms)
    }

    pub(super) fn lists(&self, other: &MemberFacts) -> bool {
        self.listed.iter().any(|listed| listed.id == other.id)
    }

    /// Whether it was forced after the other one, and has gone on without it.
    pub(super) fn has_left(&self, other: &MemberFacts) -> bool {
        self.forced_ms().zip(other.forced_ms()).is_some_and(|(own, theirs)| own > theirs)
            && !self.listed.is_empty()
            && !self.lists(other)
    }

    /// Whether the two have another cluster ID, or were bootstrapped or restored apart.
    pub(super) fn is_foreign_to(&self, other: &MemberFacts) -> bool {
        let began_apart = |(a, b): (HistoryOrigin, HistoryOrigin)| {
            a.snapshot_id != b.snapshot_id || histories_differ(a.history_id, b.history_id)
        };
        self.cluster_id.zip(other.cluster_id).is_some_and(|(a, b)| a != b)
            || self.origin.zip(other.origin).is_some_and(began_apart)
    }

    pub(super) fn state(&self) -> Option<&DirectoryState> {
        self.directory.as_ref().map(|directory| &directory.state)
    }
}
