//! The HTTP client under `object_store`, one for each S3 request. It adds what the library's API lacks:
//! streaming uploads, keys that are no `Path`, further headers, and the service's own error codes.
//! Object bytes bypass the library in both directions, so they are never buffered.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use http::HeaderMap;
use http::header::AUTHORIZATION;
use http_body_util::BodyExt;
use nilas_net::Code;
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};

use super::error::translate_error;
use super::list::encode_listing;
use super::provider::AzureSigner;
use crate::s3_api::failure::{Failure, Outcome, refused};
use crate::s3_api::list::encoded_name;
use crate::s3_relay::PooledClient;
use crate::{AnswerBody, OriginAnswer, RequestBody};

/// The maximum size of a response that is not an object. A page of 1,000 long keys is under 2 MiB.
const DOCUMENT_BYTES_MAX: usize = 8 << 20;
/// The path that `object_store` is given for a key that it would change or refuse.
pub(super) const PLACEHOLDER_KEY: &str = "placeholder";

/// Changes to apply to the next HTTP exchange.
#[derive(Default)]
pub(super) struct Amendment {
    /// Replaces [`PLACEHOLDER_KEY`].
    pub(super) key: Option<String>,
    /// Added to the request.
    pub(super) headers: HeaderMap,
    /// Sent instead of the payload, which has the same length. Neither service signs the content.
    pub(super) upload: Option<RequestBody>,
    pub(super) response: ResponseKind,
}

/// How a successful response's body is treated.
#[derive(Clone, Copy, Default)]
pub(super) enum ResponseKind {
    /// Given to the library.
    #[default]
    Document,
    /// Given to the library with its names encoded.
    Listing,
    /// Left in [`State::download`].
    Object,
}

/// Data that an operation and its HTTP exchange share, bypassing the library.
#[derive(Default)]
pub(super) struct State {
    pub(super) amendment: Amendment,
    pub(super) download: Option<AnswerBody>,
    pub(super) failure: Option<Failure>,
}

/// Runs one exchange at a time. Clones share their state.
#[derive(Clone)]
pub(super) struct Transport {
    client: PooledClient,
    signer: Option<Arc<AzureSigner>>,
    state: Arc<Mutex<State>>,
}

impl std::fmt::Debug for Transport {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Transport")
    }
}

impl Transport {
    pub(super) fn new(client: PooledClient, signer: Option<AzureSigner>) -> Transport {
        Transport { client, signer: signer.map(Arc::new), state: Arc::default() }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Signs and sends an Azure request that the library did not build.
    pub(super) async fn send_to_azure(&self, mut request: HttpRequest) -> Outcome<()> {
        if let Some(signer) = &self.signer {
            signer.sign(&mut request)?;
        }
        self.exchange(request, Amendment::default()).await.map(drop)
    }

    async fn exchange(
        &self,
        mut request: HttpRequest,
        amendment: Amendment,
    ) -> Outcome<HttpResponse> {
        let Amendment { key, headers, upload, response } = amendment;
        self.amend(&mut request, key.as_deref(), headers)?;
        let (parts, payload) = request.into_parts();
        let body = match upload {
            Some(upload) => upload,
            None => {
                RequestBody::whole(payload.collect().await.expect("it is in memory").to_bytes())
            }
        };
        let answer = self.client.send(parts, body).await?;
        if !(200..300).contains(&answer.status) {
            return Err(translate_error(answer).await.into());
        }
        self.for_library(answer, response).await
    }

    fn amend(
        &self,
        request: &mut HttpRequest,
        key: Option<&str>,
        headers: HeaderMap,
    ) -> Outcome<()> {
        if key.is_none() && headers.is_empty() {
            return Ok(());
        }
        if let Some(key) = key {
            let uri = request.uri().to_string();
            let (address, query) = uri.split_at(uri.find('?').unwrap_or(uri.len()));
            let bucket = address.strip_suffix(PLACEHOLDER_KEY).expect("the path ends with the key");
            let uri = format!("{bucket}{}{query}", encoded_name(key, true));
            *request.uri_mut() = uri.parse().map_err(|_| refused(Code::InvalidURI))?;
        }
        request.headers_mut().extend(headers);
        // A shared key's signature covers path and headers. A SAS is in the query, and stays valid.
        match &self.signer {
            Some(signer) if request.headers_mut().remove(AUTHORIZATION).is_some() => {
                signer.sign(request)
            }
            _ => Ok(()),
        }
    }

    async fn for_library(&self, answer: OriginAnswer, kind: ResponseKind) -> Outcome<HttpResponse> {
        let body = match kind {
            ResponseKind::Document => answer.body.collect(DOCUMENT_BYTES_MAX).await?,
            ResponseKind::Listing => {
                encode_listing(&answer.body.collect(DOCUMENT_BYTES_MAX).await?)
            }
            ResponseKind::Object if is_folder(&answer.headers) => {
                return Err(refused(Code::NoSuchKey));
            }
            ResponseKind::Object => {
                self.state().download = Some(answer.body);
                Vec::new()
            }
        };
        let mut response = http::Response::builder().status(answer.status);
        // One metadata value that is not ASCII would make the library refuse the whole object.
        for (name, value) in answer.headers.iter().filter(|(_, value)| value.to_str().is_ok()) {
            response = response.header(name, value);
        }
        Ok(response.body(body.into()).expect("status and headers come from a response"))
    }
}

/// An Azure account with a hierarchical namespace describes a folder like an empty blob. S3 has no object there.
fn is_folder(headers: &HeaderMap) -> bool {
    headers.get("x-ms-resource-type").is_some_and(|kind| kind == "directory")
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let amendment = std::mem::take(&mut self.state().amendment);
        self.exchange(request, amendment).await.map_err(|failure| {
            self.state().failure = Some(failure);
            HttpError::new(HttpErrorKind::Unknown, std::io::Error::other("the HTTP request failed"))
        })
    }
}
