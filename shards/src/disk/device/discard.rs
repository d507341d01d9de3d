//! Discards a block device's areas when it is formatted, so that the drive need not preserve the
//! old content. There are no later discards, because they can block reads and a full cache has no
//! free space. Files are never discarded, so that they stay preallocated.

use std::fs::File;

use super::target::Kind;
use crate::disk::format::{HEAD_BYTES, Superblock};
use crate::sys;

/// Discards the areas after the superblock was written with a new ID. Old data cannot verify under
/// that ID, so a failed or partial discard is harmless. Returns whether it succeeded.
pub(super) fn discard_areas(file: &File, kind: Kind, superblock: &Superblock) -> bool {
    if kind != Kind::BlockDevice {
        return false;
    }
    let bytes = superblock.device_bytes.saturating_sub(HEAD_BYTES);
    sys::file::discard(file, HEAD_BYTES, bytes).is_ok()
}
