//! The limits of an ordinary user that affect how the tests are run.
//! `lakehouse/machine.py` has those that make single end-to-end tests skip.

use rustix::fs::{Access, access};
use rustix::process::{Resource, geteuid, getrlimit};

/// Enough for 400 rings. The usual limit of 8 MiB is enough for 50.
const AMPLE_LOCKED_BYTES: u64 = 64 << 20;

/// Whether too many tests at once could fail to open an io_uring. Some kernels charge the rings of
/// all of a user's processes to one limit of locked memory.
pub(super) fn has_few_rings() -> bool {
    let limit = getrlimit(Resource::Memlock).current;
    !geteuid().is_root() && limit.is_some_and(|bytes| bytes < AMPLE_LOCKED_BYTES)
}

pub(super) fn has_loop_devices() -> bool {
    access("/dev/loop-control", Access::WRITE_OK).is_ok()
}
