//! The I/O backend interface: a ring accepts operations and returns completions.
//!
//! There are three backends: io_uring, epoll for machines that deny io_uring, and the simulator.
//! None falls back to another by itself. `probe` chooses the backend, and `reactor` delivers
//! completions to the tasks that wait for them.

pub(crate) mod epoll;
pub(crate) mod kernel;
pub mod scripted;
pub mod simulated;

use std::fmt;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::{UnixListener, UnixStream};
use std::time::Duration;

use crate::io::buffer::Buffer;
use crate::io::doorbell::Doorbell;
use crate::io::endpoint::{Endpoint, EndpointKey, Transport};
use crate::io::file::File;
use crate::io::gather::GatherList;
use crate::io::parts::Parts;
use crate::io::paths::PathRequest;
use crate::io::received::Received;

/// The backend of a ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RingBody {
    /// The kernel's io_uring.
    IoUring,
    /// epoll, with a few threads for the disks.
    Epoll,
    /// The simulator.
    Simulated,
}

impl RingBody {
    /// The name used in settings, logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            RingBody::IoUring => "io_uring",
            RingBody::Epoll => "epoll",
            RingBody::Simulated => "simulated",
        }
    }
}

impl fmt::Display for RingBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Sizes of one ring.
#[derive(Clone, Copy, Debug)]
pub struct RingOptions {
    /// Size of the submission queue; a power of two.
    pub entries: u32,
    /// Buffers for received heads; a power of two.
    pub head_buffers: u16,
    /// Size of each head buffer.
    pub head_buffer_bytes: usize,
}

impl Default for RingOptions {
    /// 2 MiB of head buffers. An idle connection holds none, and an active one holds a buffer only
    /// while its head is parsed.
    fn default() -> RingOptions {
        RingOptions { entries: 1024, head_buffers: 256, head_buffer_bytes: 8 << 10 }
    }
}

/// Creates a ring with this backend. Call it on the thread that will use the ring. No other backend
/// is tried on error. Simulated rings are created by their world instead.
pub fn open_ring(body: RingBody, options: RingOptions) -> io::Result<Box<dyn Ring>> {
    match body {
        RingBody::IoUring => Ok(Box::new(kernel::KernelRing::new(options)?)),
        RingBody::Epoll => Ok(Box::new(epoll::EpollRing::new(options)?)),
        RingBody::Simulated => {
            Err(io::Error::new(io::ErrorKind::Unsupported, "a simulated ring is made by its world"))
        }
    }
}

/// Identifies an operation from its start to its last completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Token {
    /// A small number that is reused after the last completion.
    pub index: u32,
    /// How often the index was used before.
    pub generation: u32,
}

/// An I/O operation. The ring owns its buffers until the completion returns them.
#[derive(Debug)]
pub enum Operation {
    /// Accepts connections, with one completion for each, until cancelled. A backend may stop after
    /// the first.
    Accept { listener: EndpointKey, transport: Transport },
    /// Connects to an address.
    Connect { address: SocketAddr },
    /// Receives into the ring's own buffers until cancelled, out of buffers, or at the end of the
    /// stream. Unless it `repeats`, it also ends after one buffer.
    ReceiveHeads { socket: EndpointKey, repeats: bool },
    /// Receives once into the buffer's free space.
    Receive {
        socket: EndpointKey,
        /// Must have free space.
        buffer: Buffer,
    },
    /// Receives once into the buffers' free space, in order.
    ReceiveVectored {
        socket: EndpointKey,
        /// At least one must have free space.
        buffers: Vec<Buffer>,
    },
    /// Sends all parts or, if they must not wait, the bytes that the socket takes at once.
    Send {
        socket: EndpointKey,
        /// Must not be empty.
        parts: Parts,
    },
    /// Reads into the buffers' free space, in order.
    ReadAt {
        file: File,
        /// Each must have free space.
        buffers: Vec<Buffer>,
        offset_bytes: u64,
    },
    /// Writes the filled bytes.
    WriteAt {
        file: File,
        /// Must not be empty.
        bytes: GatherList,
        offset_bytes: u64,
    },
    /// Makes earlier writes durable (`fdatasync`).
    Sync { file: File },
}

