//! The last resort of the memory guard. A thread that stalls in the allocator can be neither unwound nor ended, so its
//! memory returns only with the process. The process therefore finishes its other queries and executes itself again.
//! It keeps its ID and its listening socket, so new connections only wait.

use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::Failure;
use super::dispatch::worker_count;
use crate::memory;
use crate::service::Service;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long other queries can postpone a restart. They may be waiting for a lock that a stalled thread holds.
pub(super) const POSTPONEMENT_MAX: Duration = Duration::from_secs(60);
/// Each stalled thread keeps its stack, and its query keeps a turn of its caller.
const STALLED_THREADS_MAX: usize = 4;
/// Lets a connection that has just been accepted send its request, which the drain then waits for.
const ARRIVAL_PAUSE: Duration = Duration::from_millis(250);

/// Waits until a thread has stalled, and then until no other query runs, unless the stalls cost too much.
pub(super) async fn due(service: &Service) {
    let threads_max = STALLED_THREADS_MAX.min(worker_count());
    let mut waited = Duration::ZERO;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let stalls = memory::stalls();
        if stalls.threads == 0 {
            waited = Duration::ZERO;
            continue;
        }
        waited += POLL_INTERVAL;
        let is_busy = service
            .admission
            .all()
            .iter()
            .any(|entry| entry.is_running.load(Relaxed) && !entry.control.account.is_stalled());
        let is_costly = stalls.threads >= threads_max || memory::is_low(stalls.bytes);
        if !is_busy || is_costly || waited >= POSTPONEMENT_MAX {
            return tracing::warn!(
                "a query has run out of memory in a step that cannot be interrupted; restarting \
                 with empty caches once the other queries have ended"
            );
        }
    }
}

/// Precedes the drain, after the last connection has been accepted.
pub(super) async fn await_requests() {
    tokio::time::sleep(ARRIVAL_PAUSE).await;
}

/// Replaces the program, and passes `socket` as its standard input. Returns only if that fails.
pub(super) fn execute(socket: Option<TcpListener>) -> Failure {
    // The program's own path keeps the process's name, but an upgrade may have removed it.
    let program = std::env::current_exe().ok().filter(|path| path.exists());
    let mut command = Command::new(program.unwrap_or_else(|| "/proc/self/exe".into()));
    let mut arguments = std::env::args_os();
    command.arg0(arguments.next().unwrap_or_default()).args(arguments);
    if let Some(socket) = socket {
        command.stdin(OwnedFd::from(socket));
    }
    let error = command.exec();
    format!("cannot restart after a query has run out of memory: {error}").into()
}

/// The socket that [`execute`] has passed, or else a new one.
pub(super) fn listen(address: SocketAddr) -> std::io::Result<TcpListener> {
    let inherited = std::io::stdin().as_fd().try_clone_to_owned().map(TcpListener::from);
    let is_ours = |socket: &TcpListener| {
        socket.local_addr().is_ok_and(|bound| {
            bound.ip() == address.ip() && [0, bound.port()].contains(&address.port())
        })
    };
    inherited.ok().filter(is_ours).map_or_else(|| TcpListener::bind(address), Ok)
}
