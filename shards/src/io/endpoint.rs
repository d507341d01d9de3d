//! Connected sockets and listeners, real or simulated. An operation identifies an endpoint by its
//! key, and holds a shared reference that keeps the endpoint open until the operation completes.

use crate::ring::simulated::SimulatedEndpoint;
use crate::sys::{socket, unix};
use std::cell::Cell;
use std::fmt;
use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};

/// An open socket, closed when dropped.
#[derive(Debug)]
pub struct Endpoint(Kind);

#[derive(Debug)]
enum Kind {
    Stream(TcpStream),
    Listener(TcpListener),
    UnixStream(UnixStream, Cell<Taken>),
    UnixListener(UnixListener),
    Simulated(SimulatedEndpoint),
}

/// A connection that belongs to no reactor, and so can be sent to another thread. It is closed when dropped.
#[derive(Debug)]
pub struct DetachedSocket {
    pub(crate) descriptor: OwnedFd,
    pub(crate) transport: Transport,
}

/// Identifies an endpoint to a ring: a file descriptor, or a simulated socket's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EndpointKey(pub i32);

/// The socket type of a connection or listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// TCP; each shard has a listener of its own.
    Tcp,
    /// Unix sockets; all shards share one listener.
    Unix,
}

/// The other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    /// A TCP peer.
    Address(SocketAddr),
    /// A local process, over a Unix socket.
    Process {
        /// The process ID, or 0 if the process is in another PID namespace.
        process: i32,
        /// The user ID.
        user: u32,
    },
}

impl fmt::Display for Peer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Peer::Address(address) => address.fmt(formatter),
            Peer::Process { process, user } => {
                write!(formatter, "unix:pid={process},uid={user}")
            }
        }
    }
}

/// The delivery progress of the bytes sent on a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delivery {
    /// Bytes that the peer's kernel has acknowledged since the connection opened. The peer's
    /// program may not have read them all.
    pub acknowledged_bytes: u64,
    /// The receive window that the peer last advertised, or zero if it is unknown.
    pub window_bytes: u64,
    /// Whether the connection has been reset.
    pub is_reset: bool,
}

/// An estimate of how much the peer of a Unix socket has read.
#[derive(Clone, Copy, Debug, Default)]
struct Taken {
    waiting_bytes: u64,
    counted_bytes: u64,
}

impl Endpoint {
    pub(crate) fn stream(stream: TcpStream) -> Endpoint {
        Endpoint(Kind::Stream(stream))
    }

    /// Wraps a socket that a listener accepted.
    pub(crate) fn accepted(socket: OwnedFd, transport: Transport) -> Endpoint {
        Endpoint(match transport {
            Transport::Tcp => Kind::Stream(TcpStream::from(socket)),
            Transport::Unix => Kind::UnixStream(UnixStream::from(socket), Cell::default()),
        })
    }

    pub(crate) fn into_detached(self) -> io::Result<DetachedSocket> {
        let transport = self.transport();
        let descriptor = match self.0 {
            Kind::Stream(stream) => stream.into(),
            Kind::UnixStream(stream, _) => stream.into(),
            _ => return Err(io::ErrorKind::Unsupported.into()),
        };
        Ok(DetachedSocket { descriptor, transport })
    }

    pub(crate) fn listener(listener: TcpListener) -> Endpoint {
        Endpoint(Kind::Listener(listener))
    }

    pub(crate) fn unix_stream(stream: UnixStream) -> Endpoint {
        Endpoint(Kind::UnixStream(stream, Cell::default()))
    }

    pub(crate) fn unix_listener(listener: UnixListener) -> Endpoint {
        Endpoint(Kind::UnixListener(listener))
    }

    pub(crate) fn simulated(endpoint: SimulatedEndpoint) -> Endpoint {
        Endpoint(Kind::Simulated(endpoint))
    }

    /// Whether the kernel will certainly copy sent data, because the peer is local or disconnected.
    pub(crate) fn is_local(&self) -> bool {
        match &self.0 {
            Kind::Stream(stream) => {
                stream.peer_addr().ok().is_none_or(|peer| peer.ip().to_canonical().is_loopback())
            }
            Kind::Simulated(_) => false,
            _ => true,
        }
    }

    /// The key is valid until the endpoint is dropped.
    pub fn key(&self) -> EndpointKey {
        match &self.0 {
            Kind::Stream(stream) => EndpointKey(stream.as_raw_fd()),
            Kind::Listener(listener) => EndpointKey(listener.as_raw_fd()),
            Kind::UnixStream(stream, _) => EndpointKey(stream.as_raw_fd()),
            Kind::UnixListener(listener) => EndpointKey(listener.as_raw_fd()),
            Kind::Simulated(endpoint) => endpoint.key(),
        }
    }

    pub fn transport(&self) -> Transport {
        match &self.0 {
            Kind::UnixStream(..) | Kind::UnixListener(_) => Transport::Unix,
            Kind::Stream(_) | Kind::Listener(_) | Kind::Simulated(_) => Transport::Tcp,
        }
    }

    pub(crate) fn refuse_new_connections(&self) -> io::Result<()> {
        match &self.0 {
            Kind::Listener(listener) => crate::sys::socket::refuse_new_connections(listener),
            _ => Ok(()),
        }
    }

