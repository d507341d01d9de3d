//! What `write_back.path` leads to: a file, a directory for that file, or a block device.
//! It is opened under a lock. A block device is also opened exclusively, which fails while it is mounted.

use std::fs::{File, OpenOptions, Permissions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nilas_base::ReleaseWait;
use rustix::fs::{Access, OFlags};

use super::problem::{Problem, failed};

/// The store's file, if `write_back.path` is a directory.
pub const STORE_FILE_NAME: &str = "nilas.store";
/// The store holds objects, so only this user may read it.
const FILE_MODE: u32 = 0o600;

/// Where the store is.
pub(super) struct Target {
    pub(super) path: PathBuf,
    is_device: bool,
}

impl Target {
    pub(super) fn find(path: &Path) -> Result<Target, Problem> {
        let file = |path: PathBuf| Ok(Target { path, is_device: false });
        match path.metadata().map(|facts| facts.file_type()) {
            Ok(kind) if kind.is_file() => file(path.to_owned()),
            Ok(kind) if kind.is_dir() => file(path.join(STORE_FILE_NAME)),
            Ok(kind) if kind.is_block_device() => {
                Ok(Target { path: path.to_owned(), is_device: true })
            }
            Ok(_) => Err(Problem::Unsuitable),
            Err(cause) if cause.kind() != ErrorKind::NotFound => Err(failed("inspected")(cause)),
            Err(_) if can_be_created(path) => file(path.to_owned()),
            Err(_) => Err(Problem::Missing),
        }
    }

    /// The directory that holds the file, after symbolic links.
    pub(super) fn directory(&self) -> io::Result<PathBuf> {
        let path = self.path.canonicalize().or_else(|_| std::path::absolute(&self.path))?;
        path.parent().ok_or(ErrorKind::NotFound)?.canonicalize()
    }

    pub(super) fn open_directory(&self) -> Result<File, Problem> {
        self.directory().and_then(File::open).map_err(failed("reached through its directory"))
    }

    /// Opens and locks it, and creates the file if there is none.
    pub(super) fn open(&self) -> Result<File, Problem> {
        self.open_locked(OpenOptions::new().create(!self.is_device))
    }

    /// Opens and locks it. `None` if there is no file, but one could be created.
    pub(super) fn open_existing(&self) -> Result<Option<File>, Problem> {
        if self.path.try_exists().map_err(failed("inspected"))? {
            return self.open_locked(&mut OpenOptions::new()).map(Some);
        }
        let directory = self.directory().map_err(failed("created"))?;
        rustix::fs::access(directory, Access::WRITE_OK | Access::EXEC_OK)
            .map_err(|cause| failed("created")(cause.into()))?;
        Ok(None)
    }

    pub(super) fn open_to_read(&self) -> Result<File, Problem> {
        File::open(&self.path).map_err(failed("opened"))
    }

    /// Sets the mode of a blank file that someone else may have created.
    pub(super) fn restrict(&self, file: &File) -> Result<(), Problem> {
        if self.is_device {
            return Ok(());
        }
        file.set_permissions(Permissions::from_mode(FILE_MODE)).map_err(failed("set to mode 0600"))
    }

    /// Makes the file's content, its length and its directory entry durable.
    pub(super) fn sync(&self, file: &File) -> Result<(), Problem> {
        file.sync_all().map_err(failed("synced"))?;
        if self.is_device {
            return Ok(());
        }
        self.open_directory()?.sync_all().map_err(failed("synced with its directory"))
    }

    fn open_locked(&self, options: &mut OpenOptions) -> Result<File, Problem> {
        options.read(true).write(true).truncate(false).mode(FILE_MODE);
        if self.is_device {
            options.custom_flags(OFlags::EXCL.bits().cast_signed());
        }
        ReleaseWait::FILE.retry(|| self.try_open(options), |it| matches!(it, Problem::InUse))
    }

    fn try_open(&self, options: &OpenOptions) -> Result<File, Problem> {
        let file = options.open(&self.path).map_err(|cause| match cause.kind() {
            ErrorKind::ResourceBusy => Problem::InUse,
            _ => failed("opened")(cause),
        })?;
        if !self.is_device && !file.metadata().map_err(failed("inspected"))?.is_file() {
            return Err(Problem::Unsuitable);
        }
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => Err(Problem::InUse),
            Err(TryLockError::Error(cause)) => Err(failed("locked")(cause)),
        }
    }
}

/// Whether a missing path was meant as a new file. A directory, a device or a link's destination that is missing
/// suggests a typing error or an absent disk, and a store in its place would not be where the operator expects it.
fn can_be_created(path: &Path) -> bool {
    let Ok(path) = std::path::absolute(path) else { return false };
    let is_device_name = path.starts_with("/dev") && !path.starts_with("/dev/shm");
    !is_device_name
        && !path.as_os_str().as_encoded_bytes().ends_with(b"/")
        && !path.is_symlink()
        && path.parent().is_some_and(Path::is_dir)
}
