//! The user that sandboxes and Postgres servers run as when the launcher is root.

use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

pub(crate) const NOBODY: u32 = 65534;

/// Changes the owner of a new or copied tree. A directory comes after its content, so its owner shows that all is done.
pub(crate) fn give_to_nobody(path: &Path) -> io::Result<()> {
    let metadata = path.symlink_metadata()?;
    if metadata.uid() == NOBODY {
        return Ok(());
    }
    if metadata.is_dir() {
        for entry in path.read_dir()? {
            give_to_nobody(&entry?.path())?;
        }
    }
    lchown(path, Some(NOBODY), Some(NOBODY)).map_err(|error| {
        let path = path.display();
        io::Error::other(format!("cannot give {path} to nobody: {error}; run as an ordinary user"))
    })
}
