//! Resolves a path to the cache file in a directory, or to a block device. The device is opened
//! under a lock, so that two nodes cannot write to it. A block device is also opened with `O_EXCL`,
//! which the kernel refuses while it is mounted.

use std::fs::{File, FileType, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nilas_base::ReleaseWait;

use super::error::failed;
use super::{DeviceError, DeviceProblem};
use crate::sys;

/// The cache's file in its directory.
pub const FILE_NAME: &str = "nilas.cache";
/// The file holds object data, so only its owner may read it.
const FILE_MODE: u32 = 0o600;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    File,
    BlockDevice,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) path: PathBuf,
    pub(super) kind: Kind,
}

impl Target {
    /// Resolves a configured path.
    pub(super) fn find(path: &Path) -> Result<Target, DeviceError> {
        let target = |path: PathBuf, kind| Ok(Target { path, kind });
        match file_type(path)? {
            it if it.is_dir() => target(path.join(FILE_NAME), Kind::File),
            it if it.is_block_device() => target(path.to_owned(), Kind::BlockDevice),
            _ => Err(DeviceError { path: path.to_owned(), problem: DeviceProblem::Unsuitable }),
        }
    }

    pub(super) fn error(&self, problem: DeviceProblem) -> DeviceError {
        DeviceError { path: self.path.clone(), problem }
    }

    /// Opens and locks the device for reading and writing, creating the file if necessary.
    pub(super) fn open(&self) -> Result<File, DeviceProblem> {
        let is_file = self.kind == Kind::File;
        self.open_with(OpenOptions::new().create(is_file)).map_err(|problem| match problem {
            // The directory exists, but does not allow files to be created.
            DeviceProblem::Missing if is_file => failed("made")(io::ErrorKind::NotFound.into()),
            other => other,
        })
    }

    /// Like [`Target::open`], but returns `None` instead of creating a file that could be created.
    pub(super) fn open_existing(&self) -> Result<Option<File>, DeviceProblem> {
        match self.open_with(&mut OpenOptions::new()) {
            Err(DeviceProblem::Missing) if self.kind == Kind::File => {
                let folder = self.path.parent().expect("it is a file in a directory");
                sys::file::takes_files(folder).map_err(failed("made"))?;
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    /// Opens the file's directory.
    pub(super) fn folder(&self) -> Result<File, DeviceProblem> {
        File::open(self.path.parent().expect("it is a file in a directory"))
            .map_err(failed("accessed"))
    }

    pub(super) fn open_to_read(&self) -> Result<File, DeviceProblem> {
        File::open(&self.path).map_err(problem_of_opening)
    }

    fn open_with(&self, options: &mut OpenOptions) -> Result<File, DeviceProblem> {
        options.read(true).write(true).truncate(false).mode(FILE_MODE);
        if self.kind == Kind::BlockDevice {
            options.custom_flags(libc::O_EXCL);
        }
        ReleaseWait::FILE.retry(|| self.open_once(options), |it| matches!(it, DeviceProblem::InUse))
    }

    fn open_once(&self, options: &OpenOptions) -> Result<File, DeviceProblem> {
        let file = options.open(&self.path).map_err(problem_of_opening)?;
        let found = file.metadata().map_err(failed("inspected"))?.file_type();
        if self.kind == Kind::File && !found.is_file() {
            return Err(DeviceProblem::Unsuitable);
        }
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => Err(DeviceProblem::InUse),
            Err(TryLockError::Error(cause)) => Err(failed("locked")(cause)),
        }
    }
}

fn file_type(path: &Path) -> Result<FileType, DeviceError> {
    let facts = std::fs::metadata(path).map_err(problem_of_opening);
    let error = |problem| DeviceError { path: path.to_owned(), problem };
    Ok(facts.map_err(error)?.file_type())
}

fn problem_of_opening(cause: io::Error) -> DeviceProblem {
    match cause.kind() {
        io::ErrorKind::NotFound => DeviceProblem::Missing,
        io::ErrorKind::ResourceBusy => DeviceProblem::InUse,
        _ => failed("opened")(cause),
    }
}
