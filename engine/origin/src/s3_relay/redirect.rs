//! Sends a request to its bucket's region: again after a redirect, and directly from then on. A
//! streamed body cannot be sent twice, so the first write to a bucket keeps a copy of its body or
//! looks up the region beforehand. If neither is possible, the client gets a retryable error.

use std::sync::Arc;
use std::time::Duration;

use http::Method;

use super::S3Relay;
use super::exchange::Transport;
use super::head::{Head, Signing};
use super::region::{Location, Verdict};
use super::replay::Replay;
use crate::{
    AnswerBody, OriginAnswer, OriginError, OriginRequest, OriginResult, RequestBody, SigningKey,
};

/// Memory for the copies of all first writes in flight.
pub(super) const REPLAY_BYTES_MAX: usize = 16 << 20;
/// An endpoint may name its own region first, and only then the bucket's.
const REDIRECTS_MAX: usize = 2;
/// A longer error response is not S3's, and is passed on without being examined.
const ERROR_BYTES_MAX: usize = 64 << 10;
/// After this, the request goes ahead without the lookup's result.
const LOOKUP_TIME_MAX: Duration = Duration::from_secs(5);

impl S3Relay {
    /// Signs and sends `request`, taking its body.
    pub(super) async fn send(
        &self,
        via: &impl Transport,
        request: &mut OriginRequest,
        key: Option<&SigningKey>,
    ) -> OriginResult {
        // Outside AWS only the signature can change.
        if key.is_none() && !self.regions.is_aws() {
            return self.send_to(via, &self.regions.configured, request, key).await;
        }
        let bucket = request.bucket.clone();
        let has_body = matches!(request.body, RequestBody::Stream(_));
        let (mut known, mut replay) = (self.regions.get(&bucket), None);
        if known.is_none() && has_body {
            replay = self.record(request);
            if replay.is_none() && self.regions.expects_redirects() {
                known = self.look_up(via, &bucket, key).await;
            }
        }
        let is_known = known.is_some();
        let mut at = known.unwrap_or_else(|| Arc::clone(&self.regions.configured));
        let mut redirects = 0;
        loop {
            let (response, verdict) = self.try_at(via, &at, request, key).await?;
            let next = match &verdict {
                _ if redirects == REDIRECTS_MAX => None,
                Verdict::Moved(region) => Some(self.regions.locate(region)),
                Verdict::Doubtful if is_known || redirects > 0 => None,
                Verdict::Doubtful | Verdict::Elsewhere => self.look_up(via, &bucket, key).await,
                Verdict::Accepted => None,
            };
            let Some(next) = next.filter(|next| *next != at) else {
                match verdict {
                    _ if redirects == 0 => {}
                    Verdict::Accepted | Verdict::Doubtful => self.regions.remember(&bucket, &at),
                    Verdict::Moved(_) | Verdict::Elsewhere => self.regions.forget(&bucket),
                }
                self.learn(request, &response, (!is_known).then_some(&at));
                return Ok(response);
            };
            match &mut replay {
                Some(replay) => request.body = RequestBody::Stream(replay.stream()),
                None if has_body => {
                    // Nothing was written, and clients retry a 503.
                    self.regions.remember(&bucket, &next);
                    return Err(OriginError::Busy);
                }
                None => {}
            }
            (at, redirects) = (next, redirects + 1);
        }
    }

    /// Makes the body replayable if it fits. Not on AWS, which may close the connection on a
    /// misdirected body before its response can be read.
    fn record(&self, request: &mut OriginRequest) -> Option<Replay> {
        let RequestBody::Stream(body) = &request.body else { return None };
        let memory =
            Replay::reserve(body, &self.replay_memory).filter(|_| !self.regions.is_aws())?;
        let RequestBody::Stream(body) = take_body(request) else { return None };
        let mut replay = Replay::new(body, memory);
        request.body = RequestBody::Stream(replay.stream());
        Some(replay)
    }

