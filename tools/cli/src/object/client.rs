//! The S3 client of the command line. Signing, TLS, credential lookup, pooling and timeouts are the
//! engine's `S3Relay`; this adds request building, and errors with exit codes.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use nilas_base::{Clock, human_duration};
use nilas_config::Config;
use nilas_origin::rules::{self, Encryption};
use nilas_origin::{
    Addressing, BODY_PART_BYTES_MAX, CredentialSource, LocalDirectory, Origin, OriginAnswer,
    OriginError, OriginRequest, OriginResult, OriginSettings, S3Relay, S3Settings, VendedKeys,
};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};

use super::retry::{self, WholeBody};
use super::{Location, header};
use crate::exit::{Exit, Failure};

/// The largest XML response: a page of 1,000 keys of 1 KiB, percent-encoded, fits four times.
const DOCUMENT_BYTES_MAX: usize = 16 << 20;
/// How long a write may wait for its response.
const WRITE_TIME_MAX: Duration = Duration::from_secs(300);

#[derive(Clone)]
pub(crate) struct Client {
    origin: Arc<dyn Origin>,
    /// Whether [`Client::send`] may repeat a request.
    pub(crate) repeats: bool,
}

/// The settings for unsigned requests to an endpoint.
pub(crate) fn anonymous(endpoint: &str) -> S3Settings {
    S3Settings {
        endpoint: endpoint.trim_end_matches('/').to_owned(),
        region: "us-east-1".to_owned(),
        addressing: Addressing::Path,
        credentials: CredentialSource::Anonymous,
        ca_bundle: None,
        write_timeout: WRITE_TIME_MAX,
    }
}

impl Client {
    /// Uploads are encrypted as the node's variables say, so that one environment serves both.
    pub(crate) fn new(settings: &S3Settings) -> Result<Client, Failure> {
        let names = ["NILAS_ORIGIN_ENCRYPTION", "NILAS_ORIGIN_KMS_KEY_ID"];
        let [algorithm, key] =
            names.map(|name| std::env::var(name).ok().filter(|it| !it.is_empty()));
        let encryption = Encryption::new(algorithm.as_deref(), key.as_deref()).map_err(|cure| {
            Exit::InvalidInput.because(format!("{} is wrong; {cure}", names.join(" or ")))
        })?;
        let relay = S3Relay::new(settings, Clock::system());
        let relay = relay.map_err(|error| Exit::InvalidInput.because(error))?;
        Ok(Client { origin: Arc::new(relay.with_encryption(encryption)), repeats: true })
    }

    /// Reaches the origins of a configuration, of any kind, as its node would.
    pub(crate) fn of_origins(config: &Config) -> Result<Client, Failure> {
        let origin = config.build_origin(&Clock::system(), &VendedKeys::default());
        let origin = origin.map_err(|error| Exit::InvalidInput.because(error.to_string()))?;
        Ok(Client { origin, repeats: true })
    }

    /// The same for a caller that only reads, for which a local origin need not be writable.
    pub(crate) fn for_reading(config: &Config) -> Result<Client, Failure> {
        match &config.origin.settings {
            OriginSettings::LocalDirectory(local) if config.bucket_groups.is_empty() => {
                let origin = LocalDirectory::open_for_reading(&local.path, Clock::system());
                let origin = origin.map_err(|error| Exit::InvalidInput.because(error))?;
                Ok(Client { origin: Arc::new(origin), repeats: true })
            }
            _ => Client::of_origins(config),
        }
    }

    /// Equal for two clients of the same directory or endpoint.
    pub(crate) fn origin_id(&self) -> [u8; 16] {
        self.origin.id()
    }

    /// The response, whatever its status.
    pub(crate) async fn exchange(&self, request: OriginRequest) -> OriginResult {
        Arc::clone(&self.origin).handle(request).await
    }

