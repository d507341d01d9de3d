//! Runs a test's reads by hyper, or on a shard with either I/O backend. The test itself stays on tokio, so bodies
//! are read from another thread than the shard's.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nilas_base::Clock;
use nilas_shards::{Reactor, RingBody, RingOptions, open_ring};
use tokio::runtime::Handle;

use super::stand_in::MockS3;
use super::{S3Relay, impatient, keys, patient, settings};
use crate::{
    BoxFuture, Origin, OriginPort, OriginQueue, OriginRequest, OriginResult, PortLimits,
    S3Settings, ShardPort,
};

/// Makes a test of each function for each transport.
macro_rules! on_every_transport {
    ($($name:ident)*) => {
        $crate::s3_relay::tests::transport::on_transport!(hyper, Via::Control, $($name)*);
        $crate::s3_relay::tests::transport::on_shards!($($name)*);
    };
}

/// Like `on_every_transport`, without hyper.
macro_rules! on_shards {
    ($($name:ident)*) => {
        $crate::s3_relay::tests::transport::on_transport!(io_uring, Via::Shard(nilas_shards::RingBody::IoUring), $($name)*);
        $crate::s3_relay::tests::transport::on_transport!(epoll, Via::Shard(nilas_shards::RingBody::Epoll), $($name)*);
    };
}

macro_rules! on_transport {
    ($module:ident, $via:expr, $($name:ident)*) => {
        mod $module {
            use super::Via;
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn $name() {
                    super::$name($via).await;
                }
            )*
        }
    };
}
pub(super) use {on_every_transport, on_shards, on_transport};

/// The transport that sends the reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Via {
    Control,
    Shard(RingBody),
}

impl Via {
    pub(super) fn of(self, relay: Arc<S3Relay>) -> Arc<dyn Origin> {
        self.limited(relay, PortLimits::default())
    }

    pub(super) fn limited(self, relay: Arc<S3Relay>, limits: PortLimits) -> Arc<dyn Origin> {
        let Via::Shard(ring) = self else { return relay };
        let port = OriginPort::start(&Handle::current(), relay.clone(), limits);
        let (requests, queue) = OriginPort::pair(PortLimits::default());
        std::thread::spawn(move || run_shard(ring, port, queue));
        Arc::new(OnShard { relay, requests })
    }

    pub(super) fn relay(self, settings: &S3Settings) -> Arc<dyn Origin> {
        self.of(patient(settings))
    }

    /// A mock server with the bucket `lake`, and a relay to it.
    pub(super) async fn connected(self) -> (MockS3, Arc<dyn Origin>) {
        let stand_in = MockS3::start().await;
        let relay = self.relay(&settings(&stand_in, keys("origin-secret")));
        (stand_in, relay)
    }

    /// Like `connected`, with short timeouts.
    pub(super) async fn impatient(self) -> (MockS3, Arc<dyn Origin>) {
        let stand_in = MockS3::start().await;
        let relay = self.of(impatient(&settings(&stand_in, keys("origin-secret"))));
        (stand_in, relay)
    }

    /// Waits until the last read's connection is idle. On a shard it is before the last byte is returned.
    pub(super) async fn rest(self, relay: &S3Relay) {
        if self == Via::Control {
            let idle = tokio::time::timeout(Duration::from_secs(60), super::rest(relay));
            idle.await.expect("the last connection becomes idle");
        }
    }
}

/// Passes requests to a shard, which stops when this is dropped.
struct OnShard {
    relay: Arc<S3Relay>,
    requests: OriginPort,
}

fn run_shard(ring: RingBody, port: OriginPort, mut queue: OriginQueue) {
    let ring = open_ring(ring, RingOptions::default()).expect("the backend is available");
    let reactor = Reactor::new(ring, Clock::system());
    let port = Rc::new(ShardPort::new(port, &reactor, 1));
    reactor.block_on(async {
        while let Some((request, replier)) = queue.next().await {
            let port = Rc::clone(&port);
            reactor.spawn(async move { replier.reply(port.ask(request).await) });
        }
    });
    reactor.close();
}

impl Origin for OnShard {
    fn handle(self: Arc<Self>, request: OriginRequest) -> BoxFuture<'static, OriginResult> {
        Box::pin(async move { self.requests.ask(request).await })
    }

    fn id(&self) -> [u8; 16] {
        self.relay.id()
    }

    fn describe(&self) -> String {
        self.relay.describe()
    }

    fn probe(
        self: Arc<Self>,
        bucket: Option<String>,
    ) -> BoxFuture<'static, Result<String, String>> {
        Arc::clone(&self.relay).probe(bucket)
    }
}
