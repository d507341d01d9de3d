//! The interface between shards and an origin: a bounded queue of requests, each with a reply
//! channel. [`OriginPort::ask`] works on any executor. The queue is served by Tokio tasks
//! ([`OriginPort::start`]), or by any holder of the [`OriginQueue`], such as the simulator. Reads
//! from S3 share the port's scheduler but not its queue: see `shard`.

mod shard;

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};

pub use self::shard::ShardPort;
use super::scheduler::{Cost, QUEUE_TIME_MAX, Scheduler, Transport};
use super::{Origin, OriginAnswer, OriginError, OriginRequest, OriginResult};

/// The most requests that wait in one lane of the scheduler. Further ones fail with
/// [`OriginError::Busy`].
pub const ORIGIN_QUEUE_MAX: usize = 4096;
/// The most requests in flight at the origin. A request counts until its response body ends.
pub const ORIGIN_IN_FLIGHT_MAX: usize = 512;

/// The default memory limit for response bodies in flight.
pub(crate) const ORIGIN_BYTES_MAX: u64 = 64 << 20;

/// The limits of a port.
#[derive(Clone, Copy, Debug)]
pub struct PortLimits {
    /// The most requests that wait in the port's queue, and in each lane of the scheduler.
    pub queue_max: usize,
    /// The most requests in flight.
    pub in_flight_max: usize,
    /// The memory limit for response bodies in flight.
    pub bytes_max: u64,
}

impl Default for PortLimits {
    fn default() -> PortLimits {
        PortLimits {
            queue_max: ORIGIN_QUEUE_MAX,
            in_flight_max: ORIGIN_IN_FLIGHT_MAX,
            bytes_max: ORIGIN_BYTES_MAX,
        }
    }
}

/// Sends requests to an origin. Clones share the queue and the scheduler.
#[derive(Clone, Debug)]
pub struct OriginPort {
    queue: mpsc::Sender<(OriginRequest, Replier)>,
    scheduler: Scheduler,
    /// The origin, for shards to read from it themselves if it is S3.
    origin: Option<Arc<dyn Origin>>,
}

impl OriginPort {
    /// Starts a port that `origin` serves on `runtime`. It stops when its last clone is dropped.
    pub fn start(runtime: &Handle, origin: Arc<dyn Origin>, limits: PortLimits) -> OriginPort {
        let (port, queue) = OriginPort::pair(limits);
        runtime.spawn(serve(queue, Arc::clone(&origin), port.scheduler.clone()));
        port.with_shard_reads(origin)
    }

    /// Makes the [`ShardPort`]s send S3 reads to `origin` over their own connections. Such reads
    /// need no runtime if the endpoint is an IP address and the credentials are static.
    #[must_use]
    pub fn with_shard_reads(self, origin: Arc<dyn Origin>) -> OriginPort {
        OriginPort { origin: Some(origin), ..self }
    }

    /// A port and its queue, which the caller serves. The limits also apply to the port's
    /// [`ShardPort`]s.
    pub fn pair(limits: PortLimits) -> (OriginPort, OriginQueue) {
        let (queue, receiver) = mpsc::channel(limits.queue_max);
        let scheduler = Scheduler::new(limits);
        (OriginPort { queue, scheduler, origin: None }, OriginQueue { receiver })
    }

    /// The memory that is reserved for response bodies in flight, and its limit.
    pub fn reserved_bytes(&self) -> (u64, u64) {
        self.scheduler.reserved_bytes()
    }

    /// Sends a request and waits for the response head. Dropping the future cancels the request, as
    /// closing a connection would: a write may or may not have taken effect.
    pub async fn ask(&self, request: OriginRequest) -> OriginResult {
        self.send(request, false).await
    }

    async fn send(&self, request: OriginRequest, has_place: bool) -> OriginResult {
        let (reply, response) = oneshot::channel();
        self.queue.try_send((request, Replier { reply, has_place })).map_err(
            |error| match error {
                mpsc::error::TrySendError::Full(_) => OriginError::Busy,
                mpsc::error::TrySendError::Closed(_) => OriginError::Closed,
            },
        )?;
        response.await.unwrap_or(Err(OriginError::Closed))
    }
}

/// The receiving end of a port's requests.
#[derive(Debug)]
pub struct OriginQueue {
    receiver: mpsc::Receiver<(OriginRequest, Replier)>,
}

impl OriginQueue {
    /// The next request, or `None` once every clone of the port is dropped. Works on any executor.
    pub async fn next(&mut self) -> Option<(OriginRequest, Replier)> {
        self.receiver.recv().await
    }
}

