//! The client of a node's admin port: one request per connection, with a timeout and no retry.
//! The node's error messages are passed on to the user.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use nilas_base::{Secret, human_duration};
use nilas_origin::{Connector, Endpoint, FetchError, OriginError};
use serde_json::{Value, json};

use crate::exit::{Exit, Failure};
use crate::output::escape;
use crate::plain_http;
use crate::up::variables::variable;

#[cfg(test)]
mod tests;

const DEFAULT_URL: &str = "http://127.0.0.1:9001";
/// The second is the node's own, so that commands work inside its container.
const TOKEN_VARIABLES: [&str; 2] = ["NILAS_ADMIN_TOKEN", "NILAS_SERVER_ADMIN_TOKEN"];
/// For commands without `--timeout`.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(60);
/// The longest response: ten thousand tables.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// What to purge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Purge {
    Objects { bucket: String, key: Option<String>, prefix: Option<String> },
    Table(String),
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Node options")]
pub(crate) struct NodeArguments {
    /// The node's admin port [env: NILAS_ADMIN_ENDPOINT]
    #[arg(long, value_name = "URL", default_value = default_url())]
    admin: String,
    #[command(flatten)]
    access: AccessArguments,
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Node options")]
pub(crate) struct NodesArguments {
    /// The nodes' admin ports; repeat it or use commas [env: NILAS_ADMIN_ENDPOINT]
    #[arg(long, value_name = "URL", default_value = default_url(), value_delimiter = ',')]
    admin: Vec<String>,
    /// How long to wait for each node
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    access: AccessArguments,
}

#[derive(Debug, clap::Args)]
struct AccessArguments {
    #[command(flatten)]
    token: TokenArguments,
    /// PEM file of the CAs to trust for an https admin port
    #[arg(long, value_name = "FILE")]
    ca_bundle: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct TokenArguments {
    /// The value of server.admin_token [env: NILAS_ADMIN_TOKEN]
    #[arg(long)]
    token: Option<String>,
    /// A file with the token [env: NILAS_SERVER_ADMIN_TOKEN_FILE]
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    pub(crate) token_file: Option<PathBuf>,
}

impl NodeArguments {
    pub(crate) fn port(&self) -> Result<AdminPort, Failure> {
        AdminPort::new(
            &self.admin,
            self.access.token.read()?.as_deref(),
            self.access.ca_bundle.as_deref(),
        )
    }
}

impl NodesArguments {
    /// A node that is named twice counts once.
    pub(crate) fn ports(&self) -> Result<Vec<AdminPort>, Failure> {
        let (token, mut ports) = (self.access.token.read()?, Vec::<AdminPort>::new());
        for url in &self.admin {
            let port = AdminPort::new(url, token.as_deref(), self.access.ca_bundle.as_deref())?;
            if ports.iter().all(|other| !other.is_same(&port)) {
                ports.push(port.with_timeout(self.timeout));
            }
        }
        Ok(ports)
    }
}

impl TokenArguments {
    pub(crate) fn read(&self) -> Result<Option<String>, Failure> {
        let token = self.token.clone().or_else(|| TOKEN_VARIABLES.into_iter().find_map(variable));
        let fallback = variable("NILAS_SERVER_ADMIN_TOKEN_FILE").filter(|_| token.is_none());
        let Some(path) = self.token_file.clone().or(fallback.map(PathBuf::from)) else {
            return Ok(token);
        };
        match nilas_base::read_secret_text(&path) {
            Ok(text) => Ok(Some(text)),
            Err(error) => {
                Err(Exit::InvalidInput.because(format!("cannot read {}: {error}", path.display())))
            }
        }
    }
}

/// The admin port of commands without `--admin`.
pub(crate) fn default_url() -> &'static str {
    static URL: LazyLock<Option<String>> = LazyLock::new(|| variable("NILAS_ADMIN_ENDPOINT"));
    URL.as_deref().unwrap_or(DEFAULT_URL)
}

pub(crate) fn parse_duration(text: &str) -> Result<Duration, &'static str> {
    let duration = nilas_config::parse_duration(text);
    duration
        .filter(|it| it.as_millis() >= 100)
        .ok_or("expected at least 100ms, with a unit: 500ms, 5s, 1m")
}

