//! A machine of the model: its flags, its data directory, and what its member says to others.

use crate::base::members::{Member, MemberChange, MemberRole, Members};
use crate::base::prng::Prng;
use crate::base::{MemberId, Revision};
use crate::node::Introduction;
use crate::peers::{Handshake, Hello, Lineage};

pub(super) const DEFAULT_TOKEN: u64 = 1;

/// `--initial-cluster`, by places, and the hash of `--initial-cluster-token`.
#[derive(Clone, Debug)]
pub(super) struct FoundingFlags {
    pub(super) initial: Vec<usize>,
    pub(super) token: u64,
}

impl FoundingFlags {
    pub(super) fn member_id(&self, at: usize) -> MemberId {
        MemberId(Prng::new(self.token ^ (at as u64) << 8).next_u64())
    }

    pub(super) fn cluster_id(&self) -> u64 {
        self.initial.iter().fold(0, |sum, at| self.member_id(*at).0.wrapping_add(sum))
    }
}

/// The member at a place, before it has run.
pub(super) fn member_at(at: usize, role: MemberRole) -> Member {
    let peer_urls = vec![format!("http://m{at}:2380")];
    Member { role, name: format!("m{at}"), peer_urls, client_urls: Vec::new() }
}

pub(super) fn place_of(member: &Member) -> usize {
    member.name[1..].parse().expect("a member is named after its place")
}

/// The replicated state. The model has only committed entries.
#[derive(Clone, Debug, Default)]
pub(super) struct ModelStore {
    /// The history that it really has; `None`: it is empty.
    pub(super) history: Option<usize>,
    /// Each entry is a random number.
    pub(super) log: Vec<u64>,
    /// 0: the member has joined, and has not copied a store yet.
    pub(super) revision: i64,
    pub(super) members: Members,
}

#[derive(Clone, Debug)]
pub(super) struct ModelDirectory {
    pub(super) cluster: u64,
    pub(super) member: MemberId,
    pub(super) birth: u64,
    pub(super) lineage: Lineage,
    pub(super) is_lost: bool,
    pub(super) store: ModelStore,
}

impl ModelDirectory {
    pub(super) fn bootstrapped(
        at: usize,
        flags: &FoundingFlags,
        lineage: Lineage,
    ) -> ModelDirectory {
        let founder = |at: &usize| (flags.member_id(*at), member_at(*at, MemberRole::Voter));
        let members = Members::founding(flags.initial.iter().map(founder));
        ModelDirectory {
            cluster: flags.cluster_id(),
            member: flags.member_id(at),
            birth: 0,
            lineage,
            is_lost: false,
            store: ModelStore { revision: 1, members, ..ModelStore::default() },
        }
    }

    /// An empty member of the cluster of the sender of `hello`.
    pub(super) fn joining(hello: &Hello, member: MemberId) -> ModelDirectory {
        let at = hello.name[1..].parse().expect("a member is named after its place");
        let members = Members::founding([(hello.sender(), member_at(at, MemberRole::Voter))]);
        ModelDirectory {
            cluster: hello.cluster,
            member,
            birth: hello.birth,
            lineage: hello.lineage(),
            is_lost: true,
            store: ModelStore { members, ..ModelStore::default() },
        }
    }

    /// A start with `--force-new-cluster`.
    pub(super) fn force(&mut self, history: usize, now_ms: u64) {
        let members = &mut self.store.members;
        let others = members.iter().map(|(id, _)| id).filter(|id| *id != self.member);
        for id in Vec::from_iter(others) {
            members.apply(&MemberChange { id, member: None });
        }
        self.lineage = self.lineage.forced(now_ms);
        (self.store.history, self.is_lost) = (Some(history), false);
    }
}

#[derive(Debug)]
pub(super) struct Host {
    at: usize,
    pub(super) flags: FoundingFlags,
    pub(super) directory: Option<ModelDirectory>,
    pub(super) runs: bool,
    /// The place of the member that it follows, or is.
    pub(super) leader: Option<usize>,
}

impl Host {
    pub(super) fn new(at: usize) -> Host {
        let flags = FoundingFlags { initial: vec![at], token: DEFAULT_TOKEN };
        Host { at, flags, directory: None, runs: false, leader: None }
    }

    pub(super) fn open(&self) -> &ModelDirectory {
        self.directory.as_ref().expect("a data directory")
    }

    pub(super) fn open_mut(&mut self) -> &mut ModelDirectory {
        self.directory.as_mut().expect("a data directory")
    }

    /// The ID under which this member dials a place, if it does.
    pub(super) fn dials(&self, to: usize) -> Option<MemberId> {
        let members =
            &self.directory.as_ref().filter(|_| self.runs && to != self.at)?.store.members;
        members.iter().find(|(_, member)| place_of(member) == to).map(|(id, _)| id)
    }

    pub(super) fn handshake<T>(&self, look: impl FnOnce(Handshake<'_>) -> T) -> T {
        let ModelDirectory { cluster, member, birth, lineage, store, .. } = self.open();
        let (members, leads) = (&store.members, self.leader == Some(self.at));
        let Member { name, peer_urls, .. } = member_at(self.at, MemberRole::Voter);
        let fixed = Hello {
            cluster: *cluster,
            from: member.0,
            name,
            peer_urls,
            birth: *birth,
            lineage: Some(*lineage),
            token: self.flags.token,
            ..Hello::default()
        };
        let own = Introduction {
            has_entries: !store.log.is_empty(),
            has_leader: self.leader.is_some(),
            lacks_store: store.revision == 0,
            revision: Revision(store.revision),
            is_sole_voter: leads && members.voters().eq([*member]),
            history: members.history(),
            is_lone_founder: leads && members.len() == 1 && !members.is_recorded(),
            takes_strangers: (members.len() > 1 || store.revision == 0) && self.leader.is_none(),
            ..Introduction::default()
        };
        look(Handshake { fixed: &fixed, own, core: None, members, set_aside: "mv" })
    }
}
