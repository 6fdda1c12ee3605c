//! Small things that only Linux knows: signals, priorities, randomness.

use std::fs;
use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::unistd::{Pid, getppid};

use crate::runtime::core::bell::{Bell, Promise};

/// How the process is to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessEnd {
    /// With this code.
    Code(i32),
    /// By the signal that it was told to stop with.
    Signal(i32),
    /// In another life of the same process: the same program with the same arguments.
    Again,
}

/// This variable is set in a process that has started itself again.
pub(in crate::runtime) const RESTARTED: &str = "RINGBOLT_RESTARTED_IN_PLACE";

impl ProcessEnd {
    /// Of two ends the one that tells more: a fault, then a signal.
    #[must_use]
    pub fn worse(self, other: ProcessEnd) -> ProcessEnd {
        match (self, other) {
            (ProcessEnd::Code(0), other) => other,
            (ProcessEnd::Signal(_), ProcessEnd::Code(code)) if code != 0 => other,
            (first, _) => first,
        }
    }

    /// Ends the process. As the first process of a container a signal's default does nothing,
    /// so that one exits with 0.
    pub fn exit(self) -> ! {
        match self {
            ProcessEnd::Code(code) => std::process::exit(code),
            ProcessEnd::Again => {
                let mut args = std::env::args_os();
                let mut program = Command::new("/proc/self/exe");
                program.arg0(args.next().unwrap_or_default()).args(args).env(RESTARTED, "1");
                restore_for(&mut program);
                let why = program.exec();
                crate::log!(Fatal, "cannot start again in place", "error" => why.to_string());
                std::process::exit(1)
            }
            ProcessEnd::Signal(signal) => {
                if std::process::id() != 1 {
                    // SAFETY: the calls take numbers and a set that lives through them; the
                    // process does nothing else any more.
                    #[expect(unsafe_code, reason = "std cannot raise a signal")]
                    unsafe {
                        libc::signal(signal, libc::SIG_DFL);
                        let mut set = std::mem::zeroed();
                        libc::sigemptyset(&raw mut set);
                        libc::sigaddset(&raw mut set, signal);
                        libc::pthread_sigmask(
                            libc::SIG_UNBLOCK,
                            &raw const set,
                            std::ptr::null_mut(),
                        );
                        libc::raise(signal);
                    }
                }
                std::process::exit(0)
            }
        }
    }
}

/// After a restart in place the kernel calls the process "exe". Tools go by its name.
pub(crate) fn restore_name() {
    let called = std::env::args_os().next().unwrap_or_default();
    if let Some(name) = std::path::Path::new(&called).file_name() {
        let _ = fs::write("/proc/self/comm", name.as_encoded_bytes());
    }
}

const STOP_SIGNALS: [i32; 2] = [libc::SIGTERM, libc::SIGINT];

/// Signals that end a process unless it handles them, and that a program in Go passes over: log
/// rotations, power monitors and profilers send them. With SIGXFSZ ignored, a write beyond the
/// limit of a file's length fails, as on a full disk.
const IGNORED_SIGNALS: [i32; 9] = [
    libc::SIGUSR1,
    libc::SIGUSR2,
    libc::SIGALRM,
    libc::SIGXCPU,
    libc::SIGXFSZ,
    libc::SIGVTALRM,
    libc::SIGPROF,
    libc::SIGIO,
    libc::SIGPWR,
];
/// Signals for real time that Go passes over. C libraries use those before them.
const IGNORED_REAL_TIME_SIGNALS: RangeInclusive<i32> = 35..=64;

/// Exit code of a program in Go that a signal ends and that cannot end by the signal itself.
const EXIT_SIGNALED: i32 = 2;

/// Treats signals as a server in Go does, until `block` is called. Before any other thread is
/// started.
pub fn adopt_rules_of_go() {
    let leave = leave as extern "C" fn(i32) as libc::sighandler_t;
    // SAFETY: the calls take numbers, and a handler that does only what a handler may.
    #[expect(unsafe_code, reason = "std handles no signals")]
    unsafe {
        for signal in IGNORED_SIGNALS.into_iter().chain(IGNORED_REAL_TIME_SIGNALS) {
            libc::signal(signal, libc::SIG_IGN);
        }
        libc::signal(libc::SIGQUIT, leave);
        // The kernel passes over what would end the first process of a container by default.
        if std::process::id() == 1 {
            for signal in [libc::SIGHUP, libc::SIGINT, libc::SIGTERM] {
                libc::signal(signal, leave);
            }
        }
    }
}

/// Ends the process at once, whatever its threads are doing.
extern "C" fn leave(signal: i32) {
    let line: &[u8] = match signal {
        libc::SIGQUIT => b"SIGQUIT: quit\n",
        libc::SIGHUP => b"SIGHUP: terminal line hangup\n",
        _ => b"",
    };
    // SAFETY: both calls are allowed in a handler; the line is a constant.
    #[expect(unsafe_code, reason = "std may not be used in a handler")]
    unsafe {
        libc::write(libc::STDERR_FILENO, line.as_ptr().cast(), line.len());
        libc::_exit(EXIT_SIGNALED);
    }
}

