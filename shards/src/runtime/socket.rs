//! A connection. Heads arrive through a multishot receive into the ring's buffers, bodies through sized receives into
//! the caller's buffers, and a response leaves in one vectored send. A socket can be dropped at any time; it is closed
//! when the kernel has finished its last operation.

use std::cell::{Cell, OnceCell};
use std::future::poll_fn;
use std::io;
use std::net::{Shutdown, SocketAddr};
use std::rc::Rc;
use std::task::Poll;

use crate::io::buffer::Buffer;
use crate::io::endpoint::{Delivery, Endpoint, Peer, Transport};
use crate::io::parts::{self, Parts, SendPath};
use crate::io::received::Received;
use crate::io::zero_copy::{self, Verdict, ZeroCopySends};
use crate::ring::{Operation, Outcome};
use crate::runtime::inbox::{Inbox, Next};
use crate::runtime::operation::Keeper;
use crate::runtime::reactor::{Reactor, Reading};
use crate::sys::splice;

/// The multishot receive pauses when this many receives of a socket are unread. Four hold 32 KiB of pipelined heads,
/// and a connection that is not being read takes no more of the ring's buffers.
const HEADS_ARRIVED_MAX: usize = 4;

/// What [`Socket::send_some`] copies and waits with once the socket is full. The kernel resumes a send only when a third
/// of its buffer is free, so a larger copy would save few lookups.
const CARRIED_BYTES_MAX: usize = 2 << 10;

/// The memory of a socket that sends a response, without leases and shared bytes.
pub const SOCKET_BYTES: usize = size_of::<SocketCore>() + parts::SEND_BYTES + CARRIED_BYTES_MAX;

/// One connection, on the reactor that accepted or opened it.
pub struct Socket {
    core: Rc<SocketCore>,
    reactor: Reactor,
}

pub(crate) struct SocketCore {
    endpoint: Endpoint,
    pub(crate) heads: Inbox<Received>,
    sending: Cell<Direction>,
    receiving: Cell<Direction>,
    is_nonblocking: Cell<bool>,
    sent_bytes: Cell<u64>,
    unsent_bytes_max: Cell<u32>,
    /// Set by the first large send.
    zero_copy: OnceCell<Rc<ZeroCopySends>>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Direction {
    #[default]
    Idle,
    Busy,
    Broken,
}

impl Socket {
    pub(crate) fn new(reactor: &Reactor, endpoint: Endpoint) -> Socket {
        let core = Rc::new(SocketCore {
            endpoint,
            heads: Inbox::new(HEADS_ARRIVED_MAX),
            sending: Cell::default(),
            receiving: Cell::default(),
            is_nonblocking: Cell::new(false),
            sent_bytes: Cell::new(0),
            unsent_bytes_max: Cell::new(u32::MAX),
            zero_copy: OnceCell::new(),
        });
        Socket { core, reactor: reactor.clone() }
    }

    pub(crate) fn into_endpoint(self) -> Endpoint {
        let core = Rc::clone(&self.core);
        drop(self);
        Rc::into_inner(core).expect("no operation is in flight").endpoint
    }

    /// Returns the next received bytes, which need not be whole heads. An empty result means that the peer has closed.
    /// Dropping the future loses nothing. The bytes occupy one of the ring's few buffers, so drop them promptly.
    pub async fn receive_head(&self) -> io::Result<Received> {
        poll_fn(|context| match self.core.heads.next(context.waker()) {
            Next::Item(result) => Poll::Ready(result),
            Next::Wait => Poll::Pending,
            Next::Begin => {
                self.begin_heads();
                Poll::Pending
            }
        })
        .await
    }

