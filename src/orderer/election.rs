//! When a member that hears no leader asks for votes.
//!
//! A member first asks whether it could win. Members that still hear a leader ignore that question,
//! so asking early or often disturbs no leader.

use crate::base::prng::Prng;

/// What a member waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ElectionWait {
    /// The first word of a leader after a start, or after an election that it did not win.
    Retry,
    /// The next heartbeat, or the result of another member's election.
    Heartbeat,
    /// Answers to the question whether it could win.
    PreVotes,
    /// Votes.
    Votes,
}

/// Draws the times between elections from a seed.
#[derive(Debug)]
pub(super) struct ElectionTimer {
    prng: Prng,
    /// The election timeout in ticks.
    timeout: u64,
    /// Own elections since a leader was last known.
    attempts: u32,
    due: u64,
}

impl ElectionTimer {
    pub(super) fn new(timeout: usize, seed: u64) -> ElectionTimer {
        let (prng, timeout) = (Prng::new(seed), timeout as u64);
        let mut timer = ElectionTimer { prng, timeout, attempts: 0, due: 0 };
        timer.set(ElectionWait::Retry);
        timer
    }

    /// Draws how many ticks the member waits.
    pub(super) fn set(&mut self, awaiting: ElectionWait) {
        let fifth = self.timeout.div_ceil(5);
        let (least, spread) = match awaiting {
            ElectionWait::Retry => (2, 2 * fifth),
            ElectionWait::Heartbeat => (self.timeout, fifth + 1),
            ElectionWait::PreVotes => (1, fifth + 1),
            // A split vote is repeated soon. Slow disks and links get more time with each attempt.
            ElectionWait::Votes => {
                self.attempts = (self.attempts + 1).min(4);
                let grown = fifth << self.attempts;
                ((grown / 2).clamp(2, self.timeout.max(2)), grown.min(self.timeout))
            }
        };
        self.due = least + self.prng.below(spread);
    }

    /// A leader is known.
    pub(super) fn reset_attempts(&mut self) {
        self.attempts = 0;
    }

    pub(super) fn is_due(&self, elapsed: usize) -> bool {
        elapsed as u64 >= self.due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_waits_one_timeout_and_a_fifth_at_most() {
        for seed in 0..100 {
            let mut timer = ElectionTimer::new(10, seed);
            timer.set(ElectionWait::Heartbeat);
            assert!(!timer.is_due(9) && timer.is_due(12));
            timer.set(ElectionWait::Votes);
            assert!(timer.is_due(5), "the first split vote is repeated soon");
            (0..3).for_each(|_| timer.set(ElectionWait::Votes));
            assert!(!timer.is_due(9) && timer.is_due(20), "later ones get a whole timeout");
        }
    }
}
