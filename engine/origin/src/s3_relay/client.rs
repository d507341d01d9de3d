//! The relay's connection pool, timeouts and streaming bodies, for requests that are already
//! signed.

use std::sync::Arc;
use std::time::Duration;

use nilas_base::Clock;

use super::exchange::{Exchange, Timeouts};
use super::head::{Framing, Head};
use super::pool::Pool;
use crate::{Connector, Endpoint, OriginError, OriginResult, RequestBody};

/// An HTTP client; clones share its connections.
#[derive(Clone, Debug)]
pub(crate) struct PooledClient {
    pool: Arc<Pool>,
    time_limits: Timeouts,
}

impl PooledClient {
    pub(crate) fn new(connector: Connector, write_timeout: Duration, clock: Clock) -> PooledClient {
        let time_limits = Timeouts { write_first_byte: write_timeout, ..Timeouts::default() };
        PooledClient { pool: Arc::new(Pool::new(connector, clock)), time_limits }
    }

    /// Sends a request with an absolute URI. The body's last bytes wait until its checks have passed.
    pub(crate) async fn send(
        &self,
        mut parts: http::request::Parts,
        body: RequestBody,
    ) -> OriginResult {
        let endpoint = Endpoint::take_from(&mut parts).map_err(OriginError::broken)?;
        let framing = match body {
            RequestBody::Empty => Framing::None,
            RequestBody::Stream(_) => Framing::Plain,
        };
        let http::request::Parts { method, uri: target, headers, .. } = parts;
        let head = Head { endpoint, method, target, headers, framing, awaited: None };
        Exchange { pool: &self.pool, time_limits: self.time_limits }.run(head, body).await
    }
}
