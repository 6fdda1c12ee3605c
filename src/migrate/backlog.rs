//! How far the translator is behind etcd, measured by this member's own notes.
//!
//! A note that etcd has answered is in its log. So the lag is the age of the oldest answer whose
//! note is not translated. The time that etcd takes to answer is no part of it.

use std::collections::{BTreeMap, VecDeque};

use super::note::MoveLag;
use crate::base::{Revision, Tick};

/// Notes that are remembered: those of four hours. A longer lag is shown as that.
const NOTES_MAX: usize = 1 << 16;
/// The lag is sampled once a second, and its trend is that of so many samples.
const SAMPLES_MAX: usize = 10;

#[derive(Debug)]
struct OwnNote {
    sent: Tick,
    answered: Option<Tick>,
    /// The revision at its entry, by etcd's answer or by the translation: whichever came first.
    revision: Option<Revision>,
}

/// etcd and the translation have these revisions at the same entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RevisionMismatch(pub(super) Revision, pub(super) Revision);

#[derive(Debug, Default)]
pub(super) struct Backlog {
    notes: BTreeMap<u64, OwnNote>,
    /// The number of the first note that is not translated.
    unread: u64,
    /// When the translator was last at the end of etcd's log.
    caught_up_at: Tick,
    /// Time that etcd took for the last note.
    latency_ms: u64,
    samples: VecDeque<(Tick, u64)>,
}

impl Backlog {
    /// Returns the number of a note that is sent now.
    pub(super) fn send(&mut self, now: Tick) -> u64 {
        let number = self.notes.last_key_value().map_or(0, |(last, _)| last + 1);
        self.notes.insert(number, OwnNote { sent: now, answered: None, revision: None });
        if self.notes.len() > NOTES_MAX {
            self.notes.pop_first();
        }
        if self.samples.back().is_none_or(|(at, _)| now >= at.plus_ms(1_000)) {
            self.samples.push_back((now, self.lag_ms(now)));
            self.samples.drain(..self.samples.len().saturating_sub(SAMPLES_MAX));
        }
        number
    }

    pub(super) fn on_answer(
        &mut self,
        now: Tick,
        number: u64,
        revision: Revision,
    ) -> Result<(), RevisionMismatch> {
        let Some(note) = self.notes.get_mut(&number) else { return Ok(()) };
        (note.answered, self.latency_ms) = (Some(now), now.since(note.sent) / 1_000_000);
        let translated = *note.revision.get_or_insert(revision);
        if translated == revision { Ok(()) } else { Err(RevisionMismatch(revision, translated)) }
    }

    pub(super) fn on_translated(
        &mut self,
        number: u64,
        revision: Revision,
    ) -> Result<(), RevisionMismatch> {
        let Some(note) = self.notes.get_mut(&number) else { return Ok(()) };
        self.unread = self.unread.max(number + 1);
        let answered = *note.revision.get_or_insert(revision);
        if answered == revision { Ok(()) } else { Err(RevisionMismatch(answered, revision)) }
    }

    pub(super) fn on_caught_up(&mut self, now: Tick) {
        self.caught_up_at = now;
    }

    /// What etcd had committed before this time is translated.
    pub(super) fn position(&self, now: Tick) -> Tick {
        let oldest = self.notes.range(self.unread..).find_map(|(_, note)| note.answered);
        oldest.map_or(now, |answered| answered.max(self.caught_up_at))
    }

    pub(super) fn lag_ms(&self, now: Tick) -> u64 {
        now.since(self.position(now)) / 1_000_000
    }

    pub(super) fn lag(&self, now: Tick) -> MoveLag {
        let ms = self.lag_ms(now);
        let before = self.samples.front().map_or(ms, |(_, lag_ms)| *lag_ms);
        MoveLag { ms, change_ms: ms.cast_signed() - before.cast_signed() }
    }

    pub(super) fn latency_ms(&self) -> u64 {
        self.latency_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REVISION: Revision = Revision(5);

    #[test]
    fn a_slow_etcd_is_no_lag() {
        let mut backlog = Backlog::default();
        let number = backlog.send(Tick(1));
        let now = Tick(1).plus_ms(2_500);
        assert_eq!(backlog.lag_ms(now), 0);
        backlog.on_answer(now, number, REVISION).expect("the first revision");
        assert_eq!((backlog.lag_ms(now.plus_ms(40)), backlog.latency_ms()), (40, 2_500));
        backlog.on_caught_up(now.plus_ms(900));
        assert_eq!(backlog.lag_ms(now.plus_ms(910)), 10, "its commit is not in the log yet");
    }

    #[test]
    fn the_lag_rises_until_the_translator_is_faster_than_etcd() {
        let (mut backlog, mut shown) = (Backlog::default(), Vec::new());
        for second in 0..45 {
            let now = Tick(1).plus_ms(1_000 * second);
            let number = backlog.send(now);
            backlog.on_answer(now, number, REVISION).expect("equal revisions");
            if let Some(read) = second.checked_sub(20) {
                backlog.on_translated((2 * read).min(number), REVISION).expect("equal revisions");
            }
            shown.push(backlog.lag(now).to_string());
        }
        assert_eq!(shown[15], "lag 15.0 s and rising");
        assert_eq!([&shown[32], &shown[44]], ["lag 7.0 s and falling", "lag 0.0 s"]);
    }

    #[test]
    fn another_revision_than_etcds_is_noticed_in_either_order() {
        let (mut backlog, expected) = (Backlog::default(), RevisionMismatch(Revision(6), REVISION));
        let [first, second] = [(); 2].map(|()| backlog.send(Tick(1)));
        assert_eq!(backlog.on_answer(Tick(2), first, Revision(6)), Ok(()));
        assert_eq!(backlog.on_translated(first, REVISION), Err(expected));
        assert_eq!(backlog.on_translated(second, REVISION), Ok(()));
        assert_eq!(backlog.on_answer(Tick(2), second, Revision(6)), Err(expected));
    }
}
