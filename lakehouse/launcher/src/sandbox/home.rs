//! The directory of a stateful container or database, and the lock that keeps it to one instance.
//!
//! The launching process holds the lock. Its sandbox can outlive that, briefly after a kill, or for good if the parent
//! is killed too. So the locked file names the last sandbox, and the next holder first makes sure that it is gone.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::Instant;

use super::directory::Directory;
use super::{ID_PREFIX, Launcher};
use crate::{VOLUME_FOLDER, files};

const LOCK_FILE: &str = "lock";
/// Enough for a sandbox that is being removed.
const WAIT_MAX: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// While this exists, no other instance uses the directory.
pub struct Home {
    pub(super) path: PathBuf,
    lock: File,
}

impl Launcher {
    /// Locks a home, and creates it if it is missing. Fails with [`io::ErrorKind::ResourceBusy`] while it is in use.
    pub async fn lock(&self, home: &Path) -> io::Result<Home> {
        let deadline = Instant::now() + WAIT_MAX;
        while Instant::now() < deadline {
            let (path, sandboxes) = (home.to_owned(), self.directory.clone());
            let locking = tokio::task::spawn_blocking(move || Home::try_lock(&path, &sandboxes));
            match locking.await? {
                Ok(Some(home)) => return Ok(home),
                Ok(None) => tokio::time::sleep(RETRY_DELAY).await,
                Err(error) => {
                    return Err(io::Error::other(format!(
                        "cannot lock {}: {error}",
                        home.display()
                    )));
                }
            }
        }
        let message = format!("another instance still uses {}", home.display());
        Err(io::Error::new(io::ErrorKind::ResourceBusy, message))
    }
}

impl Home {
    fn try_lock(path: &Path, sandboxes: &Path) -> io::Result<Option<Home>> {
        files::create_private(path)?;
        let file = path.join(LOCK_FILE);
        let lock = File::options().write(true).create(true).truncate(false).open(&file)?;
        if !files::try_lock(&lock)? {
            return Ok(None);
        }
        let last = String::from_utf8_lossy(&fs::read(file)?).into_owned();
        let is_id =
            last.strip_prefix(ID_PREFIX).is_some_and(|it| it.chars().all(char::is_alphanumeric));
        if is_id && !(Directory { path: sandboxes.join(last) }).remove_if_abandoned()? {
            return Ok(None);
        }
        Ok(Some(Home { path: path.canonicalize()?, lock }))
    }

    /// Names the next sandbox, and creates its directory. If the parent did that, one that starts late could run after
    /// the next holder has found no directory. Nothing is flushed, as no process survives a power loss.
    pub(super) fn assign(&self, sandbox: &Directory) -> io::Result<()> {
        let id = sandbox.id().as_encoded_bytes();
        self.lock.write_all_at(id, 0)?;
        self.lock.set_len(id.len() as u64)?;
        files::create_private(&sandbox.path)
    }

    pub(super) fn volume(&self) -> io::Result<PathBuf> {
        let volume = self.path.join(VOLUME_FOLDER);
        if !volume.try_exists()? {
            files::create_private(&volume)?;
            // What the instance flushes must be found after a power loss, also if the home and its parent are new.
            for directory in self.path.ancestors().take(3).flat_map(File::open) {
                directory.sync_all()?;
            }
        }
        // It may be a link to another disk.
        volume.canonicalize()
    }
}
