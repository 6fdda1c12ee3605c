//! The leader sends a member entries from the log's files, if raft no longer has them in memory.
//!
//! ```text
//!       extends the index of the files       the member has that entry      it has nearly all
//! Seeks -----------------------------> Probes ------------------------> Sends ---------------> end
//!   |                                    | it lacks the oldest entry of the files
//!   '--- it has missed too much ---------+--------------------------------------> NeedsStore
//! ```
//!
//! These appends are made here and not by raft. Each holds committed entries of this leader's log,
//! so a follower of any release takes them like all others.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::log::MemberLog;
use super::peers::PeerTable;
use crate::base::log::Entry;
use crate::base::{MemberId, RaftIndex, Term, Tick};
use crate::node::reports::member_metrics::MemberMetrics;
use crate::node::step::WantedEntries;
use crate::node::{LogRead, Notice, Outbox, PeerMessage};
use crate::orderer::Message;

/// Bytes of the log's files that are on their way to one member.
const WINDOW_BYTES: u64 = 8 << 20;
/// Entries that are on their way to one member. A follower drops appends above 1,024 entries that
/// it has not applied.
const WINDOW_ENTRIES: u64 = 900;
/// While a copy lasts, the held log may exceed its limit by so many times the store's size. Writes
/// that the link can carry bring fewer bytes than the copy, but their frames are padded.
const COPY_ALLOWANCE_STORES: u64 = 4;
/// Time for a member to restart with its copy.
const SWITCH_MS: u64 = 60_000;

#[derive(Debug)]
enum Stage {
    Seeks,
    /// An empty append asks whether the member has this entry.
    Probes(RaftIndex),
    Sends(Window),
    NeedsStore,
}

#[derive(Debug, Default)]
struct Window {
    sent: RaftIndex,
    /// Last entry and bytes of each append that is not acknowledged.
    in_flight: VecDeque<(RaftIndex, u64)>,
    reading: Option<WantedEntries>,
    /// The last committed entry when the newest read began.
    goal: Option<RaftIndex>,
}

/// The members that raft does not reach, while this member leads.
#[derive(Debug, Default)]
pub(super) struct Backfills {
    members: BTreeMap<MemberId, Stage>,
    /// Members to which raft sends nothing meanwhile.
    paused: BTreeSet<MemberId>,
    /// A segment is being read for the index.
    is_indexing: bool,
    /// Members that copy a store or get the entries after it, and until when they are waited for.
    copying: BTreeMap<MemberId, Tick>,
    /// The commit index at the last tick.
    committed: RaftIndex,
}

impl Backfills {
    /// Whether all members get their entries from raft.
    pub(super) fn is_empty(&self) -> bool {
        self.members.is_empty() && self.paused.is_empty()
    }

    /// Whether the log does not reach back to a member.
    pub(super) fn needs_store(&self, member: MemberId) -> bool {
        matches!(self.members.get(&member), Some(Stage::NeedsStore))
    }

    /// Whether a member gets no entries for a reason other than its link.
    pub(super) fn withholds(&self, member: MemberId) -> bool {
        self.members.get(&member).is_some_and(|stage| match stage {
            Stage::Sends(window) => window.in_flight.is_empty(),
            Stage::Probes(_) => false,
            Stage::Seeks | Stage::NeedsStore => true,
        })
    }

    /// Forgets what was found out about a member. Raft names it again.
    pub(super) fn forget(&mut self, member: MemberId) {
        self.members.remove(&member);
    }

    /// The term has ended.
    pub(super) fn abandon(&mut self) {
        self.members.clear();
        self.copying.clear();
        self.paused.clear();
    }

    /// Returns the commit index of the tick before. A member that has this entry has caught up.
    pub(super) fn tick(&mut self, committed: RaftIndex) -> RaftIndex {
        std::mem::replace(&mut self.committed, committed)
    }

