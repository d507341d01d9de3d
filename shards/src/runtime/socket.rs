//! A connection: heads by a repeating receive into the ring's buffers, bodies by sized receives into
//! the caller's, answers by one vectored send. Dropping it is safe at any time; it is closed when the
//! kernel has done with its last operation.

use std::cell::{Cell, OnceCell};
use std::future::poll_fn;
use std::io;
use std::net::{Shutdown, SocketAddr};
use std::rc::Rc;
use std::task::Poll;

use crate::io::buffer::Buffer;
use crate::io::endpoint::{Delivery, Endpoint, Peer, Transport};
use crate::io::parts::{Parts, SendPath};
use crate::io::received::Received;
use crate::io::zero_copy::{self, Verdict, ZeroCopySends};
use crate::ring::{Operation, Outcome};
use crate::runtime::inbox::{Inbox, Next};
use crate::runtime::operation::Keeper;
use crate::runtime::reactor::{Reactor, Reading};
use crate::sys::splice;

/// Receives of one socket that wait to be read before the repeating receive pauses. Four hold 32 KiB
/// of pipelined heads, and a sender that is not read takes no more of the ring's buffers.
const HEADS_ARRIVED_MAX: usize = 4;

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
    Torn,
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

    /// The next received bytes, whole heads or not; none at the peer's end. Dropping the future
    /// loses nothing. The bytes hold one of the ring's few buffers: read them and let them go.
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

    /// Ends the repeating receive, before a sized one, and returns what it had received already: the
    /// first bytes of a body that followed its head. The next `receive_head` begins it again.
    pub async fn pause_heads(&self) -> Vec<Received> {
        if let Some(token) = self.core.heads.end() {
            self.reactor.cancel(token);
        }
        poll_fn(|context| {
            if self.core.heads.has_ended(context.waker()) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        let mut arrived = self.core.heads.take_arrived();
        arrived.retain(|received| !received.is_empty());
        arrived
    }

    /// One receive into the buffer's room; a count of zero is the peer's end. Heads must be paused.
    /// A dropped future may have taken bytes from the connection: it can only be closed then.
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

    /// One receive into the room of several buffers, one behind the other; a count of zero is the peer's end. It begins
    /// at once, and no other receive may be in flight. After a dropped future the connection can only be closed.
    pub fn receive_vectored(&self, buffers: Vec<Buffer>) -> Reading {
        assert!(buffers.iter().any(|buffer| buffer.room() > 0), "a receive has room");
        assert!(self.core.heads.is_idle(), "heads are paused before a sized receive");
        let operation = Operation::ReceiveVectored { socket: self.core.endpoint.key(), buffers };
        Reading(self.reactor.operate(operation, Keeper::Socket(Rc::clone(&self.core))))
    }

    /// Makes a receive that has to wait go on only when `bytes` have arrived, or the connection ends; the default is 1.
    /// A receive may still return fewer. Give it a time limit, since the peer may never send so many.
    ///
    /// # Errors
    /// `Unsupported` for Unix and simulated sockets.
    pub fn set_receive_threshold(&self, bytes: usize) -> io::Result<()> {
        self.core.endpoint.set_receive_threshold(bytes)
    }

    /// Sends all parts in one vectored send and returns their length, or fails. A dropped future may
    /// have sent some of them: every later send fails then.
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

    /// Large sends go without a copy where the network card reads them, and may be spliced where the kernel would copy.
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
            // A splice has no flag of its own that keeps it from waiting for the socket.
            if matches!(parts.path(), SendPath::Splice(_)) && !core.is_nonblocking.replace(true) {
                core.endpoint.set_nonblocking()?;
            }
        }
        Ok(())
    }

    /// Who is at the other end.
    pub fn peer(&self) -> io::Result<Peer> {
        self.core.endpoint.peer()
    }

    /// What it goes by.
    pub fn transport(&self) -> Transport {
        self.core.endpoint.transport()
    }

    /// This side's address; a Unix socket has none.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.core.endpoint.local_address()
    }

    /// Bytes that the peer has taken so far, over the connection's life: how a send that goes on is
    /// told from one that stands still. What waits in this side's kernel does not count.
    pub fn taken_bytes(&self) -> io::Result<u64> {
        self.core.endpoint.taken_bytes()
    }

    /// The bytes of all sends that have completed.
    pub fn sent_bytes(&self) -> u64 {
        self.core.sent_bytes.get()
    }

    /// How far those bytes have come. It takes a system call. What was sent on a Unix socket counts as acknowledged.
    pub fn delivery(&self) -> Delivery {
        let sent = || Delivery { acknowledged_bytes: self.sent_bytes(), ..Delivery::default() };
        self.core.endpoint.delivery().unwrap_or_else(sent)
    }

    /// Makes sends wait while the kernel holds so many bytes that the peer has no room for. The lowest limit stays.
    pub fn limit_unsent(&self, bytes: u32) -> io::Result<()> {
        if bytes >= self.core.unsent_bytes_max.get() {
            return Ok(());
        }
        self.core.unsent_bytes_max.set(bytes);
        self.core.endpoint.limit_unsent(bytes)
    }

    /// Makes the peer see a reset, not an orderly end, when this socket is dropped. Unsent bytes are lost.
    pub fn reset_on_close(&self) -> io::Result<()> {
        self.core.endpoint.reset_on_close()
    }

    /// Ends the connection at once, whatever the peer has not taken. A send in flight fails; its
    /// parts are given back with its completion, as always.
    pub fn abort(&self) -> io::Result<()> {
        self.core.endpoint.abort()
    }

    /// Ends one direction, or both; operations in flight on it end too.
    pub fn shutdown(&self, how: Shutdown) -> io::Result<()> {
        self.core.endpoint.shutdown(how)
    }

    /// The reactor it lives on.
    pub fn reactor(&self) -> &Reactor {
        &self.reactor
    }

    fn begin_heads(&self) {
        let operation = Operation::ReceiveHeads { socket: self.core.endpoint.key() };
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

/// One direction in use by one operation; torn when that was dropped or failed, since what has passed
/// of its bytes is not known then.
struct Claim<'a>(&'a Cell<Direction>);

impl<'a> Claim<'a> {
    fn of(direction: &'a Cell<Direction>) -> io::Result<Claim<'a>> {
        match direction.get() {
            Direction::Idle => {
                direction.set(Direction::Busy);
                Ok(Claim(direction))
            }
            Direction::Busy => panic!("one operation at a time in each direction of a socket"),
            Direction::Torn => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }

    fn release(self) {
        self.0.set(Direction::Idle);
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        if self.0.get() == Direction::Busy {
            self.0.set(Direction::Torn);
        }
    }
}
