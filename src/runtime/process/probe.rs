//! Chooses the backend, once and before anything is opened. If io_uring cannot be had, one sentence
//! says why, with the remedy.

use std::fs;

use io_uring::{IoUring, Probe, opcode};

use crate::config::IoChoice;
pub use crate::runtime::core::backend::IoBackend;
use crate::runtime::process::locked;
pub use crate::runtime::process::locked::Cores;

const OPERATIONS: [(&str, u8); 15] = [
    ("READV", opcode::Readv::CODE),
    ("WRITEV", opcode::Writev::CODE),
    ("FSYNC", opcode::Fsync::CODE),
    ("READ_FIXED", opcode::ReadFixed::CODE),
    ("WRITE_FIXED", opcode::WriteFixed::CODE),
    ("POLL_ADD", opcode::PollAdd::CODE),
    ("TIMEOUT", opcode::Timeout::CODE),
    ("LINK_TIMEOUT", opcode::LinkTimeout::CODE),
    ("ACCEPT", opcode::Accept::CODE),
    ("FALLOCATE", opcode::Fallocate::CODE),
    ("OPENAT", opcode::OpenAt::CODE),
    ("READ", opcode::Read::CODE),
    ("WRITE", opcode::Write::CODE),
    ("SEND", opcode::Send::CODE),
    ("RECV", opcode::Recv::CODE),
];

/// What a process runs on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// Cores.
    pub cores: u16,
    /// The backend of each.
    pub io: IoBackend,
    /// Why it is that backend, as one word for the metric.
    pub reason: &'static str,
    /// The same for people.
    pub why: String,
}

impl Grant {
    /// Whether a want of locked memory has cost some of so many cores, or a part of their rings.
    #[must_use]
    pub fn is_short_of(&self, cores: u16) -> bool {
        let is_short =
            matches!(self.io, IoBackend::Uring { ring_depth } if ring_depth < locked::RING_DEPTH);
        is_short || self.cores < cores
    }
}