/// Keeps signals that tell the process to stop for `next`; before any other thread is started.
pub(crate) fn block() -> io::Result<()> {
    glommio::signal::block(&STOP_SIGNALS).map_err(|error| io::Error::other(error.to_string()))
}

/// The signal that `uninterrupted` holds back, or 0.
static DEFERRED: AtomicI32 = AtomicI32::new(0);

/// Does work that a signal to stop must not interrupt. Such a signal takes effect afterwards. A
/// mask would not do, since any thread may take the signal.
#[expect(unsafe_code, reason = "std handles no signals")]
pub(crate) fn uninterrupted<T>(work: impl FnOnce() -> T) -> T {
    extern "C" fn defer(signal: i32) {
        DEFERRED.store(signal, Ordering::Relaxed);
    }
    let defer = defer as extern "C" fn(i32) as libc::sighandler_t;
    // SAFETY: the handler only stores a number.
    let handlers = STOP_SIGNALS.map(|signal| (signal, unsafe { libc::signal(signal, defer) }));
    let outcome = work();
    for (signal, handler) in handlers {
        // SAFETY: the signal had this handler before.
        unsafe { libc::signal(signal, handler) };
    }
    if let Ok(signal) = Signal::try_from(DEFERRED.swap(0, Ordering::Relaxed)) {
        // A process may always signal itself.
        let _ = nix::sys::signal::kill(Pid::this(), signal);
    }
    outcome
}

/// The next stop signal, for a task of the core with this bell.
pub(in crate::runtime) async fn next(bell: Arc<Bell>) -> i32 {
    let signal = Promise::new(&bell);
    let heard = Arc::clone(&signal);
    match on_signal(move |signal| heard.give(signal)) {
        Ok(()) => signal.given().await,
        Err(_) => std::future::pending().await,
    }
}

/// Has `told` called at the first stop signal, which then does not end the process. Before any
/// other thread is started.
///
/// # Errors
/// What the system says.
pub fn on_stop(told: impl FnOnce() + Send + 'static) -> io::Result<()> {
    block()?;
    on_signal(|_| told())
}

/// Has `told` called with the first signal by which a person or a terminal ends a tool. That signal
/// then does not end the process. Before any other thread is started.
pub(crate) fn on_end(told: impl FnOnce(i32) + Send + 'static) -> io::Result<()> {
    use Signal::{SIGALRM, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
    let set = SigSet::from_iter([SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGALRM]);
    on_first_of(set, told)
}

/// Has `told` called at the first Ctrl-C, hangup or request to stop, which then does not end the
/// process. What `nohup` or a shell has the process ignore stays ignored. Before any other thread
/// is started.
pub(crate) fn on_interrupt(told: impl FnOnce(i32) + Send + 'static) -> io::Result<()> {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    let signals = [Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM].into_iter();
    on_first_of(signals.filter(|signal| ignored >> (*signal as i32 - 1) & 1 == 0).collect(), told)
}

fn on_first_of(set: SigSet, told: impl FnOnce(i32) + Send + 'static) -> io::Result<()> {
    set.thread_block()?;
    let wait = move || set.wait().map(|signal| told(signal as i32));
    std::thread::Builder::new().name("signals".to_owned()).spawn(wait).map(drop)
}

/// Calls `told` with the next stop signal, on a thread of its own.
fn on_signal(told: impl FnOnce(i32) + Send + 'static) -> io::Result<()> {
    let thread = std::thread::Builder::new().name("signals".to_owned());
    let wait = move || {
        let mut signal = 0;
        // SAFETY: the set and the number are this thread's own and live through the calls.
        #[expect(unsafe_code, reason = "std waits for no signals")]
        unsafe {
            let mut set = std::mem::zeroed();
            libc::sigemptyset(&raw mut set);
            for signal in STOP_SIGNALS {
                libc::sigaddset(&raw mut set, signal);
            }
            libc::sigwait(&raw const set, &raw mut signal);
        }
        told(signal);
    };
    thread.spawn(wait).map(drop)
}

/// Has a program start without what `block` changed, which it would inherit.
pub(crate) fn restore_for(program: &mut Command) {
    let restore = || {
        // SAFETY: the set lives through the calls, each of which is async-signal-safe.
        #[expect(unsafe_code, reason = "std leaves a blocked signal blocked")]
        unsafe {
            let mut set = std::mem::zeroed();
            libc::sigemptyset(&raw mut set);
            libc::pthread_sigmask(libc::SIG_SETMASK, &raw const set, std::ptr::null_mut());
        }
        Ok(())
    };
    // SAFETY: the closure neither allocates nor locks.
    #[expect(unsafe_code, reason = "it runs between fork and exec")]
    unsafe {
        program.pre_exec(restore);
    }
}

/// Has the kernel kill a program when the thread ends that starts it.
pub(crate) fn tie_to_this_thread(program: &mut Command) {
    let parent = Pid::this();
    let tie = move || {
        nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
        // The parent may have ended before that.
        if getppid() == parent { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
    };
    // SAFETY: the closure neither allocates nor locks.
    #[expect(unsafe_code, reason = "it runs between fork and exec")]
    unsafe {
        program.pre_exec(tie);
    }
}

/// The signals that tell the process to stop, for one that has no other thread.
pub(crate) struct StopSignals(SignalFd);

impl StopSignals {
    /// From now on they wait until they are taken.
    pub(crate) fn open() -> io::Result<StopSignals> {
        block()?;
        let set: SigSet =
            STOP_SIGNALS.into_iter().filter_map(|it| Signal::try_from(it).ok()).collect();
        Ok(StopSignals(SignalFd::with_flags(&set, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)?))
    }

    pub(crate) fn take(&self) -> Option<i32> {
        self.0.read_signal().ok()?.map(|it| it.ssi_signo.cast_signed())
    }
}

/// Whether a signal tells a process to stop.
pub(crate) fn is_stop(signal: i32) -> bool {
    STOP_SIGNALS.contains(&signal)
}

/// Sends a signal to a child that was not waited for.
pub(crate) fn send(child: &Child, signal: i32) {
    let pid = Pid::from_raw(child.id().cast_signed());
    // A child that has ended needs none.
    let _ = Signal::try_from(signal).and_then(|signal| nix::sys::signal::kill(pid, signal));
}

/// What people call a signal.
pub(crate) fn name(signal: i32) -> &'static str {
    match signal {
        libc::SIGHUP => "hangup",
        libc::SIGINT => "interrupt",
        libc::SIGQUIT => "quit",
        libc::SIGABRT => "aborted",
        libc::SIGKILL => "killed",
        libc::SIGSEGV => "segmentation fault",
        libc::SIGPIPE => "broken pipe",
        libc::SIGTERM => "terminated",
        _ => "signal",
    }
}

/// The calling thread comes after those that serve, from now on.
///
/// No thread may have a lower priority than this. The last thread of a killed process frees its
/// memory, and only then its ports and its lock. Beside a dozen busy threads that takes 4 s at
/// nice 10, and more than ten with `SCHED_IDLE`.
pub(in crate::runtime) fn lower_priority() {
    /// Half of the usual share.
    const NICE: i32 = 3;
    // SAFETY: no memory is handed over; 0 names the calling thread.
    #[expect(unsafe_code, reason = "std knows no priorities")]
    // Refused or not, the work is the same.
    let _ = unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, NICE) };
}

