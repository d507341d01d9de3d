//! A connection as its shard knows it: whether it is idle, what a send under way keeps from others,
//! and since when its client has taken nothing. Who closes the longest-stalled one is `relief`.

use std::cell::{Cell, OnceCell};
use std::future::poll_fn;
use std::io;
use std::net::Shutdown;
use std::pin::{Pin, pin};
use std::rc::{Rc, Weak};
use std::task::Poll;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_service::settings::ClientLimits;
use nilas_shards::{Alarm, Parts, Reactor, Socket};

use super::tls::TlsLayer;
use crate::call::Scarce;
use crate::metrics::Failure;
use crate::s3::balance::Balancer;

/// What a client must take of a send to be one that goes on: fewer bytes are none.
const PROGRESS_BYTES_MIN: u64 = 4 << 10;

/// Looks at a slow send within each limit on it; a limit is kept to one part in so many.
const LOOKS_A_LIMIT: u32 = 4;

/// A connection as its shard knows it.
pub struct Link {
    pub(super) socket: Socket,
    /// Set when a TLS handshake begins. Boxed, so that a plain connection stays small.
    pub(super) tls: OnceCell<Box<TlsLayer>>,
    pub(super) is_idle: Cell<bool>,
    /// Whether it is to end with a reset.
    pub(super) is_reset: Cell<bool>,
    /// What the send under way keeps.
    sending: Cell<Option<Scarce>>,
    /// What was taken for the next one.
    ahead: Cell<Option<Scarce>>,
    /// The last progress that was seen of the send under way.
    progress: Cell<Option<Progress>>,
    is_cut: Cell<bool>,
    send_alarm: Alarm,
    pub(super) receive_alarm: Alarm,
}

#[derive(Clone, Copy)]
struct Progress {
    at: Monotonic,
    /// As of then; `None` before the first look.
    taken_bytes: Option<u64>,
}

/// Why a send did not end well.
#[derive(Debug)]
pub enum SendError {
    /// The connection is lost.
    Gone,
    /// The client took nothing for too long, which has been counted.
    TimedOut,
    /// It was closed for the sake of others, which has been counted.
    Cut,
}

impl SendError {
    /// What is still to be counted of it.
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
            is_reset: Cell::new(false),
            sending: Cell::default(),
            ahead: Cell::default(),
            progress: Cell::default(),
            is_cut: Cell::default(),
        }
    }

    /// Whether a send is under way.
    pub fn is_sending(&self) -> bool {
        self.progress.get().is_some()
    }

    /// Ends the connection if it is between two requests.
    pub fn close_if_idle(&self) {
        if self.is_idle.get() {
            // One that the client has closed already is as good as closed.
            let _ = self.socket.shutdown(Shutdown::Both);
        }
    }

    /// Notes what the next send will keep.
    pub fn keep_ahead(&self, scarce: Scarce) {
        self.ahead.set(Some(scarce));
    }

    /// Sends parts as long as the client takes some of them.
    pub(super) async fn send(
        &self,
        reactor: &Reactor,
        limits: &Cell<ClientLimits>,
        parts: Parts,
    ) -> Result<(), SendError> {
        let ClientLimits { send_idle_timeout, send_stall_max, .. } = limits.get();
        let look_interval = send_idle_timeout.min(send_stall_max) / LOOKS_A_LIMIT;
        let _sending = Sending::begin(self, reactor.turn_time());
        let mut sent = pin!(async {
            match self.tls.get() {
                None => self.socket.send(parts).await.map(drop),
                Some(tls) => tls.send(&self.socket, parts).await,
            }
        });
        loop {
            let next_look = reactor.turn_time().after(look_interval);
            match until(&self.send_alarm, next_look, sent.as_mut()).await {
                Some(Ok(())) => return Ok(()),
                Some(Err(_)) if self.is_cut.get() => return Err(SendError::Cut),
                Some(Err(_)) => return Err(SendError::Gone),
                None if self.stalled_for(reactor.clock().now()) >= send_idle_timeout => {
                    return Err(SendError::TimedOut);
                }
                None => {}
            }
        }
    }

    /// For how long the client has taken nothing of the send under way; zero without one.
    fn stalled_for(&self, now: Monotonic) -> Duration {
        let Some(seen) = self.progress.get() else { return Duration::ZERO };
        // A body that cannot tell shows no progress: the whole send is within the limit then.
        let taken_bytes = self.socket.taken_bytes().ok();
        let goes_on = match (seen.taken_bytes, taken_bytes) {
            (Some(seen), Some(taken)) => taken >= seen + PROGRESS_BYTES_MIN,
            _ => false,
        };
        if goes_on {
            self.progress.set(Some(Progress { at: now, taken_bytes }));
            return Duration::ZERO;
        }
        if seen.taken_bytes.is_none() {
            self.progress.set(Some(Progress { at: seen.at, taken_bytes }));
        }
        now.since(seen.at)
    }

    fn keeps(&self, scarce: Scarce) -> bool {
        self.sending.get() == Some(scarce)
            || self.progress.get().is_some() && self.ahead.get() == Some(scarce)
    }

    /// Closes the connection under its send, whose memory comes back with its completion.
    fn cut(&self) {
        self.is_cut.set(true);
        // One that the client has closed already is as good as closed.
        let _: io::Result<()> = self.socket.abort();
    }
}

/// What `future` gives before `deadline`.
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

/// A send under way.
struct Sending<'a>(&'a Link);

impl Sending<'_> {
    fn begin(link: &Link, now: Monotonic) -> Sending<'_> {
        link.sending.set(link.ahead.take());
        link.progress.set(Some(Progress { at: now, taken_bytes: None }));
        Sending(link)
    }
}

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        self.0.sending.set(None);
        self.0.progress.set(None);
    }
}

/// The connections of one shard.
#[derive(Default)]
pub struct Links {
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

    /// Those that are between two requests.
    pub fn idle(&self) -> Vec<Weak<Link>> {
        let is_idle = |link: &&Weak<Link>| link.upgrade().is_some_and(|link| link.is_idle.get());
        self.links.iter().filter(is_idle).cloned().collect()
    }

    /// For how long the longest-stalled of those that keep `scarce` has stalled.
    pub fn longest_stall(&self, scarce: Scarce, now: Monotonic) -> Duration {
        self.longest_stalled(scarce, now).map_or(Duration::ZERO, |(stall, _)| stall)
    }

    /// Closes the longest-stalled of those that keep `scarce`, if that is for `stall_min` or more.
    pub fn cut_longest_stalled(&self, scarce: Scarce, now: Monotonic, stall_min: Duration) -> bool {
        match self.longest_stalled(scarce, now) {
            Some((stall, link)) if stall >= stall_min => {
                link.cut();
                true
            }
            _ => false,
        }
    }

    fn longest_stalled(&self, scarce: Scarce, now: Monotonic) -> Option<(Duration, Rc<Link>)> {
        let links = self.links.iter().filter_map(Weak::upgrade);
        let keepers = links.filter(|link| link.keeps(scarce) && !link.is_cut.get());
        let stalls = keepers.map(|link| (link.stalled_for(now), link));
        // The first of equals: the one that has been here longest.
        stalls.reduce(|longest, other| if other.0 > longest.0 { other } else { longest })
    }
}
