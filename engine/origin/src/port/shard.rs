//! A shard's side of a port. A read from S3 runs here, on the shard's own connections, within the limits that the
//! port shares among all shards. Every other request goes to the port's queue.

use std::time::Duration;

use nilas_shards::Reactor;

use super::{Dequeued, OriginPort, QUEUE_TIME_MAX, refuse_unchecked_key};
use crate::observed::observe;
use crate::place::body_bytes;
use crate::s3_relay::ShardPool;
use crate::{Origin, OriginRequest, OriginResult, S3Relay};

/// Sends one shard's requests to one origin.
pub struct ShardPort {
    port: OriginPort,
    reactor: Reactor,
    pool: ShardPool,
}

impl ShardPort {
    /// For the shard that `reactor` runs, one of `shard_count`.
    pub fn new(port: OriginPort, reactor: &Reactor, shard_count: u16) -> ShardPort {
        ShardPort { port, reactor: reactor.clone(), pool: ShardPool::new(reactor, shard_count) }
    }

    /// Sets how long the origin may be silent on the shard's connections: before a head, and within a body.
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
        self.port.places.is_mostly_free()
    }

    /// See [`OriginPort::ask`].
    pub fn ask(&self, request: OriginRequest) -> impl Future<Output = OriginResult> {
        self.ask_tracked(request, Dequeued::default())
    }

    /// See [`OriginPort::ask_tracked`].
    pub async fn ask_tracked(&self, request: OriginRequest, dequeued: Dequeued) -> OriginResult {
        if let Some(origin) = self.port.origin.as_deref().filter(|_| request.is_read())
            && let Some(relay) = origin.s3_relay(&request)
        {
            // Boxed, because the future is large and every connection's task contains this one.
            return Box::pin(self.read(origin, relay, request, dequeued)).await;
        }
        self.port.ask_tracked(request, dequeued).await
    }

    async fn read(
        &self,
        origin: &dyn Origin,
        relay: &S3Relay,
        request: OriginRequest,
        dequeued: Dequeued,
    ) -> OriginResult {
        let give_up = || self.reactor.sleep(QUEUE_TIME_MAX);
        let place = self.port.places.queue_for(body_bytes(&request), give_up).await?;
        dequeued.set();
        if let Some(refusal) = refuse_unchecked_key(origin, &request) {
            return Ok(refusal);
        }
        let send = |request| relay.read_on(&self.pool, request);
        let mut answer = match origin.counters() {
            Some(counters) => observe(&counters, self.reactor.clock(), request, send).await?,
            None => send(request).await?,
        };
        answer.body.hold(place);
        Ok(answer)
    }
}
