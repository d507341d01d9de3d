//! Where a key changes: under the bucket's lock, by one rename. Conditions are checked under the
//! same lock, so that of writers who race for `If-None-Match: *` exactly one wins.
//! A write waits for the disk before it takes the lock and after it has released it, so that writes overlap.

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

/// What is to take a key's place. The file is whole and on the disk.
#[derive(Debug)]
pub(super) struct Content {
    pub(super) file: Temporary,
    pub(super) sidecar: Sidecar,
}

/// Puts `content` at `key`, where `conditions` and then `under_lock` allow it.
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
    // Only now, since a power loss could have brought the old file back.
    if let Some(old) = &old {
        Sidecar::remove(bucket, old.identity);
    }
    Ok(())
}

/// A file that has taken its key's place, but perhaps not durably.
struct Renamed {
    /// It is open, because a deletion may remove it once the lock is released.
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

/// Removes `key`, where `conditions` allow it. A key that is not there is removed already.
pub(super) fn remove(bucket: &Bucket, key: &str, conditions: &Conditions) -> Outcome<()> {
    let _lock = bucket.lock()?;
    let mut current = StoredObject::open(bucket, key)?;
    conditions.allow_write(current.as_ref().map(StoredObject::head))?;
    // Twice at most: a crash can leave one file beside the folder and one in its place.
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

/// Folders are made for keys and go with them.
fn remove_empty_parents(bucket: &Bucket, path: &Path) {
    let below = |folder: &&Path| *folder != bucket.folder() && folder.starts_with(bucket.folder());
    for folder in path.ancestors().skip(1).take_while(below) {
        if fs::remove_dir(folder).is_err() {
            return;
        }
    }
}

/// A path that `key`'s file can be renamed to: its folders are made, and what was in the way of
/// them, or is a folder itself, stands beside.
fn free_path(bucket: &Bucket, key: &str) -> Outcome<PathBuf> {
    let plain = bucket.folder().join(path_of(key));
    let parent = plain.parent().expect("a key's path is in its bucket");
    stand_aside(bucket, parent)?;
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

/// Moves aside an object whose file is where a folder is to be.
fn stand_aside(bucket: &Bucket, folder: &Path) -> io::Result<()> {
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
