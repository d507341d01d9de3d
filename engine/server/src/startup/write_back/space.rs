//! The store's space on its disk, and whether it bypasses the page cache.
//! A file is allocated whole, so that a full disk is found at startup and not by a write.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt};

use nilas_ec::store::PAGE_BYTES;
use nilas_shards::Buffer;
use nilas_shards::device::{Access, allocate_file};
use rustix::fs::OFlags;

use super::content::length;
use super::problem::{Problem, failed};

/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;
/// Filesystems that accept `O_DIRECT` but may keep the data in memory, by magic number.
const BUFFERED_FILESYSTEMS: [(u32, &str); 3] = [
    (0x0102_1994, "tmpfs, which stores it in memory"),
    (0x8584_58f6, "ramfs, which stores it in memory"),
    (0x794c_7630, "overlayfs, which a container loses when it is replaced"),
];

/// Checks that there is room for a store of `bytes`. A directory stands for a file that is yet to be created in it.
pub(super) fn check(file: &File, bytes: u64) -> Result<(), Problem> {
    if is_device(file) {
        let length = length(file)?;
        return if length < bytes { Err(Problem::TooSmall { length, bytes }) } else { Ok(()) };
    }
    let facts = file.metadata().map_err(failed("inspected"))?;
    let allocated = if facts.is_file() { facts.blocks() * STAT_BLOCK_BYTES } else { 0 };
    let missing = bytes.saturating_sub(allocated);
    let filesystem = rustix::fs::fstatvfs(file)
        .map_err(|cause| failed("checked for free space")(cause.into()))?;
    let free = filesystem.f_bavail.saturating_mul(filesystem.f_frsize);
    // A filesystem without a size limit reports no blocks.
    match filesystem.f_blocks > 0 && missing > free {
        true => Err(Problem::NoRoom { missing, free }),
        false => Ok(()),
    }
}

/// Extends a file to `bytes`. Returns whether the space is reserved, which needs `fallocate`.
pub(super) fn allocate(file: &File, bytes: u64) -> Result<bool, Problem> {
    if is_device(file) {
        return Ok(true);
    }
    allocate_file(file, bytes).map_err(failed("allocated"))
}

/// Returns the space of a file beyond `bytes` to its filesystem.
pub(super) fn shrink(file: &File, bytes: u64) -> Result<(), Problem> {
    if is_device(file) || length(file)? <= bytes {
        return Ok(());
    }
    file.set_len(bytes).map_err(failed("resized"))
}

/// How the store would be accessed, as far as the kind of its filesystem shows.
pub(super) fn expected_access(file: &File) -> Access {
    let magic = rustix::fs::fstatfs(file).map_or(0, |filesystem| filesystem.f_type as u32);
    match BUFFERED_FILESYSTEMS.iter().find(|(known, _)| *known == magic && !is_device(file)) {
        Some((_, name)) => Access::Buffered(format!("it is on {name}")),
        None => Access::Direct,
    }
}

/// Turns on `O_DIRECT` if an aligned read works with it.
pub(super) fn use_direct_io(file: &File) -> Result<Access, Problem> {
    let expected = expected_access(file);
    if !expected.is_direct() {
        return Ok(expected);
    }
    let flags = rustix::fs::fcntl_getfl(file).map_err(|cause| failed("inspected")(cause.into()))?;
    if let Err(cause) = rustix::fs::fcntl_setfl(file, flags | OFlags::DIRECT) {
        return Ok(Access::Buffered(format!("its filesystem does not support it ({cause})")));
    }
    let mut page = Buffer::aligned(PAGE_BYTES as usize, PAGE_BYTES as usize);
    match file.read_exact_at(page.unfilled_mut(), 0) {
        Ok(()) => Ok(Access::Direct),
        Err(cause) if cause.kind() == ErrorKind::InvalidInput => {
            rustix::fs::fcntl_setfl(file, flags)
                .map_err(|cause| failed("opened without O_DIRECT")(cause.into()))?;
            Ok(Access::Buffered(format!("direct reads fail on its filesystem ({cause})")))
        }
        Err(cause) => Err(failed("read")(cause)),
    }
}

fn is_device(file: &File) -> bool {
    file.metadata().is_ok_and(|facts| facts.file_type().is_block_device())
}
