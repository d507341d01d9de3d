//! The HTTP client for credential requests, such as those to instance metadata, the container
//! endpoint and STS. It logs nothing, and limits the size of a response.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use reqsign_core::{Error, HttpSend, Result};

use crate::s3_relay::{Connector, Endpoint, FetchError};

/// The maximum size of a response body.
const RESPONSE_BYTES_MAX: usize = 256 * 1024;
/// The total time limit of one request.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);
/// The connect timeout. Outside a cloud, the metadata address does not respond.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub(crate) struct CredentialSend {
    connector: Connector,
}

impl CredentialSend {
    pub(crate) fn new(connector: Connector) -> CredentialSend {
        CredentialSend { connector: connector.with_time_max(CONNECT_TIME_MAX) }
    }

    /// Bypasses any proxy. For services on this machine, whatever their address.
    pub(super) fn direct(self) -> CredentialSend {
        CredentialSend { connector: self.connector.without_proxy() }
    }

    async fn send(
        &self,
        request: http::Request<Bytes>,
    ) -> std::result::Result<http::Response<Bytes>, String> {
        let (mut parts, body) = request.into_parts();
        let endpoint = Endpoint::take_from(&mut parts)?;
        let request = http::Request::from_parts(parts, Full::new(body));
        let fetch =
            self.connector.fetch(&endpoint, request, RESPONSE_BYTES_MAX, Some(REQUEST_TIME_MAX));
        fetch.await.map_err(|error| match error {
            // The connector's errors call every server an origin.
            FetchError::Connect(error) => {
                error.to_string().trim_start_matches("origin ").to_owned()
            }
            other => other.to_string(),
        })
    }
}

impl HttpSend for CredentialSend {
    async fn http_send(&self, request: http::Request<Bytes>) -> Result<http::Response<Bytes>> {
        let response = self.send(request).await;
        response.map_err(|cause| {
            Error::unexpected(format!("a request for credentials failed: {cause}"))
        })
    }
}
