//! How SQL and the platform use the node's S3 port: `object_store`'s settings, and [`nilas_origin::rules`] applied to
//! its requests. The node adds the encryption headers, because only it knows a bucket's origin.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::{Method, StatusCode};
use http_body_util::BodyExt;
use nilas_origin::{DEFAULT_REGION, rules};
use object_store::aws::AmazonS3Builder;
use object_store::client::{HttpError, HttpErrorKind, HttpRequest, HttpResponse};
use object_store::{BackoffConfig, RetryConfig};

use crate::Transport;

/// The node retries reads at the origin by itself. These retries bridge a closed connection, a 503 or the node's start.
const RETRIES: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(10),
        max_backoff: Duration::from_millis(500),
        base: 3.0,
    },
    max_retries: 8,
    retry_timeout: Duration::from_secs(30),
};
/// MD5 is slow, and the node computes it again. So larger bodies get a checksum only once one has failed without it.
const SMALL_BODY_BYTES_MAX: usize = 256 << 10;

impl Transport {
    /// A client for the node at this URL, which still needs a bucket and a key.
    pub fn s3_client(&self, url: &str) -> AmazonS3Builder {
        AmazonS3Builder::new()
            .with_endpoint(url)
            .with_allow_http(true)
            // The node accepts any region.
            .with_region(DEFAULT_REGION)
            .with_retry(RETRIES)
            .with_http_connector(self.clone())
    }

    pub(crate) async fn send_to_s3(self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = match *request.method() {
            Method::GET | Method::HEAD => return self.send(request).await,
            Method::PUT => self.put(request).await?,
            _ => self.send(request).await?,
        };
        let (head, body) = response.into_parts();
        let body = body.bytes().await?;
        if rules::is_throttling(head.status.as_u16(), &body) {
            // `object_store` repeats the write, but too soon for throttling, and without regard to `Retry-After`.
            tokio::time::sleep(rules::throttling_pause(&head.headers)).await;
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }

    async fn put(self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_small = request.body().content_length() <= SMALL_BODY_BYTES_MAX;
        if !is_small && !self.needs_checksums.load(Relaxed) {
            let result = self.clone().send(request.clone()).await;
            let status = result.as_ref().ok().map(HttpResponse::status);
            let is_refused = status == Some(StatusCode::BAD_REQUEST);
            // An origin that refuses a large body early may close the connection before its response is read.
            if is_refused || status.is_none_or(|status| status.is_server_error()) {
                self.needs_checksums.store(true, Relaxed);
            }
            if !is_refused {
                return result;
            }
        }
        let (mut body, mut pieces) = (request.body().clone(), Vec::new());
        while let Some(frame) = body.frame().await {
            pieces.extend(frame?.into_data().ok());
        }
        let with_checksum = move || {
            rules::add_checksum(request.headers_mut(), &pieces);
            request
        };
        let request = if is_small {
            with_checksum()
        } else {
            let hashed = tokio::task::spawn_blocking(with_checksum).await;
            hashed.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?
        };
        self.send(request).await
    }
}
