//! A listener, which receives connections through a multishot accept. Several shards listen on one address
//! (`SO_REUSEPORT`), or on one shared Unix socket, and the kernel spreads the connections over them.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::Poll;

use crate::io::endpoint::{Endpoint, Transport};
use crate::ring::Operation;
use crate::runtime::inbox::{Inbox, Next};
use crate::runtime::operation::Keeper;
use crate::runtime::reactor::Reactor;
use crate::runtime::socket::Socket;

/// The multishot accept pauses when this many connections are buffered. Further ones wait in the kernel.
const CONNECTIONS_ARRIVED_MAX: usize = 64;

/// Accepts connections on one address.
pub struct Listener {
    core: Rc<ListenerCore>,
    reactor: Reactor,
}

pub(crate) struct ListenerCore {
    endpoint: Endpoint,
    pub(crate) connections: Inbox<Endpoint>,
}

impl Listener {
    pub(crate) fn new(reactor: &Reactor, endpoint: Endpoint) -> Listener {
        let connections = Inbox::new(CONNECTIONS_ARRIVED_MAX);
        let core = Rc::new(ListenerCore { endpoint, connections });
        Listener { core, reactor: reactor.clone() }
    }

    /// Returns the next connection. An error, such as a lack of descriptors, affects only one accept: the caller should
    /// wait briefly and retry. Dropping the future loses no connection.
    pub async fn accept(&mut self) -> io::Result<Socket> {
        let endpoint = poll_fn(|context| match self.core.connections.next(context.waker()) {
            Next::Item(result) => Poll::Ready(result),
            Next::Wait => Poll::Pending,
            Next::Begin => {
                self.begin();
                Poll::Pending
            }
        })
        .await?;
        Ok(Socket::new(&self.reactor, endpoint))
    }

    /// Stops taking connections from the kernel's queue, and returns the next of those that were taken already. After
    /// `None`, dropping the listener loses no connection, provided that another process holds its socket.
    pub async fn accept_remaining(&mut self) -> Option<io::Result<Socket>> {
        let connections = &self.core.connections;
        if let Some(token) = connections.end() {
            self.reactor.cancel(token);
        }
        let endpoint = poll_fn(|context| match connections.next(context.waker()) {
            Next::Item(result) => Poll::Ready(Some(result)),
            Next::Wait => Poll::Pending,
            Next::Begin => Poll::Ready(None),
        })
        .await?;
        Some(endpoint.map(|endpoint| Socket::new(&self.reactor, endpoint)))
    }

    pub fn transport(&self) -> Transport {
        self.core.endpoint.transport()
    }

    /// The address it listens on, with the port that the system chose; a Unix socket has none.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.core.endpoint.local_address()
    }

    /// Makes the kernel refuse new TCP connections. Those already established can still be accepted.
    pub fn refuse_new_connections(&self) -> io::Result<()> {
        self.core.endpoint.refuse_new_connections()
    }

    /// Makes its idle TCP connections fail two minutes after their peer has disappeared.
    pub fn probe_idle_peers(&self) -> io::Result<()> {
        self.core.endpoint.probe_idle_peers()
    }

    fn begin(&self) {
        let (listener, transport) = (self.core.endpoint.key(), self.core.endpoint.transport());
        let operation = Operation::Accept { listener, transport };
        let keeper = Keeper::Listener(Rc::clone(&self.core));
        let token = self.reactor.start_repeating(operation, keeper);
        self.core.connections.began(token);
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Some(token) = self.core.connections.end() {
            self.reactor.cancel(token);
        }
    }
}
