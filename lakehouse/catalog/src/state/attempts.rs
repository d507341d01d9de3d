//! Watches every attempt of a write, including those that `object_store` repeats by itself.
//! Its error describes only the last one, and a write has certainly failed only if all of them were refused.

use async_trait::async_trait;
use nilas_http::Transport;
use nilas_origin::rules::is_throttling;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use tokio::sync::watch;

/// What became of an attempt, from the most certain failure to the least.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fate {
    #[default]
    NotSent,
    Throttled,
    /// It will not be applied later. A proxy may have applied it before.
    Denied,
    Unknown,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Fates {
    pub(super) last: Fate,
    pub(super) least_certain: Fate,
}

/// A connector for the requests of one write. Clones share what they have seen.
#[derive(Clone, Debug)]
pub(super) struct Attempts {
    transport: Transport,
    fates: watch::Sender<Fates>,
}

impl Attempts {
    pub(super) fn new(transport: Transport) -> Self {
        Self { transport, fates: watch::Sender::new(Fates::default()) }
    }

    pub(super) fn fates(&self) -> Fates {
        *self.fates.borrow()
    }

    async fn send(&self, request: HttpRequest) -> Result<(Fate, HttpResponse), HttpError> {
        let (head, body) = self.transport.call(request).await?.into_parts();
        let body = body.bytes().await?;
        let fate = match head.status.as_u16() {
            status if is_throttling(status, &body) => Fate::Throttled,
            400 | 401 | 403 => Fate::Denied,
            _ => Fate::Unknown,
        };
        Ok((fate, HttpResponse::from_parts(head, body.into())))
    }
}

impl HttpConnector for Attempts {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Attempts {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let outcome = self.send(request).await;
        let last = match &outcome {
            Ok((fate, _)) => *fate,
            Err(error) if error.kind() == HttpErrorKind::Connect => Fate::NotSent,
            Err(_) => Fate::Unknown,
        };
        self.fates
            .send_modify(|it| *it = Fates { last, least_certain: it.least_certain.max(last) });
        outcome.map(|(_, response)| response)
    }
}
