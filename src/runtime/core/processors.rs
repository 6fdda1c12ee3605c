//! The processors that a member's cores are pinned to.
//!
//! Each server of a machine begins at other processors than the one before it. A core that waits
//! much for its processor moves to an idler one. Processors that the operator has named are final.

use std::fs::{self, File};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::FileExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use crate::base::prng::Prng;
use crate::base::{CoreId, Tick};
use crate::config::CoreCount;
use crate::runtime::process::{affinity, machine, signals};

/// Servers of a machine that begin at different processors. Further ones begin like the first.
const SERVERS_MAX: usize = 64;
/// A busy core looks this often at how long it has waited for its processor.
const LOOK_MS: u64 = 250;
/// It thinks of moving if it has waited for this part of that time, and for this part of the time
/// in which it wanted to run. All parts are in percent.
const WAITED_MIN: u64 = 2;
const DELAYED_MIN: u64 = 25;
/// Another processor has to be idler by so much than this one is without the core.
const IDLER_BY: u64 = 15;
/// A core that is delayed by so much shares its processor with several others. Now and then it
/// tries another one, however busy that is.
const CROWDED_MIN: u64 = 60;

/// Where a member's cores begin.
pub(in crate::runtime) struct Processors {
    /// By core; empty if the kernel places them.
    pinned: Vec<usize>,
    may_move: bool,
    /// Its name tells later servers that this one is there.
    _claim: Option<UnixDatagram>,
}

impl Processors {
    /// Places the cores that were granted for `asked`.
    pub(in crate::runtime) fn new(cores: u16, asked: CoreCount) -> Processors {
        let (mut allowed, cores) = (affinity::allowed(), usize::from(cores));
        if !should_pin(cores, asked, allowed.len(), machine::size().processors.into()) {
            return Processors { pinned: Vec::new(), may_move: false, _claim: None };
        }
        let (earlier, claim) = (0..SERVERS_MAX).find_map(claim).unzip();
        // The first core has most of the work, so no two servers have it in one place.
        let step = if allowed.len() >= 2 * cores { cores } else { 1 };
        let first = earlier.unwrap_or(0) * step % allowed.len();
        allowed.rotate_left(first);
        Processors { may_move: allowed.len() > 1, pinned: allowed, _claim: claim }
    }

    /// Those that `--processors` names.
    ///
    /// # Errors
    /// A sentence: the process may not run on one of them.
    pub(in crate::runtime) fn named(pinned: &[usize]) -> Result<Processors, String> {
        let allowed = affinity::allowed();
        if let Some(other) = pinned.iter().find(|processor| !allowed.contains(processor)) {
            return Err(format!(
                "--processors names {other}, but this process may only run on {allowed:?}: name \
                 these, or widen its cpuset"
            ));
        }
        Ok(Processors { pinned: pinned.to_vec(), may_move: false, _claim: None })
    }

    /// The place of one core.
    pub(in crate::runtime) fn of(&self, core: CoreId) -> Option<Pin> {
        let processor = *self.pinned.get(usize::from(core.0))?;
        Some(Pin { processor, may_move: self.may_move })
    }
}

/// Whether to pin the cores. A CPU quota of fewer than the `allowed` processors suggests that other
/// containers share them. Then the kernel places the cores, unless the operator set their number.
fn should_pin(cores: usize, asked: CoreCount, allowed: usize, quota: usize) -> bool {
    cores <= allowed && (quota >= allowed || matches!(asked, CoreCount::Exactly(_)))
}

/// Takes a number that no other server of this machine has. It is free again when the process ends.
fn claim(number: usize) -> Option<(usize, UnixDatagram)> {
    let name = SocketAddr::from_abstract_name(format!("ringbolt-server-{number}")).ok()?;
    let socket = UnixDatagram::bind_addr(&name).ok()?;
    socket.shutdown(std::net::Shutdown::Read).ok()?;
    Some((number, socket))
}

/// The processor that a core begins on.
#[derive(Clone, Copy, Debug)]
pub(in crate::runtime) struct Pin {
    pub(in crate::runtime) processor: usize,
    may_move: bool,
}

/// Moves the core of its thread away from a busy processor.
pub(in crate::runtime) struct Mover {
    processor: usize,
    schedstat: File,
    /// At the last look: the time, and the nanoseconds for which the thread had run and waited.
    last: (Tick, u64, u64),
    /// The times of all processors at that look, if the core had waited much before it.
    times: Option<Vec<ProcessorTime>>,
    prng: Prng,
}

/// Clock ticks of a processor since the machine has started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ProcessorTime {
    processor: usize,
    idle: u64,
    all: u64,
}

impl Mover {
    /// For the thread that calls. `None`: its core stays, or the kernel does not count its waits.
    pub(in crate::runtime) fn new(pin: Pin) -> Option<Mover> {
        let schedstat = pin.may_move.then(|| File::open("/proc/thread-self/schedstat"))?.ok()?;
        let (processor, prng) = (pin.processor, Prng::new(signals::random_seed()));
        Some(Mover { processor, schedstat, last: (Tick(0), 0, 0), times: None, prng })
    }