/// Why io_uring cannot be had: one word, and a sentence with the remedy.
type Denial = (&'static str, String);

/// What the kernel has said to a ring.
#[derive(Debug)]
enum RingTrial {
    /// It lacks these operations.
    Lacks(Vec<&'static str>),
    /// The errno of its first use.
    Refused(i32),
    /// A seccomp filter ends the process that asks.
    Fatal,
}

/// What limits this process.
#[derive(Clone, Copy, Debug, Default)]
struct Confinement<'a> {
    /// The sysctl kernel.io_uring_disabled.
    disabled: &'a str,
    has_seccomp: bool,
}

/// Asks the kernel for rings and for the memory that `cores` need.
///
/// # Errors
/// Only with `IoChoice::Uring`: one sentence that says what is missing and what to do.
pub fn probe(choice: IoChoice, cores: Cores) -> Result<Grant, String> {
    let epoll = |reason, why| Grant { cores: cores.most(), io: IoBackend::Epoll, reason, why };
    let (reason, why, cores) = match choice {
        IoChoice::Epoll => return Ok(epoll("flag", "--io=epoll is set".to_owned())),
        IoChoice::Uring => ("flag", "--io=uring is set", cores),
        // All cores on epoll do more than a few on io_uring.
        IoChoice::Auto => ("default", "it is the default", Cores::Exactly(cores.most())),
    };
    let rings = try_uring().and_then(|()| locked::grant(cores).map_err(|why| ("memlock", why)));
    match rings {
        Ok(locked::Rings { cores, ring_depth }) => {
            Ok(Grant { cores, io: IoBackend::Uring { ring_depth }, reason, why: why.to_owned() })
        }
        Err((_, why)) if choice == IoChoice::Uring => Err(format!("{why}; or set --io=auto")),
        Err((reason, why)) => Ok(epoll(reason, why)),
    }
}

/// The backend of a tool that works on files.
#[must_use]
pub fn for_tool() -> IoBackend {
    probe(IoChoice::Auto, Cores::Exactly(1)).map_or(IoBackend::Epoll, |grant| grant.io)
}

fn try_uring() -> Result<(), Denial> {
    let disabled = fs::read_to_string("/proc/sys/kernel/io_uring_disabled").unwrap_or_default();
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let has_seccomp = status.lines().any(|line| line.split_whitespace().eq(["Seccomp:", "2"]));
    let trial = if has_seccomp && is_fatal() { RingTrial::Fatal } else { try_ring() };
    check_ring(&trial, Confinement { disabled: disabled.trim(), has_seccomp })
}

fn try_ring() -> RingTrial {
    let mut probe = Probe::new();
    let used = IoUring::new(4).and_then(|ring| ring.submit().map(|_| ring));
    match used.map(|ring| ring.submitter().register_probe(&mut probe)) {
        // A kernel that is too old to be asked has none of the operations.
        Ok(Err(why)) if why.raw_os_error() != Some(libc::EINVAL) => {
            RingTrial::Refused(why.raw_os_error().unwrap_or(0))
        }
        Ok(_) => {
            let lacking = OPERATIONS.iter().filter(|(_, code)| !probe.is_supported(*code));
            RingTrial::Lacks(lacking.map(|(name, _)| *name).collect())
        }
        Err(why) => RingTrial::Refused(why.raw_os_error().unwrap_or(0)),
    }
}

/// Whether a call of io_uring ends the process, as with `SystemCallFilter=` of systemd. A child
/// tries that out.
fn is_fatal() -> bool {
    let mut status = 0;
    // SAFETY: the child makes only system calls, with arguments that the kernel refuses.
    #[expect(unsafe_code, reason = "std cannot fork without exec")]
    unsafe {
        match libc::fork() {
            ..0 => return false,
            0 => {
                libc::prctl(libc::PR_SET_DUMPABLE, 0);
                libc::syscall(libc::SYS_io_uring_setup, 0, 0);
                libc::syscall(libc::SYS_io_uring_enter, -1, 0, 0, 0, 0, 0);
                libc::syscall(libc::SYS_io_uring_register, -1, 0, 0, 0);
                libc::_exit(0)
            }
            child => libc::waitpid(child, &raw mut status, 0),
        };
    }
    libc::WIFSIGNALED(status)
}

fn check_ring(trial: &RingTrial, limits: Confinement<'_>) -> Result<(), Denial> {
    const SECCOMP: &str = "io_uring is denied to this process by a seccomp filter: allow \
        io_uring_setup, io_uring_enter and io_uring_register in it, for a pod by \
        securityContext.seccompProfile of type Localhost";
    let (reason, text) = match (trial, limits.disabled) {
        (RingTrial::Lacks(missing), _) if missing.is_empty() => return Ok(()),
        (RingTrial::Lacks(missing), _) => {
            let missing = missing.join(", ");
            let why = format!("this kernel's io_uring lacks {missing}: run 5.10 or later");
            return Err(("kernel", why));
        }
        // All of it is taken: how much it is, is said with the remedy.
        (RingTrial::Refused(libc::ENOMEM), _) => return Ok(()),
        (RingTrial::Refused(libc::EPERM), "2") => (
            "sysctl",
            "io_uring is switched off on this machine: set the sysctl kernel.io_uring_disabled \
             to 0",
        ),
        (RingTrial::Refused(libc::EPERM), "1") => (
            "sysctl",
            "io_uring is reserved for privileged processes on this machine: set the sysctl \
             kernel.io_uring_disabled to 0, or put this process's group into kernel.io_uring_group",
        ),
        (RingTrial::Fatal, _) => ("seccomp", SECCOMP),
        (RingTrial::Refused(libc::EPERM | libc::ENOSYS), _) if limits.has_seccomp => {
            ("seccomp", SECCOMP)
        }
        (RingTrial::Refused(libc::ENOSYS), _) => {
            ("kernel", "this kernel has no io_uring: run 5.10 or later, built with CONFIG_IO_URING")
        }
        (RingTrial::Refused(libc::EACCES), _) => (
            "selinux",
            "io_uring is denied to this process by SELinux or another security module: allow the \
             class anon_inode for io_uring_t in its policy",
        ),
        (RingTrial::Refused(errno), _) => {
            let error = std::io::Error::from_raw_os_error(*errno);
            return Err(("error", format!("io_uring_setup failed: {error}")));
        }
    };
    Err((reason, text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_obstacle_has_its_remedy() {
        use RingTrial::{Fatal, Lacks, Refused};
        let cases = [
            (Refused(libc::ENOSYS), "", false, "kernel", "CONFIG_IO_URING"),
            (Refused(libc::ENOSYS), "", true, "seccomp", "io_uring_enter"),
            (Refused(libc::EPERM), "0", true, "seccomp", "Localhost"),
            (Fatal, "0", true, "seccomp", "Localhost"),
            (Refused(libc::EPERM), "1", false, "sysctl", "kernel.io_uring_group"),
            (Refused(libc::EPERM), "2", true, "sysctl", "kernel.io_uring_disabled to 0"),
            (Refused(libc::EACCES), "0", true, "selinux", "SELinux"),
            (Refused(libc::EMFILE), "0", false, "error", "Too many open files"),
            (Lacks(vec!["SEND", "RECV"]), "0", false, "kernel", "lacks SEND, RECV"),
        ];
        for (trial, disabled, has_seccomp, word, remedy) in cases {
            let denied = check_ring(&trial, Confinement { disabled, has_seccomp });
            let (reason, why) = denied.expect_err(remedy);
            assert!(reason == word && why.contains(remedy) && !why.contains('\n'), "{why}");
        }
        assert_eq!(check_ring(&Lacks(Vec::new()), Confinement::default()), Ok(()));
    }
}
