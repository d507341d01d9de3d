//! The pool of idle connections to an origin. An origin closes idle connections, sometimes just as
//! a request is sent on one. The pool's idle timeout is therefore shorter than those of common
//! origins, and a request that cannot be retried uses a very recently used connection or a new one.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use nilas_base::{Clock, Monotonic};

use super::connector::Connector;
use super::endpoint::Endpoint;
use super::sender::Sender;
use super::upload::Upload;
use crate::OriginError;

/// The most idle connections in the pool.
pub(super) const IDLE_CONNECTIONS_MAX: usize = 256;
/// The idle timeout. S3 closes a connection after about 20 s, and many proxies after 15 s or more.
pub(super) const IDLE_TIME_MAX: Duration = Duration::from_secs(8);
/// The longest that a connection may have been idle to be used for a request that cannot be
/// retried.
const IDLE_TIME_UNREPEATABLE_MAX: Duration = Duration::from_millis(500);

/// A connection in use.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) sender: Sender<Upload>,
    pub(super) endpoint: Endpoint,
}

/// Idle connections, the most recently used last.
#[derive(Debug)]
pub(super) struct Pool {
    pub(super) connector: Connector,
    clock: Clock,
    idle: Mutex<VecDeque<(Connection, Monotonic)>>,
}

impl Pool {
    pub(super) fn new(connector: Connector, clock: Clock) -> Pool {
        Pool { connector, clock, idle: Mutex::default() }
    }

    pub(super) async fn open(&self, endpoint: &Endpoint) -> Result<Connection, OriginError> {
        let sender = self.connector.open(endpoint).await?;
        Ok(Connection { sender, endpoint: endpoint.clone() })
    }

    /// The idle connection to `endpoint` that was used last.
    pub(super) fn take_idle(&self, endpoint: &Endpoint, is_repeatable: bool) -> Option<Connection> {
        let idle_max = if is_repeatable { IDLE_TIME_MAX } else { IDLE_TIME_UNREPEATABLE_MAX };
        let now = self.clock.now();
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        idle.retain(|(connection, since)| {
            !connection.sender.is_closed() && now.since(*since) < IDLE_TIME_MAX
        });
        let fits = |(connection, since): &(Connection, Monotonic)| {
            connection.endpoint == *endpoint
                && connection.sender.is_ready()
                && now.since(*since) < idle_max
        };
        let at = idle.iter().rposition(fits)?;
        idle.remove(at).map(|(connection, _)| connection)
    }

    /// Connections that are idle now.
    #[cfg(test)]
    pub(super) fn idle_connections(&self) -> usize {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// Returns a connection to the pool after its response has been read to the end.
    pub(super) async fn give_back(&self, mut connection: Connection) {
        // An error means that the connection is closed.
        if connection.sender.ready().await.is_err() {
            return;
        }
        let mut idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner);
        if idle.len() == IDLE_CONNECTIONS_MAX {
            idle.pop_front();
        }
        idle.push_back((connection, self.clock.now()));
    }
}
