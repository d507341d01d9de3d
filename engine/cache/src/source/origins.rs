//! One shard's clients for all origins. Each origin has its own port, circuit breakers, retry budgets and latency
//! estimate, so one that fails does not affect the buckets of the others.

use std::rc::Weak;

use bytes::Bytes;
use nilas_origin::{AnswerBody, OriginError, OriginRequest, OriginResult, Routes};
use nilas_shards::Buffer;

use super::{Asking, OriginSource, Overlay, Question, Source};

/// One source for each origin.
pub struct Origins {
    routes: Routes,
    sources: Vec<OriginSource>,
}

impl Origins {
    /// `sources` are in the order in which `routes` numbers them.
    pub fn new(routes: Routes, sources: Vec<OriginSource>) -> Origins {
        Origins { routes, sources }
    }

    /// Puts an overlay in front of all origins, for as long as it lives. There can be only one.
    pub fn set_overlay(&self, overlay: &Weak<dyn Overlay>) {
        for source in &self.sources {
            assert!(source.overlay.set(Weak::clone(overlay)).is_ok(), "a second overlay");
        }
    }

    /// See [`Overlay::refusal`].
    pub(crate) fn refusal(&self, bucket: &str, key: &str) -> Option<nilas_net::S3Error> {
        self.of(bucket).overlay.get()?.upgrade()?.refusal(bucket, key)
    }

    /// The origin of a bucket.
    pub fn of(&self, bucket: &str) -> &OriginSource {
        &self.sources[self.routes.origin_of(bucket)]
    }

    /// See [`OriginSource::ask`].
    pub fn ask(&self, request: OriginRequest) -> impl Future<Output = OriginResult> {
        self.of(&request.bucket).ask(request)
    }

    /// See [`OriginSource::next`]; the time-out is the same for every origin.
    pub async fn next(&self, body: &mut AnswerBody) -> Option<Result<Bytes, OriginError>> {
        self.sources[0].next(body).await
    }

    /// See [`OriginSource::receive_into`].
    pub async fn receive_into(
        &self,
        body: &mut AnswerBody,
        rooms: Vec<Buffer>,
    ) -> Option<(Vec<Buffer>, Result<(), OriginError>)> {
        self.sources[0].receive_into(body, rooms).await
    }

    /// Memory reserved for response bodies in flight, over all shards and origins.
    pub fn reserved_bytes(&self) -> u64 {
        self.sources.iter().map(OriginSource::reserved_bytes).sum()
    }
}

impl Source for Origins {
    fn ask<'a>(&'a self, question: &'a Question<'a>) -> Asking<'a> {
        Source::ask(self.of(&question.subject.name.bucket), question)
    }
}
