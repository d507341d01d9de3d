//! The few small requests by which credentials are asked for: instance and container metadata,
//! web identity. Nothing of them is logged; an answer is read up to a limit.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use reqsign_core::{Error, HttpSend, Result};

use crate::OriginError;
use crate::s3_relay::{Connector, Endpoint};

/// Bytes of an answer.
const ANSWER_BYTES_MAX: usize = 256 * 1024;
/// How long one request may take, all in all.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(5);
/// How long connecting may take. Off a cloud, the metadata address leads nowhere.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);

/// Sends them.
#[derive(Clone, Debug)]
pub(crate) struct CredentialSend {
    connector: Connector,
    may_use_proxy: bool,
}

impl CredentialSend {
    pub(crate) fn new(connector: Connector) -> CredentialSend {
        CredentialSend { connector: connector.with_time_max(CONNECT_TIME_MAX), may_use_proxy: true }
    }

    /// The same, never through a proxy: for services of this machine, whatever their address.
    pub(super) fn direct(self) -> CredentialSend {
        CredentialSend { may_use_proxy: false, ..self }
    }

    async fn send(
        &self,
        request: http::Request<Bytes>,
    ) -> std::result::Result<http::Response<Bytes>, String> {
        let (mut parts, body) = request.into_parts();
        let endpoint = Endpoint::take_from(&mut parts)?;
        let request = http::Request::from_parts(parts, Full::new(body));
        let answer = if self.may_use_proxy {
            let mut sender = self.connector.open(&endpoint).await.map_err(not_connected)?;
            sender.send_request(request).await.map_err(text)?
        } else {
            let mut sender = self.connector.connect(&endpoint).await.map_err(not_connected)?;
            sender.send_request(request).await.map_err(text)?
        };
        let (parts, body) = answer.into_parts();
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await.map_err(text)?;
        Ok(http::Response::from_parts(parts, body.to_bytes()))
    }
}

/// The connector's errors call every server an origin.
fn not_connected(error: OriginError) -> String {
    error.to_string().trim_start_matches("origin ").to_owned()
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

impl HttpSend for CredentialSend {
    async fn http_send(&self, request: http::Request<Bytes>) -> Result<http::Response<Bytes>> {
        let cause = match tokio::time::timeout(REQUEST_TIME_MAX, self.send(request)).await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(cause)) => cause,
            Err(_) => format!("no response within {REQUEST_TIME_MAX:?}"),
        };
        Err(Error::unexpected(format!("a request for credentials failed: {cause}")))
    }
}
