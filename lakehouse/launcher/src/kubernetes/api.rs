//! Requests to the API server, within one namespace. `kube` finds the cluster and authenticates.
//! Objects are plain JSON, because the generated types would add megabytes of code for the few fields in use.

use std::io;
use std::pin::Pin;
use std::time::Duration;

use futures::AsyncBufRead;
use futures::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{Method, Request};
use kube::{Client, Config};
use nilas_base::Backoff;
use serde_json::{Value, json};

/// An admission webhook may take 30 s.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(35);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(3);

pub(super) type Result<T> = std::result::Result<T, Error>;
pub(super) type Stream = Pin<Box<dyn AsyncBufRead + Send>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ErrorKind {
    NotFound,
    /// The name is taken.
    Exists,
    /// A precondition failed, or the request lost a race for the namespace's quota.
    Conflict,
    /// The same request may succeed later. It may also have taken effect.
    Unavailable,
    Refused,
}

pub(super) struct Error {
    pub kind: ErrorKind,
    pub message: String,
}

impl Error {
    pub(super) fn unavailable(message: impl Into<String>) -> Error {
        Error { kind: ErrorKind::Unavailable, message: message.into() }
    }

    fn unreachable(mut cause: &dyn std::error::Error) -> Error {
        while let Some(source) = cause.source() {
            cause = source;
        }
        Error::unavailable(format!("the Kubernetes API server did not respond ({cause})"))
    }
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Error {
        let kube::Error::Api(status) = error else { return Error::unreachable(&error) };
        let kind = match status.code {
            404 => ErrorKind::NotFound,
            409 if status.reason == "AlreadyExists" => ErrorKind::Exists,
            409 => ErrorKind::Conflict,
            403 if status.message.contains("exceeded quota") => ErrorKind::Unavailable,
            429 | 500.. => ErrorKind::Unavailable,
            _ => ErrorKind::Refused,
        };
        Error { kind, message: status.message }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        io::Error::other(error.message)
    }
}

/// Paths are relative to the namespace in the core API group, unless they begin with a slash.
#[derive(Clone)]
pub(super) struct Api(Client);

impl Api {
    pub(super) async fn new(namespace: &str) -> io::Result<Api> {
        let unusable = |cause: &dyn std::error::Error| {
            io::Error::other(format!(
                "no Kubernetes cluster can be used ({cause}); set KUBECONFIG, or run \
                 nilas-platform in a Pod with a service account"
            ))
        };
        let mut config = Config::infer().await.map_err(|error| unusable(&error))?;
        config.default_namespace = namespace.to_owned();
        config.default_retry = false;
        // HTTPS_PROXY is meant for pip and npm, and `kube` is built without support for proxies.
        config.proxy_url = None;
        Client::try_from(config).map(Api).map_err(|error| unusable(&error))
    }

    pub(super) fn namespace(&self) -> &str {
        self.0.default_namespace()
    }

    pub(super) async fn get(&self, path: &str) -> Result<Value> {
        self.send(Method::GET, path, &Value::Null).await
    }

    pub(super) async fn find(&self, path: &str) -> Result<Option<Value>> {
        match self.get(path).await {
            Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
            found => found.map(Some),
        }
    }

    /// Succeeds if the object is missing, or does not meet the preconditions in `options`.
    pub(super) async fn delete(&self, path: &str, options: &Value) -> Result<()> {
        match self.send(Method::DELETE, path, options).await {
            Err(Error { kind: ErrorKind::NotFound | ErrorKind::Conflict, .. }) | Ok(_) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// The UID protects a later Pod with the same name.
    pub(super) async fn delete_pod(
        &self,
        name: &str,
        uid: &str,
        grace: Option<Duration>,
    ) -> Result<()> {
        // Zero would delete by force, which frees the name while the container still runs.
        let seconds = grace.map(|grace| grace.as_secs().max(1));
        let options = json!({"preconditions": {"uid": uid}, "gracePeriodSeconds": seconds});
        self.delete(&format!("pods/{name}"), &options).await
    }

    pub(super) fn send(
        &self,
        method: Method,
        path: &str,
        body: &Value,
    ) -> BoxFuture<'_, Result<Value>> {
        let request = self.request(method, path, body);
        Box::pin(async move {
            let response = within_limit(self.0.request_text(request?)).await?;
            serde_json::from_str(&response).map_err(|error| Error::unreachable(&error))
        })
    }

    /// The body of a watch or a log. The caller limits how long it may be silent.
    pub(super) async fn stream(&self, path: &str) -> Result<Stream> {
        let request = self.request(Method::GET, path, &Value::Null)?;
        Ok(Box::pin(within_limit(self.0.request_stream(request)).await?))
    }

    fn request(&self, method: Method, path: &str, body: &Value) -> Result<Request<Vec<u8>>> {
        let uri = if path.starts_with('/') {
            path.to_owned()
        } else {
            format!("/api/v1/namespaces/{}/{path}", self.namespace())
        };
        let content_type = match method {
            Method::PATCH => "application/strategic-merge-patch+json",
            _ => "application/json",
        };
        let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
        let request = Request::builder().method(method).uri(uri).header(CONTENT_TYPE, content_type);
        request.body(body).map_err(|_| Error {
            kind: ErrorKind::Refused,
            message: format!("{:?} is not the name of a namespace", self.namespace()),
        })
    }
}

async fn within_limit<T>(request: impl Future<Output = kube::Result<T>>) -> Result<T> {
    let response = tokio::time::timeout(REQUEST_TIME_MAX, request).await;
    Ok(response.map_err(|error| Error::unreachable(&error))??)
}

/// The pauses between repeated requests.
pub(super) fn backoff() -> Backoff {
    Backoff::new(PAUSE_MIN, PAUSE_MAX)
}

/// A string field. The API omits those that are empty.
pub(super) fn text(field: &Value) -> &str {
    field.as_str().unwrap_or_default()
}

/// The same for a list.
pub(super) fn items(field: &Value) -> impl Iterator<Item = &Value> {
    field.as_array().into_iter().flatten()
}
