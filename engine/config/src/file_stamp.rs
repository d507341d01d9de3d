//! Detects changes to the files that a configuration was read from.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Changes when a file is written or replaced, or a symbolic link on its path is swapped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct FileStamp {
    inode: (u64, u64),
    bytes: u64,
    changed: (i64, i64),
}

impl FileStamp {
    /// The stamp of the file at `path`, or `None` if it cannot be examined.
    pub fn of(path: &Path) -> Option<FileStamp> {
        let file = std::fs::metadata(path).ok()?;
        let (inode, changed) = ((file.dev(), file.ino()), (file.ctime(), file.ctime_nsec()));
        Some(FileStamp { inode, bytes: file.len(), changed })
    }
}
