//! Runs a command in a sandbox that cannot outlive this process.
//!
//! ```text
//! this process ── socket ──▶ parent ──▶ runc ──▶ init ──▶ command
//!      ▲                       │ creates the network namespace, and listens in it
//!      └── listening sockets ──┘
//! ```
//!
//! The parent is this same program, started with [`PARENT_COMMAND`]. It removes the sandbox when the socket closes,
//! which killing `runc` would not do. The namespace has no route, so the command reaches only the listening sockets,
//! whose connections this process relays. For the other direction, the parent sends unconnected sockets of the
//! namespace, so requests need no relay. Without isolation, the parent runs the command as its child.

mod bundle;
mod cgroup;
mod directory;
mod handle;
mod home;
mod init;
mod network;
mod output;
mod parent;
mod plan;
mod ports;
mod probe;
mod processes;
mod relay;
pub(crate) mod snapshot;
mod supervision;

use std::ffi::OsString;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, ChildStdout, Command};
use tokio::sync::{Mutex, Notify, OnceCell};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::Instant;

pub(crate) use self::handle::Handle;
use self::handle::Shared;
pub(crate) use self::home::Home;
pub use self::parent::run_parent;
use self::plan::Plan;
use self::ports::Ports;
use crate::{Images, Suspension};
pub use crate::{Mount, Spec};

/// The argument with which the program must call [`run_parent`].
pub const PARENT_COMMAND: &str = "sandbox-parent";
/// Where a sandbox has the program that launched it.
const PROGRAM_INSIDE: &str = "/nilas/program";
/// Where a sandbox has its directory on disk.
const SCRATCH_INSIDE: &str = "/nilas/run";
/// The rest of a longer line of output is dropped. As a line of its own, it could begin inside a secret.
const LINE_BYTES_MAX: u64 = 1 << 20;
/// Starts the name of each sandbox.
const ID_PREFIX: &str = "nilas-";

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
    /// Where runc finds CRIU.
    search_path: OsString,
    limits: Limits,
}

/// Starts sandboxes on this machine.
#[derive(Clone)]
pub struct Launcher {
    /// Has a subdirectory for each sandbox.
    directory: PathBuf,
    program: PathBuf,
    isolation: Option<Isolation>,
    suspension: Arc<OnceCell<Suspension>>,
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

    /// The cache of images, which lies beside the launcher's directory.
    pub fn images(&self) -> Images {
        Images { directory: self.directory.with_file_name("images") }
    }

    /// Starts a command. Later failures to set up the sandbox show in its output and exit status.
    pub async fn start(&self, spec: Spec) -> io::Result<Sandbox> {
        Box::pin(self.execute(Plan::new(self, spec))).await
    }

    async fn execute(&self, mut plan: Plan) -> io::Result<Sandbox> {
        let image = self.open_image(&mut plan).await?;
        let has_own_network = self.is_isolated() && !plan.spec.has_host_network;
        let ports = Ports::choose(&mut plan.spec, has_own_network)?;
        let mut home = None;
        if let Some(path) = &plan.spec.home {
            let locked = Arc::new(self.lock(path).await?);
            home = Some(Arc::clone(&locked));
            plan = spawn_blocking(move || plan.add_home(&locked).map(|()| plan)).await??;
        }
        let (mut parent, control) = self.spawn_parent(&plan).await?;
        let routes = if has_own_network { network::routes(&plan.spec) } else { Vec::new() };
        let frozen = Arc::new(Notify::new());
        let relays = relay::start(&control, routes, &plan.spec.closed_ports, &frozen).await?;
        let shared = Arc::new(Shared {
            directory: plan.directory,
            isolation: plan.isolation,
            has_own_network,
            has_snapshot: plan.snapshot.is_some() && self.is_isolated(),
            parent: parent.id().expect("it has not been waited for"),
            control,
            frozen,
            ports,
            home: home.as_ref().map(Arc::downgrade).unwrap_or_default(),
            measured: Mutex::new((Instant::now(), 0)),
        });
        let output = BufReader::new(parent.stdout.take().expect("it is piped"));
        Ok(Sandbox {
            shared,
            parent,
            output,
            line: Vec::new(),
            _relays: relays,
            _home: home,
            _image: image,
        })
    }

