//! Commits a change to a key, with one rename under the bucket's lock. Conditions are checked under
//! the same lock, so exactly one of several writers with `If-None-Match: *` succeeds. A write syncs
//! before it takes the lock and after it has released it, so that the syncs of concurrent writes
//! overlap.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use nilas_net::{Code, S3Error};

use super::bucket::{Bucket, Temporary, make_folders, sync_name};
use super::key_path::{path_beside_folder, path_of};
use super::object::{StoredObject, is_absent, is_without_links};
use super::sidecar::{FileIdentity, Sidecar};
use crate::s3_api::condition::Conditions;
use crate::s3_api::failure::{Failure, Outcome};

/// The new version of an object. The file is complete and synced.
#[derive(Debug)]
pub(super) struct Content {
    pub(super) file: Temporary,
    pub(super) sidecar: Sidecar,
}

/// Stores `content` at `key`, if `conditions` and then `under_lock` allow it.
pub(super) fn commit(
    bucket: &Bucket,
    key: &str,
    content: Content,
    conditions: &Conditions,
    under_lock: impl FnOnce() -> Outcome<()>,
) -> Outcome<()> {
    let identity = FileIdentity::of(&content.file.file.metadata()?);
    content.sidecar.write(bucket, identity)?;
    let renamed = rename(bucket, key, content.file, conditions, under_lock);
    let Renamed { folder, old, path, lock } =
        renamed.inspect_err(|_| Sidecar::remove(bucket, identity))?;
    let beside = old.as_ref().map(|old| &old.path).filter(|old| **old != path);
    // An old file at another path must be gone before the next write looks for the key.
    let _lock = beside.is_some().then_some(lock);
    folder.sync_all()?;
    if let Some(beside) = beside {
        fs::remove_file(beside)?;
    }
    // Remove the old sidecar only now, because until the sync a power loss could restore the old
    // file.
    if let Some(old) = &old {
        Sidecar::remove(bucket, old.identity);
    }
    Ok(())
}

/// A file that has been renamed to its key's path, but perhaps not durably yet.
struct Renamed {
    /// Held open, because a delete may remove the folder once the lock is released.
    folder: File,
    path: PathBuf,
    old: Option<StoredObject>,
    lock: File,
}

fn rename(
    bucket: &Bucket,
    key: &str,
    file: Temporary,
    conditions: &Conditions,
    under_lock: impl FnOnce() -> Outcome<()>,
) -> Outcome<Renamed> {
    let lock = bucket.lock()?;
    let old = StoredObject::open(bucket, key)?;
    conditions.allow_write(old.as_ref().map(StoredObject::head))?;
    under_lock()?;
    let path = free_path(bucket, key)?;
    let folder = File::open(path.parent().expect("a key's path is in its bucket"))?;
    file.rename(&path)?;
    Ok(Renamed { folder, path, old, lock })
}

/// Deletes `key`, if `conditions` allow it. Deleting a missing key succeeds.
pub(super) fn remove(bucket: &Bucket, key: &str, conditions: &Conditions) -> Outcome<()> {
    let _lock = bucket.lock()?;
    let mut current = StoredObject::open(bucket, key)?;
    conditions.allow_write(current.as_ref().map(StoredObject::head))?;
    // This loop runs at most twice: a crash can leave a file at both the plain path and the `^o`
    // path.
    while let Some(object) = current {
        fs::remove_file(&object.path)?;
        // Otherwise a power loss could bring the file back, without its sidecar.
        sync_name(&object.path)?;
        Sidecar::remove(bucket, object.identity);
        remove_empty_parents(bucket, &object.path);
        current = StoredObject::open(bucket, key)?;
    }
    Ok(())
}

/// Folders exist only to hold keys, so they are removed with their last key.
fn remove_empty_parents(bucket: &Bucket, path: &Path) {
    let below = |folder: &&Path| *folder != bucket.folder() && folder.starts_with(bucket.folder());
    for folder in path.ancestors().skip(1).take_while(below) {
        if fs::remove_dir(folder).is_err() {
            return;
        }
    }
}

/// Returns a path that `key`'s file can be renamed to. Creates the parent folders, and moves any
/// object in their way to its `^o` path. If the key's plain path is a non-empty folder, returns the
/// key's `^o` path.
fn free_path(bucket: &Bucket, key: &str) -> Outcome<PathBuf> {
    let plain = bucket.folder().join(path_of(key));
    let parent = plain.parent().expect("a key's path is in its bucket");
    move_aside(bucket, parent)?;
    make_folders(bucket.folder(), parent)?;
    if !is_without_links(parent)? {
        let message = "the key's path contains a symbolic link; links below the origin directory \
            are not followed";
        return Err(Failure::Refused(S3Error::because(Code::AccessDenied, message)));
    }
    let is_taken = fs::symlink_metadata(&plain).is_ok_and(|found| found.is_dir());
    if is_taken && fs::remove_dir(&plain).is_err() {
        return Ok(path_beside_folder(&plain));
    }
    Ok(plain)
}

/// Moves an object to its `^o` path if its file is where a folder must be created.
fn move_aside(bucket: &Bucket, folder: &Path) -> io::Result<()> {
    let below = |folder: &&Path| *folder != bucket.folder();
    for folder in folder.ancestors().take_while(below) {
        match fs::symlink_metadata(folder) {
            Ok(found) if found.is_file() => fs::rename(folder, path_beside_folder(folder))?,
            Err(error) if !is_absent(&error) => return Err(error),
            _ => {}
        }
    }
    Ok(())
}
