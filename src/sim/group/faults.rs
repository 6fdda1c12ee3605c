//! What goes wrong in a group, and how it ends.

use super::network::Route;
use super::{Group, GroupEvent, MS};
use crate::base::{CoreId, MemberId};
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
    /// The operator empties a directory of another cluster.
    Wipe(usize),
    /// A clone is thrown away, and its original comes back.
    EndClone(usize),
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
        let kind = self.prng.below(24);
        self.wants_check = self.prng.percent(30);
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
            15 | 20 | 21 => {
                // The log may be on a disk of its own.
                self.members[at].is_log_stalled |= kind != 20;
                self.members[at].are_pages_stalled |= kind != 21;
                Relief::Resume(at)
            }
            22 => return self.hold_load(at, longest_ms),
            // A long absence.
            23 => return self.crash_for(at, 10_000),
            // A lone member stops when its disk stays full. Damaged members need their held logs.
            16 if self.voters_min != Some(1)
                && self.forks.is_none()
                && !self.members[at].dir.is_foreign
                && self.members.iter().filter(|one| !one.is_whole()).count() < 2 =>
            {
                self.members[at].is_full = true;
                return self.within_ms(10_000, GroupEvent::Relief(Relief::Space(at)));
            }
            // A shorter jump is an error of the clock that leases are not safe against.
            17 => return self.members[at].clock.jump(1_100 + longest_ms),
            18 if !self.members[at].is_paused => {
                // The step sends what this leaves in the outbox, before anything else reads it.
                self.members[at].running().step_down(now);
                return self.step(at, CoreId(0));
            }
            _ => {
                self.members[at].running().hand_over(now);
                return self.wake(at, CoreId(0), 0);
            }
        };
        self.within_ms(longest_ms, GroupEvent::Relief(relief));
    }

    /// Only the heartbeats of a member pass.
    fn hold_load(&mut self, at: usize, longest_ms: u64) {
        let lasts_ns = self.prng.below(longest_ms * MS);
        for route in self.routes_of(at).into_iter().filter(|route| route.2 == Channel::Load) {
            self.network.held.insert(route);
            self.clock.after_ns(lasts_ns, GroupEvent::Relief(Relief::Release(route)));
        }
    }

    pub(super) fn relieve(&mut self, relief: Relief) {
        match relief {
            Relief::Reconnect(from, to) => {
                if self.network.cuts.remove(&(from, to)) {
                    // Answers that were sent meanwhile are lost.
                    self.tell(to, Input::Disconnected(self.members[from].id()));
                    self.connect(from, to);
                    self.connect(to, from);
                    self.redial(from);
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
                member.resume();
                for internal in std::mem::take(&mut member.parked) {
                    self.after_ns(0, at, internal);
                }
            }
            Relief::Space(at) => self.members[at].is_full = false,
            Relief::Wipe(at)
                if self.members[at].dir.is_foreign && self.members[at].dir.marks.has_peers =>
            {
                if self.members[at].runs() {
                    self.crash(at, CrashKind::Killed);
                }
                self.wipe(at);
                self.start(at);
            }
            Relief::Wipe(_) => {}
            Relief::EndClone(at) => self.end_clone(at),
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
            self.relieve(Relief::Wipe(at));
            self.relieve(Relief::EndClone(at));
            (self.members[at].disk_ms, self.members[at].is_copy_held) = (0, false);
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

    /// The process of a member ends. The others notice that at once unless its power is gone.
    pub(super) fn crash(&mut self, at: usize, end: CrashKind) {
        self.note(|| format!("member {at} ends: {end:?}"));
        self.end_pass(at);
        self.report.entries_from_files += self.members[at].entries_from_files();
        self.members[at].crash(end, &mut self.prng);
        self.see_disk(at);
        self.network.unlink(|from, to| from == at || to == at);
        match end {
            CrashKind::Killed => self.disconnect(at),
            CrashKind::PowerCut => {
                self.clock.after_ns(SILENCE_MS * MS, GroupEvent::Missed(at, self.members[at].life))
            }
        }
    }

    pub(super) fn crash_for(&mut self, at: usize, longest_ms: u64) {
        let end = if self.prng.percent(60) { CrashKind::PowerCut } else { CrashKind::Killed };
        self.crash(at, end);
        self.report.crashes += 1;
        self.wants_check |= self.prng.percent(30);
        self.afflict(at);
        self.within_ms(longest_ms, GroupEvent::Start(at));
    }

    /// The leader that has just admitted a member may die before that member has caught up.
    pub(super) fn admitted_by(&mut self, leader: MemberId) {
        if let Some(at) = self.place_of(leader).filter(|_| self.has_faults && self.prng.percent(25))
        {
            let life = self.members[at].life;
            self.within_ms(150, GroupEvent::Crash(at, life));
        }
    }
}
