//! The state of a connection that its shard can inspect: whether it is idle, and how long its send has been stalled.
//! `s3::stall` uses this to close the longest-stalled relayed response.

use std::cell::{Cell, OnceCell};
use std::future::poll_fn;
use std::io;
use std::net::Shutdown;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::Poll;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_service::settings::ClientLimits;
use nilas_shards::{Alarm, Socket};

use super::tls::TlsLayer;
use crate::metrics::Failure;
use crate::s3::balance::Balancer;

/// The fewest bytes that a client must accept to count as making progress.
const PROGRESS_BYTES_MIN: u64 = 4 << 10;

/// Progress checks of a slow send per time limit, which sets the precision of that limit.
const CHECKS_PER_LIMIT: u32 = 4;

/// The state of a connection that is shared between its task and its shard.
pub struct Link {
    pub(super) socket: Socket,
    /// Set when a TLS handshake begins. Boxed, so that a plain connection stays small.
    pub(super) tls: OnceCell<Box<TlsLayer>>,
    pub(super) is_idle: Cell<bool>,
    /// Whether it is sending the response to a `Range: bytes=N-`.
    pub(super) is_open_ended: Cell<bool>,
    /// Whether the connection will end with a reset.
    pub(super) is_reset: Cell<bool>,
    /// Whether the current send is part of a relayed response, which holds buffers.
    pub(super) is_relaying: Cell<bool>,
    /// The last observed progress of the current send.
    progress: Cell<Option<Progress>>,
    is_cut: Cell<bool>,
    send_alarm: Alarm,
    pub(super) receive_alarm: Alarm,
}

#[derive(Clone, Copy)]
struct Progress {
    at: Monotonic,
    /// The bytes accepted by that time; `None` before the first check.
    taken_bytes: Option<u64>,
}

/// Why a send failed.
#[derive(Debug)]
pub enum SendError {
    /// The connection is lost.
    Gone,
    /// The client accepted nothing for too long. The failure is already counted.
    TimedOut,
    /// The connection was closed to free memory for others. The failure is already counted.
    Cut,
}

impl SendError {
    /// The failure to count, unless it is already counted.
    pub fn failure(&self) -> Option<Failure> {
        match self {
            SendError::Gone => Some(Failure::ClientGone),
            SendError::TimedOut | SendError::Cut => None,
        }
    }
}

impl Link {
    pub(super) fn new(socket: Socket) -> Link {
        Link {
            send_alarm: Alarm::new(socket.reactor()),
            receive_alarm: Alarm::new(socket.reactor()),
            socket,
            tls: OnceCell::new(),
            is_idle: Cell::new(true),
            is_open_ended: Cell::new(false),
            is_reset: Cell::new(false),
            is_relaying: Cell::new(false),
            progress: Cell::default(),
            is_cut: Cell::default(),
        }
    }

    pub(crate) fn is_sending(&self) -> bool {
        self.progress.get().is_some()
    }

    /// Whether the connection is between two requests.
    pub(crate) fn is_idle(&self) -> bool {
        self.is_idle.get()
    }

    pub(crate) fn is_open_ended(&self) -> bool {
        self.is_open_ended.get()
    }

    /// Ends the connection once the bytes that were sent are delivered.
    pub(crate) fn close(&self) {
        // This fails only if the connection is already closed.
        let _ = self.socket.shutdown(Shutdown::Both);
    }

    /// Resets the connection now.
    pub(crate) fn disconnect(&self) {
        // After a failure, the connection is merely waited for.
        self.is_reset.set(self.socket.disconnect().is_ok() || self.is_reset.get());
    }

