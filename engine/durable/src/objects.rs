//! Requests that go straight to the origin under the node's own identity, past the cache and write-back.
//! They invalidate nothing, so objects that change must be read here too. A write whose outcome is unknown is never
//! retried. ETags are opaque: they need not be digests, and may change when the same content is written again.

mod digest;
mod listing;
mod origin;

pub use listing::decode_name;
pub(crate) use origin::is_rate_limited;

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ETAG, IF_MATCH, IF_NONE_MATCH};
use http::{HeaderValue, Method};
use nilas_base::ByteRange;
use nilas_cache::object::mapping::content_range;
use nilas_net::checksum::{Algorithm, Checksum, checksum};
use nilas_origin::{AnswerBody, OriginAnswer, OriginError, OriginRequest, RequestBody};
use tokio::runtime::Handle;

use crate::Local;
use crate::upkeep::Upload;

/// How long a response may take to begin. An upload gets another second for each `UPLOAD_BYTES_PER_SECOND_MIN`.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(30);
const UPLOAD_BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// Tries for a PUT that is rate-limited. A device's head often changes twice within a second.
const RATE_LIMITED_TRIES_MAX: usize = 3;

/// The condition of a write.
#[derive(Clone, Copy, Debug)]
pub enum Condition<'a> {
    /// Whatever the key holds is overwritten.
    None,
    /// The key must not exist.
    Absent,
    /// The quoted ETag that the object must have.
    Matches(&'a str),
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ObjectError {
    /// The condition did not hold, or a concurrent write won. Nothing was written.
    #[error("the object was changed by another writer")]
    Conflict,
    /// Any other failure. A write may have taken effect, or may do so later.
    #[error("{0}")]
    Failed(String),
}

/// An object, or a range of it.
#[derive(Clone, Debug)]
pub struct Object {
    /// The content.
    pub bytes: Bytes,
    /// The ETag, in quotes.
    pub etag: String,
}

/// The ETag, in quotes, that a PUT of this content gets from an origin that has passed a policy's probe.
/// The bucket of a named log need not have passed that one.
pub(crate) fn etag_of(content: impl AsRef<[u8]>) -> String {
    format!("\"{}\"", checksum(Algorithm::Md5, content.as_ref()).hex())
}

/// Gives a request a body, its digest and a condition.
pub(crate) fn set_body(
    request: &mut OriginRequest,
    body: Bytes,
    md5: &Checksum,
    condition: Condition<'_>,
) {
    // Text that cannot be a header is no object's ETag either, so the condition fails.
    let value = |text: &str| HeaderValue::from_str(text).unwrap_or(HeaderValue::from(0));
    match condition {
        Condition::None => None,
        Condition::Absent => request.headers.insert(IF_NONE_MATCH, value("*")),
        Condition::Matches(etag) => request.headers.insert(IF_MATCH, value(etag)),
    };
    request.headers.insert("content-md5", value(&md5.base64()));
    request.body = RequestBody::whole(body);
}

impl Local {
    /// Takes a response's whole body.
    pub async fn collect(
        &self,
        answer: &mut OriginAnswer,
        bytes_max: usize,
    ) -> Result<Bytes, OriginError> {
        let mut body = std::mem::replace(&mut answer.body, AnswerBody::empty());
        let mut all = Vec::new();
        while let Some(piece) = self.shard.origin.next(&mut body).await {
            all.extend_from_slice(&piece?);
            if all.len() > bytes_max {
                return Err(OriginError::broken(format!(
                    "the response is longer than {bytes_max} bytes"
                )));
            }
        }
        Ok(all.into())
    }
}

/// The objects of one bucket.
#[derive(Clone)]
pub struct Objects {
    local: Rc<Local>,
    bucket: String,
    digest_runtime: Option<Handle>,
}

impl Objects {
    /// Sends no request yet.
    pub fn new(local: &Rc<Local>, bucket: impl Into<String>) -> Objects {
        Objects { local: Rc::clone(local), bucket: bucket.into(), digest_runtime: None }
    }

    /// Computes the digests of large uploads on a runtime instead of the shard.
    pub fn with_digests_on(self, runtime: Handle) -> Objects {
        Objects { digest_runtime: Some(runtime), ..self }
    }

    /// An object, or the part of a range that it has; `None` if the key does not exist. A range must not be empty.
    pub async fn get(
        &self,
        key: &str,
        range: Option<ByteRange>,
        bytes_max: usize,
    ) -> Result<Option<Object>, ObjectError> {
        let Some((first, mut rest)) = self.get_once(key, range, bytes_max).await? else {
            return Ok(None);
        };
        if rest.is_none() {
            return Ok(Some(first));
        }
        let mut bytes = first.bytes.to_vec();
        while rest.is_some() {
            match self.get_once(key, rest, bytes_max - bytes.len()).await? {
                Some((next, next_rest)) if next.etag == first.etag => {
                    bytes.extend_from_slice(&next.bytes);
                    rest = next_rest;
                }
                _ => return Err(self.failed("GET", key, "the object changed while it was read")),
            }
        }
        Ok(Some(Object { bytes: bytes.into(), etag: first.etag }))
    }

    /// One response, and the rest of the range if the origin has sent less of it than the object has.
    async fn get_once(
        &self,
        key: &str,
        range: Option<ByteRange>,
        bytes_max: usize,
    ) -> Result<Option<(Object, Option<ByteRange>)>, ObjectError> {
        let request = OriginRequest::for_object(Method::GET, &self.bucket, key)
            .with_range(range.map(|it| it.start..it.end));
        let mut answer = self.send(request, 0).await?;
        match (answer.status, range, etag_header(&answer)) {
            (200, None, Some(etag)) | (206, Some(_), Some(etag)) => {
                let bytes = self.local.collect(&mut answer, bytes_max).await;
                let bytes = bytes.map_err(|it| self.failed("GET", key, it))?;
                let Some((asked, (sent, length))) = range.zip(content_range(&answer.headers))
                else {
                    return Ok(Some((Object { bytes, etag }, None)));
                };
                if sent.start != asked.start || sent.len() != bytes.len() as u64 {
                    return Err(self.failed("GET", key, "the origin sent another range"));
                }
                let end = asked.end.min(length);
                let rest = (sent.end < end).then(|| ByteRange::new(sent.end, end));
                Ok(Some((Object { bytes, etag }, rest)))
            }
            (404, ..) if answer.error_code() != Some("NoSuchBucket") => Ok(None),
            _ => Err(self.unexpected("GET", key, &answer)),
        }
    }

    /// The length and ETag of an object; `None` if the key or the bucket does not exist.
    pub async fn head(&self, key: &str) -> Result<Option<(u64, String)>, ObjectError> {
        let request = OriginRequest::for_object(Method::HEAD, &self.bucket, key);
        let answer = self.send(request, 0).await?;
        match (answer.status, answer.length.zip(etag_header(&answer))) {
            (200, Some(found)) => Ok(Some(found)),
            (404, _) => Ok(None),
            _ => Err(self.unexpected("HEAD", key, &answer)),
        }
    }

    /// Writes an object, and returns its ETag.
    pub async fn put(
        &self,
        key: &str,
        body: Bytes,
        condition: Condition<'_>,
    ) -> Result<String, ObjectError> {
        let md5 = self.md5(&body).await;
        let answer = self.send_put(key, body, &md5, condition).await?;
        match (answer.status, condition, etag_header(&answer)) {
            (200, _, Some(etag)) => Ok(etag),
            (409 | 412, Condition::Absent | Condition::Matches(_), _) => Err(ObjectError::Conflict),
            (404, Condition::Matches(_), _) if answer.error_code() != Some("NoSuchBucket") => {
                Err(ObjectError::Conflict)
            }
            _ => Err(self.unexpected("PUT", key, &answer)),
        }
    }

    /// Deletes an object, if it exists.
    pub async fn delete(&self, key: &str) -> Result<(), ObjectError> {
        let request = OriginRequest::for_object(Method::DELETE, &self.bucket, key);
        let answer = self.send(request, 0).await?;
        match answer.status {
            200 | 204 | 404 => Ok(()),
            _ => Err(self.unexpected("DELETE", key, &answer)),
        }
    }

    /// Sends a PUT, and repeats it while it is rate-limited.
    async fn send_put(
        &self,
        key: &str,
        body: Bytes,
        md5: &Checksum,
        condition: Condition<'_>,
    ) -> Result<OriginAnswer, ObjectError> {
        let mut tries = 0;
        loop {
            let mut request = OriginRequest::for_object(Method::PUT, &self.bucket, key);
            set_body(&mut request, body.clone(), md5, condition);
            let answer = self.send(request, body.len() as u64).await?;
            tries += 1;
            if tries == RATE_LIMITED_TRIES_MAX || !is_rate_limited(&answer) {
                return Ok(answer);
            }
            drop(answer);
            self.local.wait_for_rate_limit().await;
        }
    }

    async fn send(&self, request: OriginRequest, length: u64) -> Result<OriginAnswer, ObjectError> {
        let (method, key) = (request.method.clone(), request.key.clone().unwrap_or_default());
        let limit = REQUEST_TIME_MAX + Duration::from_secs(length / UPLOAD_BYTES_PER_SECOND_MIN);
        let result = self.local.shard.reactor.timeout(limit, self.local.ask_origin(request)).await;
        if method == Method::PUT {
            let upload = result.as_ref().map_or(Upload::Failed, Upload::of);
            self.local.note_upload_outcome(&self.bucket, &key, upload);
        }
        match result {
            Ok(result) => result.map_err(|error| self.failed(method.as_str(), &key, error)),
            Err(_) => Err(self.failed(method.as_str(), &key, "the origin is too slow")),
        }
    }

    fn unexpected(&self, operation: &str, key: &str, answer: &OriginAnswer) -> ObjectError {
        let (status, code) = (answer.status, answer.error_code().unwrap_or("no error code"));
        self.failed(operation, key, format_args!("the origin responded with {status} ({code})"))
    }

    fn failed(&self, operation: &str, key: &str, cause: impl std::fmt::Display) -> ObjectError {
        ObjectError::Failed(format!("{operation} of {}/{key} failed: {cause}", self.bucket))
    }
}

fn etag_header(answer: &OriginAnswer) -> Option<String> {
    answer.headers.get(ETAG)?.to_str().ok().map(quoted)
}

pub(crate) fn quoted(etag: &str) -> String {
    format!("\"{}\"", etag.trim_matches('"'))
}
