//! Starts, handshakes and replication of the model, and the checks of each decision.

use super::machine::{DEFAULT_TOKEN, ModelDirectory, ModelStore};
use super::{Datacenter, PLACES, TrueHistory};
use crate::base::MemberId;
use crate::base::members::{Member, MemberChange, histories_differ};
use crate::node::{Rejoin, RejoinCause, Stop};
use crate::peers::{Hello, TokenHash, Verdict};
use crate::wire::peer::lineage::Kind;

/// Rounds in which every member dials every other one. Each restart in place takes one.
const SETTLING_ROUNDS: usize = 6;

impl Datacenter {
    /// Starts a member. Without a directory it asks the others first, or listens to them.
    pub(super) fn start(&mut self, at: usize) {
        if self.hosts[at].runs {
            return;
        }
        if self.hosts[at].directory.is_none() {
            let (flags, lineage) = (self.hosts[at].flags.clone(), self.lineage(Kind::Bootstrapped));
            let flagged = ModelDirectory::bootstrapped(at, &flags, lineage);
            self.hosts[at].directory = Some(match self.cluster_for(at) {
                Some((hello, id))
                    if (hello.cluster, id, hello.birth) == (flagged.cluster, flagged.member, 0)
                        && flags.initial.len() > 1 =>
                {
                    ModelDirectory { lineage: hello.lineage(), is_lost: true, ..flagged }
                }
                Some((hello, id)) => {
                    self.report.other_ids += usize::from(hello.cluster != flagged.cluster);
                    ModelDirectory::joining(&hello, id)
                }
                None => flagged,
            });
        }
        self.hosts[at].runs = true;
        // The only voter leads before anyone calls.
        self.elect(at);
    }

    /// The best of the clusters that list an empty member, and its ID there.
    fn cluster_for(&self, at: usize) -> Option<(Hello, MemberId)> {
        let flags = &self.hosts[at].flags;
        let token = TokenHash { hash: flags.token, is_default: flags.token == DEFAULT_TOKEN };
        let is_heard = |other: &usize| flags.initial.len() == 1 || flags.initial.contains(other);
        let listing = |other: usize| self.hosts[other].dials(at).map(|id| (self.ask(other), id));
        let listings = (0..PLACES).filter(is_heard).filter_map(listing);
        listings
            .filter(|(hello, _)| hello.welcomes(flags.cluster_id(), token))
            .max_by_key(|(hello, _)| hello.rank())
    }

    pub(super) fn ask(&self, at: usize) -> Hello {
        self.hosts[at].handshake(|handshake| handshake.hello(MemberId(0)))
    }

    pub(super) fn stop(&mut self, at: usize) {
        self.links.retain(|(from, to)| *from != at && *to != at);
        self.hosts[at].runs = false;
        self.depose(at);
        self.hosts[at].leader = None;
        (0..PLACES).for_each(|other| self.step_down_without_quorum(other));
    }

    pub(super) fn set_aside(&mut self, at: usize) {
        self.stop(at);
        self.hosts[at].directory = None;
    }

    /// Some members dial and vote.
    pub(super) fn stir(&mut self) {
        for _ in 0..self.prng.below(20) {
            let [from, to] = [(); 2].map(|()| self.prng.below(PLACES as u64) as usize);
            if from == to { self.elect(from) } else { self.dial(from, to) }
        }
    }

    /// All members dial and vote, in any order, until nothing changes any more.
    pub(super) fn settle(&mut self) {
        let mut pairs = Vec::from_iter((0..PLACES * PLACES).map(|at| (at / PLACES, at % PLACES)));
        for _ in 0..SETTLING_ROUNDS {
            self.shuffle(&mut pairs);
            for (from, to) in pairs.iter().copied() {
                if from == to { self.elect(from) } else { self.dial(from, to) }
            }
        }
    }

    fn dial(&mut self, from: usize, to: usize) {
        let Some(id) = self.hosts[from].dials(to) else { return };
        if !self.hosts[to].runs || self.links.contains(&(from, to)) {
            return;
        }
        let hello = self.hosts[from].handshake(|handshake| handshake.hello(id));
        let (verdict, answer) = self.hosts[to].handshake(|handshake| {
            let verdict = handshake.judge_caller(&hello);
            let answer = handshake.answer(&hello, &verdict);
            (verdict, answer)
        });
        match (self.hosts[from].handshake(|handshake| handshake.judge(id, &answer)), verdict) {
            (Verdict::Accept, Verdict::Accept) => self.link(from, to),
            (_, Verdict::Stop(stop)) => self.obey(to, stop, from, &hello),
            (Verdict::Stop(stop), _) => self.obey(from, stop, to, &answer),
            (_, Verdict::Refuse(why)) if why.contains("ID mismatch") => {
                let size = format!("has revision {}", hello.revision);
                assert!(why.contains("`mv`") && (why.contains(&size) || hello.revision == 0));
                self.report.refused += 1;
            }
            _ => {}
        }
    }

    fn link(&mut self, one: usize, other: usize) {
        self.links.extend([(one, other), (other, one)]);
        for (at, peer) in [(one, other), (other, one)] {
            let is_late = self.store(at).log.is_empty() && !self.store(peer).log.is_empty();
            self.hosts[at].open_mut().is_lost |= is_late;
        }
        if let (Some(one), Some(other)) = (self.store(one).history, self.store(other).history) {
            assert_eq!(one, other, "members of two histories talk");
        }
    }