    /// Waits for a send, and times out only if the client stops making progress.
    pub(super) fn watch<T>(
        &self,
        limits: ClientLimits,
        mut send: Pin<&mut impl Future<Output = io::Result<T>>>,
    ) -> impl Future<Output = Result<T, SendError>> {
        let ClientLimits { send_idle_timeout, send_stall_max, .. } = limits;
        let check_interval = send_idle_timeout.min(send_stall_max) / CHECKS_PER_LIMIT;
        let reactor = self.socket.reactor();
        let sending = Sending::begin(self, reactor.turn_time());
        let mut next_check = reactor.turn_time().after(check_interval);
        poll_fn(move |context| {
            let link = sending.link();
            if let Poll::Ready(sent) = send.as_mut().poll(context) {
                let error = |_| if link.is_cut.get() { SendError::Cut } else { SendError::Gone };
                return Poll::Ready(sent.map_err(error));
            }
            while link.send_alarm.poll_until(next_check, context).is_ready() {
                if link.stalled_for(reactor.clock().now()) >= send_idle_timeout {
                    return Poll::Ready(Err(SendError::TimedOut));
                }
                next_check = reactor.turn_time().after(check_interval);
            }
            Poll::Pending
        })
    }

    /// How long the current send has made no progress; zero if there is none.
    fn stalled_for(&self, now: Monotonic) -> Duration {
        let Some(seen) = self.progress.get() else { return Duration::ZERO };
        // If the socket cannot report progress, the time limit applies to the whole send.
        let taken_bytes = self.socket.taken_bytes().ok();
        let has_progressed = match (seen.taken_bytes, taken_bytes) {
            (Some(seen), Some(taken)) => taken >= seen + PROGRESS_BYTES_MIN,
            _ => false,
        };
        if has_progressed {
            self.progress.set(Some(Progress { at: now, taken_bytes }));
            return Duration::ZERO;
        }
        if seen.taken_bytes.is_none() {
            self.progress.set(Some(Progress { at: seen.at, taken_bytes }));
        }
        now.since(seen.at)
    }

    /// Aborts the connection during a send. The send's memory is released when it completes.
    pub(crate) fn cut(&self) {
        self.is_cut.set(true);
        // This fails only if the connection is already closed.
        let _: io::Result<()> = self.socket.abort();
    }
}

/// Returns the output of `future`, or `None` if `deadline` passes first.
pub(super) fn until<F: Future>(
    alarm: &Alarm,
    deadline: Monotonic,
    mut future: Pin<&mut F>,
) -> impl Future<Output = Option<F::Output>> {
    poll_fn(move |context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => alarm.poll_until(deadline, context).map(|()| None),
    })
}

/// Marks the link as sending until it is dropped.
struct Sending<'a>(&'a Link);

impl Sending<'_> {
    fn begin(link: &Link, now: Monotonic) -> Sending<'_> {
        link.progress.set(Some(Progress { at: now, taken_bytes: None }));
        Sending(link)
    }

    fn link(&self) -> &Link {
        self.0
    }
}

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        self.0.is_relaying.set(false);
        self.0.progress.set(None);
    }
}

/// The connections of one shard.
#[derive(Default)]
pub(crate) struct Links {
    links: Vec<Weak<Link>>,
    added_since_sweep: usize,
    /// `None` if the shard serves all that it accepts, as on a simulated network.
    pub(in crate::s3) balancer: Option<Balancer>,
}

impl Links {
    pub(super) fn add(&mut self, link: &Rc<Link>) {
        self.added_since_sweep += 1;
        if self.added_since_sweep > self.links.len() / 2 + 64 {
            self.links.retain(|link| link.strong_count() > 0);
            self.added_since_sweep = 0;
        }
        self.links.push(Rc::downgrade(link));
    }

    /// The connections for which `applies` holds.
    pub(crate) fn select(&self, applies: fn(&Link) -> bool) -> Vec<Weak<Link>> {
        let is_selected = |link: &&Weak<Link>| link.upgrade().is_some_and(|link| applies(&link));
        self.links.iter().filter(is_selected).cloned().collect()
    }

    /// The relayed response that has been stalled for longest, and that time.
    pub(crate) fn longest_stalled(&self, now: Monotonic) -> Option<(Duration, Rc<Link>)> {
        let links = self.links.iter().filter_map(Weak::upgrade);
        let keepers = links.filter(|link| link.is_relaying.get() && !link.is_cut.get());
        let stalls = keepers.map(|link| (link.stalled_for(now), link));
        // On a tie, choose the oldest connection.
        stalls.reduce(|longest, other| if other.0 > longest.0 { other } else { longest })
    }
}
