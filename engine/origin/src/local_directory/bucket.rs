//! A bucket: its folder, its hidden folder, and the lock under which its keys change. The lock is a
//! file lock, so that it also serialises the writes of two nodes that share the directory.

use std::fs::{self, File, OpenOptions};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use super::key_path::HIDDEN_FOLDER;

/// The maximum length of a bucket's name, which is that of a file name.
const BUCKET_NAME_BYTES_MAX: usize = 255;

static NAME_COUNT: AtomicU64 = AtomicU64::new(0);

/// A bucket that exists.
#[derive(Clone, Debug)]
pub(super) struct Bucket {
    folder: PathBuf,
}

impl Bucket {
    /// Opens the bucket `name` below the canonical path `root`. Returns `None` if it does not
    /// exist.
    pub(super) fn open(root: &Path, name: &str) -> io::Result<Option<Bucket>> {
        if !is_readable_name(name) {
            return Ok(None);
        }
        let folder = root.join(name);
        match fs::symlink_metadata(&folder) {
            Ok(metadata) if metadata.is_dir() => Ok(Some(Bucket { folder })),
            Ok(_) => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The folder that holds the objects.
    pub(super) fn folder(&self) -> &Path {
        &self.folder
    }

    /// The folder that holds metadata, uploads, temporary files and the lock.
    pub(super) fn hidden(&self) -> PathBuf {
        self.folder.join(HIDDEN_FOLDER)
    }

    /// Blocks until it has the lock for changing keys. Dropping the file releases the lock.
    pub(super) fn lock(&self) -> io::Result<File> {
        let path = self.hidden().join("lock");
        make_folders(self.folder(), &self.hidden())?;
        let file = OpenOptions::new().create(true).truncate(false).write(true).open(path)?;
        file.lock()?;
        Ok(file)
    }

    /// Creates an empty temporary file, which is deleted on drop unless it has been renamed.
    pub(super) fn temporary(&self) -> io::Result<Temporary> {
        let folder = self.hidden().join("temporary");
        make_folders(self.folder(), &folder)?;
        loop {
            let path = folder.join(unique_name());
            match OpenOptions::new().create_new(true).read(true).write(true).open(&path) {
                Ok(file) => return Ok(Temporary { file, path, placed: false }),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Writes `bytes` to `path` atomically and durably.
    pub(super) fn write_whole(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let mut temporary = self.temporary()?;
        temporary.file.write_all(bytes)?;
        temporary.file.sync_all()?;
        make_folders(self.folder(), path.parent().expect("a file is in a folder"))?;
        temporary.place(path)
    }
}

/// 32 random hexadecimal digits, unique across processes with overwhelming probability.
pub(super) fn unique_name() -> String {
    let count = NAME_COUNT.fetch_add(1, Ordering::Relaxed);
    let salt = |extra: u32| RandomState::new().hash_one((count, std::process::id(), extra));
    format!("{:016x}{:016x}", salt(0), salt(1))
}

/// A temporary file that is to be renamed to its final path.
#[derive(Debug)]
pub(super) struct Temporary {
    pub(super) file: File,
    path: PathBuf,
    placed: bool,
}

impl Temporary {
    /// Renames the file to `path` durably, replacing any file there.
    pub(super) fn place(self, path: &Path) -> io::Result<()> {
        self.rename(path)?;
        sync_name(path)
    }

    /// Renames the file to `path`. The rename is durable only after the folder has been synced.
    pub(super) fn rename(mut self, path: &Path) -> io::Result<()> {
        fs::rename(&self.path, path)?;
        self.placed = true;
        Ok(())
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if !self.placed {
            // If the removal fails, the file stays in the hidden folder and is never listed as an
            // object.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Durably creates the folders from `base`, which must exist, down to `folder`.
pub(super) fn make_folders(base: &Path, folder: &Path) -> io::Result<()> {
    if folder == base || folder.is_dir() {
        return Ok(());
    }
    let parent = folder.parent().expect("a folder below the base has a parent");
    make_folders(base, parent)?;
    match fs::create_dir(folder) {
        Ok(()) => sync_folder(parent),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}

/// Makes the creation, replacement or removal of the file at `path` durable.
pub(super) fn sync_name(path: &Path) -> io::Result<()> {
    sync_folder(path.parent().expect("a file is in a folder"))
}

fn sync_folder(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// Whether a folder of this name is served as a bucket. The rule is looser than S3's, so that
/// existing folders can be read, and stricter than the file system's, so that no name escapes the
/// root.
pub(super) fn is_readable_name(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    (1..=BUCKET_NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(plain)
        && !name.starts_with('.')
}

/// Whether S3 would accept this name for a new bucket.
pub(super) fn is_valid_new_name(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let inner = |byte: u8| plain(byte) || matches!(byte, b'.' | b'-');
    let ends_plainly =
        name.bytes().next().is_some_and(plain) && name.bytes().last().is_some_and(plain);
    let is_address = name.parse::<std::net::Ipv4Addr>().is_ok();
    (3..=63).contains(&name.len())
        && name.bytes().all(inner)
        && ends_plainly
        && !name.contains("..")
        && !is_address
}