    /// Stops the multishot receive before a sized one, and returns the next bytes that it had already received: the start
    /// of a body that followed its head. Call it until it returns `None`. The next `receive_head` restarts the receive.
    pub async fn pause_heads(&self) -> Option<Received> {
        if let Some(token) = self.core.heads.end() {
            self.reactor.cancel(token);
        }
        poll_fn(|context| {
            if self.core.heads.has_ended(context.waker()) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        std::iter::from_fn(|| self.core.heads.take_next()).find(|received| !received.is_empty())
    }

    /// Receives once into the buffer's spare capacity. A count of zero means that the peer has closed. Heads must be
    /// paused. A dropped future may have consumed bytes, so the connection can then only be closed.
    pub async fn receive_into(&self, buffer: Buffer) -> (io::Result<usize>, Buffer) {
        if buffer.room() == 0 {
            return (Ok(0), buffer);
        }
        assert!(self.core.heads.is_idle(), "heads are paused before a sized receive");
        let claim = match Claim::of(&self.core.receiving) {
            Ok(claim) => claim,
            Err(error) => return (Err(error), buffer),
        };
        let operation = Operation::Receive { socket: self.core.endpoint.key(), buffer };
        match self.operate(operation).await {
            Outcome::Received(Ok(count), buffer) => {
                claim.release();
                (Ok(count), buffer)
            }
            Outcome::Received(Err(error), buffer) => (Err(error), buffer),
            other => unreachable!("a receive gives received bytes: {other:?}"),
        }
    }

    /// Receives once into several buffers, in order. A count of zero means that the peer has closed. The receive starts
    /// at once, and no other may be in flight. If the future is dropped, the connection can only be closed.
    pub fn receive_vectored(&self, buffers: Vec<Buffer>) -> Reading {
        assert!(buffers.iter().any(|buffer| buffer.room() > 0), "a receive has room");
        assert!(self.core.heads.is_idle(), "heads are paused before a sized receive");
        let operation = Operation::ReceiveVectored { socket: self.core.endpoint.key(), buffers };
        Reading(self.reactor.operate(operation, Keeper::Socket(Rc::clone(&self.core))))
    }

    /// Makes a waiting receive resume only when `bytes` have arrived or the connection ends. The default is 1. A
    /// receive may still return fewer bytes. Give it a timeout, since the peer may never send that many.
    ///
    /// # Errors
    /// `Unsupported` for Unix and simulated sockets.
    pub fn set_receive_threshold(&self, bytes: usize) -> io::Result<()> {
        self.core.endpoint.set_receive_threshold(bytes)
    }

    /// Sends all parts in one vectored send, and returns their length. If the send fails or the future is dropped, some
    /// bytes may have been sent, so every later send fails.
    pub async fn send(&self, mut parts: Parts) -> io::Result<usize> {
        if parts.is_empty() {
            return Ok(0);
        }
        let claim = Claim::of(&self.core.sending)?;
        self.choose_path(&mut parts)?;
        let operation = Operation::Send { socket: self.core.endpoint.key(), parts };
        match self.operate(operation).await {
            Outcome::Sent(Ok(count), _) => {
                claim.release();
                self.core.sent_bytes.update(|sent| sent + count as u64);
                Ok(count)
            }
            Outcome::Sent(Err(error), _) => Err(error),
            other => unreachable!("a send gives sent parts: {other:?}"),
        }
    }

    /// As [`Socket::send`], but holds no lease while it waits. It sends what the socket takes at once. If that is not
    /// everything, it drops the parts and waits with a copy of the next few bytes, so it returns when the socket has room
    /// again. Returns the length of the prefix that was sent, which includes [`Parts::head_bytes`].
    pub async fn send_some(&self, mut parts: Parts) -> io::Result<usize> {
        if parts.is_empty() {
            return Ok(0);
        }
        let claim = Claim::of(&self.core.sending)?;
        parts.forbid_waiting();
        self.choose_path(&mut parts)?;
        let operation = Operation::Send { socket: self.core.endpoint.key(), parts };
        let (count, carried) = match self.operate(operation).await {
            Outcome::Sent(count, parts) => {
                let count = count?;
                let end = (count + CARRIED_BYTES_MAX).clamp(parts.head_bytes(), parts.len());
                (count, parts.copy(count..end))
            }
            other => unreachable!("a send gives sent parts: {other:?}"),
        };
        claim.release();
        self.core.sent_bytes.update(|sent| sent + count as u64);
        let mut parts = self.reactor.parts();
        parts.push_bytes(carried);
        Ok(count + self.send(parts).await?)
    }

    /// A cautious estimate of the bytes that a TCP socket takes without waiting, at the cost of one or two system calls.
    pub fn send_room_bytes(&self) -> usize {
        self.core.endpoint.send_room_bytes(self.core.unsent_bytes_max.get())
    }

    /// Chooses zero-copy for a large send if the network card can read the memory, or a splice if the kernel would copy
    /// it.
    fn choose_path(&self, parts: &mut Parts) -> io::Result<()> {
        let core = &*self.core;
        if self.reactor.zero_copy_bytes_min().is_some_and(|min| parts.len() >= min) {
            let sends = core.zero_copy.get_or_init(|| {
                let verdict =
                    if core.endpoint.is_local() { Verdict::Copied } else { Verdict::Unknown };
                ZeroCopySends::new(verdict, self.reactor.locked_budget())
            });
            if sends.verdict() == Verdict::NotCopied {
                // Without the limit, more sends are copied.
                let _ = self.limit_unsent(zero_copy::UNSENT_BYTES_MAX);
            }
            if sends.verdict() != Verdict::Copied {
                if parts.may_outlive_send()
                    && let Some(hold) = sends.hold(parts.len())
                {
                    parts.set_path(SendPath::ZeroCopy(hold));
                }
                return Ok(());
            }
        }
        if parts.len() >= splice::BYTES_MIN {
            parts.splice_if_hot();
            // A splice has no flag that prevents it from blocking on the socket.
            if matches!(parts.path(), SendPath::Splice(_)) && !core.is_nonblocking.replace(true) {
                core.endpoint.set_nonblocking()?;
            }
        }
        Ok(())
    }

    pub fn peer(&self) -> io::Result<Peer> {
        self.core.endpoint.peer()
    }

    pub fn transport(&self) -> Transport {
        self.core.endpoint.transport()
    }

    /// This side's address; a Unix socket has none.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.core.endpoint.local_address()
    }

    /// The total bytes that the peer has accepted, excluding those queued in the local kernel. It distinguishes a slow
    /// send from a stalled one.
    pub fn taken_bytes(&self) -> io::Result<u64> {
        self.core.endpoint.taken_bytes()
    }

    /// The bytes of all sends that have completed.
    pub fn sent_bytes(&self) -> u64 {
        self.core.sent_bytes.get()
    }

    /// The delivery state of the sent bytes, at the cost of a system call. On a Unix socket they all count as
    /// acknowledged.
    pub fn delivery(&self) -> Delivery {
        let sent = || Delivery { acknowledged_bytes: self.sent_bytes(), ..Delivery::default() };
        self.core.endpoint.delivery().unwrap_or_else(sent)
    }

    /// Makes sends wait while the kernel holds `bytes` of unsent data. The limit can only be lowered.
    pub fn limit_unsent(&self, bytes: u32) -> io::Result<()> {
        if bytes >= self.core.unsent_bytes_max.get() {
            return Ok(());
        }
        self.core.unsent_bytes_max.set(bytes);
        self.core.endpoint.limit_unsent(bytes)
    }

    /// Resets a TCP connection now, whether or not data is queued, and shuts down any other. Operations in flight fail.
    pub fn disconnect(&self) -> io::Result<()> {
        self.core.endpoint.disconnect()
    }

    /// Makes the peer see a reset, not an orderly end, when this socket is dropped. Unsent bytes are lost.
    pub fn reset_on_close(&self) -> io::Result<()> {
        self.core.endpoint.reset_on_close()
    }

    /// Ends the connection at once, and discards undelivered data. A send in flight fails, and its parts are released
    /// with its completion as usual.
    pub fn abort(&self) -> io::Result<()> {
        self.core.endpoint.abort()
    }

    /// Ends one direction, or both; operations in flight on it end too.
    pub fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        self.core.endpoint.shutdown(how)
    }

