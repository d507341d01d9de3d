//! Descriptors that a service manager has passed to this process, as `sd_listen_fds(3)` describes.

use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use std::sync::atomic::{AtomicBool, Ordering};

/// `SD_LISTEN_FDS_START`.
const FIRST_DESCRIPTOR: RawFd = 3;

static IS_TAKEN: AtomicBool = AtomicBool::new(false);

/// Takes the descriptors that `LISTEN_FDNAMES` names, with their names. A second call returns none.
pub fn take_inherited_descriptors() -> Vec<(String, OwnedFd)> {
    let variable = |name| std::env::var(name).unwrap_or_default();
    // The variables may have been meant for a parent.
    if variable("LISTEN_PID").parse() != Ok(std::process::id())
        || IS_TAKEN.swap(true, Ordering::SeqCst)
    {
        return Vec::new();
    }
    let count = variable("LISTEN_FDS").parse().unwrap_or(0);
    let names = variable("LISTEN_FDNAMES");
    let passed = names.split(':').take(count).zip(FIRST_DESCRIPTOR..);
    passed.filter_map(|(name, descriptor)| Some((name.to_owned(), take(descriptor)?))).collect()
}

/// `None` if the descriptor is closed, or this process has opened it: all of those are closed on `exec`.
fn take(descriptor: RawFd) -> Option<OwnedFd> {
    // SAFETY: these commands take no pointers, and fail for a descriptor that is not open.
    let is_inherited = unsafe {
        libc::fcntl(descriptor, libc::F_GETFD) == 0
            && libc::fcntl(descriptor, libc::F_SETFD, libc::FD_CLOEXEC) == 0
    };
    // SAFETY: the descriptor is open, and nothing in this process has opened or taken it.
    is_inherited.then(|| unsafe { OwnedFd::from_raw_fd(descriptor) })
}
