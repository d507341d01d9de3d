//! A private Postgres server in a directory, reachable only through a Unix socket there.
//!
//! The server gets the directory as an open descriptor and addresses it as `/proc/self/fd/9`. So the path may be longer
//! than a socket's address, and `nobody`, as whom root runs the server, needs no access to its parents.
//!
//! The descriptor also carries a lock, which every process of the server inherits. Whoever obtains that lock knows that
//! none is left, even if the PID in `postmaster.pid` has been reused or the directory is a copy.

mod programs;

use std::collections::VecDeque;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::process::{Gid, Pid, Signal, Uid, geteuid, kill_process};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

pub use self::programs::{find as find_programs, installations};
use crate::files::{try_lock, unless_missing};
use crate::nobody::{NOBODY, ONLY_ROOT_VARIABLE, give_to_nobody, rename_root};

/// The superuser, and the name of the database.
pub const USER: &str = "postgres";
/// The directory, as the server's processes see it.
const HOME: &str = "/proc/self/fd/9";
/// Moves the directory from standard input to its descriptor. A parent that died before `setpriv` ran sends no signal,
/// so that is checked here.
const WRAPPER: &str = r#"[ "$PPID" = "$0" ] && exec "$@" 9<&0 </dev/null"#;
/// The lines of output that an error quotes.
const LINES_QUOTED_MAX: usize = 5;
const SETTINGS: &str = "
listen_addresses = ''
shared_buffers = 16MB
max_connections = 40
max_wal_size = 256MB
min_wal_size = 32MB
max_logical_replication_workers = 0
max_parallel_workers_per_gather = 0
dynamic_shared_memory_type = mmap
jit = off
logging_collector = off
log_checkpoints = off
log_error_verbosity = terse
log_min_error_statement = panic
";

/// Fails, with the command that installs it, if no version of Postgres is found.
pub fn check_installed() -> io::Result<()> {
    programs::find(None).map(drop)
}

/// If this process is root, gives these directories to `nobody` and becomes that user. It must have only one thread.
pub fn leave_root(directories: &[&Path]) -> io::Result<()> {
    if !geteuid().is_root() {
        return Ok(());
    }
    if std::env::var_os(ONLY_ROOT_VARIABLE).is_some() {
        return rename_root().map_err(|error| {
            io::Error::other(format!(
                "Postgres needs a user namespace within its sandbox ({error}); raise \
                 user.max_user_namespaces, run the platform as root, or set platform.sandbox to off"
            ))
        });
    }
    directories.iter().try_for_each(|path| give_to_nobody(path))?;
    set_thread_groups(&[])?;
    set_thread_gid(Gid::from_raw(NOBODY))?;
    Ok(set_thread_uid(Uid::from_raw(NOBODY))?)
}

/// The directory of a server, with its socket and `data/`.
pub struct Directory {
    path: PathBuf,
    handle: File,
}

impl Directory {
    /// Opens the directory, and creates it if it is missing.
    pub fn open(path: &Path) -> io::Result<Directory> {
        fs::create_dir_all(path)?;
        fs::set_permissions(path, Permissions::from_mode(0o700))?;
        Ok(Directory { path: path.canonicalize()?, handle: File::open(path)? })
    }

    /// The `host` for clients in this process. It is valid as long as `self` exists.
    pub fn host(&self) -> String {
        format!("/proc/self/fd/{}", self.handle.as_raw_fd())
    }

    /// Starts the server, after `initdb` if necessary, without waiting until it accepts connections. Returns `None`
    /// while processes of another server use the directory. The server ends if the calling thread does.
    pub async fn start(&self) -> io::Result<Option<Server>> {
        let lock = File::open(&self.path)?;
        if !try_lock(&lock)? {
            return Ok(None);
        }
        let data = self.path.join("data");
        let version = unless_missing(fs::read_to_string(data.join("PG_VERSION")))?;
        let programs = programs::find(version.as_deref().map(str::trim))?;
        if geteuid().is_root() {
            give_to_nobody(&self.path)?;
        }
        if version.is_none() {
            self.initialise(&programs, &lock).await?;
        }
        fs::set_permissions(&data, Permissions::from_mode(0o700))?;
        for stale in ["data/postmaster.pid", ".s.PGSQL.5432.lock"] {
            unless_missing(fs::remove_file(self.path.join(stale)))?;
        }
        let arguments = ["-D", &format!("{HOME}/data"), "-k", HOME, "-p", "5432"];
        Server::spawn(&programs.join("postgres"), &arguments, &lock).map(Some)
    }

    /// Creates `data/` under another name first, so that an interrupted attempt can be repeated.
    async fn initialise(&self, programs: &Path, lock: &File) -> io::Result<()> {
        let new = self.path.join("data.new");
        unless_missing(fs::remove_dir_all(&new))?;
        let target = format!("{HOME}/data.new");
        let arguments = [&target, "-U", USER, "--auth=trust", "--locale=C", "--encoding=UTF8"];
        Server::spawn(&programs.join("initdb"), &arguments, lock)?.wait().await?;
        let mut configuration = File::options().append(true).open(new.join("postgresql.conf"))?;
        io::Write::write_all(&mut configuration, SETTINGS.as_bytes())?;
        configuration.sync_all()?;
        fs::rename(new, self.path.join("data"))?;
        self.handle.sync_all()
    }
}

/// A running server.
pub struct Server {
    child: Child,
}

impl Server {
    fn spawn(program: &Path, arguments: &[&str], directory: &File) -> io::Result<Server> {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig=QUIT", "--", "/bin/sh", "-c", WRAPPER]);
        command.arg(std::process::id().to_string()).arg(program).args(arguments);
        // With TZ, `initdb` does not search all time zones for the machine's.
        command.env_clear().env("TZ", "UTC").envs(std::env::var_os("PATH").map(|it| ("PATH", it)));
        // In a group of its own, Ctrl-C does not stop it before its clients have stored their results.
        command.current_dir("/").process_group(0);
        command.stdin(directory.try_clone()?).stdout(Stdio::null()).stderr(Stdio::piped());
        if geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        let child = command.spawn().map_err(|error| {
            io::Error::other(format!("cannot run setpriv: {error}; install util-linux"))
        })?;
        Ok(Server { child })
    }

    /// Reads its output until it has exited. The error quotes the last lines. Cancelling this loses only output.
    pub async fn wait(&mut self) -> io::Result<()> {
        let mut last = VecDeque::new();
        if let Some(output) = &mut self.child.stderr {
            let mut lines = BufReader::new(output).split(b'\n');
            while let Some(line) = lines.next_segment().await? {
                let line = String::from_utf8_lossy(&line).into_owned();
                tracing::debug!("Postgres: {line}");
                if last.len() == LINES_QUOTED_MAX {
                    last.pop_front();
                }
                last.push_back(line);
            }
        }
        let status = self.child.wait().await?;
        if status.success() {
            return Ok(());
        }
        Err(io::Error::other(format!("it ended with {status}: {}", Vec::from(last).join(" / "))))
    }

    /// Shuts it down cleanly, closing its connections.
    pub async fn stop(&mut self) -> io::Result<()> {
        self.end_with(Signal::INT).await
    }

    /// Shuts it down without a checkpoint. It recovers from its log at the next start.
    pub async fn abort(&mut self) -> io::Result<()> {
        self.end_with(Signal::QUIT).await
    }

    async fn end_with(&mut self, signal: Signal) -> io::Result<()> {
        if let Some(pid) = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            kill_process(pid, signal)?;
        }
        self.wait().await
    }
}
