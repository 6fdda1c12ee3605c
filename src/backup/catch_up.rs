//! Reads a backlog from an etcd without stopping its writes.
//!
//! For a watcher that is behind, etcd decodes the whole backlog under the lock that writes need,
//! and then sends 1,000 revisions of it. One such pass serves all watchers that are behind. So a
//! round opens several watchers, 1,000 revisions apart, ends them after their first answers, and is
//! followed by a pause in which etcd is left alone.

/// The revisions in one answer of etcd.
pub(super) const ANSWER_REVISIONS: i64 = 1_000;
/// A shorter backlog is left to an ordinary watch.
pub(super) const BACKLOG_MIN: i64 = 2 * ANSWER_REVISIONS;
const WATCHERS_FIRST: u64 = 8;
const WATCHERS_MAX: u64 = 256;
/// The answers of a round may all wait in memory. Their bytes, and how many times as long as the
/// round the pause is: usually, and while the backlog does not shrink.
const ROUND_BYTES: [u64; 2] = [128 << 20, 256 << 20];
const PAUSE_FACTOR: [u64; 2] = [4, 2];
/// So many rounds in a row may leave the backlog as long as it ever was.
const FUTILE_ROUNDS_MAX: u32 = 5;

/// The rounds of one catch-up.
#[derive(Debug, Default)]
pub(super) struct EtcdCatchUp {
    /// The longest answer of the last round.
    answer_bytes: Option<u64>,
    shortest_backlog: Option<i64>,
    futile_rounds: u32,
}

impl EtcdCatchUp {
    /// The watchers of the next round. `None`: etcd writes faster than it can be read without harm.
    pub(super) fn begin_round(&mut self, backlog: i64) -> Option<i64> {
        let has_shrunk = self.shortest_backlog.is_none_or(|shortest| backlog < shortest);
        self.shortest_backlog = if has_shrunk { Some(backlog) } else { self.shortest_backlog };
        self.futile_rounds = if has_shrunk { 0 } else { self.futile_rounds + 1 };
        let budget = ROUND_BYTES[usize::from(!has_shrunk)];
        let watchers = self.answer_bytes.map_or(WATCHERS_FIRST, |bytes| budget / bytes.max(1));
        let needed = backlog.cast_unsigned().div_ceil(ANSWER_REVISIONS.cast_unsigned());
        let watchers = watchers.clamp(1, WATCHERS_MAX).min(needed).cast_signed();
        (self.futile_rounds <= FUTILE_ROUNDS_MAX).then_some(watchers)
    }

    /// The pause after a round, in milliseconds.
    pub(super) fn end_round(&mut self, took_ms: u64, answer_bytes: u64) -> u64 {
        self.answer_bytes = Some(answer_bytes);
        took_ms * PAUSE_FACTOR[usize::from(self.futile_rounds > 0)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The share of the time in which etcd is busy with the backlog. `None`: the runner gives up.
    fn busy_share(mut backlog: i64, writes_per_s: i64) -> Option<f64> {
        let (mut catch_up, mut busy_ms, mut all_ms) = (EtcdCatchUp::default(), 0, 0);
        while backlog > BACKLOG_MIN {
            let watchers = catch_up.begin_round(backlog)?;
            // A pass takes 30 us for each revision, and a second one begins before the round ends.
            let pass_ms = backlog.cast_unsigned() * 30 / 1_000;
            let pause_ms = catch_up.end_round(pass_ms + 100, 10 << 20);
            (busy_ms, all_ms) = (busy_ms + 2 * pass_ms, all_ms + pass_ms + 100 + pause_ms);
            backlog += writes_per_s * pause_ms.cast_signed() / 1_000 - watchers * ANSWER_REVISIONS;
        }
        Some(busy_ms as f64 / all_ms as f64)
    }

    #[test]
    fn etcd_keeps_half_of_its_time_or_the_runner_gives_up() {
        for (backlog, writes_per_s) in [(30_000, 100), (30_000, 2_000), (300_000, 100)] {
            let share = busy_share(backlog, writes_per_s);
            assert!(share.is_some_and(|it| it < 0.5), "{backlog}, {writes_per_s}: {share:?}");
        }
        assert_eq!(busy_share(300_000, 4_000), None);
    }
}
