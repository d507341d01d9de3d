//! The one interface for starting and controlling instances, wherever they run.
//! One task owns an [`Instance`] and reads its output, while others use its [`Handle`].

use std::io;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use tokio::net::TcpStream;

use crate::{Mount, Spec, kubernetes, sandbox};

/// The best way in which an idle instance can keep its memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suspension {
    /// [`Handle::checkpoint`] works, and so does freezing.
    Snapshot,
    /// [`Handle::freeze`] works.
    Freeze,
    /// It must keep running.
    None,
}

/// What an instance uses.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Usage {
    /// Without cached files, which the kernel can drop.
    pub memory_bytes: u64,
    /// In cores, as the mean since the previous measurement.
    pub cpu: f64,
}

/// Starts instances.
#[derive(Clone)]
pub enum Launcher {
    /// On this machine.
    Local(sandbox::Launcher),
    /// As Pods.
    Kubernetes(kubernetes::Launcher),
}

impl Launcher {
    /// Fails with [`io::ErrorKind::ResourceBusy`] while another instance has the same home.
    pub async fn start(&self, spec: Spec) -> io::Result<Instance> {
        match self {
            Self::Local(launcher) => launcher.start(spec).await.map(Box::new).map(Instance::Local),
            Self::Kubernetes(launcher) => launcher.start(spec).await.map(Instance::Kubernetes),
        }
    }

    /// Whether commands are confined at all. Images need that.
    pub fn is_isolated(&self) -> bool {
        match self {
            Self::Local(launcher) => launcher.is_isolated(),
            Self::Kubernetes(_) => true,
        }
    }

    /// Where a command finds the program that launched it.
    pub fn program(&self) -> &'static str {
        match self {
            Self::Local(launcher) => launcher.program(),
            Self::Kubernetes(_) => kubernetes::PROGRAM,
        }
    }

    /// Where a command finds a mount.
    pub fn path_of<'a>(&self, mount: &'a Mount) -> &'a Path {
        match self {
            Self::Local(launcher) => launcher.path_of(mount),
            Self::Kubernetes(_) => &mount.target,
        }
    }

    /// How instances with a home can be suspended. The first call may run a trial.
    pub async fn suspension(&self) -> Suspension {
        match self {
            Self::Local(launcher) => launcher.suspension().await,
            Self::Kubernetes(_) => Suspension::None,
        }
    }
}

/// A running command. Dropping this ends it and all that it started.
pub enum Instance {
    /// On this machine.
    Local(Box<sandbox::Sandbox>),
    /// In a cluster.
    Kubernetes(kubernetes::Pod),
}

impl Instance {
    /// The next line of standard output or error, or `None` once the command has ended. It is cancel safe.
    /// A command whose output is not read may block.
    pub async fn next_line(&mut self) -> Option<String> {
        match self {
            Self::Local(sandbox) => sandbox.next_line().await,
            Self::Kubernetes(pod) => pod.next_line().await,
        }
    }

    /// Lets other tasks reach and control it.
    pub fn handle(&self) -> Handle {
        match self {
            Self::Local(sandbox) => Handle::Local(sandbox.handle()),
            Self::Kubernetes(pod) => Handle::Kubernetes(pod.handle()),
        }
    }

    /// Kills the command if it still runs, and waits until it is gone.
    /// A command that a signal ended has the exit code 128 plus that signal.
    pub async fn stop(self) -> io::Result<ExitStatus> {
        match self {
            Self::Local(sandbox) => sandbox.stop().await,
            Self::Kubernetes(pod) => pod.stop().await,
        }
    }
}

/// Controls an instance without keeping it alive. What a placement cannot do is [`io::ErrorKind::Unsupported`].
#[derive(Clone)]
pub enum Handle {
    /// On this machine.
    Local(sandbox::Handle),
    /// In a cluster.
    Kubernetes(kubernetes::Handle),
}

impl Handle {
    /// Connects to one of [`Spec::ports`]. It fails until the command listens.
    pub async fn connect(&self, port: u16) -> io::Result<TcpStream> {
        match self {
            Self::Local(handle) => handle.connect(port).await,
            Self::Kubernetes(handle) => handle.connect(port).await,
        }
    }

    /// Sends SIGTERM or the image's stop signal, and SIGKILL after `grace`. It does not wait for the exit.
    pub async fn terminate(&self, grace: Duration) -> io::Result<()> {
        match self {
            Self::Local(handle) => handle.terminate(grace).await,
            Self::Kubernetes(handle) => {
                handle.terminate(grace);
                Ok(())
            }
        }
    }

    /// Measures what it uses.
    pub async fn usage(&self) -> io::Result<Usage> {
        match self {
            Self::Local(handle) => handle.usage().await,
            Self::Kubernetes(handle) => handle.usage().await,
        }
    }

    /// Changes its limits. It fails if more memory is in use.
    pub async fn resize(&self, memory_bytes: u64, cpu: f64) -> io::Result<()> {
        match self {
            Self::Local(handle) => handle.resize(memory_bytes, cpu).await,
            Self::Kubernetes(handle) => handle.resize(memory_bytes, cpu).await,
        }
    }

    /// Tells the placement's scheduler what to set aside for it. On this machine, that is the caller's job.
    pub async fn reserve(&self, usage: Usage) -> io::Result<()> {
        match self {
            Self::Local(_) => Ok(()),
            Self::Kubernetes(handle) => handle.reserve(usage).await,
        }
    }

    /// Waits until the cluster has begun to end it, as when its node is drained, and returns the reason.
    pub async fn evicted(&self) -> String {
        match self {
            Self::Local(_) => std::future::pending().await,
            Self::Kubernetes(handle) => handle.evicted().await,
        }
    }

    /// Pauses all its processes, and resets its connections to [`Spec::destinations`].
    pub async fn freeze(&self) -> io::Result<()> {
        self.local()?.freeze().await
    }

    /// Lets them continue.
    pub async fn thaw(&self) -> io::Result<()> {
        self.local()?.thaw().await
    }

    /// Writes its memory to its home, and ends it. If its memory cannot be written, it keeps running.
    /// After a restore, its TCP connections are closed.
    pub async fn checkpoint(&self, label: &str) -> io::Result<()> {
        self.local()?.checkpoint(label).await
    }

    fn local(&self) -> io::Result<&sandbox::Handle> {
        match self {
            Self::Local(handle) => Ok(handle),
            Self::Kubernetes(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}
