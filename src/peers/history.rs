//! The rule that decides which history a member follows. docs/internals/cluster.md has it as a
//! table, and `sim/histories/` checks it.
//!
//! Invariants:
//! - A member gives up data only to a later state of its own history, or to a cluster that was
//!   there before this member bootstrapped. Even then its data is only set aside.
//! - No other cluster makes a member give up a store that was restored or forced.

use super::{Handshake, Hello, Lineage};
use crate::base::canary::{Canary, is_planted};
use crate::base::members::histories_differ;
use crate::base::{MemberId, Revision};
use crate::config::Url;
use crate::node::{Rejoin, RejoinCause, Stop};
use crate::wire::peer::lineage::Kind;

/// The revision of a store that has never had a key.
const FIRST_REVISION: Revision = Revision(1);

impl Lineage {
    /// What follows this lineage after `--force-new-cluster`. It keeps the ID, so that an old copy
    /// of the forced member is recognised however often the flag was given.
    #[must_use]
    pub fn forced(&self, now_ms: u64) -> Lineage {
        let since_ms = now_ms.max(self.since_ms.saturating_add(1));
        Lineage { id: self.id, kind: Kind::Forced.into(), since_ms }
    }

    /// When the history was last forced; 0: it was not.
    #[must_use]
    pub fn forced_ms(&self) -> u64 {
        if self.kind() == Kind::Forced { self.since_ms } else { 0 }
    }
}

impl Hello {
    /// The sender's lineage. That of an earlier release has the ID 0 and no time.
    #[must_use]
    pub fn lineage(&self) -> Lineage {
        self.lineage.unwrap_or_default()
    }

    /// Whether the sender's cluster has existed: it has entries, or a restored store.
    #[must_use]
    pub fn has_past(&self) -> bool {
        self.has_entries || self.birth != 0
    }

    /// Whether a member with an empty directory, whose flags give it this cluster ID and this
    /// token, may join the sender's cluster. An earlier release does not tell its token, and counts
    /// as having the default.
    #[must_use]
    pub fn welcomes(&self, cluster: u64, token: TokenHash) -> bool {
        let has_token = self.token == token.hash || self.token == 0 && token.is_default;
        self.has_past() && (self.cluster == cluster || has_token)
    }

    /// Which of several clusters a member without data prefers: one that has a leader, and else the
    /// newest.
    #[must_use]
    pub fn rank(&self) -> impl Ord + use<> {
        (self.has_leader, self.lineage().since_ms)
    }
}

/// `--initial-cluster-token`, as members compare it.
#[derive(Clone, Copy, Debug)]
pub struct TokenHash {
    /// Never 0.
    pub hash: u64,
    /// The operator has left the flag as it is.
    pub is_default: bool,
}