/// The result of an operation, or of one round of a repeating operation. Buffers are returned even
/// on error, and already count the bytes that were received or read.
#[derive(Debug)]
pub enum Outcome {
    /// Of [`Operation::Accept`].
    Accepted(io::Result<Endpoint>),
    /// Of [`Operation::Connect`].
    Connected(io::Result<Endpoint>),
    /// Of [`Operation::ReceiveHeads`]. Empty at the end of the stream, and `ENOBUFS` when out of
    /// buffers.
    Head(io::Result<Received>),
    /// Of [`Operation::Receive`].
    Received(io::Result<usize>, Buffer),
    /// Of [`Operation::Send`]; the count is that of all parts, unless they must not wait.
    Sent(io::Result<usize>, Parts),
    /// Of [`Operation::ReadAt`] and [`Operation::ReceiveVectored`].
    Read(io::Result<usize>, Vec<Buffer>),
    /// Of [`Operation::WriteAt`].
    Written(io::Result<usize>, Buffer),
    /// Of [`Operation::Sync`].
    Synced(io::Result<()>),
}

/// The outcome of the operation that `token` identifies.
#[derive(Debug)]
pub struct Completion {
    pub token: Token,
    pub outcome: Outcome,
    /// Whether more completions of the same operation follow.
    pub more: bool,
}

/// How long a turn of the ring may last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RingWait {
    /// Do not block.
    No,
    /// Block until something completes, the doorbell rings, or the timeout expires.
    UpTo(Option<Duration>),
}

/// An I/O backend. All calls must come from the thread that created it.
pub trait Ring {
    fn body(&self) -> RingBody;
    /// Wakes the ring from another thread.
    fn doorbell(&self) -> Doorbell;
    /// Opens a listener; port 0 lets the system choose.
    fn listen(&mut self, address: SocketAddr) -> io::Result<Endpoint> {
        self.adopt_listener(crate::sys::socket::bind_tcp(address)?)
    }
    /// Takes over a TCP socket that is listening already.
    fn adopt_listener(&mut self, _listener: TcpListener) -> io::Result<Endpoint> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Adopts a listening Unix socket, which other rings of this backend share.
    fn listen_unix(&mut self, listener: UnixListener) -> io::Result<Endpoint>;
    /// Takes over a Unix socket that is connected already.
    fn adopt_unix(&mut self, _stream: UnixStream) -> io::Result<Endpoint> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// Forgets a connection that has had no operation, so that another ring can attach it.
    fn detach(&mut self, _connection: &Endpoint) -> io::Result<()> {
        Ok(())
    }
    /// Takes over a connection that another ring of the same kind has detached.
    fn attach(&mut self, _connection: &Endpoint) -> io::Result<()> {
        Ok(())
    }
    /// Sets up the optional paths that this backend supports.
    fn enable_paths(&mut self, _request: &PathRequest) {}
    /// The smallest zero-copy send, or `None` if the backend makes none.
    fn zero_copy_bytes_min(&self) -> Option<usize> {
        None
    }
    /// Starts an operation, immediately or at the next turn.
    fn start(&mut self, token: Token, operation: Operation);
    /// Requests cancellation. The operation's last completion still arrives.
    fn cancel(&mut self, token: Token);
    /// Submits the started operations, and appends the available completions.
    fn turn(&mut self, wait: RingWait, completions: &mut Vec<Completion>) -> io::Result<()>;
    /// Whether a turn would find a completion. Never blocks.
    fn has_completions(&mut self) -> bool;
    /// The number of free head buffers.
    fn free_head_buffers(&self) -> usize;
    /// Whether so few head buffers are free that received bytes should be copied out of them.
    fn head_buffers_are_scarce(&self) -> bool;
}