    async fn open_image(&self, plan: &mut Plan) -> io::Result<Option<File>> {
        let Some(image) = &plan.spec.image else { return Ok(None) };
        if !self.is_isolated() {
            return Err(io::Error::other(
                "an image needs a sandbox; `nilas doctor` says why there is none",
            ));
        }
        let (unpacked, in_use) = self.images().open(image).await?;
        plan.add_image(unpacked)?;
        Ok(Some(in_use))
    }

    async fn spawn_parent(&self, plan: &Plan) -> io::Result<(Child, UnixStream)> {
        let (control, remote) = std::os::unix::net::UnixStream::pair()?;
        // In its own process group, the parent survives a signal to ours and cleans up.
        let parent = Command::new("/proc/self/exe")
            .arg0(&self.program)
            .arg(PARENT_COMMAND)
            .env_clear()
            .process_group(0)
            .stdin(OwnedFd::from(remote))
            .stdout(Stdio::piped())
            .spawn()?;
        control.set_nonblocking(true)?;
        let mut control = UnixStream::from_std(control)?;
        let mut line = serde_json::to_vec(plan)?;
        line.push(b'\n');
        control.write_all(&line).await?;
        Ok((parent, control))
    }
}

/// A running command. Dropping this kills it and all that it started.
pub struct Sandbox {
    shared: Arc<Shared>,
    parent: Child,
    output: BufReader<ChildStdout>,
    /// The part of a line that has been read.
    line: Vec<u8>,
    _relays: JoinSet<()>,
    _home: Option<Arc<Home>>,
    /// Keeps the image in the cache.
    _image: Option<File>,
}

impl Sandbox {
    /// The next line of standard output or error, or `None` once it is time for [`Self::stop`]. It is cancel safe.
    pub async fn next_line(&mut self) -> Option<String> {
        let is_parent_killed =
            async { self.parent.wait().await.is_ok() && self.shared.directory.path.exists() };
        tokio::select! {
            read = read_line(&mut self.output, &mut self.line) => read.ok()?,
            // The command may still run, and keep the pipe open.
            true = is_parent_killed => return None,
        };
        let line = std::mem::take(&mut self.line);
        (!line.is_empty()).then(|| String::from_utf8_lossy(&line).trim_end().to_owned())
    }

    pub(crate) fn handle(&self) -> Handle {
        Handle(Arc::downgrade(&self.shared))
    }

    /// Kills the command if it still runs, and waits until the sandbox is removed.
    /// A command that a signal ended has the exit code 128 plus that signal.
    pub async fn stop(mut self) -> io::Result<ExitStatus> {
        self.close_control();
        // runc does not exit before it has written all output.
        while self.next_line().await.is_some() {}
        let status = self.parent.wait().await?;
        if self.shared.directory.path.exists() {
            // The parent itself was killed.
            let directory = self.shared.directory.clone();
            spawn_blocking(move || directory.remove_if_abandoned()).await??;
        }
        Ok(status)
    }

    /// A handle may be using the socket, so dropping it is not enough.
    fn close_control(&self) {
        let _ = rustix::net::shutdown(&self.shared.control, rustix::net::Shutdown::Both);
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        self.close_control();
    }
}

/// Reads to the end of the line or of the output. If this is cancelled, `line` keeps what was read.
async fn read_line(output: &mut BufReader<ChildStdout>, line: &mut Vec<u8>) -> io::Result<()> {
    let mut is_complete = false;
    loop {
        line.truncate(LINE_BYTES_MAX as usize);
        if is_complete {
            return Ok(());
        }
        let length = output.take(LINE_BYTES_MAX).read_until(b'\n', line).await?;
        is_complete = length == 0 || line.ends_with(b"\n");
    }
}

/// For names and ports, which need not be secret.
fn random() -> u64 {
    RandomState::new().hash_one(())
}
