//! `GET /admin/query`: the counters of the `nilas-query` process at `query.listen`, for the dashboard and
//! `nilas doctor`. The request carries the admin token, so it is sent only to an address that was configured.

mod certificate;

use std::collections::BTreeMap;
use std::error::Error;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Json, Response};
use http::header::{AUTHORIZATION, HOST};
use hyper_util::rt::TokioIo;
use nilas_base::{Secret, human_duration};
use nilas_config::{Config, endpoint_url};
use nilas_origin::Endpoint;
use serde::Serialize;
use serde_json::json;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::{AdminState, order};

const RESPONSE_TIME_MAX: Duration = Duration::from_secs(2);
const RESPONSE_BYTES_MAX: usize = 256 << 10;

type Cause = Box<dyn Error + Send + Sync>;

/// The query process that shares a node's configuration.
#[derive(Clone)]
pub struct QueryProcess {
    address: SocketAddr,
    certificate: Option<PathBuf>,
    token: Option<Secret>,
}

/// What a query process has counted since it started.
#[derive(Debug, Default, PartialEq, Serialize)]
pub struct QueryCounters {
    /// Queries, writes and uploads that were admitted.
    pub queries: u64,
    /// Queries that are running.
    pub running: u64,
    /// Each cache, by name.
    pub caches: BTreeMap<String, CacheCounters>,
}

/// One cache of a query process.
#[derive(Debug, Default, PartialEq, Serialize)]
pub struct CacheCounters {
    hits: u64,
    misses: u64,
    size_bytes: u64,
}

impl QueryProcess {
    /// `None` unless `query.listen` is set to a fixed port.
    pub fn of(config: &Config) -> Option<QueryProcess> {
        let address = config.query.listen;
        (config.query.listen_is_set && address.port() != 0).then(|| QueryProcess {
            address,
            certificate: config.server.tls.as_ref().map(|tls| tls.certificate.clone()),
            token: config.server.admin_token.clone(),
        })
    }

    /// Its URL on this machine.
    pub fn url(&self) -> String {
        endpoint_url(self.address, self.certificate.is_some())
    }

    /// Reads its `/metrics`. The error names the URL and the cause.
    pub async fn counters(&self) -> Result<QueryCounters, String> {
        let late = || format!("no response within {}", human_duration(RESPONSE_TIME_MAX)).into();
        let text = tokio::time::timeout(RESPONSE_TIME_MAX, self.fetch()).await;
        let counters = text
            .unwrap_or_else(|_| Err(late()))
            .and_then(|text| parse(&text).ok_or_else(|| "another program listens there".into()));
        counters.map_err(|cause| {
            format!("cannot read the metrics of nilas-query at {}: {cause}", self.url())
        })
    }

    async fn fetch(&self) -> Result<String, Cause> {
        let endpoint = Endpoint::parse(&self.url())?;
        if self.token.is_some() {
            nilas_service::plain_http::check(&endpoint)?;
        }
        let stream = TcpStream::connect((endpoint.host(), endpoint.port())).await?;
        match &self.certificate {
            Some(path) => self.get(&endpoint, certificate::connect(stream, path).await?).await,
            None => self.get(&endpoint, stream).await,
        }
    }

    async fn get<S>(&self, endpoint: &Endpoint, stream: S) -> Result<String, Cause>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (mut sender, connection) =
            hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
        // It ends when the sender and the response are dropped.
        tokio::spawn(connection);
        let mut request = http::Request::get("/metrics").header(HOST, endpoint.host_header());
        if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, format!("Bearer {}", token.expose()));
        }
        let response = sender.send_request(request.body(String::new())?).await?;
        match response.status() {
            StatusCode::OK => {}
            StatusCode::UNAUTHORIZED => return Err("it has another server.admin_token".into()),
            status => return Err(format!("it responded with {status}").into()),
        }
        let body = axum::body::Body::new(response.into_body());
        let body = axum::body::to_bytes(body, RESPONSE_BYTES_MAX).await?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }
}

/// `None` if the text has no cache of a query process.
fn parse(text: &str) -> Option<QueryCounters> {
    let mut counters = QueryCounters::default();
    let samples = text.lines().filter_map(|line| {
        let (series, value) = line.strip_prefix("nilas_query_")?.rsplit_once(' ')?;
        Some((series.split_once('{').unwrap_or((series, "")), value.parse::<u64>().ok()?))
    });
    for ((name, labels), value) in samples {
        let cache = labels.strip_prefix("cache=\"").and_then(|it| it.strip_suffix("\"}"));
        match (name, cache.map(|it| counters.caches.entry(it.to_owned()).or_default())) {
            ("queries_total", _) => counters.queries = counters.queries.saturating_add(value),
            ("running", _) => counters.running = value,
            // By default, every hit of the table cache is a revalidation.
            ("cache_hits_total" | "cache_revalidations_total", Some(cache)) => {
                cache.hits = cache.hits.saturating_add(value);
            }
            ("cache_misses_total", Some(cache)) => cache.misses = value,
            ("cache_size_bytes", Some(cache)) => cache.size_bytes = value,
            _ => {}
        }
    }
    Some(counters).filter(|it| !it.caches.is_empty())
}

/// Responds with the counters, or with `error` if the process does not respond.
pub(super) async fn status(State(state): State<Arc<AdminState>>) -> Response {
    let Some(process) = state.configured().query.clone() else {
        let message = "no query process is configured; set query.listen to its address";
        return order::refuse((StatusCode::NOT_FOUND, message.to_owned()));
    };
    let mut page = process.counters().await.map_or_else(|it| json!({"error": it}), |it| json!(it));
    page["url"] = json!(process.url());
    page["time_ms"] = json!(state.clock.wall().0);
    Json(page).into_response()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn another_programs_metrics_are_not_counters() {
        assert_eq!(parse("nilas_requests_total 3\n# nilas_query_queries_total 1\n"), None);
    }

    proptest! {
        #[test]
        fn samples_are_found_among_any_other_lines(a: u32, b: u32, noise in "[a-z_{}\"= \n0-9é]{0,40}") {
            let text = format!(
                "nilas_query_queries_total{{outcome=\"ok\"}} {a}\n{noise}\nnilas_query_other{noise}\n\
                 nilas_query_queries_total{{outcome=\"failed\"}} {b}\n\
                 nilas_query_cache_revalidations_total{{cache=\"table\"}} {a}\n\
                 nilas_query_cache_hits_total{{cache=\"table\"}} {b}\n"
            );
            let counters = parse(&text).unwrap();
            prop_assert_eq!(counters.queries, u64::from(a) + u64::from(b));
            prop_assert_eq!(counters.caches["table"].hits, u64::from(a) + u64::from(b));
        }
    }
}
