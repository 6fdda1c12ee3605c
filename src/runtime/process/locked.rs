//! Locked memory: what a member's rings take of it, and what the kernel grants.
//!
//! The kernel counts memory that is registered with a ring against RLIMIT_MEMLOCK. It counts the
//! rings themselves, too, up to version 5.11 and again from 6.14 on. It adds up all processes of a
//! user, and counts nothing for a process that has CAP_IPC_LOCK in the first user namespace. So the
//! limit does not say how much is left: the kernel is asked for as much as the member will need.

use std::io;
use std::thread;
use std::time::Duration;

use io_uring::IoUring;

use crate::runtime::process::memory::page_bytes;
use crate::runtime::process::rlimits;
use crate::runtime::storage::direct::Aligned;

/// Entries of a core's ring. It takes more operations than that: full, it is handed over.
pub(super) const RING_DEPTH: usize = 1024;
/// Entries of each of an executor's own rings, which have next to nothing to do.
pub(in crate::runtime) const EXECUTOR_RING_DEPTH: usize = 16;

/// Memory that an executor registers with each of its rings. It serves files that the executor
/// itself reads and writes, of which there are none. Executors take no less.
pub(in crate::runtime) const IO_MEMORY_BYTES: usize = 64 << 10;
const RINGS_PER_EXECUTOR: u64 = 3;
/// Entries of a core's ring, where there is little memory for them.
const RING_DEPTHS: [usize; 3] = [RING_DEPTH, 512, 256];
/// An executor does not start under a lower limit, even where the limit does not count.
const LIMIT_BYTES_MIN: u64 = 512 << 10;
/// How exactly the kernel is asked what is left.
const STEP_BYTES: u64 = 64 << 10;
/// The kernel registers no more at a time.
const REGISTERED_BYTES_MAX: u64 = 1 << 30;
/// The kernel takes back the rings of a process some time after its end: it is asked so many times.
const TRIES: u32 = 50;
const PAUSE: Duration = Duration::from_millis(20);

/// What to do about a ring that is refused for want of memory.
pub(in crate::runtime) const REMEDY: &str = "raise the limit with ulimit -l, LimitMEMLOCK= in the \
    systemd unit or --ulimit memlock= of the container, or grant the capability IPC_LOCK, which \
    does not count in rootless containers";

/// How many cores a member is to run on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cores {
    /// So many, or fewer if there is no memory for their rings.
    UpTo(u16),
    /// So many.
    Exactly(u16),
}

/// The rings that fit the locked memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Rings {
    /// Cores.
    pub(super) cores: u16,
    /// Entries of the ring of each.
    pub(super) ring_depth: usize,
}

impl Cores {
    pub(super) fn most(self) -> u16 {
        let (Cores::UpTo(cores) | Cores::Exactly(cores)) = self;
        cores.max(1)
    }
}

impl Rings {
    /// What a member runs on if there is memory enough.
    fn full(cores: u16) -> Rings {
        Rings { cores, ring_depth: RING_DEPTH }
    }

    /// Memory that all rings take, on a machine with pages of `page` bytes.
    fn bytes(self, page: u64) -> u64 {
        let registered = (IO_MEMORY_BYTES as u64).next_multiple_of(page);
        let executor = ring_bytes(EXECUTOR_RING_DEPTH as u64, page) + registered;
        let core = RINGS_PER_EXECUTOR * executor + ring_bytes(self.ring_depth as u64, page);
        u64::from(self.cores) * core
    }
}

/// Memory of one ring: 64 bytes for each operation, an index of 4, 16 for each result, of which
/// there may be twice as many, and a head. Older kernels take powers of two.
fn ring_bytes(entries: u64, page: u64) -> u64 {
    let pages = |bytes: u64| bytes.next_power_of_two().max(page);
    pages(64 * entries) + pages((4 + 2 * 16) * entries + 512)
}

/// Finds out on how many cores, and with which rings, there is memory to run.
///
/// # Errors
/// One sentence that says how much is missing and what to do.
pub(super) fn grant(cores: Cores) -> Result<Rings, String> {
    let full = Rings::full(cores.most());
    let Some(limit) = rlimits::raise_locked_memory(LIMIT_BYTES_MIN) else { return Ok(full) };
    if limit < LIMIT_BYTES_MIN {
        return Err(refusal(cores, limit));
    }
    let left = left(full.bytes(page_bytes()), limit)
        .map_err(|error| format!("io_uring registers no memory: {error}"))?;
    fitting(cores, left, page_bytes()).ok_or_else(|| refusal(cores, left))
}

/// Bytes that this process may still lock, `needed` at most.
fn left(needed: u64, limit: u64) -> io::Result<u64> {
    // More than the limit is granted only where the limit does not count.
    let asked = needed.min(limit.saturating_add(STEP_BYTES)).min(REGISTERED_BYTES_MAX);
    // What it is if no other process holds any; the ring that asks takes a little itself.
    let alone = asked.min((limit / STEP_BYTES).saturating_sub(1) * STEP_BYTES);
    let mut left = lockable(asked)?;
    for _ in 1..TRIES {
        if left >= alone {
            break;
        }
        thread::sleep(PAUSE);
        left = lockable(asked)?;
    }
    Ok(if left == asked { needed } else { left })
}

