//! Creates, locks and removes the directories of sandboxes and images.

use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use rustix::process::geteuid;

/// Creates a directory and its parents, if they are missing, for this user only.
pub fn create_private(directory: &Path) -> io::Result<()> {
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

/// Removes a directory with its content, if it exists. It refuses one with a mount, whose files belong to others.
pub fn remove_tree(directory: &Path) -> io::Result<()> {
    let Some(real) = unless_missing(directory.canonicalize())? else { return Ok(()) };
    if has_mount(&String::from_utf8_lossy(&fs::read("/proc/self/mounts")?), &real) {
        let path = directory.display();
        return Err(io::Error::other(format!(
            "cannot remove {path}; unmount what is mounted in it"
        )));
    }
    match unless_missing(fs::remove_dir_all(directory)) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied && !geteuid().is_root() => {
            make_writable(directory);
            fs::remove_dir_all(directory)
        }
        result => result.map(drop),
    }
}

/// `mounts` has the format of fstab(5).
fn has_mount(mounts: &str, directory: &Path) -> bool {
    let escape = |path: String, it: char| path.replace(it, &format!("\\{:03o}", it as u8));
    let escaped = "\\ \t\n".chars().fold(directory.to_string_lossy().into_owned(), escape);
    let mut targets = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    targets.any(|target| Path::new(target).starts_with(&escaped))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_are_found_in_and_at_a_directory() {
        let mounts = "root / ext4 rw 0 0\nnone /my\\040lake/a\\134b/cpu cgroup rw 0 0\n";
        let directories = ["/my lake", "/my lake/a\\b/cpu", "/my", "/my lake/other"];
        assert_eq!(
            directories.map(|it| has_mount(mounts, Path::new(it))),
            [true, true, false, false]
        );
    }
}
