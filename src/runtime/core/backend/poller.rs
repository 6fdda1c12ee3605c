//! Waits for sockets with epoll. Each registration fires once, so a closed or moved socket needs
//! no cleanup.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use super::{IoEnd, SocketSide, SocketWait};

/// Events that one call takes. The next call takes the rest.
const EVENTS_MAX: usize = 256;
/// The events of reading and of writing.
const INTERESTS: [i32; 2] = [libc::EPOLLIN, libc::EPOLLOUT];
/// The data of the bell's registration. No socket has this number.
const BELL: u64 = u64::MAX;

pub(super) struct SocketPoller {
    epoll: OwnedFd,
    /// Places of the waits by socket and direction. Those of a closed socket stay until another
    /// socket gets its number.
    waits: HashMap<RawFd, [Option<usize>; 2]>,
    events: Vec<libc::epoll_event>,
}

impl SocketPoller {
    pub(super) fn new() -> io::Result<SocketPoller> {
        // SAFETY: the call takes a number; what it returns is checked before it is owned.
        #[expect(unsafe_code, reason = "std has no epoll")]
        let epoll = unsafe {
            match libc::epoll_create1(libc::EPOLL_CLOEXEC) {
                ..0 => return Err(io::Error::last_os_error()),
                fd => OwnedFd::from_raw_fd(fd),
            }
        };
        let events = vec![libc::epoll_event { events: 0, u64: 0 }; EVENTS_MAX];
        Ok(SocketPoller { epoll, waits: HashMap::new(), events })
    }

    /// It is readable while a wait is over.
    pub(super) fn fd(&self) -> RawFd {
        self.epoll.as_raw_fd()
    }

    /// Each write to this eventfd ends a sleep. So its count is never read.
    pub(super) fn add_bell(&self, event: RawFd) -> io::Result<()> {
        self.control(libc::EPOLL_CTL_ADD, event, libc::EPOLLIN | libc::EPOLLET, BELL)
    }

    pub(super) fn begin(&mut self, wait: SocketWait, ended: &mut Vec<IoEnd>) {
        let places = self.waits.entry(wait.socket).or_default();
        ended.extend(places[wait.side as usize].replace(wait.place).map(IoEnd::Wait));
        self.arm(wait.socket, ended);
    }

    /// Ends a wait at once. False if it is not one of these.
    pub(super) fn cancel(&mut self, wait: SocketWait, ended: &mut Vec<IoEnd>) -> bool {
        let places = self.waits.get_mut(&wait.socket);
        let place = places.and_then(|all| all[wait.side as usize].take_if(|at| *at == wait.place));
        ended.extend(place.map(IoEnd::Wait));
        place.is_some()
    }

    /// Takes the waits that are over, after so many milliseconds at most; -1: no limit.
    pub(super) fn poll(&mut self, timeout_ms: i32, ended: &mut Vec<IoEnd>) {
        let (epoll, events) = (self.fd(), self.events.as_mut_ptr());
        // SAFETY: the vector has room for so many events.
        #[expect(unsafe_code, reason = "std has no epoll")]
        let count = unsafe { libc::epoll_wait(epoll, events, EVENTS_MAX as i32, timeout_ms) };
        let Ok(count) = usize::try_from(count) else {
            let error = io::Error::last_os_error();
            return assert!(error.kind() == io::ErrorKind::Interrupted, "epoll fails: {error}");
        };
        for at in 0..count {
            let libc::epoll_event { events, u64: data } = self.events[at];
            let Ok(socket) = RawFd::try_from(data) else { continue };
            let Some(places) = self.waits.get_mut(&socket) else { continue };
            for (place, interest) in places.iter_mut().zip(INTERESTS) {
                let is_over = events as i32 & (interest | libc::EPOLLERR | libc::EPOLLHUP) != 0;
                ended.extend(place.take_if(|_| is_over).map(IoEnd::Wait));
            }
            self.arm(socket, ended);
        }
    }

    /// Registers what is awaited of a socket.
    fn arm(&mut self, socket: RawFd, ended: &mut Vec<IoEnd>) {
        let places = self.waits[&socket];
        let interest =
            |side: SocketSide| places[side as usize].map_or(0, |_| INTERESTS[side as usize]);
        let events = interest(SocketSide::Read) | interest(SocketSide::Write);
        if events == 0 {
            return;
        }
        let control = |op| self.control(op, socket, events | libc::EPOLLONESHOT, socket as u64);
        if control(libc::EPOLL_CTL_MOD).or_else(|_| control(libc::EPOLL_CTL_ADD)).is_err() {
            // The socket is closed, or the kernel has no memory: its task finds out, or asks again.
            self.waits.remove(&socket);
            ended.extend(places.into_iter().flatten().map(IoEnd::Wait));
        }
    }

    fn control(&self, op: i32, fd: RawFd, events: i32, data: u64) -> io::Result<()> {
        let mut event = libc::epoll_event { events: events as u32, u64: data };
        // SAFETY: the event lives through the call.
        #[expect(unsafe_code, reason = "std has no epoll")]
        let result = unsafe { libc::epoll_ctl(self.fd(), op, fd, &raw mut event) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }
}
