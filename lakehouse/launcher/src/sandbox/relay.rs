//! Accepts connections on the sockets that listen inside a sandbox, and copies their bytes to the real destinations.

use std::collections::BTreeSet;
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags};
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;

use super::network::{DNS_PORT, Route};

/// Open connections of one sandbox. Further ones are closed at once.
const CONNECTIONS_MAX: usize = 256;
const CONNECT_TIME_MAX: Duration = Duration::from_secs(30);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
const BUFFER_BYTES: usize = 32 << 10;

/// Takes a listening socket for each route from the parent. Dropping the result ends all connections.
pub(super) async fn start(
    control: &UnixStream,
    routes: Vec<Route>,
    closed_ports: &BTreeSet<u16>,
    frozen: &Arc<Notify>,
) -> io::Result<JoinSet<()>> {
    let mut relays = JoinSet::new();
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    for route in routes {
        // A parent that has failed sends no more, and its output says why.
        let Some(socket) = receive(control).await? else {
            break;
        };
        let listener = std::net::TcpListener::from(socket);
        listener.set_nonblocking(true)?;
        let is_closed_here = closed_ports.contains(&route.inside.port());
        relays.spawn(serve(
            TcpListener::from_std(listener)?,
            route,
            is_closed_here,
            slots.clone(),
            Arc::clone(frozen),
        ));
    }
    Ok(relays)
}

/// The next socket from the parent, or `None` if it has ended. It is cancel safe, and tasks may call it concurrently.
pub(super) async fn receive(control: &UnixStream) -> io::Result<Option<OwnedFd>> {
    control.async_io(Interest::READABLE, || try_receive(control)).await
}

fn try_receive(control: &UnixStream) -> io::Result<Option<OwnedFd>> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::CMSG_CLOEXEC;
    rustix::net::recvmsg(control, &mut [IoSliceMut::new(&mut [0])], &mut ancillary, flags)?;
    Ok(ancillary.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    }))
}

async fn serve(
    listener: TcpListener,
    route: Route,
    is_closed_here: bool,
    slots: Arc<Semaphore>,
    frozen: Arc<Notify>,
) {
    let mut connections = JoinSet::new();
    let mut freezing = std::pin::pin!(frozen.notified());
    loop {
        let accepted = tokio::select! {
            biased;
            () = &mut freezing => {
                freezing.set(frozen.notified());
                connections.abort_all();
                continue;
            }
            accepted = listener.accept() => accepted,
        };
        let Ok((inside, _)) = accepted else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        while connections.try_join_next().is_some() {}
        let Ok(slot) = slots.clone().try_acquire_owned() else { continue };
        let host = route.host.clone().or_else(|| {
            let target = inside.local_addr().ok()?;
            is_open(target, is_closed_here).then(|| target.ip().to_string())
        });
        let (Some(host), port) = (host, route.inside.port()) else { continue };
        connections.spawn(async move {
            if let Err(error) = copy(inside, &host, port).await {
                tracing::debug!(host, port, %error, "a connection of a sandbox failed");
            }
            drop(slot);
        });
    }
}

/// Whether a connection to an open port may go to this address.
fn is_open(target: SocketAddr, is_closed_here: bool) -> bool {
    // A cloud's metadata service hands out the machine's credentials there. Some clouds have their resolver there too.
    let is_link_local = matches!(target.ip(), IpAddr::V4(address) if address.is_link_local());
    if is_link_local && target.port() != DNS_PORT {
        return false;
    }
    // Only the machine's own addresses can be bound.
    !is_closed_here
        || UdpSocket::bind((target.ip(), 0))
            .is_err_and(|it| it.kind() == io::ErrorKind::AddrNotAvailable)
}

async fn copy(mut inside: TcpStream, host: &str, port: u16) -> io::Result<()> {
    // Until the copy has ended well, closing resets the connection, so that a response that broke off does not look whole.
    rustix::net::sockopt::set_socket_linger(&inside, Some(Duration::ZERO))?;
    let connecting = tokio::time::timeout(CONNECT_TIME_MAX, TcpStream::connect((host, port)));
    let mut outside = connecting.await??;
    inside.set_nodelay(true)?;
    outside.set_nodelay(true)?;
    tokio::io::copy_bidirectional_with_sizes(&mut inside, &mut outside, BUFFER_BYTES, BUFFER_BYTES)
        .await?;
    Ok(rustix::net::sockopt::set_socket_linger(&inside, None)?)
}