/// Asks all nodes at once; the results are in their order.
pub(crate) async fn ask_all<F>(ports: &[AdminPort], ask: impl Fn(AdminPort) -> F) -> Vec<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    let tasks: Vec<_> = ports.iter().map(|port| tokio::spawn(ask(port.clone()))).collect();
    let mut results = Vec::new();
    for task in tasks {
        results.push(task.await.expect("a request does not panic"));
    }
    results
}

/// A node's admin port.
#[derive(Clone)]
pub(crate) struct AdminPort {
    endpoint: Endpoint,
    connector: Connector,
    /// For nodes that give out no generated token.
    token: Option<HeaderValue>,
    timeout: Duration,
}

impl AdminPort {
    pub(crate) fn is_same(&self, other: &AdminPort) -> bool {
        self.endpoint == other.endpoint
    }

    pub(crate) fn new(
        url: &str,
        token: Option<&str>,
        ca_bundle: Option<&Path>,
    ) -> Result<AdminPort, Failure> {
        let invalid = |message: String| Exit::InvalidInput.because(message);
        let token = token.map(|token| format!("Bearer {token}").parse()).transpose();
        Ok(AdminPort {
            endpoint: Endpoint::parse(url).map_err(|error| invalid(format!("--admin: {error}")))?,
            connector: Connector::new(ca_bundle).map_err(invalid)?.without_proxy(),
            token: token
                .map_err(|_| invalid("the token contains control characters".to_owned()))?,
            timeout: RESPONSE_TIME_MAX,
        })
    }

    pub(crate) fn with_timeout(self, timeout: Duration) -> AdminPort {
        AdminPort { timeout, ..self }
    }

    pub(crate) fn host(&self) -> String {
        self.endpoint.host_header()
    }

    /// Returns when the purge is done, with the reason if the node does not know the bucket.
    pub(crate) async fn purge(&self, what: &Purge) -> Result<Option<String>, Failure> {
        let order = match what {
            Purge::Table(table) => json!({"table": table}),
            Purge::Objects { bucket, key: Some(key), .. } => json!({"bucket": bucket, "key": key}),
            Purge::Objects { bucket, prefix: Some(prefix), .. } => {
                json!({"bucket": bucket, "prefix": prefix})
            }
            Purge::Objects { bucket, .. } => json!({"bucket": bucket}),
        };
        let response = self.order("/admin/purge?check_bucket=true", &order).await?;
        Ok(response["unknown_bucket"].as_str().map(escape))
    }

    /// The reads since this recorder last asked, as CSV with a header, and how many were lost.
    pub(crate) async fn fetch_trace(&self, recorder: u64) -> Result<(String, u64), Failure> {
        let response = self.send(&format!("/admin/trace?recorder={recorder}"), None).await?;
        let lost =
            response.headers().get("x-nilas-lost").and_then(|it| it.to_str().ok()?.parse().ok());
        Ok((response.into_body(), lost.ok_or("the node does not support traces".to_owned())?))
    }

    /// GETs JSON.
    pub(crate) async fn page(&self, path: &str) -> Result<Value, Failure> {
        self.parse(&self.send(path, None).await?)
    }

    /// POSTs JSON.
    pub(crate) async fn order(&self, path: &str, order: &Value) -> Result<Value, Failure> {
        self.parse(&self.send(path, Some(order)).await?)
    }