    pub(crate) fn probe_idle_peers(&self) -> io::Result<()> {
        match &self.0 {
            Kind::Listener(listener) => crate::sys::socket::probe_idle_peers(listener),
            _ => Ok(()),
        }
    }

    /// The local address. Fails for a Unix socket.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Kind::Stream(stream) => stream.local_addr(),
            Kind::Listener(listener) => listener.local_addr(),
            Kind::UnixStream(..) | Kind::UnixListener(_) => Err(io::ErrorKind::Unsupported.into()),
            Kind::Simulated(endpoint) => endpoint.local_address(),
        }
    }

    pub fn peer(&self) -> io::Result<Peer> {
        match &self.0 {
            Kind::Stream(stream) => stream.peer_addr().map(Peer::Address),
            Kind::UnixStream(stream, _) => {
                let (process, user) = unix::peer_process(stream.as_raw_fd())?;
                Ok(Peer::Process { process, user })
            }
            Kind::Listener(_) | Kind::UnixListener(_) => Err(io::ErrorKind::NotConnected.into()),
            Kind::Simulated(endpoint) => endpoint.peer_address().map(Peer::Address),
        }
    }

    /// Bytes that the peer has accepted since the connection opened. For a Unix socket this is an
    /// estimate, because the kernel reports only the queued bytes. Any change between two calls
    /// counts as progress, since the queue grows only when the peer has freed space or a send has
    /// just begun.
    pub fn taken_bytes(&self) -> io::Result<u64> {
        match &self.0 {
            Kind::Stream(stream) => Ok(socket::delivery(stream.as_raw_fd())?.acknowledged_bytes),
            Kind::UnixStream(stream, taken) => {
                let waiting_bytes = unix::waiting_bytes(stream.as_raw_fd())?;
                let Taken { waiting_bytes: before, counted_bytes } = taken.get();
                let counted_bytes = counted_bytes + waiting_bytes.abs_diff(before);
                taken.set(Taken { waiting_bytes, counted_bytes });
                Ok(counted_bytes)
            }
            Kind::Listener(_) | Kind::UnixListener(_) => Err(io::ErrorKind::NotConnected.into()),
            Kind::Simulated(endpoint) => endpoint.taken_bytes(),
        }
    }

    /// `None` for a Unix socket, for which the kernel does not report it.
    pub(crate) fn delivery(&self) -> Option<Delivery> {
        match &self.0 {
            Kind::Stream(stream) => socket::delivery(stream.as_raw_fd()).ok(),
            Kind::Simulated(endpoint) => endpoint.delivery(),
            _ => None,
        }
    }

    /// Zero if it is unknown.
    pub(crate) fn send_room_bytes(&self, unsent_bytes_max: u32) -> usize {
        match &self.0 {
            Kind::Stream(stream) => {
                socket::send_room_bytes(stream.as_raw_fd(), unsent_bytes_max).unwrap_or(0)
            }
            Kind::Simulated(endpoint) => endpoint.send_room_bytes(),
            _ => 0,
        }
    }

    pub(crate) fn limit_unsent(&self, bytes: u32) -> io::Result<()> {
        match &self.0 {
            Kind::Stream(stream) => socket::limit_unsent(stream.as_raw_fd(), bytes),
            _ => Ok(()),
        }
    }

    pub(crate) fn disconnect(&self) -> io::Result<()> {
        match &self.0 {
            Kind::Stream(stream) => socket::disconnect(stream.as_raw_fd()),
            _ => self.shutdown(Shutdown::Both),
        }
    }

    pub(crate) fn reset_on_close(&self) -> io::Result<()> {
        match &self.0 {
            Kind::Stream(stream) => return socket::reset_on_close(stream.as_raw_fd()),
            Kind::Simulated(endpoint) => endpoint.reset_on_close(),
            _ => {}
        }
        Ok(())
    }

    /// Aborts a connection whose peer has stopped reading. Operations in flight fail and
    /// undelivered data is discarded. On a Unix socket, the peer can still read the queued data.
    pub fn abort(&self) -> io::Result<()> {
        if let Kind::Stream(stream) = &self.0 {
            socket::reset_on_close(stream.as_raw_fd())?;
        }
        self.shutdown(Shutdown::Both)
    }

    pub(crate) fn set_receive_threshold(&self, bytes: usize) -> io::Result<()> {
        match &self.0 {
            Kind::Stream(stream) => socket::set_receive_threshold(stream.as_raw_fd(), bytes),
            _ => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    pub(crate) fn set_nonblocking(&self) -> io::Result<()> {
        match &self.0 {
            Kind::Stream(stream) => stream.set_nonblocking(true),
            Kind::UnixStream(stream, _) => stream.set_nonblocking(true),
            Kind::Listener(_) | Kind::UnixListener(_) | Kind::Simulated(_) => Ok(()),
        }
    }

    /// Shuts down one or both directions of a connection.
    pub fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        match &self.0 {
            Kind::Stream(stream) => stream.shutdown(how),
            Kind::UnixStream(stream, _) => stream.shutdown(how),
            Kind::Listener(_) | Kind::UnixListener(_) => Err(io::ErrorKind::NotConnected.into()),
            Kind::Simulated(endpoint) => endpoint.shutdown(how),
        }
    }
}