    /// With each tick: what a member does that answers heartbeats and has a working disk.
    pub(super) fn note_progress(&mut self, member: MemberId, copies: bool, now: Tick) {
        if copies || self.copying.contains_key(&member) {
            self.copying.insert(member, now.plus_ms(SWITCH_MS));
        }
    }

    /// Bytes by which the held log may exceed its limit, so that no copy is too old when it ends.
    pub(super) fn allowance(&mut self, now: Tick, store_bytes: u64) -> u64 {
        self.copying.retain(|_, until| *until > now);
        if self.copying.is_empty() { 0 } else { store_bytes.saturating_mul(COPY_ALLOWANCE_STORES) }
    }

    /// The log is no longer held for the copy of this member.
    pub(super) fn has_caught_up(&mut self, member: MemberId) {
        self.copying.remove(&member);
    }

    /// Looks at a member's answer to an append.
    pub(super) fn answered(&mut self, answer: &Message) {
        let Some(stage) = self.members.get_mut(&answer.from) else { return };
        *stage = match (&*stage, answer.reject) {
            (Stage::Probes(at), true) if answer.index == *at => Stage::NeedsStore,
            (Stage::Probes(at), false) if answer.index >= *at => Stage::Sends(Window::default()),
            // An append was dropped. The next tick begins again where the member is.
            (Stage::Sends(window), true) if answer.index <= window.sent => Stage::Seeks,
            _ => return,
        };
    }

    /// Goes on with each member. Questions are asked only with a tick, and then repeated. A member
    /// that has missed more than `missed_max` bytes of the log copies a store.
    pub(super) fn poll(
        &mut self,
        log: &mut MemberLog,
        peers: &PeerTable,
        missed_max: u64,
        is_tick: bool,
        out: &mut Outbox,
    ) {
        for member in log.group.out_of_reach.drain(..) {
            self.members.entry(member).or_insert(Stage::Seeks);
        }
        let mut wants_index = false;
        self.members.retain(|member, stage| {
            let Some(matched) = log.orderer.matched(*member) else { return false };
            assert!(matched <= log.last(), "member {member:x} is counted as ahead of its leader");
            match stage {
                Stage::Sends(window) if window.is_done(matched, log) => {
                    log.orderer.resume_appends(*member, Some(window.sent), &mut log.group);
                    return false;
                }
                Stage::Sends(_) => {}
                _ if matched >= log.orderer.base() => return false,
                _ => {}
            }
            let peer = peers.get(*member);
            if matches!(stage, Stage::Seeks) && !peer.report().refuses_entries {
                let known = matched.max(peer.commit).min(log.last());
                let frames = log.wal.frames();
                let oldest = frames.oldest().min(log.orderer.base());
                if known == RaftIndex(0) {
                    *stage = Stage::NeedsStore;
                } else if known < oldest && frames.may_reach(known) {
                    wants_index = true;
                } else if is_tick {
                    // A member of version 1 cannot be told to copy while the log reaches it.
                    let may_copy = peer.has_reports && !self.copying.contains_key(member);
                    let is_too_far =
                        may_copy && known >= oldest && frames.bytes_after(known) > missed_max;
                    *stage = if is_too_far {
                        Stage::NeedsStore
                    } else {
                        Stage::Probes(known.max(oldest))
                    };
                }
            }
            let asked = match stage {
                Stage::Probes(at) => Some(*at),
                Stage::Sends(window) => window.go_on(*member, matched, log, out),
                Stage::Seeks | Stage::NeedsStore => return true,
            };
            match asked.and_then(|at| point(log, at)) {
                Some(after) if is_tick => send(*member, after, Vec::new(), log, out),
                Some(_) => {}
                // The log was released meanwhile.
                None => *stage = Stage::Seeks,
            }
            true
        });
        self.pause_raft(log);
        if let Some(span) = log.wal.frames().older_segment().filter(|_| wants_index)
            && !std::mem::replace(&mut self.is_indexing, true)
        {
            out.log_reads.push(LogRead { spans: vec![span], entries: None });
        }
    }

