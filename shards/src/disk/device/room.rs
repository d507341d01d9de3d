//! Allocates a device's disk space. A file is preallocated in full, so that a full disk is detected
//! at startup and not by a later write. A block device only has to be large enough.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;

use super::DeviceProblem;
use super::error::failed;
use super::target::Kind;
use crate::sys;

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;
/// Holes are filled in steps of this size, which is all the free space that XFS then needs beyond the holes.
const HOLE_STEP_BYTES: u64 = 64 << 20;

/// Allocates the device's space. Returns false if the filesystem does not support `fallocate`.
pub(super) fn take(file: &File, kind: Kind, bytes: u64) -> Result<bool, DeviceProblem> {
    check(file, kind, bytes)?;
    if kind == Kind::BlockDevice {
        return Ok(true);
    }
    let is_preallocated = allocate_file(file, bytes).map_err(failed("preallocated"))?;
    if file.metadata().map_err(failed("inspected"))?.len() > bytes {
        file.set_len(bytes).map_err(failed("resized"))?;
    }
    Ok(is_preallocated)
}

/// Extends a file to at least `bytes`, and allocates what it lacks of them. Returns false if the filesystem does not
/// support `fallocate`; the file is then sparse. After an error, the file has its old length and content.
///
/// XFS first reserves free space for the range of an `fallocate`, up to 8 GiB, even if the file has those blocks.
pub fn allocate_file(file: &File, bytes: u64) -> io::Result<bool> {
    let facts = file.metadata()?;
    let length = facts.len();
    let mut missing = missing_ranges(length, facts.blocks() * BLOCK_BYTES, bytes);
    match missing.try_for_each(|range| sys::file::preallocate(file, range)) {
        Ok(()) => Ok(true),
        Err(cause) if cause.kind() == io::ErrorKind::Unsupported => {
            file.set_len(bytes.max(length))?;
            Ok(false)
        }
        Err(cause) => {
            // Release the partial allocation. The first error is the one to report.
            let _ = file.set_len(length);
            Err(cause)
        }
    }
}

/// The ranges of a file's first `wanted_bytes` that may lack blocks: its tail, and all the rest if it has holes.
fn missing_ranges(
    length: u64,
    allocated_bytes: u64,
    wanted_bytes: u64,
) -> impl Iterator<Item = Range<u64>> {
    let holes_end = if allocated_bytes < length { length.min(wanted_bytes) } else { 0 };
    let starts = (0..holes_end).step_by(HOLE_STEP_BYTES as usize);
    let holes = starts.map(move |start| start..holes_end.min(start + HOLE_STEP_BYTES));
    holes.chain(Some(length..wanted_bytes).filter(|tail| !tail.is_empty()))
}

/// Checks that the filesystem or block device has enough space. This runs before allocating, so
/// that a disk that is too small is never filled, even briefly. `file` may be the directory in
/// which the file will be created.
pub(super) fn check(file: &File, kind: Kind, bytes: u64) -> Result<(), DeviceProblem> {
    if kind == Kind::BlockDevice {
        let mut device = file;
        let has_bytes = device.seek(SeekFrom::End(0)).map_err(failed("measured"))?;
        let is_enough = has_bytes >= bytes;
        let problem = DeviceProblem::TooSmall { has_bytes, wanted_bytes: bytes };
        return if is_enough { Ok(()) } else { Err(problem) };
    }
    let facts = file.metadata().map_err(failed("inspected"))?;
    let has_bytes = if facts.is_file() { facts.blocks() * BLOCK_BYTES } else { 0 };
    let missing_bytes = bytes.saturating_sub(has_bytes);
    let free_bytes =
        sys::file::filesystem(file).map_err(failed("checked for free space"))?.free_bytes;
    match free_bytes {
        Some(free_bytes) if missing_bytes > free_bytes => {
            Err(DeviceProblem::NoRoom { missing_bytes, free_bytes })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use nilas_base::MIB;

    use super::*;

    #[test]
    fn only_what_a_file_may_lack_is_allocated() {
        let missing = |length, allocated, wanted| -> Vec<_> {
            let ranges = missing_ranges(length * MIB, allocated * MIB, wanted * MIB);
            ranges.map(|range| (range.start / MIB, range.end / MIB)).collect()
        };
        assert_eq!(missing(0, 0, 100), [(0, 100)]);
        assert_eq!(missing(100, 101, 100), []);
        assert_eq!(missing(100, 100, 40), []);
        assert_eq!(missing(100, 100, 300), [(100, 300)]);
        assert_eq!(missing(100, 99, 300), [(0, 64), (64, 100), (100, 300)]);
        assert_eq!(missing(100, 50, 40), [(0, 40)]);
    }
}
