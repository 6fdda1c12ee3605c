//! What happens to a member with a large store at any moment: its process ends, or a disk or a core
//! stands still.

use super::{MS, World};
use crate::base::prng::Prng;

/// Chosen so that no seed of tests/sim/seeds.txt is concerned that was found before.
const LARGE_SALT: u64 = 0xf4_0000_0000;

#[derive(Debug)]
pub(super) struct Hazards {
    pub(super) prng: Prng,
    /// Events until the process ends.
    cut_in: Option<u64>,
}

impl Hazards {
    /// Half of the seeds have a large store, by draws of their own.
    pub(super) fn drawn(seed: u64) -> Option<Hazards> {
        let mut prng = Prng::new(seed ^ LARGE_SALT);
        prng.percent(50).then_some(Hazards { prng, cut_in: None })
    }

    /// A process begins. Most end by themselves, some before they serve.
    fn begin_life(&mut self) {
        let longest = [30, 300, 3_000, 20_000][self.prng.below(4) as usize];
        self.cut_in = self.prng.percent(60).then(|| 1 + self.prng.below(longest));
    }

    /// How long clients fall silent in between.
    pub(super) fn pause_ms(&mut self) -> u64 {
        if self.prng.percent(40) { self.prng.below(6_000) } else { 0 }
    }

    pub(super) fn count_event(&mut self) {
        self.cut_in = self.cut_in.map(|left| left.saturating_sub(1));
    }
}

impl World {
    pub(super) fn begin_life(&mut self) {
        if let Some(hazards) = &mut self.hazards {
            hazards.begin_life();
        }
    }

    /// Whether the process ends here.
    pub(super) fn is_cut(&self) -> bool {
        self.hazards.as_ref().is_some_and(|hazards| hazards.cut_in == Some(0))
    }

    /// From here on it goes on until it is told to end.
    pub(super) fn spare(&mut self) {
        if let Some(hazards) = &mut self.hazards {
            hazards.cut_in = None;
        }
    }

    /// When a client gives up what it asks now, if it is in a hurry.
    pub(super) fn patience_ns(&mut self) -> Option<u64> {
        let hazards = self.hazards.as_mut().filter(|_| self.is_busy)?;
        let longest = [MS, 10 * MS][hazards.prng.below(2) as usize];
        hazards.prng.percent(5).then(|| hazards.prng.below(longest))
    }

    /// How much longer than usual something takes: seldom at all, but then up to seconds.
    pub(super) fn stall_ns(&mut self) -> u64 {
        let Some(hazards) = self.hazards.as_mut().filter(|_| self.is_busy) else { return 0 };
        let longest = if hazards.prng.below(2_000) == 0 { 3_000 * MS } else { 0 };
        hazards.prng.below(longest)
    }
}
