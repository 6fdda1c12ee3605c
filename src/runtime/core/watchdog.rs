//! Notices a core that stands still.
//!
//! A thread of its own gives each core a small piece of work. While a core has not done it, the
//! watchdog asks the kernel what that core's thread does:
//!
//! | the thread | after a third of the timeout | after the timeout |
//! |---|---|---|
//! | sleeps | a warning | the process exits |
//! | computes, or waits for a file | a warning | |
//! | waits for a processor | | |
//!
//! The watchdog counts its own ticks and reads no clock. So no time passes for it while the whole
//! process is frozen.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Wake;
use std::time::Duration;
use std::{io, thread};

use super::mailbox::Mailboxes;
use crate::base::CoreId;
use crate::log;
use crate::runtime::process::metrics::ProcessMetrics;
use crate::runtime::process::threads::{self, Activity, ThreadSample};

/// Exit code of a member with a core that does not wake up.
const EXIT_CORE_ASLEEP: i32 = 70;
/// The timeout has so many ticks.
const TIMEOUT_TICKS: u32 = 15;
const WARNING_TICKS: u32 = TIMEOUT_TICKS / 3;
/// What the warnings go by if the member never exits.
const USUAL_TIMEOUT_MS: u64 = 30_000;
/// Shorter ticks would only keep the cores busy.
const TICK_MS_MIN: u64 = 50;
/// Time for the last line of the log. The core may hold a lock that it needs.
const LAST_LINE: Duration = Duration::from_secs(2);

/// What the watchdog has to do about a core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Finding {
    Warn(&'static str),
    Exit,
}

/// What a core's thread has done since it was given work.
#[derive(Debug, Default)]
struct Stall {
    /// Its CPU time at the first tick and at the last one.
    cpu_ms: Option<[u64; 2]>,
    asleep_ticks: u32,
    file_ticks: u32,
    has_warned: bool,
}

impl Stall {
    /// Counts one more tick in which the core has not done its work.
    fn tick(&mut self, sample: ThreadSample, tick_ms: u64) -> Option<Finding> {
        let [first_ms, last_ms] = self.cpu_ms.unwrap_or([sample.cpu_ms; 2]);
        self.cpu_ms = Some([first_ms, sample.cpu_ms]);
        // A sleeping thread may be interrupted now and then, which takes little time.
        let has_computed = sample.cpu_ms.saturating_sub(last_ms) > tick_ms / 10;
        match sample.activity {
            Activity::Asleep if !has_computed => self.asleep_ticks += 1,
            Activity::Asleep | Activity::Runnable => self.asleep_ticks = 0,
            Activity::AwaitsFile => self.file_ticks += 1,
        }
        let cause = match () {
            () if self.asleep_ticks >= TIMEOUT_TICKS => return Some(Finding::Exit),
            () if self.asleep_ticks >= WARNING_TICKS => "it sleeps",
            () if self.file_ticks >= WARNING_TICKS => "it waits for a file: check the disk",
            () if sample.cpu_ms.saturating_sub(first_ms) >= u64::from(WARNING_TICKS) * tick_ms => {
                "it computes without a pause"
            }
            () => return None,
        };
        (!std::mem::replace(&mut self.has_warned, true)).then_some(Finding::Warn(cause))
    }
}

/// The work that a core is given: it clears this flag.
#[derive(Debug, Default)]
struct CoreProbe(AtomicBool);

impl Wake for CoreProbe {
    fn wake(self: Arc<CoreProbe>) {
        self.0.store(false, Ordering::Relaxed);
    }
}

/// Watches the cores of a member.
pub(in crate::runtime) struct Watchdog {
    pub(in crate::runtime) mailboxes: Arc<Mailboxes>,
    pub(in crate::runtime) metrics: Arc<ProcessMetrics>,
    /// `--core-stall-timeout`; 0: the member never exits.
    pub(in crate::runtime) timeout_ms: u64,
}