/// Bytes that the kernel registers now, `asked` at most.
fn lockable(asked: u64) -> io::Result<u64> {
    let ring = match IoUring::new(1) {
        Err(error) if error.raw_os_error() == Some(libc::ENOMEM) => return Ok(0),
        ring => ring?,
    };
    let mut memory = Aligned::new(usize::try_from(asked).map_err(io::Error::other)?);
    let mut is_granted = |bytes: u64| {
        let memory = &mut memory.rest(0)[..usize::try_from(bytes).map_err(io::Error::other)?];
        let buffer = libc::iovec { iov_base: memory.as_mut_ptr().cast(), iov_len: memory.len() };
        // SAFETY: the memory outlives the ring's hold on it, and no operation uses it.
        #[expect(unsafe_code, reason = "the kernel keeps the address for later operations")]
        let registered = unsafe { ring.submitter().register_buffers(&[buffer]) };
        match registered {
            Ok(()) => ring.submitter().unregister_buffers().map(|()| true),
            Err(error) if error.raw_os_error() == Some(libc::ENOMEM) => Ok(false),
            Err(error) => Err(error),
        }
    };
    if is_granted(asked)? {
        return Ok(asked);
    }
    let (mut granted, mut refused) = (0, asked.div_ceil(STEP_BYTES));
    while granted + 1 < refused {
        let middle = granted.midpoint(refused);
        if is_granted(middle * STEP_BYTES)? { granted = middle } else { refused = middle }
    }
    Ok(granted * STEP_BYTES)
}

/// As many cores as may be, with the longest rings that leave none of them out.
fn fitting(cores: Cores, left: u64, page: u64) -> Option<Rings> {
    let fits = |grant: &Rings| grant.bytes(page) <= left;
    let all = RING_DEPTHS.map(|ring_depth| Rings { cores: cores.most(), ring_depth });
    let fewer = match cores {
        Cores::UpTo(cores) => 1..cores,
        Cores::Exactly(_) => 0..0,
    };
    let [.., ring_depth] = RING_DEPTHS;
    let fewer = fewer.rev().map(|cores| Rings { cores, ring_depth });
    all.into_iter().chain(fewer).find(fits)
}

fn refusal(cores: Cores, left: u64) -> String {
    let (cores, named, fewer) = match cores {
        Cores::UpTo(_) | Cores::Exactly(..=1) => (1, "one core".to_owned(), ""),
        Cores::Exactly(cores) => (cores, format!("{cores} cores"), ", or run on fewer --cores"),
    };
    let [.., ring_depth] = RING_DEPTHS;
    let needed = Rings { cores, ring_depth }.bytes(page_bytes());
    format!(
        "io_uring needs {needed} bytes of locked memory for {named}, and {left} are left of what \
         all processes of this user may lock together: {REMEDY}{fewer}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn rings_take_what_kernels_charge() {
        // Measured on 6.18: 105 KiB, 28 KiB, 16 KiB. Up to 5.11 it is the next powers of two.
        assert_eq!([1024, 256, 128].map(|depth| ring_bytes(depth, 4096) >> 10), [128, 32, 16]);
        assert_eq!(ring_bytes(4, 65_536), 131_072);
    }

    #[test]
    fn cores_and_rings_fit_what_is_left() {
        use Cores::{Exactly, UpTo};
        let cases = [
            (UpTo(2), 8 * MIB, Some((2, 1024))),
            (UpTo(23), 8 * MIB, Some((23, 1024))),
            (UpTo(24), 8 * MIB, Some((24, 512))),
            (Exactly(32), 8 * MIB, Some((32, 256))),
            (UpTo(64), 8 * MIB, Some((33, 256))),
            (Exactly(64), 8 * MIB, None),
            (Exactly(64), 64 * MIB, Some((64, 1024))),
            (UpTo(64), MIB, Some((4, 256))),
            (UpTo(1), MIB / 8, None),
        ];
        for (cores, left, expect) in cases {
            let grant = fitting(cores, left, 4096).map(|grant| (grant.cores, grant.ring_depth));
            assert_eq!(grant, expect, "{cores:?} {left}");
        }
        assert_eq!(fitting(UpTo(64), 8 * MIB, 65_536).map(|grant| grant.cores), Some(11));
    }

    #[test]
    fn a_refusal_names_the_remedy_for_what_was_asked() {
        let exact = refusal(Cores::Exactly(64), 8 * MIB);
        assert!(exact.contains("for 64 cores, and 8388608 are left") && exact.contains("--cores"));
        let any = refusal(Cores::UpTo(64), 65_536);
        assert!(any.contains("for one core") && !any.contains("--cores"), "{any}");
    }

    #[test]
    fn the_kernel_says_what_it_grants() {
        assert!(lockable(STEP_BYTES).expect("a ring") <= STEP_BYTES);
        assert_eq!(grant(Cores::Exactly(1)).map(|grant| grant.cores), Ok(1));
    }
}