    /// The reactor that owns the socket.
    pub fn reactor(&self) -> &Reactor {
        &self.reactor
    }

    fn begin_heads(&self) {
        let repeats = self.reactor.may_receive_ahead();
        let operation = Operation::ReceiveHeads { socket: self.core.endpoint.key(), repeats };
        let token = self.reactor.start_repeating(operation, Keeper::Socket(Rc::clone(&self.core)));
        self.core.heads.began(token);
    }

    fn operate(&self, operation: Operation) -> impl Future<Output = Outcome> + use<> {
        self.reactor.operate(operation, Keeper::Socket(Rc::clone(&self.core)))
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if let Some(token) = self.core.heads.end() {
            self.reactor.cancel(token);
        }
    }
}

/// Exclusive use of one direction by one operation. If the operation fails or is dropped, it is unknown how many bytes
/// were transferred, so the direction becomes unusable: nothing may follow half a response.
struct Claim<'a>(&'a Cell<Direction>);

impl<'a> Claim<'a> {
    fn of(direction: &'a Cell<Direction>) -> io::Result<Claim<'a>> {
        match direction.get() {
            Direction::Idle => {
                direction.set(Direction::Busy);
                Ok(Claim(direction))
            }
            Direction::Busy => panic!("one operation at a time in each direction of a socket"),
            Direction::Broken => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }

    fn release(self) {
        self.0.set(Direction::Idle);
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        if self.0.get() == Direction::Busy {
            self.0.set(Direction::Broken);
        }
    }
}