/// The calling thread gets its share of a busy processor in short pieces, and so sooner after it
/// has woken. Its share stays the same. Kernels before 6.12 ignore this.
pub(in crate::runtime) fn ask_for_short_slices() {
    const SLICE_NS: u64 = 250_000;
    let size = size_of::<libc::sched_attr>();
    // SAFETY: all zeros are a value of this struct of numbers. The first call fills so many bytes
    // of it, the second reads them, and neither keeps anything. 0 names the calling thread.
    #[expect(unsafe_code, reason = "std knows no priorities")]
    unsafe {
        let mut own: libc::sched_attr = std::mem::zeroed();
        let is_known = libc::syscall(libc::SYS_sched_getattr, 0, &raw mut own, size, 0) == 0;
        // Another policy is the operator's choice.
        if is_known && own.sched_policy == libc::SCHED_OTHER.cast_unsigned() {
            own.sched_runtime = SLICE_NS;
            // Refused or not, the work is the same.
            libc::syscall(libc::SYS_sched_setattr, 0, &raw const own, 0);
        }
    }
}

/// From now on the calling thread has a low priority, and preempts no other one when it wakes.
pub(in crate::runtime) fn run_in_background() {
    lower_priority();
    let param = libc::sched_param { sched_priority: 0 };
    // SAFETY: the call reads the struct and keeps nothing; 0 names the calling thread.
    #[expect(unsafe_code, reason = "std knows no priorities")]
    // Refused or not, the work is the same.
    let _ = unsafe { libc::sched_setscheduler(0, libc::SCHED_BATCH, &raw const param) };
}

/// A seed for what is chosen at random.
#[must_use]
pub fn random_seed() -> u64 {
    let mut bytes = [0; 8];
    let read = fs::File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut bytes));
    match read {
        Ok(()) => u64::from_le_bytes(bytes),
        Err(_) => u64::from(std::process::id()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_tells_more_than_a_signal() {
        assert_eq!(ProcessEnd::Code(0).worse(ProcessEnd::Signal(15)), ProcessEnd::Signal(15));
        assert_eq!(ProcessEnd::Signal(15).worse(ProcessEnd::Code(74)), ProcessEnd::Code(74));
        assert_eq!(ProcessEnd::Signal(15).worse(ProcessEnd::Code(0)), ProcessEnd::Signal(15));
    }
}
