//! The connection to `nilas-query`: its options, signed requests, and errors with exit codes.
//! Each request has its own connection and is sent once, so dropping it cancels the query.

use std::path::PathBuf;

use bytes::Bytes;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, HOST};
use hyper::{Request, Response, http};
use nilas_base::Clock;
use nilas_engine::origin::{Connector, CredentialSource, Credentials, DEFAULT_REGION, Endpoint};
use nilas_net::sigv4::{self, PayloadHash, SigningIdentity, ToSign};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::exit::{Exit, Failure};

/// Where `nilas-query` listens by default.
pub(crate) const DEFAULT_ENDPOINT: &str = "http://127.0.0.1:9003";
/// For responses that are read whole: errors, the list of queries and the result of an ingest.
const DOCUMENT_BYTES_MAX: usize = 16 << 20;

#[derive(clap::Args)]
#[command(next_help_heading = "Connection options")]
pub(super) struct ConnectionArguments {
    /// The URL of nilas-query [env: NILAS_SQL_ENDPOINT] [default: http://127.0.0.1:9003]
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    /// The AWS profile with the node's key, even if AWS_ACCESS_KEY_ID is set [env: AWS_PROFILE]
    #[arg(long)]
    profile: Option<String>,
    /// A file with a catalog's bearer token, to use instead of a key [env: NILAS_SQL_TOKEN]
    #[arg(long, value_name = "FILE", conflicts_with = "profile")]
    token_file: Option<PathBuf>,
    /// PEM file of the CAs to trust [env: AWS_CA_BUNDLE]
    #[arg(long, value_name = "FILE")]
    ca_bundle: Option<PathBuf>,
}

pub(super) struct Client {
    pub(super) endpoint: Endpoint,
    connector: Connector,
    token: Option<String>,
    credentials: Credentials,
}

/// A request body, and what the signature says about it.
pub(super) struct Payload {
    pub(super) body: BoxBody<Bytes, std::io::Error>,
    pub(super) hash: PayloadHash,
}

impl From<String> for Payload {
    fn from(text: String) -> Payload {
        let hash = PayloadHash::Sha256(Sha256::digest(&text).into());
        Payload { body: Full::from(text).map_err(|never| match never {}).boxed(), hash }
    }
}

/// A failed request, with the line and column that the server names.
pub(super) struct RequestError {
    pub(super) failure: Failure,
    pub(super) position: Option<(usize, usize)>,
}

impl From<Failure> for RequestError {
    fn from(failure: Failure) -> RequestError {
        RequestError { failure, position: None }
    }
}

impl Client {
    pub(super) fn new(arguments: &ConnectionArguments) -> Result<Client, Failure> {
        let invalid = |message: String| Exit::InvalidInput.because(message);
        let variable = |name| std::env::var(name).ok().filter(|it| !it.is_empty());
        let url = arguments.endpoint.clone().or_else(|| variable("NILAS_SQL_ENDPOINT"));
        let endpoint = Endpoint::parse(url.as_deref().unwrap_or(DEFAULT_ENDPOINT));
        let connector = Connector::new(arguments.ca_bundle.as_deref()).map_err(invalid)?;
        let token = match &arguments.token_file {
            Some(path) => Some(
                nilas_base::read_secret_text(path)
                    .map_err(|error| invalid(format!("cannot read {}: {error}", path.display())))?,
            ),
            None => variable("NILAS_SQL_TOKEN").filter(|_| arguments.profile.is_none()),
        };
        let source = match token {
            Some(_) => CredentialSource::Anonymous,
            None => CredentialSource::Default { profile: arguments.profile.clone() },
        };
        let credentials =
            Credentials::new(&source, DEFAULT_REGION, connector.clone(), Clock::system());
        Ok(Client { endpoint: endpoint.map_err(invalid)?, connector, token, credentials })
    }

