//! The sd_notify protocol: one datagram to the socket that `NOTIFY_SOCKET` names.

mod listeners;

use std::ffi::OsStr;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::BorrowedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

pub use listeners::{KeptListeners, Port};

const SEND_TIME_MAX: Duration = Duration::from_secs(5);

/// Reports a state such as `READY=1` to the service manager, if there is one.
pub fn notify_systemd(state: &str) {
    notify(state, None);
}

fn notify(state: &str, descriptor: Option<BorrowedFd<'_>>) {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else { return };
    if let Err(error) = send(&name, state, descriptor) {
        tracing::warn!(%error, "cannot send {state:?} to NOTIFY_SOCKET; systemd will not see this change of state");
    }
}

fn send(name: &OsStr, state: &str, descriptor: Option<BorrowedFd<'_>>) -> io::Result<usize> {
    let address = match name.as_encoded_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(name)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(SEND_TIME_MAX))?;
    socket.connect_addr(&address)?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if descriptor.is_some() {
        let fits = control.push(SendAncillaryMessage::ScmRights(descriptor.as_slice()));
        assert!(fits, "the buffer has space for one descriptor");
    }
    Ok(sendmsg(&socket, &[IoSlice::new(state.as_bytes())], &mut control, SendFlags::empty())?)
}