    /// Moves the core if that is due. True if it did.
    pub(in crate::runtime) fn look(&mut self, now: Tick) -> bool {
        if now < self.last.0.plus_ms(LOOK_MS) {
            return false;
        }
        let (ran, waited) = self.read().unwrap_or((self.last.1, self.last.2));
        let (since, had_run, had_waited) = std::mem::replace(&mut self.last, (now, ran, waited));
        let percent = |ns: u64| ns.saturating_mul(100) / now.since(since);
        let (ran, waited) = (ran.saturating_sub(had_run), waited.saturating_sub(had_waited));
        let delayed = waited.saturating_mul(100) / (ran + waited).max(1);
        let before = self.times.take();
        if percent(waited) < WAITED_MIN || delayed < DELAYED_MIN {
            return false;
        }
        let times = processor_times(&fs::read_to_string("/proc/stat").unwrap_or_default());
        let loads = before.map(|before| loads(&before, &times, &affinity::allowed()));
        let own = (self.processor, percent(ran), delayed);
        let Some(better) = loads.and_then(|loads| choose(own, &loads, &mut self.prng)) else {
            self.times = Some(times);
            return false;
        };
        self.processor = better;
        affinity::pin(better);
        true
    }

    fn read(&self) -> Option<(u64, u64)> {
        let mut text = [0; 96];
        let len = self.schedstat.read_at(&mut text, 0).ok()?;
        let mut numbers = str::from_utf8(&text[..len]).ok()?.split_whitespace().map(str::parse);
        Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
    }
}

/// The lines `cpu0`, `cpu1` and so on of `/proc/stat`.
fn processor_times(stat: &str) -> Vec<ProcessorTime> {
    let line = |line: &str| {
        let (processor, ticks) = line.strip_prefix("cpu")?.split_once(' ')?;
        let ticks = ticks.split_whitespace().take(8).map(|number| number.parse().ok());
        let ticks = ticks.collect::<Option<Vec<u64>>>()?;
        let (idle, all) = (ticks.get(3..5)?.iter().sum(), ticks.iter().sum());
        Some(ProcessorTime { processor: processor.parse().ok()?, idle, all })
    };
    stat.lines().filter_map(line).collect()
}

/// How busy each allowed processor was between two looks.
fn loads(before: &[ProcessorTime], now: &[ProcessorTime], allowed: &[usize]) -> Vec<(usize, u64)> {
    let pairs = before.iter().zip(now).filter(|(one, other)| one.processor == other.processor);
    let load = |(before, now): (&ProcessorTime, &ProcessorTime)| {
        let idle = now.idle.saturating_sub(before.idle) * 100;
        let idle = idle.checked_div(now.all.saturating_sub(before.all))?;
        allowed.contains(&now.processor).then_some((now.processor, 100 - idle.min(100)))
    };
    pairs.filter_map(load).collect()
}

/// The processor for a core that has run and was delayed by so much, if it is another one. Cores
/// that wait for each other decide at the same time, so each moves only by chance.
fn choose(
    (own, ran, delayed): (usize, u64, u64),
    loads: &[(usize, u64)],
    prng: &mut Prng,
) -> Option<usize> {
    let here = loads.iter().find(|(processor, _)| *processor == own)?.1.saturating_sub(ran);
    let others = loads.iter().filter(|(processor, _)| *processor != own);
    // Among processors that are about equally idle, any one.
    let drawn = others.map(|(processor, load)| (load + prng.below(5), *processor));
    let (there, processor) = drawn.min()?;
    let chance = match () {
        () if there + IDLER_BY <= here => 50,
        () if delayed >= CROWDED_MIN => 10,
        () => 0,
    };
    prng.percent(chance).then_some(processor)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moves(own: (usize, u64, u64), loads: &[(usize, u64)]) -> Vec<usize> {
        let mut prng = Prng::new(1);
        (0..100).filter_map(|_| choose(own, loads, &mut prng)).collect()
    }

    #[test]
    fn a_core_moves_to_the_idlest_processor_if_that_helps() {
        let away = moves((0, 5, 90), &[(0, 100), (1, 60), (2, 10)]);
        assert!((30..70).contains(&away.len()) && away.iter().all(|to| *to == 2), "{away:?}");
        assert!(moves((0, 70, 30), &[(0, 100), (1, 40)]).is_empty(), "the load here is its own");
        assert!((3..20).contains(&moves((0, 33, 66), &[(0, 100), (1, 100)]).len()));
        assert!(moves((0, 5, 90), &[(0, 100)]).is_empty());
    }

    #[test]
    fn loads_come_from_two_looks_at_the_allowed_processors() {
        let before =
            processor_times("cpu  9 9 9 9 9\ncpu0 10 0 0 10 0 0 0 0 7 7\ncpu1 0 0 0 5 5\n");
        let now =
            processor_times("cpu  9 9 9 9 9\ncpu0 30 0 5 10 0 0 0 0 9 9\ncpu1 5 0 0 15 10\nintr 1");
        assert_eq!(loads(&before, &now, &[0, 1]), [(0, 100), (1, 25)]);
        assert_eq!(loads(&before, &now, &[1]), [(1, 25)]);
        assert_eq!(loads(&now, &now, &[0, 1]), []);
    }

    #[test]
    fn a_capped_member_is_pinned_but_one_under_a_quota_is_not() {
        for (cores, asked, allowed, quota, expected) in [
            (2, CoreCount::Auto, 2, 2, true),
            (16, CoreCount::Auto, 192, 192, true),
            (16, CoreCount::Auto, 192, 32, false),
            (4, CoreCount::All, 192, 4, false),
            (4, CoreCount::Exactly(4), 192, 4, true),
            (4, CoreCount::Exactly(4), 2, 2, false),
        ] {
            let found = should_pin(cores, asked, allowed, quota);
            assert_eq!(found, expected, "{asked:?} on {quota} of {allowed}");
        }
    }

    #[test]
    fn a_number_is_claimed_once() {
        let number = SERVERS_MAX + std::process::id() as usize;
        let first = claim(number).expect("a free number");
        assert!(claim(number).is_none());
        drop(first);
    }
}