    /// The response, if its status is 2xx.
    pub(super) async fn send(
        &self,
        request: http::request::Builder,
        payload: Payload,
    ) -> Result<Response<Incoming>, RequestError> {
        let request = request.header(HOST, self.endpoint.host_header());
        let request = self.authenticate(request, payload.hash).await?.body(payload.body);
        let request = request.map_err(|_| {
            Exit::InvalidInput.because("a key or token has characters that a header cannot hold")
        })?;
        let mut sender = self.connector.open(&self.endpoint).await.map_err(|error| {
            let failure = Failure::from(error);
            failure.exit.because(format!("{} and that nilas-query is running", failure.message))
        })?;
        let response = sender.send_request(request).await.map_err(|error| self.broken(&error))?;
        match response.status().is_success() {
            true => Ok(response),
            false => Err(self.refusal(response).await),
        }
    }

    /// The caller's queries. It also shows that the endpoint and the credentials are right.
    pub(super) async fn queries(&self) -> Result<Vec<Value>, Failure> {
        let response = self.send(Request::get("/v1/queries"), String::new().into()).await;
        match self.document(response.map_err(|it| it.failure)?).await?["queries"].take() {
            Value::Array(queries) => Ok(queries),
            _ => Err(self.wrong_endpoint()),
        }
    }

    /// The body of a response, which must be a JSON object.
    pub(super) async fn document(&self, response: Response<Incoming>) -> Result<Value, Failure> {
        let body = Limited::new(response.into_body(), DOCUMENT_BYTES_MAX).collect().await;
        let body = body.map_err(|error| self.broken(&*error))?.to_bytes();
        let document = serde_json::from_slice(&body).ok().filter(Value::is_object);
        document.ok_or_else(|| self.wrong_endpoint())
    }

    async fn authenticate(
        &self,
        request: http::request::Builder,
        payload: PayloadHash,
    ) -> Result<http::request::Builder, Failure> {
        let key = self.credentials.key().await.map_err(|cause| {
            let cause = cause.replace("give the keys in the configuration", "use --token-file");
            Exit::Denied.because(format!("no credentials: {cause}"))
        })?;
        let (Some(key), Some(method), Some(uri)) = (key, request.method_ref(), request.uri_ref())
        else {
            let token = self.token.as_deref().unwrap_or_default();
            return Ok(request.header(AUTHORIZATION, format!("Bearer {token}")));
        };
        let identity = SigningIdentity {
            access_key: &key.access_key,
            secret: &key.secret_key,
            session_token: key.session_token.as_deref(),
            region: DEFAULT_REGION,
        };
        let to_sign = ToSign {
            method: method.as_str(),
            host: &self.endpoint.host_header(),
            path_raw: uri.path(),
            query_raw: uri.query().unwrap_or_default(),
            headers: &[],
            payload,
        };
        let signed = sigv4::sign(&identity, &to_sign, Clock::system().wall());
        let headers = signed.expect("the target is percent-encoded").headers;
        Ok(headers.into_iter().fold(request, |request, (name, value)| request.header(name, value)))
    }

    async fn refusal(&self, response: Response<Incoming>) -> RequestError {
        let status = response.status();
        let error = self.document(response).await.unwrap_or_default();
        let Some(message) = error["message"].as_str() else {
            let Failure { exit, message } = self.wrong_endpoint();
            return exit.because(format!("{status}: {message}")).into();
        };
        let (exit, hint) = match status.as_u16() {
            401 if self.token.is_none() => {
                (Exit::Denied, "; check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")
            }
            401 | 403 => (Exit::Denied, ""),
            404 => (Exit::NotFound, ""),
            503 => (Exit::Unreachable, ""),
            _ if matches!(error["kind"].as_str(), Some("invalid_sql" | "invalid_input")) => {
                (Exit::InvalidInput, "")
            }
            _ => (Exit::Failed, ""),
        };
        let number = |name| usize::try_from(error["position"][name].as_u64()?).ok();
        let position = number("line").zip(number("column"));
        RequestError { failure: exit.because(format!("{message}{hint}")), position }
    }

    pub(super) fn wrong_endpoint(&self) -> Failure {
        format!(
            "{} does not respond like nilas-query; set --endpoint to its query.listen",
            self.endpoint
        )
        .into()
    }

    fn broken(&self, error: &(dyn std::error::Error + 'static)) -> Failure {
        let cause = std::iter::successors(Some(error), |it| it.source()).last().unwrap_or(error);
        Exit::Unreachable.because(format!(
            "the connection to {} failed: {cause}; a write may or may not have been committed",
            self.endpoint
        ))
    }
}
