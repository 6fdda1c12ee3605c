//! Decides whether two members talk. The server and the simulator both call it.
//!
//! | the other member | verdict |
//! |---|---|
//! | has a history that this member has to follow (`history.rs`) | this member rejoins or stops |
//! | is of another cluster or history, or is another member than expected | refused |
//! | says that this member was removed | this member stops |
//! | has a log that has forked, or one of the two waits to rejoin (`forks.rs`) | disputed |
//! | was removed | refused, and told so |
//! | has a release that does not read the storage format | refused |
//! | is not in this member's log | accepted only while that log may be out of date |

use super::Hello;
use super::hello::VERSIONS;
use super::history::differing_ids;
use crate::base::format::StorageFormat;
use crate::base::members::Members;
use crate::base::{MemberId, RaftIndex, Revision};
use crate::node::{Core, Dispute, Greeting, Introduction, Stop, described};
use crate::wire::peer::Standing;

/// What follows from a handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The members talk.
    Accept,
    /// They do not. The sentence is for the logs of both.
    Refuse(String),
    /// The same, because they disagree. The replica has to hear of it.
    Dispute(String, Box<Dispute>),
    /// The other member was removed from the cluster, and is told so.
    Dismiss,
    /// This member cannot stay as it is.
    Stop(Stop),
}

/// This member's side of a handshake.
#[derive(Clone, Copy, Debug)]
pub struct Handshake<'a> {
    /// What stays the same while the member runs.
    pub fixed: &'a Hello,
    /// What its replica says now.
    pub own: Introduction,
    /// Its first core, which has the log. Without it, logs are not compared.
    pub core: Option<&'a Core>,
    /// The members as it knows them.
    pub members: &'a Members,
    /// The command that moves its data aside, for messages.
    pub set_aside: &'a str,
}

