//! What direct requests must do differently at some origins. A local directory is asked for durable reads, and a write
//! is repeated where the origin limits how often one object may change.

use std::time::Duration;

use http::HeaderValue;
use http::header::RETRY_AFTER;
use nilas_origin::{OriginAnswer, OriginRequest, OriginResult};

use crate::Local;

/// Cloud Storage accepts one write a second to an object.
const OBJECT_WRITE_INTERVAL: Duration = Duration::from_secs(1);
/// How long an error's code may follow its headers. Without it, the status alone counts.
const ERROR_CODE_TIME_MAX: Duration = Duration::from_secs(2);

impl Local {
    /// Sends a request past the cache and write-back. What a read returns survives a power loss at the origin.
    /// A 404 comes with its error code, so that a missing bucket is not taken for a missing key.
    pub(crate) async fn ask_origin(&self, mut request: OriginRequest) -> OriginResult {
        let is_at_s3 = self.shard.settings.origin_authority(&request.bucket).is_some();
        if request.is_read() && !is_at_s3 {
            request.headers.insert(OriginRequest::DURABLE_READ_HEADER, HeaderValue::from(1));
        }
        let origin = self.shard.origin.of(&request.bucket);
        let mut answer = origin.ask_directly(request, true).await?;
        if matches!(answer.status, 403 | 404) {
            let reading = answer.read_any_error_code();
            let _ = self.shard.reactor.timeout(ERROR_CODE_TIME_MAX, reading).await;
        }
        Ok(answer)
    }

    /// Waits until a write that was rate-limited can be repeated.
    pub(crate) async fn wait_for_rate_limit(&self) {
        self.shard.reactor.sleep(self.jittered(OBJECT_WRITE_INTERVAL)).await;
    }
}

/// Whether a write was refused, without effect, for coming too soon after another one. Cloud Storage's 429 arrives here
/// as SlowDown with `Retry-After`. S3's own SlowDown has no such header; it concerns a whole prefix and may last long.
pub(crate) fn is_rate_limited(answer: &OriginAnswer) -> bool {
    answer.status == 429 || (answer.is_throttled() && answer.headers.contains_key(RETRY_AFTER))
}
