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
use nilas_service::access::Account;
use nilas_service::settings::ClientLimits;
use nilas_shards::{Buffer, Delivery, Parts, Peer, Received, Socket};

use crate::metrics::Failure;
use crate::s3::sampler::ResponseMeter;
use crate::shard::Shard;

use crate::call::Scarce;
pub(crate) use link::{Link, Links, SendError};
pub(crate) use proxy::is_trusted;
pub(crate) use tls::HandshakeError;

/// Memory for heads that a connection keeps from one request to the next.
const HEAD_BYTES_KEPT_MAX: usize = 8 << 10;

/// Two sends, so that the kernel has one left while the next is prepared. By default it would queue 4 MiB.
const UNSENT_BYTES_MAX: u32 = 512 << 10;

/// The most bytes of a refused request's body that are read and discarded, so that the client receives the response
/// instead of a reset.
const LINGER_BYTES_MAX: usize = 256 << 20;
/// This many bytes must arrive within each `LINGER_MAX`, so a slow sender cannot keep the connection open.
const LINGER_STEP_BYTES: usize = 1 << 20;
const LINGER_MAX: Duration = Duration::from_secs(2);

/// A client connection and its receive buffer.
pub struct Client {
    shard: Rc<Shard>,
    link: Rc<Link>,
    /// Received and not yet consumed.
    ahead: Vec<u8>,
    /// An empty vector that keeps its memory for the next head.
    spare: Vec<u8>,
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
            spare: Vec::new(),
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
        std::mem::replace(&mut self.ahead, std::mem::take(&mut self.spare))
    }

    /// Returns the bytes that follow a head of `consumed` bytes to the receive buffer.
    pub(crate) fn put_back(&mut self, bytes: &[u8], consumed: usize) {
        debug_assert!(self.ahead.is_empty(), "nothing is received while a head is parsed");
        self.ahead.extend_from_slice(&bytes[consumed..]);
    }

    /// Keeps a head's memory for the next one.
    pub(crate) fn recycle(&mut self, mut bytes: Vec<u8>) {
        bytes.clear();
        bytes.shrink_to(HEAD_BYTES_KEPT_MAX);
        self.spare = bytes;
    }

    /// Receives more bytes of an incomplete head.
    pub(crate) async fn receive_more(&mut self, bytes: &mut Vec<u8>) -> Result<(), NoHead> {
        debug_assert!(bytes.len() <= HEAD_BYTES_MAX, "the parser refuses longer heads");
        let (limit, expired) = match bytes.is_empty() {
            true => (self.limits().keep_alive_idle, NoHead::Idle),
            false => (self.time_for_head(), NoHead::Slow),
        };
        match self.receive(limit, bytes).await {
            Some(true) => Ok(()),
            Some(false) => Err(NoHead::Gone),
            None => Err(expired),
        }
    }

    /// Appends received bytes. Returns false at the end of the connection, and `None` on a timeout.
    async fn receive(&self, limit: Duration, bytes: &mut Vec<u8>) -> Option<bool> {
        self.link.is_idle.set(bytes.is_empty());
        let receiving = async {
            if let Some(tls) = self.link.tls.get() {
                return self.receive_plaintext(tls, bytes).await;
            }
            let Ok(received) = self.link.socket.receive_head().await else { return false };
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
        let bytes = parts.len() as u64;
        self.pay(bytes);
        self.shard.s3.sampler.sending(&self.meter, bytes);
        let sent = self.link.send(&self.shard.reactor, &self.shard.s3.limits, parts).await;
        if let Err(SendError::TimedOut) = &sent {
            self.time_out();
        }
        sent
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

    /// Records which scarce memory the next send will hold.
    pub(crate) fn keep_ahead(&self, scarce: Scarce) {
        self.link.keep_ahead(scarce);
    }

    pub fn parts(&self) -> Parts {
        self.shard.reactor.parts()
    }

    async fn pause_heads(&mut self) -> Vec<Received> {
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
