//! Enables `O_DIRECT` if it works. Accepting the flag proves little, so the superblock is written
//! and read back with it. Some filesystems accept the flag and still use the page cache, which only
//! their type reveals.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::error::failed;
use super::target::Kind;
use super::{Access, DeviceProblem};
use crate::disk::format::{Layout, PAGE_BYTES, Superblock};
use crate::io::buffer::Buffer;
use crate::sys;

/// Filesystems that accept `O_DIRECT` but may keep the data in memory, by magic number.
const BUFFERING_FILESYSTEMS: [(u64, &str); 3] = [
    (0x0102_1994, "tmpfs, which stores it in memory"),
    (0x8584_58f6, "ramfs, which stores it in memory"),
    (0x794c_7630, "overlayfs, which may copy it; use a volume or a bind mount instead"),
];

/// The access mode that the type of `file`'s filesystem implies. For a block device, the filesystem
/// of its device node is irrelevant.
pub(super) fn of_filesystem(file: &File, kind: Kind) -> Access {
    if kind == Kind::BlockDevice {
        return Access::Direct;
    }
    let magic = sys::file::filesystem(file).map_or(0, |it| it.magic);
    match BUFFERING_FILESYSTEMS.iter().find(|(known, _)| *known == magic) {
        Some((_, name)) => Access::Buffered(format!("it is on {name}")),
        None => Access::Direct,
    }
}

/// Enables `O_DIRECT` if the filesystem supports it.
pub(super) fn turn_on(file: &File, kind: Kind) -> Access {
    let access = of_filesystem(file, kind);
    if !access.is_direct() {
        return access;
    }
    match sys::file::set_direct(file, true) {
        Ok(()) => Access::Direct,
        Err(cause) => {
            Access::Buffered(format!("its filesystem does not support O_DIRECT ({cause})"))
        }
    }
}

/// Writes both copies of the superblock and reads them back, with `O_DIRECT` if that works. Returns
/// the mode that worked, and leaves the file in that mode.
pub(super) fn write_head(
    file: &File,
    kind: Kind,
    layout: &Layout,
) -> Result<Access, DeviceProblem> {
    let access = turn_on(file, kind);
    let cause = match write_copies(file, layout) {
        Ok(()) => return Ok(access),
        Err(cause) => cause,
    };
    if !access.is_direct() || cause.kind() != io::ErrorKind::InvalidInput {
        return Err(failed("written")(cause));
    }
    sys::file::set_direct(file, false).map_err(failed("opened without O_DIRECT"))?;
    write_copies(file, layout).map_err(failed("written"))?;
    Ok(Access::Buffered(format!("O_DIRECT I/O fails on its filesystem ({cause})")))
}

/// Each copy is durable before the next is written, so that one copy is always intact.
pub(super) fn write_copies(file: &File, layout: &Layout) -> io::Result<()> {
    let mut copy = Buffer::aligned(Superblock::COPY_BYTES, PAGE_BYTES);
    copy.extend_from_slice(&layout.encode());
    let mut back = Buffer::aligned(Superblock::COPY_BYTES, PAGE_BYTES);
    for at in Superblock::COPIES_AT {
        file.write_all_at(copy.filled(), at)?;
        file.sync_data()?;
        back.clear();
        file.read_exact_at(back.unfilled_mut(), at)?;
        back.advance(Superblock::COPY_BYTES);
        if back.filled() != copy.filled() {
            return Err(io::Error::other("the data read back differs from the data written"));
        }
    }
    Ok(())
}
