//! Lets writes gather before the next entry, while the member is busy.
//!
//! Each entry costs every member the same wake-ups, messages and sync, however few writes it has.
//! So a busy leader starts its entries further apart the busier it is. But clients that wait for
//! their answers send no more. So it never waits for more writes than are usually under way at
//! once, and it stops waiting when they stop coming.

use crate::base::Tick;

/// With more waiting writes than this, the gap falls with the cube of their number. A large entry
/// gains little from growing further.
const FULL_GAP_WRITES_MAX: u64 = 16;
/// The writes have stopped coming after so many times their mean distance. Between independent
/// writes, fewer than one pause in a hundred is that long.
const SILENCE_FACTOR: u64 = 5;
/// The load is measured for so long.
const WINDOW_MS: u64 = 250;
/// The usual number of concurrent writes is their mean, rounded up from one part in so many. So a
/// rare second write does not make a single client wait.
const ROUNDING_SHARE: u64 = 8;

/// How the gap between two entries follows the load.
#[derive(Clone, Copy, Debug)]
pub struct PacingSettings {
    /// The longest time from one entry to the next that writes wait for.
    pub gap_ns_max: u64,
    /// With fewer writes per second there is no gap.
    pub writes_per_s: u64,
    /// The part of the time for which the core of the log is awake. The gap grows from nothing at
    /// the first figure to its full length at the second.
    pub awake_percent: (u64, u64),
}

impl Default for PacingSettings {
    fn default() -> PacingSettings {
        PacingSettings { gap_ns_max: 16_000_000, writes_per_s: 750, awake_percent: (15, 25) }
    }
}

impl PacingSettings {
    fn gap_ns(self, writes_per_s: u64, awake_percent: u64) -> u64 {
        let (begin, full) = self.awake_percent;
        match awake_percent {
            _ if writes_per_s < self.writes_per_s => 0,
            percent if percent >= full => self.gap_ns_max,
            percent if percent <= begin => 0,
            percent => self.gap_ns_max * (percent - begin) / (full - begin),
        }
    }
}

/// The load since a moment.
#[derive(Debug, Default)]
struct PacingWindow {
    since: Tick,
    /// How long the core had been awake by then.
    awake_ns: u64,
    entries: u64,
    writes: u64,
    /// The sum over the entries of the writes that were under way together with each.
    concurrent: u64,
}

/// Says when the next entry is due.
#[derive(Debug)]
pub(super) struct EntryPacer {
    settings: PacingSettings,
    window: PacingWindow,
    /// What the load is worth. 0 while that is light.
    gap_ns: u64,
    /// An entry waits only while it has fewer writes.
    wanted_writes: u64,
    /// It also goes if no write has come for so long.
    silence_ns: u64,
    /// When the newest waiting write was first seen, and how many waited then.
    last_arrival: (Tick, u64),
    last_entry: Tick,
    last_writes: u64,
    /// The writes that have arrived before the last entry committed.
    overlapping: u64,
}

impl EntryPacer {
    pub(super) fn new(settings: PacingSettings) -> EntryPacer {
        EntryPacer {
            settings,
            window: PacingWindow::default(),
            gap_ns: 0,
            wanted_writes: 0,
            silence_ns: 0,
            last_arrival: (Tick(0), 0),
            last_entry: Tick(0),
            last_writes: 0,
            overlapping: 0,
        }
    }

    /// So many writes wait, and the last entry has not committed yet.
    pub(super) fn note_overlap(&mut self, waiting: usize) {
        self.overlapping = waiting as u64;
    }

    /// The time until which so many writes wait for further ones, if it is still ahead.
    pub(super) fn holds_until(&mut self, now: Tick, waiting: usize) -> Option<Tick> {
        let waiting = Some(waiting as u64).filter(|it| (1..self.wanted_writes).contains(it))?;
        let gap_ns_max =
            self.settings.gap_ns_max * FULL_GAP_WRITES_MAX.pow(3) / waiting.saturating_pow(3);
        if waiting > self.last_arrival.1 {
            self.last_arrival = (now, waiting);
        }
        let gap_ends = self.last_entry.plus_ns(self.gap_ns.min(gap_ns_max));
        let due = gap_ends.min(self.last_arrival.0.plus_ns(self.silence_ns));
        (now < due).then_some(due)
    }