impl Handshake<'_> {
    /// How this member describes itself to another one.
    #[must_use]
    pub fn hello(&self, to: MemberId) -> Hello {
        let Introduction { has_entries, has_leader, history, revision, keys, .. } = self.own;
        let receiver = self.members.get(to);
        let recorded = self.members.get(self.fixed.sender()).map(|own| &own.peer_urls);
        let recorded = recorded.filter(|urls| !urls.is_empty());
        Hello {
            to: to.0,
            version: VERSIONS.1.into(),
            newest_format: StorageFormat::NEWEST as u32,
            has_entries,
            has_leader,
            history,
            peer_urls: recorded.unwrap_or(&self.fixed.peer_urls).clone(),
            knows_receiver: receiver.is_some_and(|one| !one.client_urls.is_empty()),
            receiver_name: receiver.map(|one| one.name.clone()).unwrap_or_default(),
            revision: revision.0,
            keys,
            standing: self.core.and_then(|core| core.standing(to)),
            voters: self.members.voters().filter(|_| revision.0 > 0).map(|id| id.0).collect(),
            ..self.fixed.clone()
        }
    }

    /// Judges a member that calls.
    #[must_use]
    pub fn judge_caller(&self, theirs: &Hello) -> Verdict {
        if theirs.asks_members {
            return Verdict::Accept;
        }
        if let Some(stop) = self.yields_to_caller(theirs) {
            return Verdict::Stop(stop);
        }
        let (own, from) = (self.fixed.sender(), theirs.sender());
        let is_welcome =
            self.members.get(from).is_some() || self.own.takes_strangers && !theirs.copies_store;
        match self.judge(from, theirs) {
            Verdict::Accept if !is_welcome => {
                Verdict::Refuse(format!("member {own:x} knows no member {from:x}"))
            }
            Verdict::Dispute(why, dispute) => {
                Verdict::Dispute(why, Box::new(Dispute { is_dialed: false, ..*dispute }))
            }
            verdict => verdict,
        }
    }

    /// Where to call back a member that has called, to see that it is no clone: at the peer URLs in
    /// the newer one of the two logs.
    #[must_use]
    pub fn address_of(&self, theirs: &Hello) -> Vec<String> {
        let head = |standing: &Standing| standing.committed.last().map(|point| point.index);
        let own = self.core.and_then(|core| core.standing(theirs.sender()));
        let is_ahead = theirs.standing.as_ref().and_then(head) > own.as_ref().and_then(head);
        let known = self.members.get(theirs.sender()).filter(|_| !is_ahead);
        known.map_or(&theirs.peer_urls, |member| &member.peer_urls).clone()
    }

    /// The answer to a member that calls.
    #[must_use]
    pub fn answer(&self, theirs: &Hello, verdict: &Verdict) -> Hello {
        let refusal = verdict.refusal(theirs.sender()).unwrap_or_default();
        let is_listed = refusal.is_empty() && (theirs.asks_members || theirs.copies_store);
        let members = if is_listed { described(self.members) } else { Vec::new() };
        let mut own = self.hello(theirs.sender());
        self.add_comparison(&mut own, theirs, verdict);
        Hello { removed: *verdict == Verdict::Dismiss, refusal, members, ..own }
    }

    /// Judges the hello of the member `expected`.
    #[must_use]
    pub fn judge(&self, expected: MemberId, theirs: &Hello) -> Verdict {
        let (own, from) = (self.hello(expected), theirs.sender());
        if let Err(mut why) = check_ids(&own, theirs) {
            if theirs.cluster != own.cluster {
                why = self.two_histories(&why, theirs);
            }
            return Verdict::Refuse(why);
        }
        if let Some(stop) = self.yields_to_peer(theirs) {
            return Verdict::Stop(stop);
        }
        let history = self.check_history(&own, theirs);
        if history.is_ok()
            && !theirs.removed
            && !self.members.is_removed(from)
            && let Some(dispute) = self.dispute(&own, theirs)
        {
            return dispute;
        }
        match history {
            Err(why) => Verdict::Refuse(why),
            Ok(()) if theirs.removed => Verdict::Stop(Stop::Removed),
            Ok(()) if !theirs.refusal.is_empty() => Verdict::Refuse(theirs.refusal.clone()),
            Ok(()) if self.members.is_removed(from) => Verdict::Dismiss,
            Ok(()) if theirs.newest_format.max(1) < self.own.format as u32 => {
                Verdict::Refuse(format!(
                    "the cluster has storage format {}, which the release of member {from:x} does \
                     not read: upgrade that member",
                    self.own.format as u32
                ))
            }
            Ok(()) => Verdict::Accept,
        }
    }
}

impl Verdict {
    /// Why this member does not talk to `other`, if it does not.
    #[must_use]
    pub fn refusal(&self, other: MemberId) -> Option<String> {
        match self {
            Verdict::Accept => None,
            Verdict::Refuse(why) | Verdict::Dispute(why, _) => Some(why.clone()),
            Verdict::Dismiss => Some(format!("member {other:x} was removed from the cluster")),
            Verdict::Stop(Stop::Removed) => Some("this member was removed".to_owned()),
            Verdict::Stop(Stop::Split(why)) => Some(why.clone()),
            Verdict::Stop(_) => Some(format!("the peer of {other:x} restarts to join its cluster")),
        }
    }
}

/// Checks the answer of a member that is asked for its store. Returns the entry up to which the two
/// logs are proven to be the same.
///
/// # Errors
/// It is another member, or of another cluster, or it refuses.
pub fn check_source(own: &Hello, theirs: &Hello) -> Result<RaftIndex, String> {
    check_ids(own, theirs)?;
    if let Some(cause) = differing_ids(own, theirs) {
        return Err(format!("history ID mismatch: {cause}"));
    }
    let agreed = theirs.standing.as_ref().map_or(0, |standing| standing.agreed);
    if theirs.refusal.is_empty() { Ok(RaftIndex(agreed)) } else { Err(theirs.refusal.clone()) }
}

