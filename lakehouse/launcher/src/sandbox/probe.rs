//! Finds out what the machine can enforce, and whether it can take snapshots, by starting real sandboxes.
//! Versions and permissions do not tell: the result also depends on the kernel and on any surrounding container.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Resource, Rlimit, geteuid, getrlimit, setrlimit};
use tokio::io::AsyncReadExt;

use super::directory::remove_abandoned;
use super::{Isolation, Launcher, Limits, PARENT_COMMAND, Plan, Sandbox, Spec, cgroup};
use crate::nobody::User;
use crate::{Suspension, files};

/// After [`PARENT_COMMAND`], this argument selects [`run_trial_server`].
pub(super) const TRIAL_SERVER: &str = "trial-server";
const TRIAL_PORT: u16 = 8080;
const TRIAL_TIME_MAX: Duration = Duration::from_secs(60);
const TRIAL_MEMORY_BYTES: u64 = 256 << 20;
const CONNECT_INTERVAL: Duration = Duration::from_millis(10);

/// Debian installs runc and CRIU outside an ordinary user's `PATH`.
pub(super) fn search_path() -> OsString {
    let mut path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
    path.push(":/usr/local/sbin:/usr/sbin");
    path
}

pub(super) fn find_program(name: &str) -> Option<PathBuf> {
    let path = search_path();
    let mut candidates = std::env::split_paths(&path).map(|directory| directory.join(name));
    candidates.find(|file| file.is_absolute() && file.is_file())
}

impl Launcher {
    /// A launcher without isolation, whose files are in `directory`. Processes may share that.
    /// It removes the sandboxes that a crash left there. Call it before starting any other process.
    pub fn new(directory: &Path) -> io::Result<Launcher> {
        if let Err(error) = cgroup::move_to_leaf() {
            tracing::debug!("this process has no delegated cgroup: {error}");
        }
        files::create_private(directory)?;
        // runc refuses a root file system whose path has a symbolic link.
        let directory = directory.canonicalize()?;
        remove_abandoned(&directory)?;
        // Each relayed connection takes two descriptors of this process.
        let maximum = getrlimit(Resource::Nofile).maximum;
        let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
        Ok(Launcher {
            directory,
            program: std::env::current_exe()?,
            isolation: None,
            suspension: Arc::default(),
        })
    }

    /// The same with the strongest isolation that works here. The error says why none does.
    pub async fn isolated(&self) -> Result<Launcher, String> {
        let runc = find_program("runc").ok_or("runc is not installed")?;
        let mut cause = String::new();
        for limits in [Limits::All, Limits::WithoutSwap, Limits::None] {
            let isolation =
                Some(Isolation { runc: runc.clone(), search_path: search_path(), limits });
            let launcher = Launcher { isolation, suspension: Arc::default(), ..self.clone() };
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

    pub(crate) async fn suspension(&self) -> Suspension {
        if !self.has_limits() {
            return Suspension::None;
        }
        let decide = async || {
            let trial = tokio::time::timeout(TRIAL_TIME_MAX, Box::pin(self.snapshot_trial())).await;
            let Err(cause) = trial.unwrap_or_else(|elapsed| Err(elapsed.into())) else {
                return Suspension::Snapshot;
            };
            tracing::info!(
                "idle stateful containers are frozen, because snapshots do not work here ({cause})"
            );
            Suspension::Freeze
        };
        *self.suspension.get_or_init(decide).await
    }

    /// `criu check` passes on kernels on which no server can be saved, so this saves and restores one.
    async fn snapshot_trial(&self) -> io::Result<()> {
        if !geteuid().is_root() || find_program("criu").is_none() {
            return Err(io::Error::other("they need root and CRIU"));
        }
        // Like a sandbox's directory, it is removed after a crash.
        let home = tempfile::tempdir_in(&self.directory)?;
        let lock = File::open(&home)?;
        lock.lock()?;
        let spec = Spec {
            command: [self.program(), PARENT_COMMAND, TRIAL_SERVER].map(String::from).into(),
            ports: [("PORT".to_owned(), TRIAL_PORT)].into(),
            home: Some(home.path().to_owned()),
            snapshot: Some(TRIAL_SERVER.to_owned()),
            memory_bytes: TRIAL_MEMORY_BYTES,
            cpu: 1.0,
            ..Spec::default()
        };
        // Saving another user's processes needs CAP_SYS_RESOURCE. Where root lacks that, only those are frozen.
        let plan = || Plan { user: User::ROOT, ..Plan::new(self, spec.clone()) };
        let mut first = self.execute(plan()).await?;
        expect_count(&mut first, 0).await?;
        let saved = first.handle().checkpoint(TRIAL_SERVER).await;
        first.stop().await.and(saved)?;
        let mut second = self.execute(plan()).await?;
        let restored = expect_count(&mut second, 1).await;
        second.stop().await.and(restored)
    }
}

async fn expect_count(sandbox: &mut Sandbox, expected: u8) -> io::Result<()> {
    let mut last_line = "the trial's server lost its memory".to_owned();
    loop {
        if let Ok(mut stream) = sandbox.handle().connect(TRIAL_PORT).await {
            if stream.read_u8().await.is_ok_and(|count| count == expected) {
                return Ok(());
            }
            return Err(io::Error::other(last_line));
        }
        match tokio::time::timeout(CONNECT_INTERVAL, sandbox.next_line()).await {
            Ok(Some(line)) => last_line = line,
            Ok(None) => return Err(io::Error::other(last_line)),
            Err(_) => {}
        }
    }
}

/// Tells each client how many came before it.
pub(super) fn run_trial_server() -> ExitCode {
    let served = TcpListener::bind((Ipv4Addr::LOCALHOST, TRIAL_PORT)).and_then(|listener| {
        (0..=u8::MAX).try_for_each(|count| listener.accept()?.0.write_all(&[count]))
    });
    if served.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
