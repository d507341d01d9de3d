//! One end of a connection, or a listener: what a ring opens and what closes itself when dropped.
//! Operations name it by its key and keep it open by a shared owner until they have completed.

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

/// The number by which a ring knows an endpoint: a descriptor, or a simulated socket's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EndpointKey(pub i32);

/// What a listener's connections are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// TCP; each shard has a listener of its own.
    Tcp,
    /// Unix sockets; all shards share one listener.
    Unix,
}

/// Who is at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    /// Somebody at an address.
    Address(SocketAddr),
    /// A process of this machine, over a Unix socket.
    Process {
        /// Its number; 0 where it is in another container.
        process: i32,
        /// The number of its user.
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

/// How far the bytes that were sent on a connection have come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delivery {
    /// What the peer's kernel has acknowledged over the connection's life. Its program may not have read all of that.
    pub acknowledged_bytes: u64,
    /// The room that the peer last announced in its receive buffer; zero if that is unknown.
    pub window_bytes: u64,
    /// Whether the connection has been reset.
    pub is_reset: bool,
}

/// What the other end of a Unix socket has taken, as far as that can be seen.
#[derive(Clone, Copy, Debug, Default)]
struct Taken {
    waiting_bytes: u64,
    counted_bytes: u64,
}

impl Endpoint {
    pub(crate) fn stream(stream: TcpStream) -> Endpoint {
        Endpoint(Kind::Stream(stream))
    }

    /// A connection that a listener of this transport has accepted.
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

    /// Whether the kernel is sure to copy what is sent: the peer is on this machine, or gone.
    pub(crate) fn is_local(&self) -> bool {
        match &self.0 {
            Kind::Stream(stream) => {
                stream.peer_addr().ok().is_none_or(|peer| peer.ip().to_canonical().is_loopback())
            }
            Kind::Simulated(_) => false,
            _ => true,
        }
    }

    /// Its number, valid until it is dropped.
    pub fn key(&self) -> EndpointKey {
        match &self.0 {
            Kind::Stream(stream) => EndpointKey(stream.as_raw_fd()),
            Kind::Listener(listener) => EndpointKey(listener.as_raw_fd()),
            Kind::UnixStream(stream, _) => EndpointKey(stream.as_raw_fd()),
            Kind::UnixListener(listener) => EndpointKey(listener.as_raw_fd()),
            Kind::Simulated(endpoint) => endpoint.key(),
        }
    }

    /// What it carries, or what its connections do.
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

    /// This side's address; a Unix socket has none.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Kind::Stream(stream) => stream.local_addr(),
            Kind::Listener(listener) => listener.local_addr(),
            Kind::UnixStream(..) | Kind::UnixListener(_) => Err(io::ErrorKind::Unsupported.into()),
            Kind::Simulated(endpoint) => endpoint.local_address(),
        }
    }

    /// Who is at the other end.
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

    /// Bytes that the other side has taken so far, over the connection's life. Of a Unix socket the kernel tells
    /// only what waits: each change of that between two looks counts as taken, since what waits grows only when
    /// the other side has made room, or a send has just begun.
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

    /// `None` for a Unix socket, whose kernel does not tell.
    pub(crate) fn delivery(&self) -> Option<Delivery> {
        match &self.0 {
            Kind::Stream(stream) => socket::delivery(stream.as_raw_fd()).ok(),
            Kind::Simulated(endpoint) => endpoint.delivery(),
            _ => None,
        }
    }

    pub(crate) fn limit_unsent(&self, bytes: u32) -> io::Result<()> {
        match &self.0 {
            Kind::Stream(stream) => socket::limit_unsent(stream.as_raw_fd(), bytes),
            _ => Ok(()),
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

    /// Ends a connection for a peer that takes nothing: operations in flight on it fail, and what
    /// it has not taken is thrown away; over a Unix socket, what waits there stays its to take.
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

    /// Ends one direction of a connection, or both.
    pub fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        match &self.0 {
            Kind::Stream(stream) => stream.shutdown(how),
            Kind::UnixStream(stream, _) => stream.shutdown(how),
            Kind::Listener(_) | Kind::UnixListener(_) => Err(io::ErrorKind::NotConnected.into()),
            Kind::Simulated(endpoint) => endpoint.shutdown(how),
        }
    }
}
