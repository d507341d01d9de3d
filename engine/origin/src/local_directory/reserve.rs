//! Disk space that is reserved for the objects directly in a `_nilas/` folder, such as the
//! catalog's state.
//!
//! Dropping a table writes that state before it deletes anything, so without a reserve a full disk
//! could never be emptied. The reserve file is truncated for such a write, and allocated again once
//! the old version is deleted. Other writers therefore cannot use up its blocks. No failure here
//! fails a request.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use nilas_base::{KIB, MIB};
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};

use super::bucket::Bucket;

/// For sidecars, folders and small objects that are written at the same time.
const MARGIN_BYTES: u64 = MIB;
/// Well above the state of a catalog with the most tables.
const OBJECT_BYTES_MAX: u64 = 32 * MIB;
/// The reserve grows in steps, so that it gets the available space if the full size does not fit.
const STEP_BYTES: u64 = 32 * KIB;

/// The number of writes in progress. Only the last one refills the reserve, because an earlier
/// refill would take the space that the others need.
static WRITES: Mutex<usize> = Mutex::new(0);

/// Held during a write that may use the reserve.
pub(super) struct Reserve {
    file: File,
    wanted_bytes: u64,
}

impl Reserve {
    /// Makes room for an object if it is entitled to the reserve and the disk is full.
    pub(super) fn open(bucket: &Bucket, key: &str, bytes: Option<u64>) -> Option<Reserve> {
        if key.rsplit('/').nth(1) != Some("_nilas") {
            return None;
        }
        let wanted_bytes = MARGIN_BYTES + bytes?.min(OBJECT_BYTES_MAX);
        let open =
            |path| OpenOptions::new().create(true).truncate(false).write(true).open(path).ok();
        let file =
            shared_path(bucket).and_then(open).or_else(|| open(bucket.hidden().join("reserve")))?;
        *WRITES.lock().unwrap_or_else(PoisonError::into_inner) += 1;
        if fstatvfs(&file).is_ok_and(|it| it.f_bavail.saturating_mul(it.f_frsize) < wanted_bytes) {
            // Journaling file systems reuse freed blocks only after a commit.
            let _ = file.set_len(0).and_then(|()| file.sync_all());
        }
        Some(Reserve { file, wanted_bytes })
    }
}

/// The buckets on the root's file system share a reserve, which thus adds to no bucket's size or copy.
fn shared_path(bucket: &Bucket) -> Option<PathBuf> {
    let device = |folder: &Path| folder.metadata().ok().map(|it| it.dev());
    let root = bucket.folder().parent()?;
    (device(root)? == device(bucket.folder())?).then(|| root.join(".nilas-reserve"))
}

impl Drop for Reserve {
    fn drop(&mut self) {
        let mut writes = WRITES.lock().unwrap_or_else(PoisonError::into_inner);
        *writes -= 1;
        let mut bytes = self.file.metadata().map_or(u64::MAX, |it| it.len());
        while *writes == 0
            && bytes < self.wanted_bytes
            && fallocate(&self.file, FallocateFlags::empty(), bytes, STEP_BYTES).is_ok()
        {
            bytes += STEP_BYTES;
        }
    }
}
