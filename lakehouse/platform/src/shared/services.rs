//! What containers and databases share. One process, the leader, runs them all.
//!
//! The time for which a process leads is its term. A term continues while Postgres is down, so the leader keeps the
//! latest revisions in memory, and nothing on the path of a request uses Postgres.

pub(crate) mod capacity;
mod election;
mod forward;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustix::net::sockopt;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub(crate) use self::forward::on_leader;
use crate::shared::error::Result;
use crate::shared::registry::{self, Revision};
use crate::shared::{Context, logins};

/// Notified with each new revision.
pub(crate) const TOPIC: &str = "revisions";
/// With Linux's nine probes, a client that has vanished is noticed after 150 seconds.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// How long a request waits for a process that has just started to be elected.
const ELECTION_WAIT_MAX: Duration = Duration::from_secs(10);
/// No term begins while the previous one is ending, or at shutdown.
const TERM_WAIT_MAX: Duration = Duration::from_secs(2);
const BIND_RETRY: Duration = Duration::from_millis(200);
/// Room for all the requests that may wait for a container. The kernel lowers it to `somaxconn`.
const BACKLOG: u32 = 4096;

/// The latest revision of every name, including those that are undeployed.
pub(crate) type Revisions = Arc<BTreeMap<String, Arc<Revision>>>;

#[derive(Default)]
pub(crate) struct Services {
    revisions: watch::Sender<Revisions>,
    is_loaded: watch::Sender<bool>,
    /// Whether the first round of the election is over, whatever its outcome.
    has_campaigned: watch::Sender<bool>,
    is_elected: watch::Sender<bool>,
    is_leading: watch::Sender<bool>,
    stopping: CancellationToken,
    pub sessions: logins::Sessions,
}

impl Services {
    /// They are complete before a term begins. A name is never removed, and never returns to an earlier revision.
    pub(crate) fn revisions(&self) -> watch::Receiver<Revisions> {
        self.revisions.subscribe()
    }

    pub(crate) fn revision(&self, name: &str) -> Option<Arc<Revision>> {
        self.revisions.borrow().get(name).cloned()
    }

    /// Whether this process runs the containers and databases.
    pub(crate) fn is_leading(&self) -> bool {
        *self.is_leading.borrow()
    }

    /// Waits until an elected process has opened its ports, which it does only after its first [`Self::refresh`].
    pub(crate) async fn await_term(&self) {
        let _ = tokio::time::timeout(ELECTION_WAIT_MAX, until(&self.has_campaigned, true)).await;
        if *self.is_elected.borrow() {
            let _ = tokio::time::timeout(TERM_WAIT_MAX, until(&self.is_leading, true)).await;
        }
    }

    /// Leads until another process is elected, or this one stops. In that case it still leads until [`Self::resign`].
    pub(crate) async fn lead(&self) {
        self.is_leading.send_replace(true);
        let replaced = until(&self.is_elected, false);
        if self.stopping.run_until_cancelled(replaced).await.is_some() {
            self.resign();
        }
    }

    pub(crate) fn resign(&self) {
        self.is_leading.send_replace(false);
    }

    /// Ends the last term, and waits for its containers. They need the API for their last requests and after SIGTERM.
    pub(crate) async fn stop(&self) {
        self.stopping.cancel();
        until(&self.is_leading, false).await;
    }

    /// Reads the revisions that are new in Postgres. The caller must not hold the registry's lock.
    pub(crate) async fn refresh(&self, context: &Context) -> Result<()> {
        let known = self.revisions.borrow().values().map(|it| it.sequence).max();
        let newer = registry::latest_after(context, known.unwrap_or(0)).await?;
        self.revisions.send_if_modified(|revisions| {
            let mut is_modified = false;
            for revision in newer {
                if revisions.get(&revision.name).is_none_or(|it| it.sequence < revision.sequence) {
                    Arc::make_mut(revisions).insert(revision.name.clone(), Arc::new(revision));
                    is_modified = true;
                }
            }
            is_modified
        });
        self.is_loaded.send_replace(true);
        Ok(())
    }
}

/// Serves a term whenever this process is elected. At shutdown, it keeps the lock until everything has stopped.
pub(crate) async fn run<F: Future<Output = ()>>(context: Arc<Context>, serve_term: impl Fn() -> F) {
    let services = &context.services;
    let refresh = || async { services.refresh(&context).await.map(|()| None) };
    let terms = async {
        let elected = || async {
            until(&services.is_loaded, true).await;
            until(&services.is_elected, true).await;
        };
        while services.stopping.run_until_cancelled(elected()).await.is_some() {
            serve_term().await;
        }
    };
    let work = futures::future::join(terms, context.repeat("reading revisions", TOPIC, refresh));
    tokio::select! {
        _ = work => {}
        never = election::campaign(&context) => match never {},
    }
}

async fn until(flag: &watch::Sender<bool>, value: bool) {
    let _ = flag.subscribe().wait_for(|it| *it == value).await;
}

/// Binds a port of the leader, or returns `None` at the end of the term. The previous leader may still hold the port.
pub(crate) async fn listen(
    address: SocketAddr,
    setting: &str,
    term: &CancellationToken,
) -> Option<TcpListener> {
    let bind = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        socket.listen(BACKLOG)
    };
    let mut is_reported = false;
    loop {
        match bind() {
            Ok(listener) => return Some(listener),
            Err(error) if !is_reported => {
                tracing::warn!(
                    "cannot listen on {address} ({error}); free the port, or change {setting}"
                );
                is_reported = true;
            }
            Err(_) => {}
        }
        term.run_until_cancelled(tokio::time::sleep(BIND_RETRY)).await?;
    }
}

/// Prepares a client's connection. Without probes, a client that has vanished would keep its service awake.
pub(crate) fn keep_alive(stream: &TcpStream) {
    // These fail only if the connection has ended.
    let _ = stream.set_nodelay(true);
    let _ = sockopt::set_tcp_keepidle(stream, KEEPALIVE);
    let _ = sockopt::set_tcp_keepintvl(stream, KEEPALIVE);
    let _ = sockopt::set_socket_keepalive(stream, true);
}
