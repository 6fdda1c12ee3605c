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
            // A member calls back one that has called it.
            for (from, to) in [(at, other), (other, at), (at, other)] {
                self.dial(from, to);
            }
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
        let is_up = self.reaches(from, to) && self.reaches(to, from) && !called.told.is_empty();
        if !is_up || self.network.dialed.contains(&(from, to)) {
            return;
        }
        let urls = match self.network.linked.contains(&(from, to)) {
            true => Some(caller.address_of(&called.hello(caller.id()))),
            false => caller.told.get(called.id()).map(|one| one.peer_urls.clone()),
        };
        if !urls.is_some_and(|urls| urls.contains(&called.address)) {
            return;
        }
        let hello = caller.hello(called.id());
        let (verdict, answer) = called.answer(&hello);
        let verdicts = [(to, verdict), (from, caller.judge(called.id(), &answer))];
        if verdicts.iter().all(|(_, verdict)| *verdict == Verdict::Accept) {
            self.expect_one_history(from, to);
            self.network.linked.extend([(from, to), (to, from)]);
            self.network.dialed.insert((from, to));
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
            self.greet(from, to);
            self.tell(from, Input::Connected(self.members[to].id()));
            self.greet(to, from);
        }
    }

    /// A member hears the greeting of another one.
    fn greet(&mut self, at: usize, other: usize) {
        let hello = self.members[other].hello(self.members[at].id());
        let has_called = !self.network.dialed.contains(&(at, other));
        self.tell(at, Input::Greeted(greeting(&hello, has_called)));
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
