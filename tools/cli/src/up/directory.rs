//! The directory of `nilas up`: its lock, and its creation.
//! A first start writes the configuration as a draft before anything else, and renames it last. So a directory has
//! either its final configuration, or nothing that a repeated first start could destroy.

use std::fs::{self, File, OpenOptions, Permissions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use super::running::Running;
use crate::exit::{Exit, Failure};

pub(super) const CONFIG_FILE: &str = "nilas.toml";
const DRAFT_FILE: &str = ".nilas.toml.draft";
/// The local origin's bucket.
const BUCKET_DIRECTORY: &str = "data/lake";
const SECRETS_DIRECTORY: &str = "secrets";

/// The working directory, locked against another `nilas up`.
pub(super) struct Directory {
    /// Absolute.
    pub(super) path: PathBuf,
    /// The previous working directory.
    pub(super) started_in: PathBuf,
    /// Whether it has no configuration yet.
    pub(super) is_new: bool,
    lock: File,
}

impl Directory {
    /// Creates the directory if necessary, locks it and changes into it.
    pub(super) fn enter(path: &Path) -> Result<Directory, Failure> {
        let failed = |error| unusable(path, &error);
        fs::create_dir_all(path).map_err(failed)?;
        let lock = File::open(path).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(already_running(path)),
            Err(TryLockError::Error(error)) => return Err(failed(error)),
        }
        let entries = fs::read_dir(path).map_err(failed)?.map(|entry| Ok(entry?.file_name()));
        let names = entries.collect::<io::Result<Vec<_>>>().map_err(failed)?;
        let has = |name| names.iter().any(|other| other == name);
        let is_new = !has(CONFIG_FILE);
        // The root of a new file system is not quite empty.
        if is_new && !has(DRAFT_FILE) && names.iter().any(|name| name != "lost+found") {
            return Err(Exit::InvalidInput.because(format!(
                "{} is not empty and has no {CONFIG_FILE}; name a new or empty directory, or restore that file",
                path.display()
            )));
        }
        let absolute = path.canonicalize().map_err(failed)?;
        Ok(Directory { path: absolute, started_in: change_to(path)?, is_new, lock })
    }

    /// Returns the name of the file.
    pub(super) fn write_draft(&self, text: &str) -> Result<&'static str, Failure> {
        let write = || {
            self.lock.set_permissions(Permissions::from_mode(0o700))?;
            write_private(DRAFT_FILE, text)?.sync_all()
        };
        write().map_err(|error| unusable(&self.path, &error))?;
        Ok(DRAFT_FILE)
    }

    /// Ends a first start. Later starts do not create the bucket again, because that would hide its loss.
    pub(super) fn complete(&self, has_local_origin: bool) -> Result<(), Failure> {
        if !self.is_new {
            return Ok(());
        }
        let create = || {
            if has_local_origin {
                fs::create_dir_all(BUCKET_DIRECTORY)?;
                File::open(Path::new(BUCKET_DIRECTORY).join(".."))?.sync_all()?;
            }
            fs::create_dir_all(SECRETS_DIRECTORY)?;
            fs::rename(DRAFT_FILE, CONFIG_FILE)?;
            self.lock.sync_all()
        };
        create().map_err(|error| unusable(&self.path, &error))
    }
}

/// The platform removes the request once it has taken over. A start without the flag withdraws one that was left.
pub(super) fn request_take_over(platform_path: &Path, is_wanted: bool) -> Result<(), Failure> {
    let request = platform_path.join("take-over");
    let outcome = if is_wanted {
        fs::create_dir_all(platform_path).and_then(|()| fs::write(&request, ""))
    } else if request.exists() {
        fs::remove_file(&request)
    } else {
        Ok(())
    };
    outcome.map_err(|error| unusable(platform_path, &error))
}

/// Returns the previous working directory.
pub(super) fn change_to(path: &Path) -> Result<PathBuf, Failure> {
    let previous = std::env::current_dir().unwrap_or_else(|_| PathBuf::from("/"));
    std::env::set_current_dir(path).map_err(|error| unusable(path, &error))?;
    Ok(previous)
}

/// Writes a file that only its owner can read.
pub(super) fn write_private(name: &str, text: &str) -> io::Result<File> {
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(name)?;
    file.write_all(text.as_bytes())?;
    Ok(file)
}

fn unusable(path: &Path, error: &io::Error) -> Failure {
    let path = path.display();
    Exit::InvalidInput
        .because(format!("cannot use {path}: {error}; name a directory that this user owns"))
}

fn already_running(path: &Path) -> Failure {
    let name = path.display();
    match Running::read(path).ok().flatten() {
        Some(Running { pid, .. }) => format!(
            "`nilas up` is already running in {name} as process {pid}; use it with `nilas env`, or stop it"
        ),
        None => format!("`nilas lake` or `nilas up` is already running in {name}; wait for it, or stop it"),
    }
    .into()
}