    /// Keeps raft from sending to the members that get entries from here, and to no others.
    fn pause_raft(&mut self, log: &mut MemberLog) {
        let is_fed = |member: &MemberId| matches!(self.members.get(member), Some(Stage::Sends(_)));
        for member in self.paused.extract_if(.., |member| !is_fed(member)) {
            log.orderer.resume_appends(member, None, &mut log.group);
        }
        for member in self.members.keys().filter(|member| is_fed(member)) {
            self.paused.insert(*member);
            log.orderer.pause_appends(*member);
        }
    }

    /// A read has ended. One that has failed brings no bytes.
    pub(super) fn on_read(
        &mut self,
        read: &LogRead,
        bytes: &[Bytes],
        log: &mut MemberLog,
        metrics: &MemberMetrics,
        out: &mut Outbox,
    ) {
        let Some(wanted) = read.entries else {
            assert!(self.is_indexing, "a segment was read for the index without a request");
            self.is_indexing = false;
            return log
                .wal
                .frames_mut()
                .extend(read.spans[0], bytes.first().map_or(&[], |all| all));
        };
        let Some(Stage::Sends(window)) = self.members.get_mut(&wanted.member) else { return };
        let is_awaited = window.reading.take_if(|reading| *reading == wanted).is_some();
        let Some(after) = point(log, wanted.after).filter(|_| is_awaited) else { return };
        let frames = log.wal.frames();
        let entry = |index| frames.entry(RaftIndex(index), &read.spans, bytes);
        let entries: Vec<Entry> = (wanted.after.0 + 1..=wanted.upto.0).map_while(entry).collect();
        let Some(last) = entries.last().map(|last| last.index) else {
            let first = wanted.after.next();
            if frames.oldest() < first {
                out.notices.push(Notice::EntryUnreadable(first));
                log.wal.give_up(first);
                // This member's own next start may need the entry too.
                log.checkpoints.want();
            }
            return;
        };
        metrics.entries_from_files.add(entries.len() as u64);
        window.sent = last;
        window.in_flight.push_back((last, read.spans.iter().map(|span| span.len).sum()));
        send(wanted.member, after, entries, log, out);
    }
}

impl Window {
    /// Whether raft has all entries that are not sent, and they are few.
    fn is_done(&self, matched: RaftIndex, log: &MemberLog) -> bool {
        let goal = self.goal.unwrap_or(log.orderer.handed_out());
        self.sent.max(matched) >= goal.max(log.orderer.base())
    }

    /// Reads the next entries, if the window has room. Returns the last entry that was sent, or
    /// `None` if the files no longer have the next one.
    fn go_on(
        &mut self,
        member: MemberId,
        matched: RaftIndex,
        log: &MemberLog,
        out: &mut Outbox,
    ) -> Option<RaftIndex> {
        self.sent = self.sent.max(matched);
        self.in_flight.retain(|(last, _)| *last > matched);
        let upto = log.orderer.handed_out().min(RaftIndex(matched.0 + WINDOW_ENTRIES));
        let bytes: u64 = self.in_flight.iter().map(|(_, bytes)| bytes).sum();
        if self.reading.is_none() && self.sent < upto && bytes < WINDOW_BYTES {
            let (spans, upto) = log.wal.frames().spans(self.sent, upto)?;
            self.reading = Some(WantedEntries { member, after: self.sent, upto });
            self.goal = Some(log.orderer.handed_out());
            out.log_reads.push(LogRead { spans, entries: self.reading });
        }
        Some(self.sent)
    }
}

fn point(log: &MemberLog, index: RaftIndex) -> Option<(RaftIndex, Term)> {
    Some((index, log.orderer.term_of(index).or_else(|| log.wal.frames().term(index))?))
}

fn send(
    to: MemberId,
    after: (RaftIndex, Term),
    entries: Vec<Entry>,
    log: &MemberLog,
    out: &mut Outbox,
) {
    out.peers.push((to, PeerMessage::Raft(log.orderer.append(to, after, entries))));
}
