//! Starts, watches and stops Postgres. Its settings are arguments, so no backup carries them into another database.
//! Readiness is read from `postmaster.pid`, as `pg_ctl` does, but far more often, since a client is waiting.

use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use nilas_launcher::unless_missing;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStderr};
use tokio::sync::SetOnce;

use super::directory::DataDirectory;
use super::protocol::Settings;
use super::tools::quote;
use super::workspace::{ACCESS_RULES, Workspace};

const PID_FILE: &str = "postmaster.pid";
/// Its line, counted from 0, that has the server's status.
const STATUS_LINE: usize = 7;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(1);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(50);
const LINE_BYTES_MAX: u64 = 64 << 10;
/// The children of a killed postmaster can keep its output open.
const LAST_OUTPUT_TIME_MAX: Duration = Duration::from_millis(200);

/// The settings of a server for clients.
pub(super) fn serving(workspace: &Workspace, address: IpAddr, settings: &Settings) -> Vec<String> {
    let memory_kib = settings.memory_bytes >> 10;
    let mut options = vec![
        format!("listen_addresses={address}"),
        format!("shared_buffers={}kB", memory_kib / 4),
        format!("effective_cache_size={}kB", memory_kib / 4 * 3),
        "client_connection_check_interval=10s".to_owned(),
        "max_logical_replication_workers=0".to_owned(),
        // During its own restart, Postgres refuses clients and can hang in a stop. A wake does neither.
        "restart_after_crash=off".to_owned(),
    ];
    match &settings.standby {
        // A stop waits for a silent standby until the timeout.
        Some(standby) => options.extend([
            format!("synchronous_standby_names={standby}"),
            "wal_sender_timeout=20s".to_owned(),
        ]),
        // After exit code 255, Postgres would end its archiver instead of trying again.
        None => options.extend([
            "archive_mode=on".to_owned(),
            "archive_timeout=60s".to_owned(),
            format!(
                "archive_command={} %p || exit 1",
                wal_command(workspace, "archive", &settings.location)
            ),
        ]),
    }
    options
}

/// The start of a `nilas wal` command in a setting, which Postgres expands and gives to a shell.
pub(super) fn wal_command(workspace: &Workspace, verb: &str, location: &str) -> String {
    let location = location.replace('\'', r"'\''").replace('%', "%%");
    format!("{} wal {verb} '{location}'", workspace.nilas.path())
}

/// The main process of a server. It is killed when the runtime ends.
pub(super) struct Postmaster {
    /// The directory of its version's programs.
    pub(super) programs: PathBuf,
    pid: Pid,
    exit: Arc<SetOnce<Result<(), String>>>,
}

impl Postmaster {
    /// Without `options` that say otherwise, it listens only on the private socket. The workspace must be locked.
    pub(super) fn spawn(
        workspace: &Workspace,
        directory: &DataDirectory,
        options: &[String],
    ) -> io::Result<Self> {
        // Kubernetes opens a claim's files to the Pod's group, which Postgres refuses.
        fs::set_permissions(&directory.path, Permissions::from_mode(0o700))?;
        unless_missing(fs::remove_file(directory.path.join(PID_FILE)))?;
        let programs = directory.programs()?;
        let mut command = workspace.command(programs.join("postgres"));
        command.arg("-D").arg(&directory.path).args(["-h", "", "-k", &workspace.private.path()]);
        command.arg(format!("--hba_file={}", workspace.private.join(ACCESS_RULES).display()));
        command.args(["--log_checkpoints=off", "--log_line_prefix="]);
        command.args(options.iter().map(|option| format!("--{option}")));
        // Sessions that lose their postmaster during a commit print a prompt to standard output.
        let child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        let pid = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
        let exit = Arc::new(SetOnce::new());
        let result = Arc::clone(&exit);
        tokio::spawn(async move { result.set(watch(child).await) });
        Ok(Self { programs, pid: pid.expect("a new child has an ID"), exit })
    }

    /// Waits until it accepts writes, however long its recovery takes.
    pub(super) async fn ready(&self, directory: &DataDirectory) -> io::Result<()> {
        let mut pause = POLL_INTERVAL_MIN;
        loop {
            let text = fs::read_to_string(directory.path.join(PID_FILE)).unwrap_or_default();
            if text.lines().nth(STATUS_LINE).is_some_and(|status| status.trim() == "ready") {
                return Ok(());
            }
            if let Ok(result) = tokio::time::timeout(pause, self.exited()).await {
                return result.and(Err(io::Error::other("Postgres was stopped during its start")));
            }
            pause = POLL_INTERVAL_MAX.min(pause + pause / 32);
        }
    }

    pub(super) async fn exited(&self) -> io::Result<()> {
        self.exit.wait().await.clone().map_err(io::Error::other)
    }

    /// A fast shutdown: it closes all sessions, and writes a checkpoint.
    pub(super) async fn stop(&self) -> io::Result<()> {
        if !self.exit.initialized() {
            // If it has just ended, its exit says why.
            let _ = kill_process(self.pid, Signal::INT);
        }
        self.exited().await
    }
}

async fn watch(mut child: Child) -> Result<(), String> {
    let mut output = BufReader::new(child.stderr.take().expect("it is piped"));
    let mut cause = None;
    let status = tokio::select! {
        status = child.wait() => status,
        () = copy_output(&mut output, &mut cause) => child.wait().await,
    };
    let _ = tokio::time::timeout(LAST_OUTPUT_TIME_MAX, copy_output(&mut output, &mut cause)).await;
    let status = status.map_err(|error| error.to_string())?;
    match (status.code(), cause) {
        (Some(0), _) => Ok(()),
        (Some(_), Some(cause)) => Err(format!("Postgres has failed: {cause}")),
        _ => Err(format!("Postgres has ended with {status}")),
    }
}

/// Passes the log on, and keeps its last fatal message in `cause`.
async fn copy_output(output: &mut BufReader<ChildStderr>, cause: &mut Option<String>) {
    let mut line = Vec::new();
    while let Ok(1..) = output.take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await {
        let _ = io::stderr().write_all(&line);
        let text = String::from_utf8_lossy(&line);
        if let Some(message) = text.strip_prefix("FATAL:").or(text.strip_prefix("PANIC:")) {
            // Clients that are refused after a crash are not its cause.
            if !message.contains("the database system is") {
                *cause = Some(quote(message));
            }
        } else if text.starts_with("LOG:") && text.contains("was terminated by signal 9") {
            *cause = Some("a process was killed, perhaps for exceeding --memory".to_owned());
        }
        line.clear();
    }
}
