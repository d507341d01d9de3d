//! Gives the generated token to the node's owner, over an abstract Unix socket that is named after the admin port.
//!
//! Like the port, the socket belongs to a network namespace and ends with the process. Unlike a file, it needs no
//! writable directory on which the node and its clients agree. It has no permissions, so the node checks each peer.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;

use nilas_service::admin::token_socket_name;
use rustix::process::{Pid, PidfdFlags, geteuid, getpid, pidfd_open};
use tokio::io::AsyncWriteExt;
use tokio::net::{UnixListener, UnixStream};

use super::AdminState;
use super::listener::ACCEPT_RETRY_PAUSE;
use super::pacer::Lane;

/// The socket for the admin port at `address`. A port beyond loopback has a configured token, and needs none.
pub(super) fn bind(address: SocketAddr) -> io::Result<Option<UnixListener>> {
    let Some(name) = token_socket_name(address) else { return Ok(None) };
    let listener = UnixListener::bind(format!("\0{name}"));
    let explain = |error: io::Error| io::Error::new(error.kind(), format!("@{name}: {error}"));
    listener.map(Some).map_err(explain)
}

/// Serves for ever. A configured token is never given out.
pub(super) async fn serve(listener: Option<UnixListener>, state: &AdminState) {
    let Some(listener) = listener else { return };
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_PAUSE).await;
            continue;
        };
        if !state.has_configured_token() && is_owner(&stream) {
            // The token fits into the socket's empty buffer, so this does not wait for the peer.
            let _ = stream.write_all(state.generated_token.expose().as_bytes()).await;
        } else {
            drop(stream);
            state.pacer.admit(Lane::Accept).await;
        }
    }
}

/// Whether the peer is the node's user or root, in the node's PID namespace. A sandbox or container on the host's
/// network may have either user, but it has a PID namespace of its own.
fn is_owner(stream: &UnixStream) -> bool {
    let Ok(peer) = stream.peer_cred() else { return false };
    if ![0, geteuid().as_raw()].contains(&peer.uid()) {
        return false;
    }
    // The kernel reports 0 unless the peer is in this namespace or in one below it.
    let depth = peer.pid().and_then(Pid::from_raw).and_then(namespace_depth);
    depth.is_some() && depth == namespace_depth(getpid())
}

/// In how many nested PID namespaces a process is.
fn namespace_depth(pid: Pid) -> Option<usize> {
    // A descriptor also describes the processes that `hidepid` conceals, but a seccomp profile may deny it.
    let descriptor = pidfd_open(pid, PidfdFlags::empty());
    let path = match &descriptor {
        Ok(descriptor) => format!("/proc/self/fdinfo/{}", descriptor.as_raw_fd()),
        Err(_) => format!("/proc/{}/status", pid.as_raw_nonzero()),
    };
    let text = std::fs::read_to_string(path).ok()?;
    let ids = text.lines().find_map(|line| line.strip_prefix("NSpid:"))?;
    // A process that has ended has the single ID -1, and may have passed its socket on.
    (!ids.contains('-')).then(|| ids.split_whitespace().count())
}
