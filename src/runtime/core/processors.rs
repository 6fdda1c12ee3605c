//! The processors that a member's cores are pinned to.
//!
//! Each server of a machine begins at other processors than the one before it. A core that waits
//! much for its processor moves to an idler one. Processors that the operator has named are final.

use std::fs::{self, File};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::FileExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use crate::base::prng::Prng;
use crate::base::{CoreId, Tick};
use crate::config::CoreCount;
use crate::runtime::core::cpu_layout::CpuLayout;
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

/// The processors that a member's cores are on now. All cores share it.
#[derive(Debug, Default)]
struct Pinning {
    layout: CpuLayout,
    /// By core; empty if the kernel places them.
    by_core: Vec<AtomicUsize>,
}

impl Pinning {
    fn new(layout: CpuLayout, processors: &[usize]) -> Arc<Pinning> {
        let by_core = processors.iter().copied().map(AtomicUsize::new).collect();
        Arc::new(Pinning { layout, by_core })
    }

    fn current(&self) -> Vec<usize> {
        self.by_core.iter().map(|processor| processor.load(Relaxed)).collect()
    }
}

/// Where a member's cores begin.
pub(in crate::runtime) struct Processors {
    pinning: Arc<Pinning>,
    may_move: bool,
    /// Its name tells later servers that this one is there.
    _claim: Option<UnixDatagram>,
}

impl Processors {
    /// Places the cores that were granted for `asked`.
    pub(in crate::runtime) fn new(cores: u16, asked: CoreCount) -> Processors {
        let (allowed, cores) = (affinity::allowed(), usize::from(cores));
        if !should_pin(cores, asked, allowed.len(), machine::size().processors.into()) {
            return Processors { pinning: Arc::default(), may_move: false, _claim: None };
        }
        let (earlier, claim) = (0..SERVERS_MAX).find_map(claim).unzip();
        let layout = CpuLayout::new(allowed.iter().copied().map(machine::processor));
        let pinned = layout.assign(cores, earlier.unwrap_or(0));
        Processors {
            pinning: Pinning::new(layout, &pinned),
            may_move: allowed.len() > 1,
            _claim: claim,
        }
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
        let layout = CpuLayout::new(pinned.iter().copied().map(machine::processor));
        Ok(Processors { pinning: Pinning::new(layout, pinned), may_move: false, _claim: None })
    }

    /// The cores that share a physical core with the orderer.
    pub(in crate::runtime) fn beside_orderer(&self) -> Vec<CoreId> {
        let current = self.pinning.current();
        let is_beside = |processor| self.pinning.layout.are_siblings(current[0], processor);
        (0..)
            .zip(&current)
            .filter(|(_, it)| is_beside(**it))
            .map(|(core, _)| CoreId(core))
            .collect()
    }

    /// The place of one core.
    pub(in crate::runtime) fn of(&self, core: CoreId) -> Option<Pin> {
        let core = usize::from(core.0);
        let pin = Pin { core, pinning: Arc::clone(&self.pinning), may_move: self.may_move };
        (core < self.pinning.by_core.len()).then_some(pin)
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

/// One core's place among the processors.
#[derive(Clone, Debug)]
pub(in crate::runtime) struct Pin {
    core: usize,
    pinning: Arc<Pinning>,
    may_move: bool,
}

impl Pin {
    pub(in crate::runtime) fn processor(&self) -> usize {
        self.pinning.by_core[self.core].load(Relaxed)
    }
}

/// How a core has fared on its processor since the last look, in percent.
#[derive(Clone, Copy, Debug)]
struct CoreUsage {
    /// Of the whole time.
    ran: u64,
    /// Of the time in which it wanted to run.
    delayed: u64,
}

/// Moves the core of its thread away from a busy processor.
pub(in crate::runtime) struct Mover {
    pin: Pin,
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
        let prng = Prng::new(signals::random_seed());
        Some(Mover { pin, schedstat, last: (Tick(0), 0, 0), times: None, prng })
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
        let usage = CoreUsage { ran: percent(ran), delayed };
        let Some(better) = loads.and_then(|loads| choose(&self.pin, usage, &loads, &mut self.prng))
        else {
            self.times = Some(times);
            return false;
        };
        self.pin.pinning.by_core[self.pin.core].store(better, Relaxed);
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
fn choose(pin: &Pin, usage: CoreUsage, loads: &[(usize, u64)], prng: &mut Prng) -> Option<usize> {
    let (own, current) = (pin.processor(), pin.pinning.current());
    let here = loads.iter().find(|(processor, _)| *processor == own)?.1.saturating_sub(usage.ran);
    let others = loads.iter().filter(|(processor, _)| *processor != own);
    let ranked = others.map(|&(processor, load)| {
        // Among processors that are about equally idle, any one.
        let load = load + prng.below(5);
        let drawbacks = pin.pinning.layout.drawbacks(&current, pin.core, processor);
        (load + IDLER_BY > here, drawbacks, load, processor)
    });
    let (is_as_busy, _, _, processor) = ranked.min()?;
    let chance = match is_as_busy {
        false => 50,
        true if usage.delayed >= CROWDED_MIN => 10,
        true => 0,
    };
    prng.percent(chance).then_some(processor)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::core::cpu_layout::tests::two_nodes;

    /// The moves in 100 tries of the last of the cores that are on `current`.
    fn moves(current: &[usize], ran: u64, delayed: u64, loads: &[(usize, u64)]) -> Vec<usize> {
        let pinning = Pinning::new(two_nodes(0..16), current);
        let pin = Pin { core: current.len() - 1, pinning, may_move: true };
        let mut prng = Prng::new(1);
        (0..100)
            .filter_map(|_| choose(&pin, CoreUsage { ran, delayed }, loads, &mut prng))
            .collect()
    }

    #[test]
    fn a_core_avoids_its_members_other_cores_and_other_nodes_while_it_can() {
        // Its own processor, then: a free one, core 1's sibling, one of the other node, the
        // orderer's sibling, and core 1's. Each is idler than the one before.
        let mut loads = [(2, 100), (3, 40), (9, 30), (4, 20), (8, 10), (1, 0)];
        for best in 1..loads.len() {
            let mut targets = moves(&[0, 1, 2], 5, 90, &loads);
            targets.dedup();
            assert_eq!(targets, [loads[best].0]);
            loads[best].1 = 100;
        }
    }

    #[test]
    fn a_core_moves_to_the_idlest_processor_if_that_helps() {
        let away = moves(&[0], 5, 90, &[(0, 100), (1, 60), (2, 10)]);
        assert!((30..70).contains(&away.len()) && away.iter().all(|to| *to == 2), "{away:?}");
        assert!(moves(&[0], 70, 30, &[(0, 100), (1, 40)]).is_empty(), "the load here is its own");
        assert!((3..20).contains(&moves(&[0], 33, 66, &[(0, 100), (1, 100)]).len()));
        assert!(moves(&[0], 5, 90, &[(0, 100)]).is_empty());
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
    fn the_core_on_the_orderers_sibling_is_known() {
        let pinning = Pinning::new(two_nodes(0..16), &[1, 0, 9, 8]);
        let processors = Processors { pinning, may_move: false, _claim: None };
        assert_eq!(processors.beside_orderer(), [CoreId(2)]);
    }

    #[test]
    fn a_number_is_claimed_once() {
        let number = SERVERS_MAX + std::process::id() as usize;
        let first = claim(number).expect("a free number");
        assert!(claim(number).is_none());
        drop(first);
    }
}