    /// The member at `at` ends its run because of what `other` has said.
    fn obey(&mut self, at: usize, stop: Stop, other: usize, hello: &Hello) {
        match &stop {
            Stop::Rejoin(rejoin) => self.check_rejoin(at, rejoin, other),
            _ => assert!(!self.wanted.contains(&at) || self.is_past(at, other), "{stop:?}"),
        }
        self.stop(at);
        if let Stop::Rejoin(rejoin) = stop {
            self.report.other_ids += usize::from(rejoin.cluster != self.hosts[at].open().cluster);
            self.hosts[at].directory = Some(ModelDirectory::joining(hello, rejoin.own));
            self.start(at);
        }
    }

    fn check_rejoin(&mut self, at: usize, rejoin: &Rejoin, other: usize) {
        let (own, theirs) = (self.store(at), self.store(other));
        match rejoin.cause {
            RejoinCause::Empty => assert_eq!(own.history, None, "a member with data is emptied"),
            RejoinCause::Diverged => unreachable!("the model compares no logs"),
            RejoinCause::RolledBack => {
                assert!(self.is_past(at, other), "a member yields that was not rolled back");
                self.report.rolled_back += 1;
            }
            RejoinCause::SecondCluster => {
                let history = own.history.expect("a member that serves has a history");
                assert!(!self.histories[history].is_on_purpose, "leftovers stop a restored member");
                let is_later = theirs.history.is_none_or(|theirs| theirs < history);
                assert!(is_later || own.revision == 1, "data is given up to a later bootstrap");
                self.report.second_clusters += 1;
            }
        }
    }

    /// Whether the store at `at` is an earlier state of the history that `other` is in.
    fn is_past(&self, at: usize, other: usize) -> bool {
        let theirs = self.store(self.hosts[other].leader.unwrap_or(other)).history;
        let mut ancestors = std::iter::successors(theirs, |it| self.histories[*it].parent);
        ancestors.any(|history| Some(history) == self.store(at).history)
    }

    fn store(&self, at: usize) -> &ModelStore {
        &self.hosts[at].open().store
    }

    /// The places of the members that a member lists and talks to, and its own.
    fn reached(&self, at: usize) -> Vec<usize> {
        let own = self.store(at);
        let is_reached = |other: &usize| {
            self.links.contains(&(at, *other))
                && own.members.get(self.hosts[*other].open().member).is_some()
                && !histories_differ(own.members.history(), self.store(*other).members.history())
        };
        (0..PLACES).filter(is_reached).chain([at]).collect()
    }

    fn has_quorum(&self, at: usize, votes: impl Fn(usize) -> bool) -> bool {
        let members = &self.store(at).members;
        let is_voter = |other: &usize| {
            let directory = self.hosts[*other].open();
            !directory.is_lost && members.voters().any(|id| id == directory.member)
        };
        let voters = self.reached(at).into_iter().filter(is_voter).filter(|other| votes(*other));
        is_voter(&at) && voters.count() >= members.quorum()
    }

    fn step_down_without_quorum(&mut self, at: usize) {
        if self.hosts[at].leader == Some(at) && !self.has_quorum(at, |_| true) {
            self.depose(at);
        }
    }

    fn depose(&mut self, at: usize) {
        for host in self.hosts.iter_mut().filter(|host| host.leader == Some(at)) {
            host.leader = None;
        }
    }

    /// A member becomes the leader if it can, and brings its followers up to date.
    fn elect(&mut self, at: usize) {
        let votes = |other: usize| {
            self.hosts[other].leader.is_none()
                && self.store(other).log.len() <= self.store(at).log.len()
        };
        if self.hosts[at].runs && self.hosts[at].leader.is_none() && self.has_quorum(at, votes) {
            self.hosts[at].leader = Some(at);
            if self.store(at).history.is_none() {
                let history =
                    self.begin_history(TrueHistory { is_on_purpose: false, parent: None });
                self.hosts[at].open_mut().store.history = Some(history);
            }
            self.append(at);
        } else if self.hosts[at].leader == Some(at) {
            self.replicate(at);
        }
    }

    pub(super) fn leader_of(&self, at: usize) -> usize {
        self.hosts[at].leader.unwrap_or_else(|| panic!("member {at} has no leader"))
    }

    pub(super) fn write(&mut self, at: usize) {
        let leader = self.leader_of(at);
        self.hosts[leader].open_mut().store.revision += 1;
        self.append(leader);
    }

    pub(super) fn change_members(&mut self, leader: usize, change: &MemberChange) {
        self.hosts[leader].open_mut().store.members.apply(change);
        self.append(leader);
    }

    /// Commits an entry. With it the leader notes which members have run, and draws a history ID.
    fn append(&mut self, leader: usize) {
        let (entry, reached) = (self.prng.next_u64(), self.reached(leader));
        let ids = Vec::from_iter(reached.iter().map(|at| self.hosts[*at].open().member));
        let ModelStore { log, members, .. } = &mut self.hosts[leader].open_mut().store;
        log.push(entry);
        if members.len() > 1 || members.is_recorded() {
            for id in ids {
                let client_urls = vec!["http://client".to_owned()];
                let member = members.get(id).map(|it| Member { client_urls, ..it.clone() });
                members.apply(&MemberChange { id, member });
            }
            if members.history() == 0 {
                members.apply(&MemberChange::history(entry as u32));
            }
        }
        self.replicate(leader);
    }

    fn replicate(&mut self, leader: usize) {
        let store = self.store(leader).clone();
        for at in self.reached(leader) {
            assert!(store.log.starts_with(&self.store(at).log), "committed entries are replaced");
            let host = &mut self.hosts[at];
            host.leader = Some(leader);
            (host.open_mut().store, host.open_mut().is_lost) = (store.clone(), false);
        }
    }
}
