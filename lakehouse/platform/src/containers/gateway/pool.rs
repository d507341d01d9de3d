//! The idle connections to one replica.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{Either, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::early_response::{ServerStream, Upload};

/// A POST fails if the server closes the connection just then, since it cannot be repeated. So this is well below
/// the keep-alive time of common servers, of which Gunicorn's two seconds are the shortest.
const IDLE_MAX: Duration = Duration::from_millis(500);

/// A client's body, or an event of a socket.
pub(super) type RequestBody = Either<Upload, Full<Bytes>>;

/// An HTTP connection to a replica. It closes once it is dropped and its last exchange has ended.
pub(super) struct Connection {
    pub sender: SendRequest<RequestBody>,
    task: JoinHandle<hyper::Result<()>>,
}

impl Connection {
    pub(crate) async fn new(stream: TcpStream) -> io::Result<Connection> {
        let handshake = http1::handshake(TokioIo::new(ServerStream::new(stream))).await;
        let (sender, connection) = handshake.map_err(io::Error::other)?;
        Ok(Connection { sender, task: tokio::spawn(connection.with_upgrades()) })
    }
}

struct Idle {
    connection: Connection,
    expires_at: Instant,
}

#[derive(Default)]
struct State {
    /// Oldest first. There are no more than there were requests in flight.
    idle: Vec<Idle>,
    is_sweeping: bool,
}

#[derive(Default)]
pub(crate) struct Pool(Mutex<State>);

impl Pool {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The connection that was used last. One whose request is still being sent is not ready.
    pub(super) fn take(&self) -> Option<Connection> {
        let mut state = self.state();
        while state.idle.pop_if(|it| it.connection.sender.is_closed()).is_some() {}
        let index = state.idle.iter().rposition(|it| it.connection.sender.is_ready())?;
        let Idle { connection, expires_at } = state.idle.remove(index);
        (Instant::now() < expires_at).then_some(connection)
    }

    pub(super) fn put(self: &Arc<Self>, connection: Connection) {
        let mut state = self.state();
        state.idle.push(Idle { connection, expires_at: Instant::now() + IDLE_MAX });
        if !std::mem::replace(&mut state.is_sweeping, true) {
            tokio::spawn(Arc::clone(self).sweep());
        }
    }

    /// Closes expired connections until none is left. Each may occupy one of the server's threads.
    async fn sweep(self: Arc<Self>) {
        loop {
            sleep(IDLE_MAX).await;
            let (mut state, now) = (self.state(), Instant::now());
            state.idle.retain(|it| now < it.expires_at);
            if state.idle.is_empty() {
                *state = State::default();
                return;
            }
        }
    }

    /// Closes the idle connections. The pool stays usable.
    pub(crate) async fn close(&self) {
        let idle = std::mem::take(&mut self.state().idle);
        for Idle { connection, .. } in idle {
            connection.task.abort();
            let _ = connection.task.await;
        }
    }
}
