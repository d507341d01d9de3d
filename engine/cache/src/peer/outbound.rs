//! This node's control connection to one member. It is dialled again whenever it fails or stops being acknowledged,
//! and each new connection starts with what the member has missed.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nilas_base::Backoff;
use nilas_net::peer::{Control, FRAME_BYTES_MAX, Frame, LayoutUse, Message, Purpose};
use tokio::sync::Notify;

use crate::cluster::client::TIMEOUT_STEPS;
use crate::cluster::dial_watch;
use crate::cluster::handshake::{self, Resume, connect_time};
use crate::cluster::link::Link;
use crate::cluster::refusal::{self, LinkError};
use crate::cluster::view::Peer;
use crate::metrics::PeerCount;
use crate::shard::Shard;

/// The pause before a connection is dialled again. It doubles while attempts fail.
const REDIAL_PAUSE_MIN: Duration = Duration::from_millis(10);
const REDIAL_PAUSE_MAX: Duration = Duration::from_millis(250);

/// Keeps a member informed until it is no longer one, or this node has left.
pub(super) async fn inform(shard: Rc<Shard>, peer: Arc<Peer>) {
    let cluster = &shard.member().shared;
    let keep_connected = async {
        let mut backoff = Backoff::new(REDIAL_PAUSE_MIN, REDIAL_PAUSE_MAX);
        while let Err(error) = connect(&shard, &peer).await {
            let was_connected =
                cluster.log().cursor(peer.incarnation).is_some_and(|it| it.is_connected);
            cluster.log().disconnect(peer.incarnation);
            refusal::report(&shard, &peer.address, &error);
            if was_connected {
                backoff.reset();
            } else {
                backoff.advance();
            }
            shard.reactor.sleep(backoff.pause()).await;
        }
    };
    tokio::select! {
        biased;
        () = peer.finished() => {}
        () = keep_connected => peer.finish(),
        never = dial_watch::watch(&shard, &peer) => match never {},
    }
}

/// Runs one connection; `Ok` once the member has been told that this node has left.
async fn connect(shard: &Rc<Shard>, peer: &Peer) -> Result<(), LinkError> {
    let name = Some(peer.name.as_str());
    let (link, welcome) =
        handshake::dial(shard, peer.address, name, Purpose::Control, Rc::default()).await?;
    peer.dials.note_success();
    let resume = handshake::introduce(shard, &link, &welcome).await?;
    if welcome.incarnation != peer.incarnation {
        // It has restarted, and the introduction has replaced this peer.
        return Err(LinkError::Lost);
    }
    let (is_awaiting, awaits, has_left) = Default::default();
    let connection = Connection { shard, peer, link: &link, is_awaiting, awaits, has_left };
    let ended = tokio::select! {
        biased;
        Err(error) = connection.receive() => error,
        Err(error) = connection.send(&resume) => error,
        () = connection.watch() => LinkError::Lost,
        () = peer.dials.given_up() => LinkError::Lost,
    };
    if connection.has_left.get() { Ok(()) } else { Err(ended) }
}

struct Connection<'a> {
    shard: &'a Shard,
    peer: &'a Peer,
    link: &'a Link,
    /// Whether something was sent that has not been acknowledged.
    is_awaiting: Cell<bool>,
    awaits: Notify,
    /// Whether this node's departure was sent. The member then closes the connection.
    has_left: Cell<bool>,
}

