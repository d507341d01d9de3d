//! A shard's side of a port. Every request waits here for the scheduler that all shards share. A read from S3 then
//! runs on the shard's own connections, and any other request goes to the port's queue.

use std::time::Duration;

use nilas_shards::Reactor;

use super::{OriginPort, refuse_unchecked_key};
use crate::observed::observe;
use crate::s3_relay::ShardPool;
use crate::scheduler::{Class, Cost, Feedback, Place, Throttling, Ticket, Transport};
use crate::{Origin, OriginError, OriginRequest, OriginResult, S3Relay};

/// Sends one shard's requests to one origin.
pub struct ShardPort {
    port: OriginPort,
    reactor: Reactor,
    pool: ShardPool,
}

impl ShardPort {
    /// For the shard that `reactor` runs, one of `shard_count`.
    pub fn new(port: OriginPort, reactor: &Reactor, shard_count: u16) -> ShardPort {
        port.scheduler.set_shards(shard_count);
        ShardPort { port, reactor: reactor.clone(), pool: ShardPool::new(reactor, shard_count) }
    }

    /// Sets the timeouts of the shard's connections: for the response head, and between two pieces
    /// of a body.
    pub fn with_read_timeouts(self, first_byte: Duration, body_idle: Duration) -> ShardPort {
        self.pool.set_timeouts(first_byte, body_idle);
        self
    }

    /// See [`OriginPort::reserved_bytes`].
    pub fn reserved_bytes(&self) -> (u64, u64) {
        self.port.reserved_bytes()
    }

    /// Whether less than half of the requests in flight, and of their memory, is taken.
    pub fn is_mostly_free(&self) -> bool {
        self.port.scheduler.is_mostly_free()
    }

    /// Whether any shard's speculative request waits for a place.
    pub fn has_queued_speculation(&self) -> bool {
        self.port.scheduler.has_queued_speculation()
    }

    /// Records the outcome of a read for [`ShardPort::throttling`].
    pub fn report(&self, feedback: &Feedback<'_>) {
        self.port.scheduler.report(feedback, self.reactor.clock().now());
    }

    /// How much the origin throttles the reads of a folder, by the reports of all shards.
    pub fn throttling(&self, bucket: &str, folder: &str) -> Throttling {
        self.port.scheduler.throttling(bucket, folder, self.reactor.clock().now())
    }

    /// Waits for a place in the class of the current [`Ticket`]. Returns `None` as soon as that is [`Class::Demand`]:
    /// a client's request waits in [`ShardPort::ask_placed`] instead, within the caller's time limit.
    ///
    /// # Errors
    /// `Busy` if the request is withdrawn, has waited too long, or finds its lane or its share full.
    pub async fn defer(&self, request: &OriginRequest) -> Result<Option<Place>, OriginError> {
        let ticket = Ticket::current();
        loop {
            let class = ticket.class();
            if class == Class::Demand {
                return Ok(None);
            }
            let result = tokio::select! {
                biased;
                result = self.admit(request, class) => result,
                () = ticket.changed_from(class) => Err(OriginError::Busy),
            };
            if result.is_ok() || ticket.class() == class {
                return result.map(Some);
            }
        }
    }

    async fn admit(&self, request: &OriginRequest, class: Class) -> Result<Place, OriginError> {
        let transport = self.relay_for(request).map_or(Transport::Control, |_| Transport::Shard);
        let (scheduler, cost) = (&self.port.scheduler, Cost::of(request, transport));
        match scheduler.try_admit(request, class, cost, self.reactor.clock().now()) {
            Some(place) => Ok(place),
            None => Box::pin(scheduler.admit(&self.reactor, request, class, cost)).await,
        }
    }

    /// The S3 client with which the shard itself sends a request, if it does.
    fn relay_for(&self, request: &OriginRequest) -> Option<(&dyn Origin, &S3Relay)> {
        let origin = self.port.origin.as_deref().filter(|_| request.is_read())?;
        Some((origin, origin.s3_relay(request)?))
    }

    /// See [`OriginPort::ask`].
    pub fn ask(&self, request: OriginRequest) -> impl Future<Output = OriginResult> {
        self.ask_placed(request, None, || ())
    }

    /// Sends a request with the place from [`ShardPort::defer`], or else waits for one as a client's request.
    /// Calls `on_dequeue` when the wait in this node ends.
    pub async fn ask_placed(
        &self,
        request: OriginRequest,
        place: Option<Place>,
        on_dequeue: impl FnOnce(),
    ) -> OriginResult {
        let place = match place {
            Some(place) => place,
            None => self.admit(&request, Class::Demand).await?,
        };
        on_dequeue();
        let mut response = match self.relay_for(&request) {
            // Boxed, because the future is large and every connection's task contains this one.
            Some((origin, relay)) => Box::pin(self.read(origin, relay, request)).await?,
            None => self.port.send(request, true).await?,
        };
        response.body.hold(place);
        Ok(response)
    }

    async fn read(
        &self,
        origin: &dyn Origin,
        relay: &S3Relay,
        request: OriginRequest,
    ) -> OriginResult {
        if let Some(refusal) = refuse_unchecked_key(origin, &request) {
            return Ok(refusal);
        }
        let send = |request| relay.read_on(&self.pool, request);
        match origin.counters() {
            Some(counters) => observe(&counters, self.reactor.clock(), request, send).await,
            None => send(request).await,
        }
    }
}
