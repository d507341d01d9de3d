//! Connects to a running sandbox, and measures, resizes, suspends and terminates it.
//! Only termination is left to the parent, which enforces the grace period. The rest uses runc and `/proc` directly.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde_json::Value;
use tokio::io::Interest;
use tokio::net::{TcpSocket, TcpStream, UnixStream};
use tokio::sync::{Mutex, Notify};
use tokio::time::Instant;

use super::directory::Directory;
use super::home::Home;
use super::ports::Ports;
use super::processes::{self, Process, TICKS_PER_SECOND};
use super::{Isolation, Limits, bundle, relay, snapshot};
use crate::{Usage, tool};

const RUNC_TIME_MAX: Duration = Duration::from_secs(60);

/// What a sandbox shares with its handles.
pub(super) struct Shared {
    pub(super) directory: Directory,
    pub(super) isolation: Option<Isolation>,
    pub(super) has_own_network: bool,
    pub(super) has_snapshot: bool,
    pub(super) parent: u32,
    pub(super) control: UnixStream,
    /// Resets the relayed connections.
    pub(super) frozen: Arc<Notify>,
    pub(super) ports: Ports,
    pub(super) home: Weak<Home>,
    /// The time of the last measurement, and the ticks of CPU time until then.
    pub(super) measured: Mutex<(Instant, u64)>,
}

/// See [`crate::Handle`].
#[derive(Clone)]
pub struct Handle(pub(super) Weak<Shared>);

impl Handle {
    pub(crate) async fn connect(&self, port: u16) -> io::Result<TcpStream> {
        let sandbox = self.sandbox()?;
        let port = *sandbox.ports.real.get(&port).ok_or(io::ErrorKind::AddrNotAvailable)?;
        // CRIU restores the listening socket early, and may still fail.
        if sandbox.has_snapshot && sandbox.directory.first_process().is_none() {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let socket = if sandbox.has_own_network {
            TcpSocket::from_std_stream(
                relay::receive(&sandbox.control).await?.ok_or_else(ended)?.into(),
            )
        } else {
            TcpSocket::new_v4()?
        };
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let stream = socket.connect(address).await?;
        if stream.local_addr()? == address {
            // Nothing listens yet, and the kernel chose that very port for this end. A reset frees it at once.
            rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO))?;
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    pub(crate) async fn terminate(&self, grace: Duration) -> io::Result<()> {
        let Ok(sandbox) = self.sandbox() else { return Ok(()) };
        let line = format!("{}\n", grace.as_millis());
        let send = || Ok(rustix::io::write(&sandbox.control, line.as_bytes())?);
        match sandbox.control.async_io(Interest::WRITABLE, send).await {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
            _ => Ok(()),
        }
    }

    pub(crate) async fn usage(&self) -> io::Result<Usage> {
        let sandbox = self.sandbox()?;
        let measuring = tokio::task::spawn_blocking(move || {
            let mut last = sandbox.measured.blocking_lock();
            let processes = processes::descendants(sandbox.parent);
            let ticks: u64 = processes.iter().map(|it| it.cpu_ticks).sum();
            let (then, earlier) = std::mem::replace(&mut *last, (Instant::now(), ticks));
            let elapsed_ticks = (then.elapsed().as_secs_f64() * TICKS_PER_SECOND).max(1.0);
            let of_processes = || processes.iter().map(Process::memory_bytes).sum();
            Usage {
                memory_bytes: sandbox.cgroup_memory_bytes().unwrap_or_else(of_processes),
                cpu: ticks.saturating_sub(earlier) as f64 / elapsed_ticks,
            }
        });
        Ok(measuring.await?)
    }

    pub(crate) async fn resize(&self, memory_bytes: u64, cpu: f64) -> io::Result<()> {
        let sandbox = self.sandbox()?;
        let Ok(isolation) = sandbox.with_cgroups() else { return Ok(()) };
        // cgroup v2 would accept the limit, and kill the command.
        if let Some(used) = sandbox.cgroup_memory_bytes().filter(|&used| used > memory_bytes) {
            let mebibytes = used.div_ceil(1 << 20);
            return Err(io::Error::other(format!(
                "it uses {mebibytes} MiB, more than the new limit"
            )));
        }
        let resources = sandbox.directory.path.join("resources.json");
        fs::write(&resources, bundle::resources(memory_bytes, cpu, isolation.limits).to_string())?;
        sandbox.runc(&["update", "--resources", &resources.to_string_lossy()]).await
    }

    pub(crate) async fn freeze(&self) -> io::Result<()> {
        let sandbox = self.sandbox()?;
        sandbox.runc(&["pause"]).await?;
        // A server would hold the locks of an open transaction for as long as the sandbox stays frozen.
        sandbox.frozen.notify_waiters();
        Ok(())
    }

    pub(crate) async fn thaw(&self) -> io::Result<()> {
        self.sandbox()?.runc(&["resume"]).await
    }

    pub(crate) async fn checkpoint(&self, label: &str) -> io::Result<()> {
        let sandbox = self.sandbox()?;
        let home = sandbox.home.upgrade().ok_or_else(|| unsupported("it has no home"))?;
        if !sandbox.has_own_network {
            return Err(unsupported("on the machine's network, its port might be taken meanwhile"));
        }
        let command = sandbox.directory.runc(&sandbox.with_cgroups()?.runc, &["checkpoint"]);
        // The task keeps the home locked until the snapshot is in place, even if the caller gives up.
        tokio::spawn(snapshot::write(home, command, sandbox.parent, label.to_owned())).await?
    }

    fn sandbox(&self) -> io::Result<Arc<Shared>> {
        self.0.upgrade().ok_or_else(ended)
    }
}

impl Shared {
    fn with_cgroups(&self) -> io::Result<&Isolation> {
        let isolation = self.isolation.as_ref().filter(|it| it.limits != Limits::None);
        isolation.ok_or_else(|| unsupported("it has no cgroup"))
    }

    async fn runc(&self, arguments: &[&str]) -> io::Result<()> {
        let command = self.directory.runc(&self.with_cgroups()?.runc, arguments);
        tool::run(command, RUNC_TIME_MAX).await.map(drop)
    }

    /// Unlike the memory of processes, this includes files in `/tmp`.
    fn cgroup_memory_bytes(&self) -> Option<u64> {
        self.with_cgroups().ok()?;
        let state: Value =
            serde_json::from_slice(&fs::read(self.directory.state_file()).ok()?).ok()?;
        // The first of each pair is the name in cgroup v1, and the second that in v2.
        let cgroup = ["memory", ""].iter().find_map(|name| state["cgroup_paths"][name].as_str())?;
        let statistics = fs::read_to_string(Path::new(cgroup).join("memory.stat")).ok()?;
        Some(
            processes::sum(&statistics, &["rss ", "anon "])
                + processes::sum(&statistics, &["shmem "]),
        )
    }
}

fn ended() -> io::Error {
    io::Error::new(io::ErrorKind::NotConnected, "the sandbox has ended")
}

fn unsupported(cause: &str) -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, cause)
}
