//! The I/O of one client connection: receives request heads, which may be pipelined, and sends responses. `body` reads
//! request bodies. Every wait for the client has a named timeout.

pub(crate) mod body;
mod link;
mod proxy;
mod tls;

use std::io;
use std::net::Shutdown;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_net::head::HEAD_BYTES_MAX;
use nilas_net::tls::RECORD_PLAINTEXT_BYTES_MAX;
use nilas_service::access::Account;
use nilas_service::settings::ClientLimits;
use nilas_shards::{Buffer, Delivery, Parts, Peer, Received, RingOptions, SOCKET_BYTES, Socket};

use crate::metrics::Failure;
use crate::s3::sampler::ResponseMeter;
use crate::shard::Shard;

pub(crate) use link::{Link, Links, SendError};
pub(crate) use proxy::is_trusted;
pub(crate) use tls::HandshakeError;

/// Memory for heads that a connection keeps from one request to the next.
const HEAD_BYTES_KEPT_MAX: usize = 8 << 10;

/// Every connection has memory for a head of this size and one more receive.
const USUAL_HEAD_BYTES_MAX: usize = 2 << 10;
/// One in so many of the connections that a shard admits may hold more than that, and at least [`LONG_HEADS_MIN`].
const CONNECTIONS_PER_LONG_HEAD: usize = 16;
const LONG_HEADS_MIN: usize = 32;
/// The receive buffer grows in such steps, because doubling could leave half of it unused.
const HEAD_BYTES_STEP: usize = 1 << 10;

/// Two sends, so that the kernel has one left while the next is prepared. By default it would queue 4 MiB.
const UNSENT_BYTES_MAX: u32 = 512 << 10;

/// The most bytes of a refused request's body that are read and discarded, so that the client receives the response
/// instead of a reset.
const LINGER_BYTES_MAX: usize = 256 << 20;
/// This many bytes must arrive within each `LINGER_MAX`, so a slow sender cannot keep the connection open.
const LINGER_STEP_BYTES: usize = 1 << 20;
const LINGER_MAX: Duration = Duration::from_secs(2);

/// The most memory of a connection outside its task, without TLS. It includes a share of the long heads.
pub(super) fn heap_bytes_max() -> usize {
    let long_head_bytes = (HEAD_BYTES_MAX - USUAL_HEAD_BYTES_MAX) / CONNECTIONS_PER_LONG_HEAD;
    size_of::<Link>() + SOCKET_BYTES + usual_received_bytes_max() + long_head_bytes
}

/// The receive buffer is fullest when a receive completes a head, and also brings pipelined requests.
fn usual_received_bytes_max() -> usize {
    USUAL_HEAD_BYTES_MAX + RingOptions::default().head_buffer_bytes
}

#[cold]
fn grow(bytes: &mut Vec<u8>, more_bytes: usize) {
    bytes.reserve_exact((bytes.len() + more_bytes).next_multiple_of(HEAD_BYTES_STEP) - bytes.len());
}

/// A client connection and its receive buffer.
pub struct Client {
    shard: Rc<Shard>,
    link: Rc<Link>,
    /// Received and not yet consumed.
    ahead: Vec<u8>,
    /// Counts among the shard's long heads while the receive buffer is larger than usual.
    long_head: Option<Rc<()>>,
    /// The deadline for the head that is being received; set at its first byte.
    head_deadline: Option<Monotonic>,
    /// The account that is charged for the current request's bytes.
    account: Option<Account>,
    /// The client's address, if a log may need it.
    peer: Option<Peer>,
    /// What was sent of the current response.
    pub meter: ResponseMeter,
}

/// Why no request head was received.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NoHead {
    /// The client closed the connection, or it broke, between two requests.
    Gone,
    /// The client was silent for too long between two requests.
    Idle,
    /// The client took too long to complete a head.
    Slow,
    /// The head is unusually long, and so are too many others.
    NoMemory,
}

impl Client {
    pub fn new(shard: Rc<Shard>, socket: Socket) -> Client {
        // Query the address now, because it is unavailable after a reset.
        let is_recorded =
            shard.s3.audit.is_on() || shard.s3.tls.is_some() || shard.s3.sampler.is_detailed();
        let peer = is_recorded.then(|| socket.peer().ok()).flatten();
        let link = Rc::new(Link::new(socket));
        shard.s3.links.borrow_mut().add(&link);
        Client {
            shard,
            link,
            ahead: Vec::new(),
            long_head: None,
            head_deadline: None,
            account: None,
            peer,
            meter: ResponseMeter::default(),
        }
    }

    /// A handle to the connection that stays usable while the client is borrowed.
    pub fn link(&self) -> Rc<Link> {
        Rc::clone(&self.link)
    }

    /// The client's address; queries the kernel if it was not recorded.
    pub fn peer(&self) -> Option<Peer> {
        self.peer.or_else(|| self.link.socket.peer().ok())
    }

