//! The one clock of the process: monotonic, from its start.

use std::time::{Duration, Instant, SystemTime};

use crate::base::Tick;

/// Monotonic time since the process began. Copies agree.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Instant,
}

impl Default for Clock {
    fn default() -> Clock {
        Clock::new()
    }
}

impl Clock {
    #[expect(clippy::disallowed_methods, reason = "this is where time comes from")]
    /// A clock that starts now.
    #[must_use]
    pub fn new() -> Clock {
        Clock { start: Instant::now() }
    }

    /// The time.
    #[must_use]
    pub fn now(self) -> Tick {
        // 584 years fit; tick 0 is never `now`, so that it can mean "at once".
        Tick(u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX).max(1))
    }

    /// Wall time in milliseconds since 1970, for what is shown.
    #[must_use]
    pub fn unix_ms() -> u64 {
        Clock::unix_ns() / 1_000_000
    }

    /// The same in nanoseconds.
    #[expect(clippy::disallowed_methods, reason = "this is where time comes from")]
    #[must_use]
    pub fn unix_ns() -> u64 {
        let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        since.map_or(0, |since| u64::try_from(since.as_nanos()).unwrap_or(u64::MAX))
    }
}

/// Blocks the calling thread for this time. A core takes a timer of its reactor instead.
pub(crate) fn pause(time: Duration) {
    let clock = Clock::new();
    // A parked thread may wake early.
    while let Some(left) = time.checked_sub(Duration::from_nanos(clock.now().0)) {
        std::thread::park_timeout(left);
    }
}