impl Handshake<'_> {
    /// Whether this member gives way to the history of a member that calls it.
    pub(super) fn yields_to_caller(&self, theirs: &Hello) -> Option<Stop> {
        let own = self.fixed;
        let is_addressed = (theirs.cluster, theirs.to) == (own.cluster, own.from);
        let has_place = theirs.to != 0 && theirs.receiver_name == own.name;
        let is_listed = is_addressed || has_place && theirs.token == own.token;
        if self.is_empty() {
            let joins = is_listed && self.prefers(theirs);
            return joins.then(|| rejoin(theirs, RejoinCause::Empty))?;
        }
        if theirs.cluster == own.cluster && self.is_rolled_back(theirs) {
            // The cluster may have replaced this member by another one at the same address.
            return self.gives_way(theirs, is_addressed || has_place);
        }
        let is_on_purpose = own.birth != 0 || own.lineage().kind() != Kind::Bootstrapped;
        let is_on_purpose = is_on_purpose && !is_planted(Canary::LeftoverStopsRestored);
        let may_be_second = self.own.is_lone_founder && !is_on_purpose;
        (may_be_second && is_listed && theirs.has_leader)
            .then(|| self.yields_as_lone_founder(theirs, is_addressed))?
    }

    /// The same for a member that has bootstrapped alone, if a cluster with a leader lists it.
    /// Neither a wrong clock nor a higher revision alone makes it give up its data.
    fn yields_as_lone_founder(&self, theirs: &Hello, is_addressed: bool) -> Option<Stop> {
        let (own_ms, their_ms) = (self.fixed.lineage().since_ms, theirs.lineage().since_ms);
        // A cluster with this member's ID has grown from an earlier start with the same flags.
        let is_later = own_ms > their_ms && (their_ms != 0 || is_addressed);
        // An earlier release does not tell its revision.
        let has_less = theirs.lineage.is_none() || self.own.revision.0 < theirs.revision;
        if is_later && has_less
            || self.own.revision <= FIRST_REVISION
            || is_planted(Canary::OlderStoreYields)
        {
            return rejoin(theirs, RejoinCause::SecondCluster);
        }
        // A caller that has no store yet proves nothing.
        let is_first = !has_less && (own_ms < their_ms || theirs.revision == 0);
        let cause = "this member serves alone, and a cluster with its ID counts it as a member";
        (is_addressed && !is_first).then(|| Stop::Split(self.two_histories(cause, theirs)))
    }

    /// The same for any member with the IDs that this one expects. The log of a restored cluster
    /// does not have what the snapshot held, so an empty member has to copy a store.
    pub(super) fn yields_to_peer(&self, theirs: &Hello) -> Option<Stop> {
        if self.is_empty() {
            return self.prefers(theirs).then(|| rejoin(theirs, RejoinCause::Empty))?;
        }
        // The old copy may reach one of its learners before any member calls it.
        let is_rolled_back = !theirs.removed && self.is_rolled_back(theirs);
        is_rolled_back.then(|| self.gives_way(theirs, true))?
    }

    /// What a member does that was rolled back. It rejoins only if that can succeed.
    fn gives_way(&self, theirs: &Hello, is_listed: bool) -> Option<Stop> {
        let cause = if !is_listed {
            "this member was rolled back, and its cluster has another one in its place"
        } else if theirs.voters.iter().all(|id| *id == theirs.to) {
            "this member was rolled back, and the cluster that went on has no voter to copy from"
        } else {
            return rejoin(theirs, RejoinCause::RolledBack);
        };
        Some(Stop::Split(self.two_histories(cause, theirs)))
    }

    /// Whether this member has neither entries nor a restored store.
    fn is_empty(&self) -> bool {
        !self.own.has_entries && (self.own.lacks_store || self.fixed.birth == 0)
    }

    /// Whether an empty member changes to another member's cluster.
    fn prefers(&self, theirs: &Hello) -> bool {
        let own = self.fixed;
        let is_addressed = (theirs.cluster, theirs.to) == (own.cluster, own.from);
        if is_addressed && theirs.birth == own.birth || !theirs.has_past() || self.own.has_leader {
            return false;
        }
        // A member that has joined a cluster leaves it only for one that has a leader.
        let is_newer = theirs.lineage().since_ms > own.lineage().since_ms;
        !self.own.lacks_store || theirs.has_leader && (is_addressed || is_newer)
    }

    /// Whether another member proves that this member's directory is an old copy.
    fn is_rolled_back(&self, theirs: &Hello) -> bool {
        let (own, lineage) = (self.fixed.lineage(), theirs.lineage());
        // A member without a store may be joining a copy of this one that was forced elsewhere.
        let has_data = theirs.revision > 0;
        let is_related =
            theirs.birth == self.fixed.birth && !histories_differ(self.own.history, theirs.history);
        let is_later = own.id != 0 && lineage.id == own.id && lineage.since_ms >= own.since_ms;
        if !has_data || !is_related || !is_later || is_planted(Canary::RollbackUnnoticed) {
            return false;
        }
        // A forced cluster keeps only the member that was forced.
        let is_stranger = self.is_stranger(theirs.sender());
        if lineage.since_ms > own.since_ms && is_stranger && theirs.to == self.fixed.from {
            return true;
        }
        // While it is the only voter, nothing can have happened that its log lacks.
        self.own.is_sole_voter && (is_stranger || self.has_other_voters(theirs))
    }

    /// Whether this member's log has never had that member.
    fn is_stranger(&self, member: MemberId) -> bool {
        self.members.get(member).is_none() && !self.members.is_removed(member)
    }

    /// Whether this member is the only voter in its store, and the other one has voters that were
    /// added or promoted later.
    fn has_other_voters(&self, theirs: &Hello) -> bool {
        let own = self.fixed.sender();
        let is_later = |id: &u64| *id != own.0 && !self.members.is_removed(MemberId(*id));
        self.own.revision.0 > 0
            && self.members.voters().eq([own])
            && theirs.voters.iter().any(is_later)
    }

    /// Refuses a member of another history. Start scripts wait for the words "ID mismatch".
    pub(super) fn check_history(&self, own: &Hello, theirs: &Hello) -> Result<(), String> {
        let (lineage, their_lineage) = (own.lineage(), theirs.lineage());
        let is_older = their_lineage.id != 0 && their_lineage.since_ms < lineage.since_ms;
        let is_stranger = self.is_stranger(theirs.sender());
        // A member that has joined under an earlier release has no age, and passes that on.
        let is_fellow = |id: &u64| *id != own.from && self.members.get(MemberId(*id)).is_some();
        let is_leftover = is_stranger && !theirs.voters.iter().any(is_fellow);
        let is_own_past =
            lineage.id == their_lineage.id && self.members.get(theirs.sender()).is_some();
        let is_restored_again = own.birth != 0 && !own.has_entries && !self.own.lacks_store;
        let cause = match differing_ids(own, theirs) {
            Some(cause) => cause,
            None if lineage.kind() == Kind::Forced && is_older && (is_leftover || is_own_past) => {
                "one of the two is left over from before --force-new-cluster"
            }
            None if self.own.is_sole_voter && is_stranger && theirs.has_past() => {
                "a member of another cluster with the same ID counts this one as a member"
            }
            None if self.has_other_voters(theirs) => {
                "this member is the only voter, and the other member knows more voters"
            }
            None if is_restored_again
                && theirs.knows_receiver
                && (is_stranger || !theirs.has_leader) =>
            {
                "one of the two is left over from an earlier restore, or was rolled back to it"
            }
            None => return Ok(()),
        };
        Err(format!("history ID mismatch: {}", self.two_histories(cause, theirs)))
    }

    /// Tells the operator what each side has, and how to choose.
    pub(super) fn two_histories(&self, cause: &str, theirs: &Hello) -> String {
        let (own, other) = (contents(&self.hello(theirs.sender())), contents(theirs));
        format!(
            "{cause}. Member {own}, and member {other}. Both keep their data. Decide which history \
             to keep. Stop each member of the other one, move its data aside, and start it again; \
             on member {:x} the command is `{}`. If the members that you keep are no quorum, start \
             one of them with --force-new-cluster",
            self.fixed.from, self.set_aside
        )
    }
}

