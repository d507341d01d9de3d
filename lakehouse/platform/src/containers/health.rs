//! Checks whether a replica can take requests: until it is ready, regularly after that, and when a connection has failed.

use std::time::Duration;

use bytes::Bytes;
use http::header::{CONNECTION, HOST, USER_AGENT};
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use nilas_config::duration_text;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::fleet::{Phase, settings};
use super::replica::Task;
use super::service::Endpoint;
use crate::shared::logs::Kind;
use crate::shared::record::Container;

/// The pause between failed checks is this fraction of the time waited, so polling adds about 3 % to a start.
const POLL_DIVISOR: u32 = 16;
const POLL_MIN: Duration = Duration::from_millis(1);
const POLL_MAX: Duration = Duration::from_millis(250);
/// Between the checks of a ready replica that has a `health` path.
const INTERVAL: Duration = Duration::from_secs(10);
const CHECK_TIME_MAX: Duration = Duration::from_secs(10);
const BODY_BYTES_MAX: usize = 1 << 20;
/// When the log says why a replica is not healthy.
const WARN_AFTER: Duration = Duration::from_secs(5);
/// How long a replica may take to start, or be too busy with its requests to respond.
const BUSY_TIME_MAX: Duration = Duration::from_secs(300);
/// How long it may otherwise fail its checks.
const UNHEALTHY_TIME_MAX: Duration = Duration::from_secs(30);

/// Keeps the replica's phase in step with its health. Returns the cause once it has been unhealthy for too long.
pub(super) async fn watch(task: &Task, endpoint: &Endpoint) -> String {
    let mut hosts = ["localhost".to_owned(), task.revision().host(&task.containers.platform)];
    loop {
        if let Err(cause) = await_health(task, endpoint, &mut hosts).await {
            return cause;
        }
        if task.with(|it| it.phase == Phase::Starting) {
            task.service.state().counters.starts += 1;
        }
        task.service.update(|fleet| fleet.mark_healthy(task.number, Instant::now()));
        let interval = async {
            task.until(|it| settings(&it.revision).health.is_some()).await;
            sleep(INTERVAL).await;
        };
        tokio::select! {
            () = interval => {}
            _ = task.until(|it| it.phase == Phase::Unhealthy) => {}
        }
    }
}

async fn await_health(
    task: &Task,
    endpoint: &Endpoint,
    hosts: &mut [String; 2],
) -> Result<(), String> {
    let began = Instant::now();
    let mut has_warned = false;
    loop {
        let is_busy = task.with(|it| it.phase == Phase::Starting || it.in_flight > 0);
        let revision = task.revision();
        let checked = timeout(CHECK_TIME_MAX, check(endpoint, settings(&revision), hosts));
        let problem = match checked.await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(problem)) => problem,
            Err(_) => format!("the check took more than {}", duration_text(CHECK_TIME_MAX)),
        };
        task.service.state().fleet.mark_unhealthy(task.number, Instant::now());
        let waited = began.elapsed();
        let limit = if is_busy { BUSY_TIME_MAX } else { UNHEALTHY_TIME_MAX };
        if waited >= limit {
            return Err(format!("it was not healthy for {}: {problem}", duration_text(limit)));
        }
        if waited >= WARN_AFTER {
            let problem = format!("it is not healthy: {problem}");
            if !std::mem::replace(&mut has_warned, true) {
                task.log.write(Kind::Warning, &problem);
            }
            task.with(|replica| replica.problem = Some(problem));
        }
        sleep((waited / POLL_DIVISOR).clamp(POLL_MIN, POLL_MAX)).await;
    }
}

/// A redirect counts as healthy, as in Kubernetes. It is not followed.
///
/// Servers such as Django refuse unknown host names. Without `health_host`, the first of `hosts` is sent, and a
/// refusal makes the next check try the other.
async fn check(
    endpoint: &Endpoint,
    container: &Container,
    hosts: &mut [String; 2],
) -> Result<(), String> {
    let port = endpoint.port;
    let stream = endpoint.handle.connect(port).await.map_err(|error| {
        format!("port {port} accepts no connection ({error}); listen on $PORT, or set `port`")
    })?;
    let Some(path) = &container.health else { return Ok(()) };
    let host = container.health_host.as_ref().unwrap_or(&hosts[0]).clone();
    match get(stream, &host, path).await {
        Ok(status) if status.is_success() || status.is_redirection() => Ok(()),
        Ok(status) if status.is_client_error() => {
            hosts.reverse();
            Err(format!(
                "GET {path} returned {status} for the host {host}; check `health` and `health_host`"
            ))
        }
        Ok(status) => Err(format!("GET {path} returned {status}")),
        Err(error) => Err(format!("GET {path} failed: {error}")),
    }
}

async fn get(stream: TcpStream, host: &str, path: &str) -> Result<StatusCode, nilas_http::Failure> {
    let request = Request::get(path)
        .header(HOST, host)
        .header(USER_AGENT, "nilas-health-check")
        .header(CONNECTION, "close")
        .body(Empty::<Bytes>::new())?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let exchange = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        // Closing before the body's end would make many servers log an error.
        let _ = Limited::new(body, BODY_BYTES_MAX).collect().await;
        Ok(head.status)
    };
    tokio::join!(exchange, connection).0
}
