//! Allocates a device's disk space. A file is preallocated in full, so that a full disk is detected
//! at startup and not by a later write. A block device only has to be large enough.

use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;

use super::DeviceProblem;
use super::error::failed;
use super::target::Kind;
use crate::sys;

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

/// Allocates the device's space. Returns false if the filesystem does not support `fallocate`.
pub(super) fn take(file: &File, kind: Kind, bytes: u64) -> Result<bool, DeviceProblem> {
    check(file, kind, bytes)?;
    if kind == Kind::BlockDevice {
        return Ok(true);
    }
    let length = file.metadata().map_err(failed("inspected"))?.len();
    let is_preallocated = match sys::file::preallocate(file, bytes) {
        Ok(()) => true,
        Err(cause) if cause.kind() == io::ErrorKind::Unsupported => false,
        Err(cause) => {
            // Release the partial allocation. The old content stays.
            let _ = file.set_len(length);
            return Err(failed("preallocated")(cause));
        }
    };
    if length > bytes || !is_preallocated {
        file.set_len(bytes).map_err(failed("resized"))?;
    }
    Ok(is_preallocated)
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
