//! What goes wrong in a group, and how it ends.

use super::member::SimMember;
use super::network::Route;
use super::{Group, GroupEvent, MS};
use crate::base::CoreId;
use crate::node::Input;
use crate::peers::Channel;
use crate::sim::disk::CrashKind;

/// Time until connections to a machine without power are given up.
const SILENCE_MS: u64 = 3_500;

/// The end of a fault.
#[derive(Clone, Copy, Debug)]
pub(super) enum Relief {
    Reconnect(usize, usize),
    Release(Route),
    /// A member and its disk go on.
    Resume(usize),
    Space(usize),
}

impl Group {
    pub(super) fn fault(&mut self) {
        self.within_ms(1_500, GroupEvent::Fault);
        let [any, other] = [(); 2].map(|()| self.prng.below(self.members.len() as u64) as usize);
        // Most of what can go wrong does when the leader is gone.
        let at = self.leader().filter(|_| self.prng.percent(50)).unwrap_or(any);
        let longest_ms = [50, 500, 5_000][self.prng.below(3) as usize];
        if !self.members[at].runs() {
            return;
        }
        let kind = self.prng.below(20);
        self.note(|| format!("fault {kind} of member {at}, perhaps towards {other}"));
        let now = self.members[at].clock.read(self.clock.now());
        let relief = match kind {
            0..6 => return self.crash_for(at, longest_ms),
            6..9 => return self.isolate_for(at, longest_ms),
            9 => {
                self.cut(at, other);
                Relief::Reconnect(at, other)
            }
            10..13 => {
                // One connection is slow, or all of a member.
                let percent = if kind == 10 { 30 } else { 100 };
                let lasts_ns = self.prng.below(longest_ms * MS);
                for route in self.routes_of(at) {
                    if self.prng.percent(percent) && self.network.held.insert(route) {
                        self.clock.after_ns(lasts_ns, GroupEvent::Relief(Relief::Release(route)));
                    }
                }
                return;
            }
            13..15 => {
                self.pause(at, kind == 13);
                Relief::Resume(at)
            }
            15 => {
                self.members[at].is_stalled = true;
                Relief::Resume(at)
            }
            // A lone member stops when its disk stays full.
            16 if self.voters_min != Some(1) => {
                self.members[at].is_full = true;
                return self.within_ms(10_000, GroupEvent::Relief(Relief::Space(at)));
            }
            // A shorter jump is an error of the clock that leases are not safe against.
            17 => return self.members[at].clock.jump(1_100 + longest_ms),
            18 => {
                self.members[at].running().step_down(now);
                return self.wake(at, CoreId(0), 0);
            }
            _ => {
                self.members[at].running().hand_over(now);
                return self.wake(at, CoreId(0), 0);
            }
        };
        self.within_ms(longest_ms, GroupEvent::Relief(relief));
    }

    pub(super) fn relieve(&mut self, relief: Relief) {
        match relief {
            Relief::Reconnect(from, to) => {
                if self.network.cuts.remove(&(from, to)) {
                    // Answers that were sent meanwhile are lost.
                    self.tell(to, Input::Disconnected(self.members[from].id()));
                    self.connect(from, to);
                    self.connect(to, from);
                }
            }
            Relief::Release(route) => {
                for tick in self.network.release(route, self.clock.now()) {
                    self.clock.at(tick, GroupEvent::Message(route));
                }
            }
            Relief::Resume(at) => {
                let member = &mut self.members[at];
                member.clock.read(self.clock.now());
                (member.is_paused, member.is_stalled, member.clock.is_frozen) =
                    (false, false, false);
                for internal in std::mem::take(&mut member.parked) {
                    self.after_ns(0, at, internal);
                }
            }
            Relief::Space(at) => self.members[at].is_full = false,
        }
    }

    pub(super) fn relieve_all(&mut self) {
        self.note(|| "all faults end".to_owned());
        for (from, to) in self.network.cuts.clone() {
            self.relieve(Relief::Reconnect(from, to));
        }
        self.network
            .held
            .clone()
            .into_iter()
            .for_each(|route| self.relieve(Relief::Release(route)));
        for at in 0..self.members.len() {
            self.relieve(Relief::Resume(at));
            self.relieve(Relief::Space(at));
            self.start(at);
        }
    }

    /// All connections from and to a member.
    pub(super) fn routes_of(&self, at: usize) -> Vec<Route> {
        let pairs = (0..self.members.len()).flat_map(|other| [(at, other), (other, at)]);
        pairs.flat_map(|(from, to)| Channel::ALL.map(|channel| (from, to, channel))).collect()
    }

    pub(super) fn pause(&mut self, at: usize, with_clock: bool) {
        let member = &mut self.members[at];
        member.clock.read(self.clock.now());
        (member.is_paused, member.clock.is_frozen) = (true, with_clock);
    }

    /// Breaks the connections in one direction. Both sides notice.
    pub(super) fn cut(&mut self, from: usize, to: usize) {
        if from != to && self.network.cuts.insert((from, to)) {
            self.network.lose(|sender, receiver| (sender, receiver) == (from, to));
            self.tell(from, Input::Disconnected(self.members[to].id()));
            self.tell(to, Input::Disconnected(self.members[from].id()));
            self.connect(to, from);
        }
    }

    pub(super) fn isolate_for(&mut self, at: usize, longest_ms: u64) {
        let lasts_ns = self.prng.below(longest_ms * MS);
        self.note(|| format!("member {at} hears no peer for {} ms", lasts_ns / MS));
        for (from, to, _) in self.routes_of(at) {
            self.cut(from, to);
            self.clock.after_ns(lasts_ns, GroupEvent::Relief(Relief::Reconnect(from, to)));
        }
    }

    /// A member connects to another, if that can be reached.
    pub(super) fn connect(&mut self, from: usize, to: usize) {
        if from != to && self.members[from].runs() && self.reaches(from, to) {
            self.tell(from, Input::Greeted(self.members[to].greeting()));
            self.tell(from, Input::Connected(self.members[to].id()));
            self.tell(to, Input::Greeted(self.members[from].greeting()));
            self.leave_if_removed(from, to);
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

    /// The process of a member ends. The others notice that at once unless its power is gone.
    pub(super) fn crash(&mut self, at: usize, end: CrashKind) {
        self.note(|| format!("member {at} ends: {end:?}"));
        self.members[at].crash(end, &mut self.prng);
        self.see_disk(at);
        self.network.lose(|from, to| from == at || to == at);
        match end {
            CrashKind::Killed => self.disconnect(at),
            CrashKind::PowerCut => {
                self.clock.after_ns(SILENCE_MS * MS, GroupEvent::Missed(at, self.members[at].life))
            }
        }
    }

    pub(super) fn crash_for(&mut self, at: usize, longest_ms: u64) {
        // With a second bad disk, or with fewer voters, a quorum might forget.
        let may_lose = self.voters_min != Some(1) && self.members.iter().all(SimMember::is_whole);
        let end = if self.prng.percent(60) { CrashKind::PowerCut } else { CrashKind::Killed };
        self.crash(at, end);
        self.report.crashes += 1;
        match self.prng.below(10) {
            0 if may_lose => self.wipe(at),
            // Its pages are damaged.
            1 if may_lose => self.members[at].is_behind = true,
            _ => {}
        }
        self.within_ms(longest_ms, GroupEvent::Start(at));
    }

    pub(super) fn wipe(&mut self, at: usize) {
        self.note(|| format!("member {at} gets empty disks"));
        self.members[at].wipe();
        self.ledger.votes.remove(&at);
        self.report.wiped += 1;
    }
}
