//! One request on a connection of its own, for callers that keep no pool. Nothing here retries. The errors name the
//! step that failed, so that each caller can word them for its own kind of server.

use std::error::Error;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body::Body;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;

use super::{Connector, Endpoint};
use crate::OriginError;

/// Why there is no complete response.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// Nothing was sent.
    #[error("{0}")]
    Connect(OriginError),
    /// The exchange failed, or the body was too long.
    #[error("{0}")]
    Exchange(Box<dyn Error + Send + Sync>),
    #[error("no response within {0:?}")]
    TimedOut(Duration),
}

impl Connector {
    /// Connects and sends a request with a relative URI. The caller reads the body and limits the time.
    pub async fn send<B>(
        &self,
        endpoint: &Endpoint,
        request: Request<B>,
    ) -> Result<Response<Incoming>, FetchError>
    where
        B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
    {
        let mut sender = self.open(endpoint).await.map_err(FetchError::Connect)?;
        sender.send_request(request).await.map_err(|error| FetchError::Exchange(error.into()))
    }

    /// Sends a request and reads a body of at most `bytes_max`. `time_max` covers all steps, including connecting.
    pub async fn fetch<B>(
        &self,
        endpoint: &Endpoint,
        request: Request<B>,
        bytes_max: usize,
        time_max: Option<Duration>,
    ) -> Result<Response<Bytes>, FetchError>
    where
        B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
    {
        let exchange = async {
            let (head, body) = self.send(endpoint, request).await?.into_parts();
            let body =
                Limited::new(body, bytes_max).collect().await.map_err(FetchError::Exchange)?;
            Ok(Response::from_parts(head, body.to_bytes()))
        };
        let Some(time_max) = time_max else { return exchange.await };
        let result = tokio::time::timeout(time_max, exchange).await;
        result.unwrap_or(Err(FetchError::TimedOut(time_max)))
    }
}