/// The reply channel of one request.
#[derive(Debug)]
pub struct Replier {
    reply: oneshot::Sender<OriginResult>,
    /// Whether the sender holds a place for the request, as a shard does.
    has_place: bool,
}

impl Replier {
    /// Sends the response. If the caller has cancelled, the response and its body are dropped.
    pub fn reply(self, response: OriginResult) {
        let _ = self.reply.send(response);
    }

    /// Whether the caller has cancelled the request.
    pub fn is_gone(&self) -> bool {
        self.reply.is_closed()
    }

    /// Completes when the caller cancels the request.
    pub async fn gone(&mut self) {
        self.reply.closed().await;
    }
}

async fn serve(mut queue: OriginQueue, origin: Arc<dyn Origin>, scheduler: Scheduler) {
    while let Some((request, mut replier)) = queue.receiver.recv().await {
        let (origin, scheduler) = (Arc::clone(&origin), scheduler.clone());
        tokio::spawn(async move {
            let has_place = replier.has_place;
            tokio::select! {
                biased;
                () = replier.gone() => {}
                result = serve_one(origin, &scheduler, request, has_place) => replier.reply(result),
            }
        });
    }
}

/// See [`Origin::checks_keys`].
fn refuse_unchecked_key(origin: &dyn Origin, request: &OriginRequest) -> Option<OriginAnswer> {
    (request.signer.is_vended() && !origin.checks_keys(&request.bucket))
        .then(|| OriginAnswer::empty(403, http::HeaderMap::new()))
}

