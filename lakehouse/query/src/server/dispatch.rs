//! Runs each request, and then its response body, on a thread of its own. Planning never yields, so on a shared
//! thread a slow plan would delay other queries and their cancellation. The tasks that a plan spawns do yield,
//! and share the worker runtime's threads. The listener's side ends the request when its client disconnects,
//! and ends the response when its query is stopped.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http::HeaderValue;
use http::response::Parts;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;
use nilas_config::Config;
use nilas_http::Activity;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::request_body;
use crate::error::{ErrorKind, QueryError};
use crate::memory;
use crate::service::Control;

/// Requests in progress, queued queries included.
const REQUESTS_MAX: usize = 512;
/// Threads for file I/O and name resolution, which requests must never use up.
const SPARE_THREADS: usize = 64;
/// How long a stopped query has to report the error itself, in its own protocol.
pub(super) const GRACE: Duration = Duration::from_millis(250);

/// The threads that execute the tasks of queries.
pub(super) fn worker_count() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// The runtime on which queries are planned and executed. It has one more worker, which `watchdog` holds in reserve.
pub(super) fn worker_runtime() -> std::io::Result<Runtime> {
    memory::count_stacks(&mut Builder::new_multi_thread())
        .worker_threads(worker_count() + 1)
        .thread_name("query")
        .thread_stack_size(memory::STACK_BYTES)
        .max_blocking_threads(REQUESTS_MAX + SPARE_THREADS)
        .enable_all()
        .build()
}

pub(super) struct Dispatcher {
    workers: Handle,
    threads: Arc<Semaphore>,
    body_idle_timeout: Duration,
    /// Bounds what `query.timeout` does not: a request that never begins its query.
    lifetime: Duration,
}

impl Dispatcher {
    pub(super) fn new(workers: Handle, config: &Config) -> Self {
        let body_idle_timeout = config.limits.body_idle_timeout;
        let threads = Arc::new(Semaphore::new(REQUESTS_MAX));
        let lifetime = 2 * config.query.timeout + body_idle_timeout;
        Self { workers, threads, body_idle_timeout, lifetime }
    }
}

/// The middleware around all routes that run queries.
pub(super) async fn dispatch(
    State(dispatcher): State<Arc<Dispatcher>>,
    request: Request,
    next: Next,
) -> Response {
    let request = request_body::checked(request, dispatcher.body_idle_timeout);
    let Ok(thread) = Arc::clone(&dispatcher.threads).try_acquire_owned() else {
        let message = format!("this process is serving {REQUESTS_MAX} requests; retry later");
        return ErrorKind::QueueFull.error(message).into_response();
    };
    let activity = request.extensions().get::<Activity>().cloned();
    let (control, ended) = (Arc::new(Control::default()), CancellationToken::new());
    let end_on_drop = ended.clone().drop_guard();
    tokio::spawn(supervise(Arc::clone(&control), ended.clone(), dispatcher.lifetime));
    let (head_sender, head) = oneshot::channel();
    let (frame_sender, frames) = mpsc::channel(1);
    let work = Arc::clone(&control).scope(forward(next.run(request), head_sender, frame_sender));
    let work = Box::pin(ended.clone().run_until_cancelled_owned(work));
    dispatcher.workers.spawn_blocking(move || {
        Handle::current().block_on(work);
        drop((thread, activity));
    });
    let mut response = match ended.run_until_cancelled(head).await {
        Some(Ok((parts, size))) => Response::from_parts(
            parts,
            Body::new(Relayed { frames, size, failure: None, _end: end_on_drop }),
        ),
        _ if ended.is_cancelled() => control.stopped().await.into_response(),
        _ => QueryError::panicked().into_response(),
    };
    if let Some(id) = control.query_id.get().and_then(|id| HeaderValue::from_str(id).ok()) {
        response.headers_mut().insert("x-nilas-query-id", id);
    }
    response
}

/// Ends a request whose query was stopped, and stops the query of a request that has ended.
async fn supervise(control: Arc<Control>, ended: CancellationToken, lifetime: Duration) {
    tokio::select! {
        () = ended.cancelled() => {
            return control.stop(ErrorKind::Cancelled.error("the client has disconnected"));
        }
        _ = control.stopped() => {}
        () = sleep(lifetime) => {
            let message = "the request took more than twice query.timeout; send it faster";
            control.stop(ErrorKind::LimitExceeded.error(message));
        }
    }
    sleep(GRACE).await;
    ended.cancel();
}

/// `None` marks the end of a complete body.
type NextFrame = Option<Result<Frame<Bytes>, axum::Error>>;

async fn forward(
    response: impl Future<Output = Response>,
    head: oneshot::Sender<(Parts, SizeHint)>,
    frames: mpsc::Sender<NextFrame>,
) {
    let (parts, mut body) = response.await.into_parts();
    if head.send((parts, body.size_hint())).is_err() {
        return;
    }
    let last = loop {
        match body.frame().await {
            Some(Ok(frame)) if frame.is_data() => {
                if frames.send(Some(Ok(frame))).await.is_err() {
                    return;
                }
            }
            last => break last,
        }
    };
    // The query ends before its response does, so that the client's next query finds the turn free.
    drop(body);
    if frames.send(last).await.is_ok() {
        // Fails only if the client is gone.
        let _ = frames.send(None).await;
    }
}

/// The listener's end of a response body.
struct Relayed {
    frames: mpsc::Receiver<NextFrame>,
    size: SizeHint,
    failure: Option<axum::Error>,
    _end: DropGuard,
}

impl HttpBody for Relayed {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<NextFrame> {
        // An error makes hyper abort the response, so a partial result never looks complete.
        if let Some(error) = self.failure.take() {
            return Poll::Ready(Some(Err(error)));
        }
        self.failure = Some(match ready!(self.frames.poll_recv(context)) {
            Some(Some(Err(error))) => error,
            Some(frame) => return Poll::Ready(frame),
            None => axum::Error::new("the query was stopped"),
        });
        // Hyper sends what it has buffered only when the body is pending. A client that got not even the
        // status would take the abort for a stale connection, and might send the statement again.
        context.waker().wake_by_ref();
        Poll::Pending
    }

    fn is_end_stream(&self) -> bool {
        // gRPC sends an early error as headers that also end the stream.
        self.size.exact() == Some(0)
    }

    fn size_hint(&self) -> SizeHint {
        self.size
    }
}