    /// Only a request for an object proves a location: GetBucketLocation succeeds in any region.
    fn learn(&self, request: &OriginRequest, response: &OriginAnswer, at: Option<&Arc<Location>>) {
        let is_served = matches!(response.status, 200..300 | 304 | 404 | 412 | 416);
        if is_served && creates_or_deletes_bucket(request) {
            self.regions.forget(&request.bucket);
        } else if let Some(at) = at.filter(|_| is_served && request.key.is_some()) {
            self.regions.remember(&request.bucket, at);
        }
    }

    /// Looks up the bucket's region at the origin, and caches it. Returns `None` if it stays
    /// unknown.
    async fn look_up(
        &self,
        via: &impl Transport,
        bucket: &str,
        key: Option<&SigningKey>,
    ) -> Option<Arc<Location>> {
        let configured = &self.regions.configured;
        let fallback = self.regions.fallback().map(|region| self.regions.locate(region));
        // HeadBucket is enough on AWS. Other servers name the region only in an error body.
        let attempts = [(Method::HEAD, configured), (Method::GET, configured)];
        let attempts = attempts.into_iter().chain(fallback.as_ref().map(|at| (Method::GET, at)));
        let lookup = async {
            for (method, at) in attempts {
                let mut request = lookup_request(method, bucket);
                match self.try_at(via, at, &mut request, key).await.ok()? {
                    (_, Verdict::Moved(region)) => return Some(self.regions.locate(&region)),
                    (response, Verdict::Accepted) => {
                        return matches!(response.status, 200 | 403 | 404).then(|| Arc::clone(at));
                    }
                    (_, Verdict::Elsewhere | Verdict::Doubtful) => {}
                }
            }
            None
        };
        let found = tokio::select! {
            biased;
            found = Box::pin(lookup) => found?,
            () = via.sleep(LOOKUP_TIME_MAX) => return None,
        };
        self.regions.remember(bucket, &found);
        Some(found)
    }

    /// One exchange, and what its response says about the region.
    async fn try_at(
        &self,
        via: &impl Transport,
        location: &Location,
        request: &mut OriginRequest,
        key: Option<&SigningKey>,
    ) -> Result<(OriginAnswer, Verdict), OriginError> {
        let mut response = self.send_to(via, location, request, key).await?;
        let is_head = request.method == Method::HEAD;
        let is_long = response.length.is_some_and(|bytes| bytes > ERROR_BYTES_MAX as u64);
        if !self.regions.may_object(response.status) || (is_long && !is_head) {
            return Ok((response, Verdict::Accepted));
        }
        let body = response.body.collect(ERROR_BYTES_MAX).await?;
        let verdict =
            self.regions.judge(response.status, &response.headers, (!is_head).then_some(&body));
        response.body = AnswerBody::whole(body.into());
        Ok((response, verdict))
    }

    async fn send_to(
        &self,
        via: &impl Transport,
        location: &Location,
        request: &mut OriginRequest,
        key: Option<&SigningKey>,
    ) -> OriginResult {
        let now = request.signed_at().unwrap_or_else(|| self.clock.wall());
        let signing = Signing { key, region: &location.region, now };
        let head = Head::new(&location.endpoint, self.addressing, request, &signing)?;
        via.exchange(self, head, take_body(request)).await
    }
}

fn take_body(request: &mut OriginRequest) -> RequestBody {
    std::mem::replace(&mut request.body, RequestBody::Empty)
}

fn creates_or_deletes_bucket(request: &OriginRequest) -> bool {
    matches!(request.method, Method::PUT | Method::DELETE)
        && request.key.is_none()
        && request.query_raw.is_empty()
}

/// Needs no permission: a wrong region is reported before access is checked.
fn lookup_request(method: Method, bucket: &str) -> OriginRequest {
    if method == Method::GET && !bucket.is_empty() {
        return OriginRequest::listing(bucket, &[("max-keys", "1")]);
    }
    OriginRequest::for_bucket(method, bucket)
}