    /// The recorded address as text, or an empty string.
    pub fn peer_text(&self) -> String {
        self.peer.map(|peer| peer.to_string()).unwrap_or_default()
    }

    /// Sets the account that is charged for the current request's bytes.
    pub(crate) fn set_account(&mut self, account: Option<Account>) {
        self.account = account;
    }

    /// Records whether the current response is one that a stopping node resets instead of waiting for it.
    pub(crate) fn set_open_ended(&self, is_open_ended: bool) {
        self.link.is_open_ended.set(is_open_ended);
    }

    /// Charges transferred bytes to the current account.
    pub fn pay(&self, bytes: u64) {
        if let Some(account) = &self.account {
            account.pay(bytes, self.shard.reactor.clock().now());
        }
    }

    fn limits(&self) -> ClientLimits {
        self.shard.s3.limits.get()
    }

    /// Takes what has been received and not consumed: the beginning of the next head.
    pub(crate) fn take_ahead(&mut self) -> Vec<u8> {
        self.head_deadline = None;
        std::mem::take(&mut self.ahead)
    }

    /// Returns the bytes that follow a head of `consumed` bytes to the receive buffer.
    pub(crate) fn put_back(&mut self, bytes: &[u8], consumed: usize) {
        debug_assert!(self.ahead.is_empty(), "nothing is received while a head is parsed");
        self.ahead.extend_from_slice(&bytes[consumed..]);
    }

    /// Makes `bytes` the receive buffer again, without those that a request has `consumed`.
    pub(crate) fn recycle(&mut self, mut bytes: Vec<u8>, consumed: usize) {
        if consumed < bytes.len() {
            debug_assert!(self.ahead.is_empty(), "only a request with a body receives");
            bytes.drain(..consumed);
        } else if self.ahead.is_empty() {
            bytes.clear();
            bytes.shrink_to(HEAD_BYTES_KEPT_MAX);
            self.long_head = None;
        } else {
            // The next request has arrived with the end of a body.
            return;
        }
        self.ahead = bytes;
    }

    /// Receives more bytes of an incomplete head.
    pub(crate) async fn receive_more(&mut self, bytes: &mut Vec<u8>) -> Result<(), NoHead> {
        debug_assert!(bytes.len() <= HEAD_BYTES_MAX, "the parser refuses longer heads");
        let (limit, expired) = match bytes.is_empty() {
            true => (self.limits().keep_alive_idle, NoHead::Idle),
            false => (self.time_for_head(), NoHead::Slow),
        };
        match self.receive(limit, bytes).await {
            Some(true) if bytes.len() > usual_received_bytes_max() => self.admit_long_head(bytes),
            Some(true) => Ok(()),
            Some(false) => Err(NoHead::Gone),
            None => Err(expired),
        }
    }

    /// Lets the receive buffer stay larger than usual, or frees it.
    #[cold]
    fn admit_long_head(&mut self, bytes: &mut Vec<u8>) -> Result<(), NoHead> {
        // The memory of a TLS connection includes the plaintext of a record that began in an earlier receive.
        let record_bytes = self.link.tls.get().map_or(0, |_| RECORD_PLAINTEXT_BYTES_MAX);
        if self.long_head.is_some() || bytes.len() <= usual_received_bytes_max() + record_bytes {
            return Ok(());
        }
        let long_heads = &self.shard.s3.long_heads;
        let count_max = self.limits().connections_max / CONNECTIONS_PER_LONG_HEAD;
        if Rc::strong_count(long_heads) > count_max.max(LONG_HEADS_MIN) {
            *bytes = Vec::new();
            return Err(NoHead::NoMemory);
        }
        self.long_head = Some(Rc::clone(long_heads));
        Ok(())
    }

    /// Appends received bytes. Returns false at the end of the connection, and `None` on a timeout.
    async fn receive(&self, limit: Duration, bytes: &mut Vec<u8>) -> Option<bool> {
        self.link.is_idle.set(bytes.is_empty());
        let receiving = async {
            if let Some(tls) = self.link.tls.get() {
                return self.receive_plaintext(tls, bytes).await;
            }
            let Ok(received) = self.link.socket.receive_head().await else { return false };
            if bytes.capacity() - bytes.len() < received.len() {
                grow(bytes, received.len());
            }
            bytes.extend_from_slice(&received);
            !received.is_empty()
        };
        let deadline = self.shard.reactor.turn_time().after(limit);
        let received = link::until(&self.link.receive_alarm, deadline, pin!(receiving)).await;
        self.link.is_idle.set(false);
        received
    }

    /// The time left to complete the head. Further bytes do not extend it.
    fn time_for_head(&mut self) -> Duration {
        let now = self.shard.reactor.turn_time();
        let whole = self.limits().header_timeout;
        self.head_deadline.get_or_insert_with(|| now.after(whole)).since(now)
    }

