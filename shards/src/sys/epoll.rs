//! A wrapper for epoll, which reports the descriptors that have become readable or writable.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::time::Duration;

/// Events per `epoll_wait`. The rest are returned by the next call.
const EVENTS_MAX: usize = 256;

/// An epoll instance. Closing a descriptor removes it from the set.
pub(crate) struct Poller {
    descriptor: OwnedFd,
    events: Vec<libc::epoll_event>,
}

/// The events on one descriptor.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Readiness {
    pub(crate) descriptor: RawFd,
    pub(crate) readable: bool,
    pub(crate) writable: bool,
    /// The peer has closed its side, or the socket has failed.
    pub(crate) hung_up: bool,
}

impl Poller {
    pub(crate) fn new() -> io::Result<Poller> {
        // SAFETY: epoll_create1 takes no pointers.
        let descriptor = unsafe { libc::epoll_create1(libc::EPOLL_CLOEXEC) };
        if descriptor < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: just made, and owned by nobody else.
        let descriptor = unsafe { OwnedFd::from_raw_fd(descriptor) };
        Ok(Poller { descriptor, events: Vec::with_capacity(EVENTS_MAX) })
    }

    /// Watches a socket in both directions, edge-triggered.
    pub(crate) fn watch_changes(&self, descriptor: RawFd) -> io::Result<()> {
        let both = libc::EPOLLIN | libc::EPOLLOUT | libc::EPOLLRDHUP | libc::EPOLLET;
        self.control(libc::EPOLL_CTL_ADD, descriptor, both as u32)
    }

    /// Watches a descriptor for readability, level-triggered.
    pub(crate) fn watch_readable(&self, descriptor: RawFd) -> io::Result<()> {
        self.control(libc::EPOLL_CTL_ADD, descriptor, libc::EPOLLIN as u32)
    }

    /// Stops watching a descriptor that stays open.
    pub(crate) fn unwatch(&self, descriptor: RawFd) -> io::Result<()> {
        self.control(libc::EPOLL_CTL_DEL, descriptor, 0)
    }

    fn control(&self, operation: libc::c_int, descriptor: RawFd, events: u32) -> io::Result<()> {
        let mut event = libc::epoll_event { events, u64: descriptor as u64 };
        let set = self.descriptor.as_raw_fd();
        // SAFETY: the event is read before the call returns.
        let result = unsafe { libc::epoll_ctl(set, operation, descriptor, &raw mut event) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    /// Waits at most `longest` (`None` means no limit) and calls `take` for each event.
    pub(crate) fn wait(
        &mut self,
        longest: Option<Duration>,
        mut take: impl FnMut(Readiness),
    ) -> io::Result<()> {
        // Round up, so that a sleep does not end early and cause many short ones.
        let ms = longest.map_or(-1, |longest| {
            i32::try_from(longest.as_nanos().div_ceil(1_000_000)).unwrap_or(i32::MAX)
        });
        let set = self.descriptor.as_raw_fd();
        let (pointer, count) = (self.events.as_mut_ptr(), EVENTS_MAX as i32);
        // SAFETY: the vector has room for as many events as are asked for.
        let ready = unsafe { libc::epoll_wait(set, pointer, count, ms) };
        let Ok(ready) = usize::try_from(ready) else {
            let error = io::Error::last_os_error();
            let interrupted = error.kind() == io::ErrorKind::Interrupted;
            return if interrupted { Ok(()) } else { Err(error) };
        };
        // SAFETY: the kernel has written this many events.
        unsafe { self.events.set_len(ready) };
        for event in self.events.drain(..) {
            let has = |bits: i32| event.events & bits as u32 != 0;
            let hung_up = has(libc::EPOLLRDHUP | libc::EPOLLHUP | libc::EPOLLERR);
            take(Readiness {
                descriptor: event.u64 as RawFd,
                readable: has(libc::EPOLLIN) || hung_up,
                writable: has(libc::EPOLLOUT | libc::EPOLLHUP | libc::EPOLLERR),
                hung_up,
            });
        }
        Ok(())
    }
}