/// What the replica hears of an accepted member. `has_called`: that member has made the connection.
#[must_use]
pub fn greeting(hello: &Hello, has_called: bool) -> Greeting {
    Greeting {
        member: hello.sender(),
        life: hello.life,
        name: hello.name.clone(),
        has_called,
        client_urls: hello.client_urls.clone(),
        has_entries: hello.has_entries,
        has_reports: hello.version >= 2,
        has_digests: hello.version >= 3,
        audits: hello.audits,
        history: hello.history,
        revision: Revision(hello.revision),
        keys: hello.keys,
        knows_receiver: hello.knows_receiver,
        newest_format: StorageFormat::of(hello.newest_format.max(1))
            .unwrap_or(StorageFormat::NEWEST),
    }
}

fn check_ids(own: &Hello, theirs: &Hello) -> Result<(), String> {
    if theirs.cluster != own.cluster {
        return Err(format!(
            "request cluster ID mismatch: member {:x} is of cluster {:x}, this one of {:x}; they \
             were bootstrapped or restored with another --initial-cluster or \
             --initial-cluster-token",
            theirs.from, theirs.cluster, own.cluster
        ));
    }
    let unexpected = |expected: u64, found: u64| {
        Err(format!(
            "expected member {expected:x} at this peer URL, found {found:x}: check `etcdctl member \
             list`"
        ))
    };
    match (theirs.from, theirs.to) {
        (from, _) if from != own.to => unexpected(own.to, from),
        (_, to) if to != own.from => unexpected(to, own.from),
        (from, to) if from == 0 || from == to => {
            Err(format!("member {to:x} is called by {from:x}"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::members::{Member, MemberChange};
    use crate::peers::Lineage;

    const RUNNING: Introduction = Introduction {
        has_entries: true,
        has_leader: true,
        lacks_store: false,
        revision: Revision(21),
        keys: 20,
        is_sole_voter: false,
        history: 5,
        format: StorageFormat::Inline,
        is_lone_founder: false,
        takes_strangers: false,
    };

    fn caller(from: u64) -> Hello {
        let peer_urls = vec!["http://a:1".to_owned()];
        Hello {
            cluster: 9,
            from,
            to: 1,
            peer_urls,
            has_entries: true,
            history: 5,
            ..Hello::default()
        }
    }

    /// The verdict of member 1, which knows member 2 and has removed member 3.
    fn judged(own: Introduction, theirs: &Hello) -> Verdict {
        let mut members = Members::founding([1, 2].map(|id| (MemberId(id), Member::default())));
        members.apply(&MemberChange { id: MemberId(3), member: None });
        let lineage = Some(Lineage { id: 1, since_ms: 100, ..Lineage::default() });
        let fixed = Hello { cluster: 9, from: 1, lineage, ..Hello::default() };
        Handshake { fixed: &fixed, own, core: None, members: &members, set_aside: "mv a b" }
            .judge_caller(theirs)
    }

    fn is_refused(verdict: &Verdict, words: &str) -> bool {
        matches!(verdict, Verdict::Refuse(why) if why.contains(words))
    }

    #[test]
    fn only_two_known_and_different_histories_refuse_each_other() {
        assert_eq!(judged(RUNNING, &caller(2)), Verdict::Accept);
        assert_eq!(judged(RUNNING, &Hello { history: 0, ..caller(2) }), Verdict::Accept);
        let other = |from| Hello { history: 6, has_leader: true, removed: true, ..caller(from) };
        assert!(is_refused(&judged(RUNNING, &other(2)), "twice"));
        assert!(is_refused(&judged(RUNNING, &other(3)), "twice"), "it is not dismissed");
        assert_eq!(judged(RUNNING, &caller(3)), Verdict::Dismiss);
    }

    #[test]
    fn a_lone_founder_yields_only_to_its_own_cluster_with_a_leader() {
        let lone =
            Introduction { history: 0, is_lone_founder: true, is_sole_voter: true, ..RUNNING };
        let led = Hello { has_leader: true, ..caller(4) };
        assert!(matches!(judged(lone, &led), Verdict::Stop(Stop::Rejoin(_))));
        assert!(is_refused(&judged(lone, &caller(4)), "Both keep their data"));
        let other_token = Hello { cluster: 8, token: 7, ..led.clone() };
        assert!(is_refused(&judged(lone, &other_token), "ID mismatch"));
        assert!(is_refused(&judged(lone, &Hello { to: 7, ..led }), "expected member 7"));
    }

    #[test]
    fn a_refusal_says_what_each_history_has_and_how_to_move_one_aside() {
        let lineage = Some(Lineage::default());
        let empty = Hello { history: 6, revision: 1, lineage, ..caller(2) };
        let sizes =
            "Member 1 has revision 21 with 20 keys, and member 2 has revision 1 with 0 keys.";
        for theirs in
            [empty.clone(), Hello { cluster: 8, ..empty.clone() }, Hello { birth: 4, ..empty }]
        {
            let verdict = judged(RUNNING, &theirs);
            assert!(is_refused(&verdict, sizes) && is_refused(&verdict, "`mv a b`"), "{verdict:?}");
        }
    }

    #[test]
    fn a_lone_founder_stops_if_its_age_and_its_revision_disagree() {
        let lone =
            Introduction { history: 0, is_lone_founder: true, is_sole_voter: true, ..RUNNING };
        let lineage = Some(Lineage { id: 2, since_ms: 200, ..Lineage::default() });
        let later = Hello { has_leader: true, lineage, revision: 5, ..caller(4) };
        assert!(is_refused(&judged(lone, &later), "revision 21 with 20 keys"));
        let longer = Hello { revision: 22, ..later };
        assert!(matches!(judged(lone, &longer), Verdict::Stop(Stop::Split(_))));
    }

    #[test]
    fn a_lone_founder_keeps_its_data_unless_both_age_and_revision_speak_against_it() {
        let lone =
            Introduction { history: 0, is_lone_founder: true, is_sole_voter: true, ..RUNNING };
        let gives_up = |cluster, since_ms, revision| {
            let lineage = Some(Lineage { id: 2, since_ms, ..Lineage::default() });
            let theirs = Hello { cluster, has_leader: true, lineage, revision, ..caller(4) };
            matches!(judged(lone, &theirs), Verdict::Stop(Stop::Rejoin(_)))
        };
        assert!(gives_up(9, 50, 22) && gives_up(8, 50, 22) && gives_up(9, 0, 22));
        assert!(!gives_up(9, 50, 1), "a slow clock");
        assert!(!gives_up(8, 0, 22), "another cluster of unknown age");
    }

    #[test]
    fn a_sole_voter_rejoins_only_if_the_caller_has_a_store_and_another_voter() {
        let sole = Introduction { is_sole_voter: true, ..RUNNING };
        let lineage = Some(Lineage { id: 1, since_ms: 100, ..Lineage::default() });
        let later =
            Hello { lineage, has_leader: true, revision: 30, voters: vec![1, 4], ..caller(4) };
        assert!(matches!(judged(sole, &later), Verdict::Stop(Stop::Rejoin(_))));
        let learner = Hello { voters: vec![1], ..later.clone() };
        assert!(matches!(judged(sole, &learner), Verdict::Stop(Stop::Split(_))));
        assert!(is_refused(&judged(sole, &Hello { revision: 0, ..later }), "has no store"));
    }

    #[test]
    fn an_upgraded_cluster_refuses_a_release_that_does_not_read_its_format() {
        let upgraded = Introduction { format: StorageFormat::Separated, ..RUNNING };
        assert!(is_refused(&judged(upgraded, &caller(2)), "upgrade that member"));
        assert_eq!(judged(upgraded, &Hello { newest_format: 2, ..caller(2) }), Verdict::Accept);
        let newest = Introduction { format: StorageFormat::LargeWrites, ..RUNNING };
        let earlier = Hello { newest_format: 2, ..caller(2) };
        assert!(is_refused(&judged(newest, &earlier), "upgrade that member"));
    }

    #[test]
    fn a_stranger_is_taken_only_by_a_member_that_lags_and_never_gets_the_store() {
        let lagging = Introduction { takes_strangers: true, ..RUNNING };
        assert!(is_refused(&judged(RUNNING, &caller(4)), "knows no member"));
        assert_eq!(judged(lagging, &caller(4)), Verdict::Accept);
        let copier = Hello { copies_store: true, ..caller(4) };
        assert!(is_refused(&judged(lagging, &copier), "knows no member"));
    }
}
