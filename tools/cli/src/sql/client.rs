//! The connection to `nilas-query` or `nilas-platform`: its options, authentication, and errors with exit codes.
//! Each request has its own connection and is sent once, so dropping it cancels the query.

use std::path::PathBuf;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, HOST};
use hyper::{Request, Response, http};
use nilas_base::Clock;
use nilas_net::sigv4::{self, PayloadHash, SigningIdentity, ToSign};
use nilas_origin::{Connector, CredentialSource, Credentials, DEFAULT_REGION, Endpoint};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::exit::{Exit, Failure};
use crate::plain_http;

/// Where `nilas-query` listens by default.
pub(crate) const DEFAULT_ENDPOINT: &str = "http://127.0.0.1:9003";
/// For responses that are read whole: errors, listings and the result of an ingest.
const DOCUMENT_BYTES_MAX: usize = 64 << 20;

const QUERY: Server = Server {
    section: "query",
    default_endpoint: DEFAULT_ENDPOINT,
    endpoint_variable: "NILAS_SQL_ENDPOINT",
    token_variable: "NILAS_SQL_TOKEN",
    verifies_signatures: true,
    credentials_advice: "use --token-file",
};

/// What differs between the two programs.
pub(crate) struct Server {
    /// Its section of the configuration, which is also the end of its name.
    pub(crate) section: &'static str,
    pub(crate) default_endpoint: &'static str,
    pub(crate) endpoint_variable: &'static str,
    pub(crate) token_variable: &'static str,
    /// Otherwise a key is sent with the scheme Basic.
    pub(crate) verifies_signatures: bool,
    /// What a user without a key can do.
    pub(crate) credentials_advice: &'static str,
}

#[derive(clap::Args)]
#[command(next_help_heading = "Connection options")]
pub(crate) struct ConnectionArguments {
    /// The URL of nilas-query [env: NILAS_SQL_ENDPOINT] [default: http://127.0.0.1:9003]
    #[arg(long, value_name = "URL")]
    pub(crate) endpoint: Option<String>,
    /// The AWS profile with the node's key, even if AWS_ACCESS_KEY_ID is set [env: AWS_PROFILE]
    #[arg(long)]
    pub(crate) profile: Option<String>,
    /// A file with a catalog's bearer token, to use instead of a key [env: NILAS_SQL_TOKEN]
    #[arg(long, value_name = "FILE", conflicts_with = "profile")]
    pub(crate) token_file: Option<PathBuf>,
    /// PEM file of the CAs to trust [env: AWS_CA_BUNDLE]
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_bundle: Option<PathBuf>,
}

pub(crate) struct Client {
    pub(super) endpoint: Endpoint,
    server: &'static Server,
    connector: Connector,
    token: Option<String>,
    credentials: Credentials,
}

/// A request body, and what the signature says about it.
pub(crate) struct Payload {
    pub(super) body: BoxBody<Bytes, std::io::Error>,
    pub(super) hash: PayloadHash,
}

impl From<String> for Payload {
    fn from(text: String) -> Payload {
        Bytes::from(text).into()
    }
}

impl From<Bytes> for Payload {
    fn from(bytes: Bytes) -> Payload {
        let hash = PayloadHash::Sha256(Sha256::digest(&bytes).into());
        Payload { body: Full::from(bytes).map_err(|never| match never {}).boxed(), hash }
    }
}

/// A failed request, with the line and column that the server names.
pub(crate) struct RequestError {
    pub(crate) failure: Failure,
    pub(super) position: Option<(usize, usize)>,
}

impl From<Failure> for RequestError {
    fn from(failure: Failure) -> RequestError {
        RequestError { failure, position: None }
    }
}

impl Client {
    pub(super) fn new(arguments: &ConnectionArguments) -> Result<Client, Failure> {
        Client::of(&QUERY, arguments)
    }

    pub(crate) fn of(
        server: &'static Server,
        arguments: &ConnectionArguments,
    ) -> Result<Client, Failure> {
        let invalid = |message: String| Exit::InvalidInput.because(message);
        let variable = |name| std::env::var(name).ok().filter(|it| !it.is_empty());
        let url = arguments.endpoint.clone().or_else(|| variable(server.endpoint_variable));
        let endpoint = Endpoint::parse(url.as_deref().unwrap_or(server.default_endpoint));
        let connector = Connector::new(arguments.ca_bundle.as_deref()).map_err(invalid)?;
        let token = match &arguments.token_file {
            Some(path) => Some(
                nilas_base::read_secret_text(path)
                    .map_err(|error| invalid(format!("cannot read {}: {error}", path.display())))?,
            ),
            None => variable(server.token_variable).filter(|_| arguments.profile.is_none()),
        };
        let source = match token {
            Some(_) => CredentialSource::Anonymous,
            None => CredentialSource::Default { profile: arguments.profile.clone() },
        };
        let credentials =
            Credentials::new(&source, DEFAULT_REGION, connector.clone(), Clock::system());
        Ok(Client { endpoint: endpoint.map_err(invalid)?, server, connector, token, credentials })
    }

    /// The response, if its status is 2xx.
    pub(crate) async fn send(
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
            let Failure { exit, message } = error.into();
            exit.because(format!("{message} and that nilas-{} is running", self.server.section))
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
        let body = self.body(response).await?;
        let document = serde_json::from_slice(&body).ok().filter(Value::is_object);
        document.ok_or_else(|| self.wrong_endpoint())
    }

    pub(crate) async fn body(&self, response: Response<Incoming>) -> Result<Bytes, Failure> {
        let body = Limited::new(response.into_body(), DOCUMENT_BYTES_MAX).collect().await;
        Ok(body.map_err(|error| self.broken(&*error))?.to_bytes())
    }

    async fn authenticate(
        &self,
        request: http::request::Builder,
        payload: PayloadHash,
    ) -> Result<http::request::Builder, Failure> {
        let key = self.credentials.key().await.map_err(|cause| {
            let cause =
                cause.replace("give the keys in the configuration", self.server.credentials_advice);
            Exit::Denied.because(format!("no credentials: {cause}"))
        })?;
        let (Some(key), Some(method), Some(uri)) = (key, request.method_ref(), request.uri_ref())
        else {
            plain_http::check(&self.endpoint)?;
            let token = self.token.as_deref().unwrap_or_default();
            return Ok(request.header(AUTHORIZATION, format!("Bearer {token}")));
        };
        if !self.server.verifies_signatures {
            plain_http::check(&self.endpoint)?;
            let pair = BASE64_STANDARD.encode(format!("{}:{}", key.access_key, key.secret_key));
            return Ok(request.header(AUTHORIZATION, format!("Basic {pair}")));
        }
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
        let message = if hint.is_empty() { message } else { message.trim_end_matches('.') };
        RequestError { failure: exit.because(format!("{message}{hint}")), position }
    }

    pub(crate) fn wrong_endpoint(&self) -> Failure {
        let section = self.server.section;
        format!(
            "{} does not respond like nilas-{section}; set --endpoint to its {section}.listen",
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
