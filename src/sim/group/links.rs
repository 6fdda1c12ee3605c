//! Connections between simulated members. Each begins with the server's own handshake.

use super::Group;
use crate::base::members::histories_differ;
use crate::base::{CoreId, MemberId};
use crate::node::Input;
use crate::peers::{Verdict, greeting};

impl Group {
    /// Ends the connections of a member that its handshake would refuse by now, and makes those
    /// that are missing.
    pub(super) fn redial(&mut self, at: usize) {
        for other in (0..self.members.len()).filter(|other| *other != at) {
            if self.network.linked.contains(&(at, other)) && self.is_unwelcome(other, at) {
                self.hang_up(at, self.members[other].id());
            }
            self.dial(at, other);
            self.dial(other, at);
        }
    }

    /// A member ends its connections to another one.
    pub(super) fn hang_up(&mut self, at: usize, member: MemberId) {
        let is_linked = |other: &usize| {
            self.members[*other].id() == member && self.network.linked.contains(&(at, *other))
        };
        for other in (0..self.members.len()).filter(is_linked).collect::<Vec<_>>() {
            self.network.unlink(|from, to| [(at, other), (other, at)].contains(&(from, to)));
            self.tell(at, Input::Disconnected(member));
            self.tell(other, Input::Disconnected(self.members[at].id()));
        }
    }

    fn is_unwelcome(&self, other: usize, at: usize) -> bool {
        let (own, theirs) = (&self.members[at], &self.members[other]);
        own.told.is_removed(theirs.id())
            || histories_differ(own.hello(MemberId(0)).history, theirs.hello(MemberId(0)).history)
    }

    /// A member dials the address that it knows for another one. Both may use the connection.
    fn dial(&mut self, from: usize, to: usize) {
        let (caller, called) = (&self.members[from], &self.members[to]);
        let is_there =
            caller.told.get(called.id()).is_some_and(|one| one.peer_urls.contains(&called.address));
        let is_up = self.reaches(from, to) && self.reaches(to, from) && !called.told.is_empty();
        if !is_there || !is_up || self.network.linked.contains(&(from, to)) {
            return;
        }
        let hello = caller.hello(called.id());
        let (verdict, answer) = called.answer(&hello);
        let verdicts = [(to, verdict), (from, caller.judge(called.id(), &answer))];
        if verdicts.iter().all(|(_, verdict)| *verdict == Verdict::Accept) {
            self.network.linked.extend([(from, to), (to, from)]);
            self.connect(from, to);
            return self.connect(to, from);
        }
        self.report.refused_peers += 1;
        for (at, verdict) in verdicts {
            match verdict {
                Verdict::Stop(stop) => {
                    stop.add_to(&mut self.members[at].running().stop);
                    self.wake(at, CoreId(0), 0);
                }
                Verdict::Dispute(_, dispute) => self.tell(at, Input::Disputed(dispute)),
                Verdict::Accept | Verdict::Refuse(_) | Verdict::Dismiss => {}
            }
        }
    }

    /// Messages of a member reach another one from now on, if the two have shaken hands.
    pub(super) fn connect(&mut self, from: usize, to: usize) {
        if self.network.linked.contains(&(from, to)) && self.reaches(from, to) {
            let ids = (self.members[from].id(), self.members[to].id());
            self.tell(from, Input::Greeted(greeting(&self.members[to].hello(ids.0))));
            self.tell(from, Input::Connected(ids.1));
            self.tell(to, Input::Greeted(greeting(&self.members[from].hello(ids.1))));
        }
    }

    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        self.members[to].runs() && !self.network.cuts.contains(&(from, to))
    }

    /// The others notice that the connections to a member are gone.
    pub(super) fn disconnect(&mut self, at: usize) {
        for other in (0..self.members.len()).filter(|other| *other != at) {
            self.tell(other, Input::Disconnected(self.members[at].id()));
        }
    }
}