    /// An entry has taken so many writes. The core has been awake for so long since its start.
    pub(super) fn note_entry(&mut self, now: Tick, writes: usize, awake_ns: u64) {
        let window = &mut self.window;
        window.entries += 1;
        window.writes += writes as u64;
        window.concurrent += self.last_writes + std::mem::take(&mut self.overlapping);
        (self.last_entry, self.last_writes) = (now, writes as u64);
        self.last_arrival = (now, 0);
        if now < window.since.plus_ms(WINDOW_MS) {
            return;
        }
        let passed_ms = now.since(window.since) / 1_000_000;
        let awake_ms = awake_ns.saturating_sub(window.awake_ns) / 1_000_000;
        self.gap_ns =
            self.settings.gap_ns(window.writes * 1_000 / passed_ms, awake_ms * 100 / passed_ms);
        self.silence_ns = SILENCE_FACTOR * now.since(window.since) / window.writes.max(1);
        let usual = (ROUNDING_SHARE * window.concurrent).saturating_sub(window.entries);
        self.wanted_writes = usual.div_ceil(ROUNDING_SHARE * window.entries);
        self.window = PacingWindow { since: now, awake_ns, ..PacingWindow::default() };
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use crate::base::prng::Prng;

    const STEP_US: u64 = 10;
    const COMMIT_US: u64 = 500;
    /// From an answer to the next write of the same client.
    const THINK_US: u64 = 100;
    const MEASURED_S: u64 = 5;

    /// Writes at random moments, and clients that send one write after the other.
    #[derive(Clone, Copy, Default)]
    struct Load {
        per_second: u64,
        clients: usize,
        awake_percent: u64,
    }

    #[derive(Debug, Default, PartialEq, Eq)]
    struct Outcome {
        entries: u64,
        writes: u64,
        longest_us: u64,
    }

    /// Plays a log that has one entry under way at a time, and counts after a warm-up.
    fn play(load: Load, settings: PacingSettings) -> Outcome {
        let (mut pacer, mut prng) = (EntryPacer::new(settings), Prng::new(1));
        let mut returning = VecDeque::from_iter((0..load.clients as u64).map(|n| n * STEP_US));
        let (mut waiting, mut commits_us, mut outcome) = (Vec::new(), 0, Outcome::default());
        for us in (0..2 * MEASURED_S * 1_000_000).step_by(STEP_US as usize) {
            if us == MEASURED_S * 1_000_000 {
                outcome = Outcome::default();
            }
            if prng.below(1_000_000) < load.per_second * STEP_US {
                waiting.push((us, false));
            }
            if returning.pop_front_if(|at| *at <= us).is_some() {
                waiting.push((us, true));
            }
            let now = Tick(us * 1_000);
            if us < commits_us {
                pacer.note_overlap(waiting.len());
            } else if !waiting.is_empty() && pacer.holds_until(now, waiting.len()).is_none() {
                pacer.note_entry(now, waiting.len(), now.0 * load.awake_percent / 100);
                commits_us = us + COMMIT_US;
                outcome.entries += 1;
                for (arrived_us, is_client) in waiting.drain(..) {
                    outcome.writes += 1;
                    outcome.longest_us = outcome.longest_us.max(commits_us - arrived_us);
                    returning.extend(is_client.then_some(commits_us + THINK_US));
                }
            }
        }
        outcome
    }

    /// With pacing, and without.
    fn both(load: Load) -> [Outcome; 2] {
        let never = PacingSettings { gap_ns_max: 0, ..PacingSettings::default() };
        [PacingSettings::default(), never].map(|settings| play(load, settings))
    }

    #[test]
    fn a_busy_member_makes_far_fewer_entries_and_no_write_waits_long() {
        for per_second in [1_100, 3_000, 10_000] {
            let [paced, plain] = both(Load { per_second, clients: 0, awake_percent: 50 });
            assert!(paced.entries * 2 < plain.entries, "{paced:?}, {plain:?}");
            assert!(paced.longest_us <= 16_000 + COMMIT_US, "{paced:?}");
        }
    }

    #[test]
    fn the_gap_grows_with_the_load_of_the_core() {
        let entries_per_s = [16, 20, 26, 90].map(|awake_percent| {
            let load = Load { per_second: 900, clients: 0, awake_percent };
            play(load, PacingSettings::default()).entries / MEASURED_S
        });
        let [slight, some, much, full] = entries_per_s;
        assert!(slight > 2 * some && some > much && much == full, "{entries_per_s:?}");
    }

    #[test]
    fn few_writes_a_core_with_little_to_do_and_a_single_client_never_wait() {
        for load in [
            Load { per_second: 500, clients: 0, awake_percent: 100 },
            Load { per_second: 5_000, clients: 0, awake_percent: 10 },
            Load { per_second: 20, clients: 1, awake_percent: 100 },
        ] {
            let [paced, plain] = both(load);
            assert!(paced.writes * 100 >= plain.writes * 97, "{paced:?}, {plain:?}");
            assert!(load.clients > 0 || paced == plain, "{paced:?}, {plain:?}");
        }
    }

    #[test]
    fn sequential_clients_do_not_wait_for_the_rare_writes_of_others() {
        for (per_second, clients) in [(100, 8), (100, 16), (500, 8), (500, 32)] {
            let [paced, plain] = both(Load { per_second, clients, awake_percent: 100 });
            assert!(4 * paced.writes >= 3 * plain.writes, "{paced:?}, {plain:?}");
        }
    }

    #[test]
    fn clients_that_wait_for_their_answers_lose_little() {
        for clients in [1, 2, 3, 8, 16, 32, 54, 128] {
            let [paced, plain] = both(Load { per_second: 0, clients, awake_percent: 100 });
            // Two large groups would take turns, so that the log is never idle.
            let percent = if (17..100).contains(&clients) { 83 } else { 100 };
            assert!(100 * paced.writes >= percent * plain.writes, "{paced:?}, {plain:?}");
        }
    }
}
