//! The properties of the machine and the user that affect how the tests are run.
//! `lakehouse/machine.py` has those that make single end-to-end tests skip.

use rustix::fs::{FsWord, statfs};
use rustix::process::{Resource, Rlimit, geteuid, getrlimit, setrlimit};

/// Enough for 400 rings. The usual limit of 8 MiB is enough for 50.
const AMPLE_LOCKED_BYTES: u64 = 64 << 20;
/// What the manual recommends for a node.
const OPEN_FILES: u64 = 16_384;
/// From statfs(2).
const TMPFS_MAGIC: FsWord = 0x0102_1994;

/// The variable that moves temporary files to a disk, if they would be in memory, as on Debian 13.
/// Tests of cache devices and stores need a disk, and write gigabytes.
pub(super) fn temporary_directory() -> Option<(&'static str, &'static str)> {
    let is_in_memory = statfs(std::env::temp_dir()).is_ok_and(|it| it.f_type == TMPFS_MAGIC);
    is_in_memory.then_some(("TMPDIR", "/var/tmp"))
}

/// Whether too many tests at once could fail to open an io_uring. Some kernels charge the rings of
/// all of a user's processes to one limit of locked memory.
pub(super) fn has_few_rings() -> bool {
    let limit = getrlimit(Resource::Memlock).current;
    !geteuid().is_root() && limit.is_some_and(|bytes| bytes < AMPLE_LOCKED_BYTES)
}

/// A login shell allows 1,024 open files, which tests with many connections exceed.
pub(super) fn raise_open_files() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.map_or(OPEN_FILES, |files| files.min(OPEN_FILES));
    let current = current.map(|files| files.max(wanted));
    // If this fails, those tests name the limit.
    let _ = setrlimit(Resource::Nofile, Rlimit { current, maximum });
}
