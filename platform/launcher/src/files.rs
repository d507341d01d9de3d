//! Creates, locks and removes the directories of sandboxes and images.

use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

/// Creates a directory and its parents, if they are missing, for this user only.
pub(crate) fn create_private(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

/// Takes an exclusive lock, and returns false if another descriptor has one.
pub(crate) fn try_lock(file: &File) -> io::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// `None` if the file does not exist.
pub fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Removes a directory with its content, if it exists.
pub(crate) fn remove_tree(directory: &Path) -> io::Result<()> {
    if unless_missing(fs::remove_dir_all(directory)).is_err() {
        make_writable(directory);
        unless_missing(fs::remove_dir_all(directory))?;
    }
    Ok(())
}

/// Only root can empty a read-only directory.
fn make_writable(directory: &Path) {
    let _ = fs::set_permissions(directory, Permissions::from_mode(0o700));
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|it| it.is_dir()) {
            make_writable(&entry.path());
        }
    }
}

/// Renames a directory once all files of its file system are on disk, so that it is whole after a power loss.
pub(crate) fn publish(directory: &Path, target: &Path) -> io::Result<()> {
    rustix::fs::syncfs(File::open(directory)?)?;
    fs::rename(directory, target)
}