    /// Sends all of `parts`. Fails if the connection ends, or if the client accepts nothing for too long.
    pub async fn send(&self, parts: Parts) -> Result<(), SendError> {
        self.note_sent(parts.len());
        let socket = &self.link.socket;
        let send = pin!(async {
            match self.link.tls.get() {
                None => socket.send(parts).await.map(drop),
                Some(tls) => tls.send(socket, parts).await,
            }
        });
        self.link.watch(self.limits(), send).await.inspect_err(|error| self.note_error(error))
    }

    /// As [`Client::send`], but drops the leases before it waits for the client. Returns the length of the prefix that
    /// was sent, which includes the head.
    pub(crate) async fn send_some(&self, parts: Parts) -> Result<usize, SendError> {
        // Slow clients would otherwise fill the kernel's memory for all sockets.
        self.limit_unsent();
        let socket = &self.link.socket;
        let send = pin!(async {
            match self.link.tls.get() {
                None => socket.send_some(parts).await,
                Some(tls) => tls.send_some(socket, parts).await,
            }
        });
        let sent = self.link.watch(self.limits(), send).await;
        sent.inspect(|bytes| self.note_sent(*bytes)).inspect_err(|error| self.note_error(error))
    }

    /// As [`Client::send`], for a response that holds buffers. It may be closed if it stalls while others wait for them.
    pub(crate) async fn send_relayed(&self, parts: Parts) -> Result<(), SendError> {
        self.link.is_relaying.set(true);
        self.send(parts).await
    }

    #[inline]
    fn note_sent(&self, bytes: usize) {
        self.pay(bytes as u64);
        self.shard.s3.sampler.sending(&self.meter, bytes as u64);
    }

    fn note_error(&self, error: &SendError) {
        if let SendError::TimedOut = error {
            self.time_out();
        }
    }

    pub(crate) fn is_sending(&self) -> bool {
        self.link.is_sending()
    }

    /// Fails if the client has accepted nothing of earlier sends for too long. A send in progress has its own time
    /// limit.
    pub(crate) fn check_stall(&self, stalled_for: Duration) -> Result<(), SendError> {
        if stalled_for < self.limits().send_idle_timeout || self.link.is_sending() {
            return Ok(());
        }
        self.time_out();
        Err(SendError::TimedOut)
    }

    #[cold]
    fn time_out(&self) {
        self.shard.counters.failure(Failure::ClientTimeout);
        self.reset();
    }

    /// Makes the connection end with a reset. Java's readers request the rest of a response after a reset, but fail
    /// after an orderly close.
    pub(crate) fn reset(&self) {
        self.link.is_reset.set(true);
        // This fails only if the connection is gone already.
        let _ = self.link.socket.reset_on_close();
    }

    /// What the connection has sent so far, including the framing of TLS.
    pub(crate) fn sent_bytes(&self) -> u64 {
        self.link.socket.sent_bytes()
    }

    /// The TCP delivery state of the bytes sent.
    pub(crate) fn delivery(&self) -> Delivery {
        self.link.socket.delivery()
    }

    /// From now on, keeps few bytes queued for a client that may hang up without taking them.
    pub(crate) fn limit_unsent(&self) {
        // Without the limit, the node only copies more.
        let _ = self.link.socket.limit_unsent(UNSENT_BYTES_MAX);
    }

    /// Sends the interim response to `Expect: 100-continue`.
    pub(crate) async fn send_continue(&self) -> Result<(), SendError> {
        let mut parts = self.parts();
        parts.push_static(nilas_net::response::CONTINUE);
        self.send(parts).await
    }

    pub fn parts(&self) -> Parts {
        self.shard.reactor.parts()
    }

    async fn pause_heads(&mut self) -> Option<Received> {
        self.link.socket.pause_heads().await
    }

    async fn receive_into(&mut self, buffer: Buffer) -> (io::Result<usize>, Buffer) {
        self.link.socket.receive_into(buffer).await
    }

    /// Closes the connection so that the client can still read the response: shuts down the sending side, and discards
    /// input until the client closes its side or a limit is reached.
    pub async fn linger(self) {
        self.close_tls().await;
        if self.link.socket.shutdown(Shutdown::Write).is_err() {
            return;
        }
        for _ in 0..LINGER_BYTES_MAX / LINGER_STEP_BYTES {
            let step = self.shard.reactor.timeout(LINGER_MAX, self.discard(LINGER_STEP_BYTES));
            if !matches!(step.await, Ok(true)) {
                return;
            }
        }
    }

    /// Reads and drops at least `count` bytes. Returns false if the connection ends first.
    async fn discard(&self, mut count: usize) -> bool {
        while count > 0 {
            // Use `receive_head`, because a sized receive may have been cancelled halfway.
            match self.link.socket.receive_head().await {
                Ok(received) if !received.is_empty() => {
                    count = count.saturating_sub(received.len())
                }
                _ => return false,
            }
        }
        true
    }
}