pub(super) fn contents(Hello { from, revision, keys, lineage, .. }: &Hello) -> String {
    match (revision, lineage) {
        (_, None) => format!("{from:x} runs a release that does not tell its revision"),
        (0, _) => format!("{from:x} has no store"),
        _ => format!("{from:x} has revision {revision} with {keys} keys"),
    }
}

/// Why the IDs of two members' histories show that they are not the same, if they do.
pub(super) fn differing_ids(own: &Hello, theirs: &Hello) -> Option<&'static str> {
    // An empty member of version 1 takes the birth with the store that it copies.
    let takes_birth = theirs.copies_store && !theirs.has_past();
    if theirs.birth != own.birth && !takes_birth {
        return Some("two members were not restored from the same snapshot");
    }
    histories_differ(own.history, theirs.history)
        .then_some("the cluster was bootstrapped or restored twice with the same flags")
}

/// Joins the cluster of another member, if that can be dialed where it says.
fn rejoin(theirs: &Hello, cause: RejoinCause) -> Option<Stop> {
    cluster_of(theirs, cause).map(|rejoin| Stop::Rejoin(Box::new(rejoin)))
}

/// How to join the cluster of another member, if that can be dialed where it says.
pub(super) fn cluster_of(theirs: &Hello, cause: RejoinCause) -> Option<Rejoin> {
    let is_plain = |url: &String| !url.contains([' ', ',', '\n']) && Url::parse(url).is_ok();
    let has_urls = !theirs.peer_urls.is_empty() && theirs.peer_urls.iter().all(is_plain);
    (has_urls && ![0, theirs.to].contains(&theirs.from)).then(|| Rejoin {
        cluster: theirs.cluster,
        own: theirs.receiver(),
        member: theirs.sender(),
        peer_urls: theirs.peer_urls.clone(),
        birth: theirs.birth,
        lineage: theirs.lineage,
        cause,
    })
}
