//! Finds out what the machine can enforce, by starting real sandboxes, and removes those that a crash left behind.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{Isolation, Launcher, Limits, Spec, parent};

const TRIAL_TIME_MAX: Duration = Duration::from_secs(60);
const TRIAL_MEMORY_BYTES: u64 = 256 << 20;

/// Debian installs runc outside an ordinary user's `PATH`.
fn find_runc() -> Option<PathBuf> {
    let mut path = std::env::var_os("PATH").unwrap_or_default();
    path.push(":/usr/local/sbin:/usr/sbin");
    let mut candidates = std::env::split_paths(&path).map(|directory| directory.join("runc"));
    candidates.find(|file| file.is_absolute() && file.is_file())
}

impl Launcher {
    /// A launcher without isolation, whose files are in `directory`. Processes may share that.
    pub fn new(directory: &Path) -> io::Result<Launcher> {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        // runc refuses a root file system whose path has a symbolic link.
        let directory = directory.canonicalize()?;
        remove_abandoned(&directory)?;
        // Each relayed connection takes two descriptors of this process.
        let maximum = getrlimit(Resource::Nofile).maximum;
        let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
        Ok(Launcher { directory, program: std::env::current_exe()?, isolation: None })
    }

    /// The same with the strongest isolation that works here. The error says why none does.
    pub async fn isolated(&self) -> Result<Launcher, String> {
        let runc = find_runc().ok_or("runc is not installed")?;
        let mut cause = String::new();
        for limits in [Limits::All, Limits::WithoutSwap, Limits::None] {
            let isolation = Some(Isolation { runc: runc.clone(), limits });
            let launcher = Launcher { isolation, ..self.clone() };
            match tokio::time::timeout(TRIAL_TIME_MAX, launcher.trial()).await {
                Ok(Ok(())) => return Ok(launcher),
                Ok(Err(error)) => cause = error.to_string(),
                Err(_) => return Err(format!("runc did not finish within {TRIAL_TIME_MAX:?}")),
            }
            tracing::debug!(cause, "a trial sandbox failed");
        }
        Err(cause)
    }

    async fn trial(&self) -> io::Result<()> {
        let command = vec![self.program().to_owned(), "--version".to_owned()];
        let spec = Spec { command, memory_bytes: TRIAL_MEMORY_BYTES, cpu: 1.0, ..Spec::default() };
        let mut sandbox = self.start(spec).await?;
        let mut last_line = None;
        while let Some(line) = sandbox.next_line().await {
            last_line = Some(line);
        }
        let status = sandbox.stop().await?;
        if status.success() {
            return Ok(());
        }
        Err(io::Error::other(last_line.unwrap_or_else(|| format!("runc ended with {status}"))))
    }
}

/// A parent locks its directory before it puts anything there, so one with files and without a lock is abandoned.
pub(super) fn remove_abandoned(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let has_files = fs::read_dir(&path).is_ok_and(|mut it| it.next().is_some());
        if has_files && File::open(&path).is_ok_and(|it| it.try_lock().is_ok()) {
            parent::remove(&path, find_runc().as_deref());
        }
    }
    Ok(())
}