async fn serve_one(
    origin: Arc<dyn Origin>,
    scheduler: &Scheduler,
    request: OriginRequest,
    has_place: bool,
) -> OriginResult {
    if let Some(refusal) = refuse_unchecked_key(&*origin, &request) {
        return Ok(refusal);
    }
    if has_place {
        return origin.handle(request).await;
    }
    let admission = scheduler.admit_unsharded(Cost::of(&request, Transport::Control));
    let place =
        tokio::time::timeout(QUEUE_TIME_MAX, admission).await.map_err(|_| OriginError::Busy)??;
    let mut response = origin.handle(request).await?;
    response.body.hold(place);
    Ok(response)
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use bytes::Bytes;
    use nilas_base::Clock;

    use super::super::test_request::get;
    use super::super::{AnswerBody, BoxFuture, Latency, Observed, OriginOperation};
    use super::*;

    /// Responds to each request with a body that the test ends.
    #[derive(Debug)]
    struct Slow {
        bodies: mpsc::UnboundedSender<super::super::AnswerSender>,
    }

    impl Origin for Slow {
        fn handle(self: Arc<Self>, _: OriginRequest) -> BoxFuture<'static, OriginResult> {
            let (sender, body) = AnswerBody::channel();
            self.bodies.send(sender).expect("the test listens");
            let headers = http::HeaderMap::new();
            Box::pin(async move { Ok(OriginAnswer { status: 200, headers, body, length: None }) })
        }

        fn id(&self) -> [u8; 16] {
            [0; 16]
        }

        fn describe(&self) -> String {
            "a slow origin".to_owned()
        }

        fn probe(self: Arc<Self>, _: Option<String>) -> BoxFuture<'static, Result<String, String>> {
            Box::pin(async { Ok(String::new()) })
        }
    }

    fn slow() -> (Arc<Slow>, mpsc::UnboundedReceiver<super::super::AnswerSender>) {
        let (bodies, receiver) = mpsc::unbounded_channel();
        (Arc::new(Slow { bodies }), receiver)
    }

    fn request() -> OriginRequest {
        get("/lake/k").into_request()
    }

    /// Runs a future without any runtime, as the simulator does.
    fn poll_once<T>(future: std::pin::Pin<&mut impl Future<Output = T>>) -> Poll<T> {
        future.poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_pair_is_served_without_a_runtime() {
        let (port, mut queue) =
            OriginPort::pair(PortLimits { queue_max: 1, ..PortLimits::default() });
        let mut asked = pin!(port.ask(request()));
        assert!(poll_once(asked.as_mut()).is_pending());
        let Poll::Ready(Some((request, replier))) = poll_once(pin!(queue.next())) else {
            panic!("the question is there")
        };
        assert_eq!(request.path_raw, "/lake/k");
        replier.reply(Ok(OriginAnswer::empty(204, http::HeaderMap::new())));
        let Poll::Ready(Ok(response)) = poll_once(asked.as_mut()) else {
            panic!("it was answered")
        };
        assert_eq!(response.status, 204);
    }

    #[tokio::test]
    async fn a_vended_key_never_reaches_an_origin_that_would_ignore_it() {
        use super::super::{IdentityId, Signer, SigningKey};
        let (origin, _bodies) = slow();
        let port =
            OriginPort::start(&tokio::runtime::Handle::current(), origin, PortLimits::default());
        let key =
            SigningKey { access_key: "a".into(), secret_key: "s".into(), session_token: None };
        let signer = Signer::Vended(Arc::new(key), IdentityId::vended(1));
        assert_eq!(port.ask(OriginRequest { signer, ..request() }).await.unwrap().status, 403);
    }

    #[test]
    fn a_full_queue_is_busy_and_a_dropped_one_is_closed() {
        let (port, queue) = OriginPort::pair(PortLimits { queue_max: 1, ..PortLimits::default() });
        let mut first = pin!(port.ask(request()));
        assert!(poll_once(first.as_mut()).is_pending());
        let Poll::Ready(Err(error)) = poll_once(pin!(port.ask(request()))) else {
            panic!("there is no room")
        };
        assert_eq!(error, OriginError::Busy);
        drop(queue);
        assert!(matches!(poll_once(first.as_mut()), Poll::Ready(Err(OriginError::Closed))));
        let again = poll_once(pin!(port.ask(request())));
        assert!(matches!(again, Poll::Ready(Err(OriginError::Closed))));
    }

    #[tokio::test]
    async fn requests_in_flight_are_limited_until_their_bodies_end() {
        let (origin, mut bodies) = slow();
        let limits = PortLimits { queue_max: 8, in_flight_max: 1, ..PortLimits::default() };
        let port = OriginPort::start(&Handle::current(), origin, limits);
        let mut first = port.ask(request()).await.expect("an answer");
        let second = tokio::spawn({
            let port = port.clone();
            async move { port.ask(request()).await }
        });
        let body = bodies.recv().await.expect("the first is in flight");
        tokio::task::yield_now().await;
        assert!(bodies.try_recv().is_err(), "the second waits for the first one's body");
        body.send(Bytes::from_static(b"x")).await.expect("it is wanted");
        body.end().await;
        assert_eq!(first.body.next().await, Some(Ok(Bytes::from_static(b"x"))));
        assert_eq!(first.body.next().await, None);
        assert!(second.await.expect("it went through").is_ok());
    }

    #[tokio::test]
    async fn a_dropped_body_frees_its_place() {
        let (origin, mut bodies) = slow();
        let limits = PortLimits { queue_max: 8, in_flight_max: 1, ..PortLimits::default() };
        let port = OriginPort::start(&Handle::current(), origin, limits);
        for _ in 0..3 {
            drop(port.ask(request()).await.expect("an answer"));
            bodies.recv().await.expect("it was in flight").closed().await;
        }
    }

    #[tokio::test]
    async fn an_abandoned_body_is_an_error() {
        let (sender, mut body) = AnswerBody::channel();
        sender.send(Bytes::from_static(b"half")).await.expect("it is wanted");
        drop(sender);
        assert_eq!(body.next().await, Some(Ok(Bytes::from_static(b"half"))));
        assert!(matches!(body.next().await, Some(Err(OriginError::Broken { .. }))));
        assert_eq!(body.next().await, None);
    }

    #[tokio::test]
    async fn the_wrappers_wait_and_count() {
        let (origin, mut bodies) = slow();
        let wait = std::time::Duration::from_millis(30);
        let slowed = Arc::new(Latency::new(origin, wait));
        let observed: Arc<dyn Origin> = Arc::new(Observed::new(slowed, Clock::system()));
        let before = tokio::time::Instant::now();
        let mut response = Arc::clone(&observed).handle(request()).await.expect("an answer");
        assert!(before.elapsed() >= wait);
        let counters = observed.counters().expect("they are counted");
        assert_eq!(counters.snapshot().in_flight, 1);
        let body = bodies.recv().await.expect("it is in flight");
        body.send(Bytes::from_static(b"four")).await.expect("it is wanted");
        assert!(response.body.next().await.is_some_and(|bytes| bytes.is_ok()));
        body.fail(OriginError::broken("on purpose")).await;
        assert!(response.body.next().await.is_some_and(|bytes| bytes.is_err()));
        let snapshot = counters.snapshot();
        let reads = snapshot.of(OriginOperation::GetObject);
        assert_eq!((reads.requests, reads.bytes_received, reads.failures), (1, 4, 1));
        assert_eq!(reads.first_byte.iter().sum::<u64>(), 1);
        assert_eq!((snapshot.in_flight, snapshot.requests()), (0, 1));
        assert!(observed.describe().contains("30ms"), "{}", observed.describe());
    }
}
