//! The sd_notify protocol: one datagram to the socket that `NOTIFY_SOCKET` names.

use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

const SEND_TIME_MAX: Duration = Duration::from_secs(5);

/// Reports a state such as `READY=1` to the service manager, if there is one.
pub fn notify_systemd(state: &str) {
    if let Some(Err(error)) = std::env::var_os("NOTIFY_SOCKET").map(|name| send(&name, state)) {
        tracing::warn!(%error, "cannot send {state} to NOTIFY_SOCKET; systemd will not see this change of state");
    }
}

fn send(name: &OsStr, state: &str) -> io::Result<usize> {
    let address = match name.as_encoded_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(name)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(SEND_TIME_MAX))?;
    socket.send_to_addr(state.as_bytes(), &address)
}