    /// GETs JSON, or POSTs `body`. The inner error is the node's reason for a 503, which may pass.
    pub(crate) async fn attempt(
        &self,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Result<Value, String>, Failure> {
        let response = self.respond(path, body).await?;
        if response.status() == StatusCode::SERVICE_UNAVAILABLE {
            return Ok(Err(complaint(response.body())));
        }
        self.parse(&self.check_status(response)?).map(Ok)
    }

    fn parse(&self, response: &Response<String>) -> Result<Value, Failure> {
        serde_json::from_str(response.body())
            .ok()
            .filter(Value::is_object)
            .ok_or_else(|| self.wrong_port())
    }

    fn wrong_port(&self) -> Failure {
        format!("{} is not a Nilas admin port; set --admin to the node's server.admin", self.host())
            .into()
    }

    async fn send(&self, path: &str, body: Option<&Value>) -> Result<Response<String>, Failure> {
        self.check_status(self.respond(path, body).await?)
    }

    /// Fails if the token may not be sent to this port. A generated token never leaves its machine.
    pub(crate) fn check_transport(&self) -> Result<(), Failure> {
        if self.token.is_some() { plain_http::check(&self.endpoint) } else { Ok(()) }
    }

    async fn respond(&self, path: &str, body: Option<&Value>) -> Result<Response<String>, Failure> {
        self.check_transport()?;
        let host = self.host();
        self.exchange(path, body).await.map_err(|cause| {
            Exit::Unreachable.because(format!(
                "{host} does not respond: {cause}; check --admin and that the node is running"
            ))
        })
    }

    fn check_status(&self, response: Response<String>) -> Result<Response<String>, Failure> {
        let host = self.host();
        match response.status().as_u16() {
            200 | 202 => Ok(response),
            401 => {
                let problem =
                    if self.token.is_some() { "refuses the token" } else { "needs a token" };
                Err(Exit::Denied.because(format!(
                    "{host} {problem}; give server.admin_token in NILAS_ADMIN_TOKEN or --token-file. A node \
                     without that setting admits only its own user and root, from its own machine or container"
                )))
            }
            // The XML of the S3 port, or a web page.
            400..500 if response.body().starts_with('<') => Err(self.wrong_port()),
            status => {
                Err(format!("{host} returned {status}: {}", complaint(response.body())).into())
            }
        }
    }

    /// The node's generated token, if it gives that to this process, and the address that it is for.
    pub(crate) async fn generated_token(&self) -> Result<Option<(SocketAddr, Secret)>, String> {
        let hosts: Vec<IpAddr> = match self.endpoint.host() {
            "localhost" => vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()],
            host => host.parse().into_iter().collect(),
        };
        for address in hosts.into_iter().map(|host| SocketAddr::new(host, self.endpoint.port())) {
            let asking = nilas_service::admin::generated_token(address);
            match tokio::time::timeout(self.timeout, asking).await {
                Ok(Some(token)) => return Ok(Some((address, token))),
                Ok(None) => {}
                Err(_) => return Err(format!("timed out after {}", human_duration(self.timeout))),
            }
        }
        Ok(None)
    }

    async fn exchange(&self, path: &str, body: Option<&Value>) -> Result<Response<String>, String> {
        let mut request = Request::get(path).header(HOST, self.host());
        let mut endpoint = self.endpoint.clone();
        if let Some((address, token)) = self.generated_token().await? {
            request = request.header(AUTHORIZATION, format!("Bearer {}", token.expose()));
            // Another user may listen on the other address of `localhost`. With TLS, the certificate rules that out.
            if endpoint.to_string().starts_with("http:") {
                endpoint = Endpoint::parse(&format!("http://{address}"))?;
            }
        } else if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, token);
        }
        if body.is_some() {
            request = request.method(Method::POST).header(CONTENT_TYPE, "application/json");
        }
        let body = Full::<Bytes>::from(body.map(Value::to_string).unwrap_or_default());
        let request = request.body(body).map_err(|error| error.to_string())?;
        let fetch =
            self.connector.fetch(&endpoint, request, RESPONSE_BYTES_MAX, Some(self.timeout));
        let response = fetch.await.map_err(|error| match error {
            FetchError::Connect(OriginError::Unreachable { cause, .. }) => {
                cause.replace("ca_bundle", "--ca-bundle")
            }
            FetchError::Connect(_) => "timed out while connecting".to_owned(),
            FetchError::Exchange(cause) => cause.to_string(),
            FetchError::TimedOut(waited) => format!("timed out after {}", human_duration(waited)),
        })?;
        Ok(response.map(|body| String::from_utf8_lossy(&body).into_owned()))
    }
}

/// A response's `error` field, or all of it.
fn complaint(text: &str) -> String {
    let document: Value = serde_json::from_str(text).unwrap_or_default();
    document["error"].as_str().unwrap_or(text.trim()).to_owned()
}

/// A number in a response; zero if it is missing.
pub(crate) fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

/// A string in a response, safe to print; `-` if it is missing.
pub(crate) fn text(value: &Value) -> String {
    escape(value.as_str().unwrap_or("-"))
}

/// The items of an array in a response.
pub(crate) fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
