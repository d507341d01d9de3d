//! Restricts the process. Tests impose the restrictions of containers and hardened hosts to exercise the fallbacks, and
//! a node drops its privileges.

use crate::sys;
use std::io;

pub use sys::user::{is_root, switch_user};

/// How io_uring is denied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial {
    /// As by a container's seccomp profile.
    NotPermitted,
    /// As by a kernel or a sandbox that does not implement it.
    NotImplemented,
}

/// Permanently denies io_uring to the calling thread, and to the threads and processes that it starts afterwards.
pub fn deny_io_uring(denial: Denial) -> io::Result<()> {
    sys::confinement::deny_io_uring(match denial {
        Denial::NotPermitted => libc::EPERM,
        Denial::NotImplemented => libc::ENOSYS,
    })
}

/// Permanently lowers the locked memory limit of the whole process.
pub fn lower_locked_memory(bytes: u64) -> io::Result<()> {
    sys::limit::lower_locked_memory(bytes)
}
