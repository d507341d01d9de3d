//! The clients' part of a stop: moves the shards through the stages of `nilas_cache::s3::drain`, and waits for the
//! connections of all listeners.

use std::time::Duration;

use nilas_base::{Clock, Monotonic};
use nilas_cache::s3::drain::{POLL_INTERVAL, Stage};
use nilas_tables::catalog::ProxyServer;

use super::Node;
use super::nbd::NbdService;

/// The time for the last requests that were accepted, if earlier ones have used up `server.drain_timeout`. The
/// deployments' limits for a stop leave room for it.
const LAST_REQUESTS_TIME: Duration = Duration::from_secs(5);

impl Node {
    /// Returns once no client is left, or the time for them has passed.
    pub(super) fn drain_clients(&mut self, clock: &Clock) {
        let drain = *self.live.drain.borrow();
        self.signals.shutdown.send_modify(|it| it.idle_timeout = drain.idle_timeout);
        self.enter(Stage::Announced);
        self.control.sleep(drain.delay);

        self.nbd.iter_mut().for_each(NbdService::drain);
        self.enter(Stage::Finishing);
        let deadline = clock.now().after(drain.timeout);
        let has_finished = self.wait_until(clock, deadline, || {
            let has_nbd_clients = self.nbd.iter().any(|it| it.server.connections() > 0);
            self.signals.finishing.is_closed() && !has_nbd_clients
        });

        self.socket_file = None;
        self.proxies.iter().for_each(ProxyServer::drain);
        self.enter(Stage::Closing);
        let deadline = deadline.max(clock.now().after(LAST_REQUESTS_TIME.min(drain.timeout)));
        let has_closed = self.wait_until(clock, deadline, || {
            // In this order, because an open listener may add a connection.
            self.signals.shutdown.is_closed()
                && self.balancer.connections() == 0
                && self.proxies.iter().all(|proxy| proxy.connections() == 0)
        });
        if !has_finished || !has_closed {
            tracing::warn!("server.drain_timeout has passed; closing connections");
        }
    }

    fn enter(&self, stage: Stage) {
        self.signals.shutdown.send_modify(|it| it.stage = stage);
    }

    /// Returns false if the deadline passes first.
    fn wait_until(&self, clock: &Clock, deadline: Monotonic, holds: impl Fn() -> bool) -> bool {
        while !holds() {
            if clock.now() >= deadline {
                return false;
            }
            self.control.sleep(POLL_INTERVAL);
        }
        true
    }
}
