//! Runs a command in a sandbox that cannot outlive this process.
//!
//! ```text
//! this process ── socket ──▶ parent ──▶ runc ──▶ command
//!      ▲                       │ creates the network namespace, and listens in it
//!      └── listening sockets ──┘
//! ```
//!
//! The parent is this same program, started with [`PARENT_COMMAND`]. It removes the sandbox when the socket closes,
//! which killing `runc` would not do. The namespace has no route, so the command reaches only the listening sockets,
//! whose connections this process relays. Without isolation, the parent runs the command as a process group.

mod bundle;
mod network;
mod parent;
mod probe;
mod relay;

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, ChildStdout, Command};
use tokio::task::JoinSet;

pub use self::parent::run_parent;

/// The argument with which the program must call [`run_parent`].
pub const PARENT_COMMAND: &str = "sandbox-parent";
/// Where a sandbox has the program that launched it.
const PROGRAM_INSIDE: &str = "/nilas/program";
/// Where a sandbox has its directory on disk.
const SCRATCH_INSIDE: &str = "/nilas/run";
/// Longer lines of output are split.
const LINE_BYTES_MAX: u64 = 1 << 20;

/// What to run, and what it may use besides the read-only system directories.
#[derive(Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Spec {
    /// The program and its arguments. It starts in an empty directory on disk, which is removed with the sandbox.
    pub command: Vec<String>,
    /// All its variables. They are written to disk, so secrets belong in `input`.
    pub environment: BTreeMap<String, String>,
    /// Sent to standard input, which then stays open for as long as the parent lives.
    pub input: String,
    /// Further files and directories.
    pub mounts: Vec<Mount>,
    /// Paths of the machine that appear empty, even if they lie within a mounted directory.
    pub hidden: Vec<PathBuf>,
    /// Whether it shares the machine's network.
    pub has_host_network: bool,
    /// Otherwise, the hosts and TCP ports that it can reach.
    pub destinations: Vec<(String, u16)>,
    /// The limit of memory, which includes `/tmp`.
    pub memory_bytes: u64,
    /// The limit of CPU time, in cores.
    pub cpu: f64,
}

/// A file or directory of the machine that a sandbox can see.
#[derive(Clone, Serialize, Deserialize)]
pub struct Mount {
    source: PathBuf,
    target: PathBuf,
    is_writable: bool,
}

impl Mount {
    /// Shows `source` at `target`. Both are absolute.
    pub fn read_only(source: impl Into<PathBuf>, target: impl Into<PathBuf>) -> Mount {
        Mount { source: source.into(), target: target.into(), is_writable: false }
    }

    /// The same for writing. Under root, all of `source` is given to the sandbox's user.
    pub fn writable(source: impl Into<PathBuf>, target: impl Into<PathBuf>) -> Mount {
        Mount { is_writable: true, ..Mount::read_only(source, target) }
    }
}

/// Which cgroup limits the machine lets this user set.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Limits {
    All,
    /// The kernel does not account for swap.
    WithoutSwap,
    None,
}

#[derive(Clone, Serialize, Deserialize)]
struct Isolation {
    runc: PathBuf,
    limits: Limits,
}

/// The one message to the parent.
#[derive(Serialize, Deserialize)]
struct Plan {
    launcher: Launcher,
    spec: Spec,
}

/// Starts sandboxes on this machine.
#[derive(Clone, Serialize, Deserialize)]
pub struct Launcher {
    /// Has a subdirectory for each sandbox.
    directory: PathBuf,
    program: PathBuf,
    isolation: Option<Isolation>,
}

impl Launcher {
    /// Whether commands are confined at all.
    pub fn is_isolated(&self) -> bool {
        self.isolation.is_some()
    }

    /// Whether memory, CPU and processes are limited.
    pub fn has_limits(&self) -> bool {
        self.isolation.as_ref().is_some_and(|it| it.limits != Limits::None)
    }

    /// Where a command finds a mount.
    pub fn path_of<'a>(&self, mount: &'a Mount) -> &'a Path {
        if self.is_isolated() { &mount.target } else { &mount.source }
    }

    /// Where a command finds the program that launched it.
    pub fn program(&self) -> &'static str {
        if self.is_isolated() { PROGRAM_INSIDE } else { "/proc/self/exe" }
    }

    /// Starts a command. Later failures to set up the sandbox show in its output and exit status.
    pub async fn start(&self, spec: Spec) -> io::Result<Sandbox> {
        let is_relayed = self.is_isolated() && !spec.has_host_network;
        let routes = if is_relayed { network::routes(&spec.destinations) } else { Vec::new() };
        let (control, remote) = std::os::unix::net::UnixStream::pair()?;
        // In its own process group, the parent survives a signal to ours and cleans up.
        let mut parent = Command::new("/proc/self/exe")
            .arg0(&self.program)
            .arg(PARENT_COMMAND)
            .env_clear()
            .process_group(0)
            .stdin(OwnedFd::from(remote))
            .stdout(Stdio::piped())
            .spawn()?;
        let output = BufReader::new(parent.stdout.take().expect("it is piped"));
        control.set_nonblocking(true)?;
        let mut control = UnixStream::from_std(control)?;
        let mut plan = serde_json::to_vec(&Plan { launcher: self.clone(), spec })?;
        plan.push(b'\n');
        control.write_all(&plan).await?;
        let relays = relay::start(&control, routes).await?;
        let directory = self.directory.clone();
        Ok(Sandbox { directory, parent, control, output, line: Vec::new(), _relays: relays })
    }
}

/// A running command. Dropping this kills it and all that it started.
pub struct Sandbox {
    /// That of the launcher.
    directory: PathBuf,
    parent: Child,
    control: UnixStream,
    output: BufReader<ChildStdout>,
    /// The part of a line that has been read.
    line: Vec<u8>,
    _relays: JoinSet<()>,
}

impl Sandbox {
    /// The next line of standard output or error, or `None` once the sandbox is gone. It is cancel safe.
    pub async fn next_line(&mut self) -> Option<String> {
        let mut output = (&mut self.output).take(LINE_BYTES_MAX - self.line.len() as u64);
        output.read_until(b'\n', &mut self.line).await.ok()?;
        let line = std::mem::take(&mut self.line);
        (!line.is_empty()).then(|| String::from_utf8_lossy(&line).trim_end().to_owned())
    }

    /// Kills the command if it still runs, and waits until the sandbox is removed.
    /// A command that a signal ended has the exit code 128 plus that signal.
    pub async fn stop(mut self) -> io::Result<ExitStatus> {
        drop(self.control);
        drop(self.output);
        let status = self.parent.wait().await?;
        if status.code().is_none() {
            // The parent itself was killed.
            tokio::task::spawn_blocking(move || probe::remove_abandoned(&self.directory)).await??;
        }
        Ok(status)
    }
}