    /// The response, if its status is 2xx. Throttled requests and failed parts are repeated.
    pub(crate) async fn send(&self, request: OriginRequest) -> Result<OriginAnswer, Failure> {
        let action = format!("{} {}", request.method, request.path_raw);
        let has_body = request.method != Method::HEAD;
        let mut response = if self.repeats {
            retry::send(&self.origin, request).await?
        } else {
            self.exchange(request).await?
        };
        response.read_error_code().await;
        let is_xml = header(&response.headers, "content-type").is_some_and(|it| it.contains("xml"));
        let (exit, hint) = match response.status {
            200..300 => return Ok(response),
            401 | 403 => (
                Exit::Denied,
                "; check AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and the key's permissions",
            ),
            400 if response.is_denied() => {
                (Exit::Denied, "; renew AWS_SESSION_TOKEN if it has expired")
            }
            404 if has_body && !is_xml => {
                (Exit::Failed, "; this is not an S3 error, check --endpoint")
            }
            404 => (Exit::NotFound, ""),
            _ => (Exit::Failed, ""),
        };
        let status = response.status;
        let ErrorDocument { code, message } = ErrorDocument::of(response).await;
        let error = format!("{action}: {status} {code}: {message}");
        Err(exit.because(format!("{}{hint}", error.trim_end_matches([' ', ':', '.']))))
    }
}

/// A request without a body.
pub(crate) fn request(method: Method, at: &Location, query: &[(&str, &str)]) -> OriginRequest {
    let request = match at.key.as_str() {
        "" => OriginRequest::for_bucket(method, &at.bucket),
        key => OriginRequest::for_object(method, &at.bucket, key),
    };
    request.with_query(query)
}

/// Adds a body. The signature covers its SHA-256, so the server verifies it.
pub(crate) fn with_body(mut request: OriginRequest, bytes: Bytes) -> OriginRequest {
    if request.method == Method::PUT {
        rules::add_checksum(&mut request.headers, &[&bytes]);
    }
    if bytes.is_empty() {
        return request;
    }
    let pieces = bytes.chunks(BODY_PART_BYTES_MAX).map(|chunk| bytes.slice_ref(chunk)).collect();
    let body = WholeBody { pieces, sha256: Sha256::digest(&bytes).into() };
    OriginRequest { body: body.stream(), ..request }
}

/// Parses an XML body. S3 may report an error there after a 200.
pub(crate) async fn document<T: DeserializeOwned>(response: OriginAnswer) -> Result<T, Failure> {
    parse_body(response, |body| quick_xml::de::from_reader(body)).await
}

/// Where `parse` fails, the failure quotes the S3 error in the body, if there is one.
pub(super) async fn parse_body<T, E: Display>(
    response: OriginAnswer,
    parse: impl FnOnce(&[u8]) -> Result<T, E>,
) -> Result<T, Failure> {
    let body = response.body.collect(DOCUMENT_BYTES_MAX).await?;
    parse(&body).map_err(|error| {
        Failure::from(match quick_xml::de::from_reader(&body[..]) {
            Ok(ErrorDocument { code, message }) => format!("{code}: {message}"),
            Err(_) => format!("the response is not S3's XML ({error}); check --endpoint"),
        })
    })
}

/// The body of an S3 error.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ErrorDocument {
    pub(crate) code: String,
    #[serde(default)]
    pub(crate) message: String,
}

impl ErrorDocument {
    /// Without a body, the code is the status's reason phrase.
    pub(crate) async fn of(response: OriginAnswer) -> ErrorDocument {
        let status = hyper::StatusCode::from_u16(response.status).ok();
        let code = status.and_then(|it| it.canonical_reason()).unwrap_or_default().to_owned();
        document(response).await.unwrap_or(ErrorDocument { code, message: String::new() })
    }
}

/// Reworded, because the peer is a node here and not its origin.
impl From<OriginError> for Failure {
    fn from(error: OriginError) -> Failure {
        match error {
            OriginError::Unreachable { origin, cause } => {
                let cause = cause.replace("ca_bundle", "--ca-bundle");
                Exit::Unreachable
                    .because(format!("cannot connect to {origin}: {cause}; check --endpoint"))
            }
            OriginError::TimedOut { origin, step, waited } => Exit::Unreachable.because(format!(
                "{origin} timed out after {} while {step}",
                human_duration(waited)
            )),
            OriginError::Credentials { cause, .. } => {
                let hint = "use --profile or --no-sign-request";
                Exit::Denied.because(format!(
                    "no credentials: {}",
                    cause.replace("give the keys in the configuration", hint)
                ))
            }
            OriginError::Broken { cause } => format!("the connection failed: {cause}").into(),
            OriginError::Malformed { cause } => {
                format!("the connection failed: malformed message: {cause}").into()
            }
            other => other.to_string().into(),
        }
    }
}
