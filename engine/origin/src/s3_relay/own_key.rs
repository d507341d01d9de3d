//! Requests that are signed with the node's own key, which the origin may reject as wrong, or as
//! expired earlier than its source announced.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use http::Method;

use super::S3Relay;
use super::exchange::Transport;
use crate::answer::is_token_error;
use crate::{Origin, OriginError, OriginRequest, OriginResult, RequestBody, SigningKey};

/// How often a key that stays rejected is logged.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

impl S3Relay {
    /// Sends the request with `key`. If its token is rejected, renews the key and sends once more.
    pub(super) async fn send_as_node(
        &self,
        via: &impl Transport,
        request: &mut OriginRequest,
        key: Option<Arc<SigningKey>>,
    ) -> OriginResult {
        let has_body = matches!(request.body, RequestBody::Stream(_));
        let mut response = self.send(via, request, key.as_deref()).await?;
        if response.status == 403 && key.is_some() {
            response.read_any_error_code().await;
            if let Some(code @ ("InvalidAccessKeyId" | "SignatureDoesNotMatch")) =
                response.error_code()
            {
                self.warn_of_rejection(code, "check the node's own access key and secret key");
            }
        }
        let Some(key) = key.filter(|key| response.status == 400 && key.session_token.is_some())
        else {
            return Ok(response);
        };
        response.read_error_code().await;
        // The response to a HEAD has no error code.
        if request.method != Method::HEAD && !response.error_code().is_some_and(is_token_error) {
            return Ok(response);
        }
        let Some(renewed) = self.credentials.replace(&key).await else {
            // Without an error code, the 400 may have another cause.
            if let Some(code) = response.error_code().filter(|code| is_token_error(code)) {
                self.warn_of_rejection(
                    code,
                    "no newer key is available, so renew the session token",
                );
            }
            return Ok(response);
        };
        drop(response);
        if has_body {
            // The body is consumed and nothing was written. This error becomes a 503, which clients
            // retry.
            let cause = "the session token had expired and has been renewed; repeat the request";
            return Err(OriginError::Credentials { origin: self.describe(), cause: cause.into() });
        }
        self.send(via, request, Some(&renewed)).await
    }

    /// Logs the rejection, because clients get the origin's error and would assume that it is about
    /// their own key.
    fn warn_of_rejection(&self, code: &str, remedy: &str) {
        let now = self.clock.now();
        let postpone = |next| (now.0 >= next).then(|| now.after(WARNING_INTERVAL).0);
        if self.next_key_warning.fetch_update(Relaxed, Relaxed, postpone).is_ok() {
            tracing::warn!(
                "origin credentials are expired or invalid: {} responded {code}; {remedy}",
                self.describe()
            );
        }
    }
}