impl Connection<'_> {
    async fn send(&self, resume: &Resume) -> Result<(), LinkError> {
        let cluster = &self.shard.member().shared;
        let (mut reported, mut reported_layout) = (None, None);
        // Before `Start`, so that the member has it when it becomes ready.
        self.report_layout(&mut reported_layout);
        let mut next = self.start(resume);
        loop {
            self.report_layout(&mut reported_layout);
            let placement = cluster.view().placement;
            if reported.replace(placement) != Some(placement) {
                self.send_message(Control::Placement(placement));
            }
            let has_left = cluster.update(|membership| membership.has_left());
            if self.peer.needs_summary.swap(false, Ordering::AcqRel) {
                self.send_summary();
            }
            for message in self.peer.take_posted() {
                let is_gossip = matches!(message, Control::Gossip(_));
                self.shard.counters.peer_count(PeerCount::GossipSent, is_gossip.into());
                self.send_message(message);
            }
            next += self.send_events(next)?;
            if self.link.queue.bytes() > 0 {
                self.link.flush().await?;
            } else if has_left && !self.has_left.replace(true) {
                self.send_message(Control::Leave);
            } else {
                self.peer.wake.notified().await;
            }
        }
    }

    fn report_layout(&self, reported: &mut Option<LayoutUse>) {
        if let Some(layout) = self.shard.member().shared.layout()
            && reported.replace(layout) != Some(layout)
        {
            self.send_message(Control::Layout(layout));
        }
    }

    /// Queues all that precedes the events, and returns the number of the first of those.
    fn start(&self, resume: &Resume) -> u64 {
        let cluster = &self.shard.member().shared;
        self.send_summary();
        // A member that started after this node has not missed the events from before its start. Replaying them would
        // cost more than a gap does, and would repeat old purges.
        let seen = resume.seen.or((cluster.uptime() <= resume.uptime).then_some(0));
        let mut log = cluster.log();
        let next = log.resume(self.peer.incarnation, seen);
        log.open_before(next).for_each(|frame| self.link.queue.send_frame(frame.clone()));
        self.send_message(Control::Start { next, head: log.head() });
        next
    }

    fn send_summary(&self) {
        let cluster = &self.shard.member().shared;
        let summary = cluster.received().summary(cluster.clock.now());
        summary.into_iter().for_each(|message| self.send_message(message));
        self.await_acknowledgement();
    }

    fn send_message(&self, message: Control) {
        self.link.queue.send(0, &Message::Control(message));
    }

    /// Queues a batch of events and returns their count. Fails if the member has fallen out of the log.
    fn send_events(&self, next: u64) -> Result<u64, LinkError> {
        let (log, queue) = (self.shard.member().shared.log(), &self.link.queue);
        let frames = log.frames_from(next).ok_or(LinkError::Lost)?;
        let batch = frames.take_while(|_| queue.bytes() < FRAME_BYTES_MAX);
        let count = batch.map(|frame| queue.send_frame(frame.clone())).count() as u64;
        if count > 0 {
            self.shard.counters.peer_count(PeerCount::InvalidationsSent, count);
            self.await_acknowledgement();
        }
        Ok(count)
    }

    fn await_acknowledgement(&self) {
        if !self.is_awaiting.replace(true) {
            self.awaits.notify_one();
        }
    }

    async fn receive(&self) -> Result<(), LinkError> {
        let cluster = &self.shard.member().shared;
        loop {
            let Frame::Message(_, Message::Control(Control::Ack { seen, failed_purge })) =
                self.link.receive().await?
            else {
                return Err(LinkError::unexpected());
            };
            let mut log = cluster.log();
            log.acknowledge(self.peer.incarnation, seen, failed_purge, cluster.clock.now());
            if seen >= log.head() {
                self.is_awaiting.set(false);
            }
        }
    }

    /// Completes when acknowledgements have stopped. After a partition, a new connection is much faster than TCP's
    /// retransmission.
    async fn watch(&self) {
        let step = connect_time(&self.shard.member().shared) / TIMEOUT_STEPS;
        let mut silent_steps = 0;
        while silent_steps < TIMEOUT_STEPS {
            while !self.is_awaiting.get() {
                self.awaits.notified().await;
            }
            let before = self.link.queue.receives.get();
            self.shard.reactor.sleep(step).await;
            let is_silent = self.link.queue.receives.get() == before;
            silent_steps = if is_silent { silent_steps + 1 } else { 0 };
        }
    }
}