impl Watchdog {
    /// Starts the thread, which lives as long as the process.
    pub(in crate::runtime) fn start(self, cores: Vec<CoreId>) -> io::Result<()> {
        let timeout_ms = if self.timeout_ms == 0 { USUAL_TIMEOUT_MS } else { self.timeout_ms };
        let tick_ms = timeout_ms.div_ceil(TIMEOUT_TICKS.into()).max(TICK_MS_MIN);
        let watch = move || {
            let mut probes =
                Vec::from_iter(cores.iter().map(|_| <(Arc<CoreProbe>, Stall)>::default()));
            loop {
                thread::sleep(Duration::from_millis(tick_ms));
                for (core, (probe, stall)) in cores.iter().zip(&mut probes) {
                    self.look_at(*core, probe, stall, tick_ms);
                }
            }
        };
        thread::Builder::new().name("ringbolt-watch".to_owned()).spawn(watch).map(drop)
    }

    fn look_at(&self, core: CoreId, probe: &Arc<CoreProbe>, stall: &mut Stall, tick_ms: u64) {
        let bell = self.mailboxes.bell(core);
        let number = u64::from(core.0);
        if !probe.0.swap(true, Ordering::Relaxed) {
            if std::mem::take(stall).has_warned {
                log!(Info, "a core that stood still works again", "core" => number);
            }
            return bell.call(Arc::clone(probe).into());
        }
        // A core that has ended has no thread.
        let Some(sample) = bell.thread().and_then(threads::sample) else { return };
        match stall.tick(sample, tick_ms) {
            Some(Finding::Warn(cause)) => {
                self.metrics.core_stalls.one();
                log!(Warn, "a core stands still while work waits", "core" => number,
                     "cause" => cause);
            }
            Some(Finding::Exit) if self.timeout_ms > 0 => exit(number, self.timeout_ms),
            Some(Finding::Exit) | None => {}
        }
    }
}

fn exit(core: u64, timeout_ms: u64) -> ! {
    let end = || std::process::exit(EXIT_CORE_ASLEEP);
    let _ = thread::Builder::new().spawn(move || {
        thread::sleep(LAST_LINE);
        end()
    });
    let timeout = crate::runtime::log::duration(timeout_ms.saturating_mul(1_000_000));
    log!(Fatal, "a core sleeps while work waits; the member exits, so that it is restarted",
         "core" => core, "core-stall-timeout" => timeout,
         "remedy" => "start the member again, and report this line as a bug");
    end()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The findings within 100 ticks, each with its tick. `thread` gives the state at a tick.
    fn findings(thread: impl Fn(u64) -> (Activity, u64)) -> Vec<(u64, Finding)> {
        let mut stall = Stall::default();
        let all = (1..=100).filter_map(|tick| {
            let (activity, cpu_ms) = thread(tick);
            Some((tick, stall.tick(ThreadSample { activity, cpu_ms }, 2_000)?))
        });
        all.take(2).collect()
    }

    #[test]
    fn only_a_sleeping_core_ends_the_process() {
        let asleep = findings(|_| (Activity::Asleep, 70));
        assert_eq!(asleep, [(5, Finding::Warn("it sleeps")), (15, Finding::Exit)]);
        let computing = findings(|tick| (Activity::Runnable, 2_000 * tick));
        assert_eq!(computing, [(6, Finding::Warn("it computes without a pause"))]);
        let waiting = findings(|_| (Activity::AwaitsFile, 70));
        assert!(matches!(waiting[..], [(5, Finding::Warn(cause))] if cause.contains("disk")));
    }

    #[test]
    fn a_core_that_gets_no_processor_is_not_reported() {
        assert_eq!(findings(|tick| (Activity::Runnable, 20 * tick)), []);
    }

    #[test]
    fn a_core_that_computes_between_its_sleeps_does_not_end_the_process() {
        let found = findings(|tick| (Activity::Asleep, 500 * tick));
        assert!(matches!(found[..], [(_, Finding::Warn(_))]), "{found:?}");
    }
}
