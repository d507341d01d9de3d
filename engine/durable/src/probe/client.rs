//! The probe's requests to the origin, the checks that its steps share, and the record of what it must clean up.
//! They go past the overlay, under the node's own identity.

use std::cell::{Cell, RefCell};

use bytes::Bytes;
use futures_util::future::join_all;
use http::header::ETAG;
use http::{HeaderMap, Method};
use nilas_net::checksum::{Algorithm, checksum};
use nilas_origin::{OriginError, OriginRequest};

use crate::document::Element;
use crate::objects::{is_rate_limited, quoted, set_body};
use crate::{Condition, Local, LogError as Error};

const REPLY_BYTES_MAX: usize = 64 << 10;
/// Tries for each request that cleans up.
const CLEANUP_TRIES_MAX: usize = 3;
/// Tries for a write that is rate-limited: enough for all writers of a race to take their turns.
const RATE_LIMITED_TRIES_MAX: usize = 2 * super::RACERS;
/// Tries for a write that is throttled, which may last long.
const THROTTLED_TRIES_MAX: usize = 3;
/// How much of the origin's own error message is quoted.
const MESSAGE_CHARACTERS_MAX: usize = 400;
/// A namespace, a table and its data directory.
const TABLE_DIRECTORIES: [&str; 3] = ["nilas_probe/", "nilas_probe/", "data/"];

/// What a bucket is probed for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Policy,
    NamedLog,
    /// The layout, if a named log is in another bucket.
    Layout,
}

/// A whole response.
pub(super) struct Reply {
    pub status: u16,
    headers: HeaderMap,
    pub body: Bytes,
    is_rate_limited: bool,
}

impl Reply {
    /// The text of an element directly below the root of the body.
    pub(crate) fn field(&self, name: &str) -> Option<String> {
        Some(Element::root(&self.body)?.child(name)?.text()?.into_owned())
    }

    /// The ETag in the body or the headers, in quotes.
    pub(crate) fn etag(&self) -> Option<String> {
        let header = || Some(self.headers.get(ETAG)?.to_str().ok()?.to_owned());
        self.field("ETag").or_else(header).map(|etag| quoted(&etag))
    }

    /// CompleteMultipartUpload can report an error in the body of a 200 response.
    pub(crate) fn is_success(&self) -> bool {
        matches!(self.status, 200..=299) && self.field("Code").is_none()
    }

    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self.status, 409 | 412) || self.has_code(&["PreconditionFailed"])
    }

    fn is_transient(&self) -> bool {
        (matches!(self.status, 408 | 429 | 500..) && self.status != 501)
            || self.has_code(&["InternalError", "RequestTimeout", "ServiceUnavailable", "SlowDown"])
    }

    fn has_code(&self, codes: &[&str]) -> bool {
        self.field("Code").is_some_and(|code| codes.contains(&code.as_str()))
    }

    fn summary(&self) -> String {
        match self.field("Code") {
            Some(code) => format!("{} {code}", self.status),
            None => format!("status {}", self.status),
        }
    }

    /// The summary with the origin's message, which is all that names a missing KMS permission or a retention policy.
    pub(crate) fn explanation(&self) -> String {
        let Some(message) = self.field("Message") else { return self.summary() };
        let printable = message.trim().trim_end_matches('.').chars().filter(|it| !it.is_control());
        let message: String = printable.take(MESSAGE_CHARACTERS_MAX).collect();
        format!("{}: {message}", self.summary())
    }
}

/// One run of the probe.
pub(super) struct Client<'a> {
    local: &'a Local,
    bucket: &'a str,
    prefix: &'a str,
    pub purpose: Purpose,
    /// Whether keys look like the data files of a table. A table bucket accepts no others.
    pub uses_table_keys: Cell<bool>,
    /// The key and query of each DELETE that cleans up.
    created: RefCell<Vec<(String, String)>>,
}

impl<'a> Client<'a> {
    pub(crate) fn new(
        local: &'a Local,
        bucket: &'a str,
        prefix: &'a str,
        purpose: Purpose,
    ) -> Client<'a> {
        Client {
            local,
            bucket,
            prefix,
            purpose,
            uses_table_keys: Cell::new(false),
            created: RefCell::default(),
        }
    }

    /// An unused key, which is deleted at the end.
    pub(crate) fn new_key(&self) -> String {
        let (prefix, random) = (self.prefix, self.local.random());
        let key = if self.uses_table_keys.get() {
            let missing = TABLE_DIRECTORIES.iter().skip(prefix.matches('/').count());
            let directories: String = missing.copied().collect();
            format!("{prefix}{directories}nilas-probe-{random:016x}.parquet")
        } else {
            format!("{prefix}.nilas-probe-{random:016x}")
        };
        self.delete_later(&key, String::new());
        key
    }

    /// The key that is the same in every probe of this node. It is deleted at the end.
    pub(crate) fn fixed_key(&self) -> String {
        let key = super::fixed_key(self.prefix, self.local.node.superblock.store);
        self.delete_later(&key, String::new());
        key
    }

    /// Content that no other write has.
    pub(crate) fn new_body(&self) -> String {
        format!("Nilas write-back probe {:016x}\n", self.local.random())
    }

    /// Forgets a key that the origin has refused to create.
    pub(crate) fn forget(&self, key: &str) {
        self.created.borrow_mut().retain(|(created, _)| created != key);
    }

    pub(crate) fn delete_later(&self, key: &str, query_raw: String) {
        self.created.borrow_mut().push((key.to_owned(), query_raw));
    }

    pub(crate) fn request(&self, method: Method, key: &str, query_raw: String) -> OriginRequest {
        OriginRequest::for_object(method, self.bucket, key).with_raw_query(query_raw)
    }

    pub(crate) fn bucket_request(&self, query_raw: &str) -> OriginRequest {
        OriginRequest::for_bucket(Method::GET, self.bucket).with_raw_query(query_raw)
    }

    pub(crate) async fn put(
        &self,
        key: &str,
        body: &str,
        when: Condition<'_>,
    ) -> Result<Reply, Error> {
        self.send_paced(|| with_body(self.request(Method::PUT, key, String::new()), body, when))
            .await
    }

    /// Sends a request with a body and a condition.
    pub(crate) async fn write(
        &self,
        request: OriginRequest,
        body: &str,
        condition: Condition<'_>,
    ) -> Result<Reply, Error> {
        self.send(with_body(request, body, condition)).await
    }

    /// Fails with [`Error::Unavailable`] if the response says nothing about the origin's abilities.
    pub(crate) async fn send(&self, request: OriginRequest) -> Result<Reply, Error> {
        self.conclusive(self.exchange(request).await?)
    }

    /// The same for a write, which is repeated while it is rate-limited. A policy cannot work at such an origin.
    async fn send_paced(&self, request: impl Fn() -> OriginRequest) -> Result<Reply, Error> {
        let mut reply = self.exchange(request()).await?;
        for tries in 1..RATE_LIMITED_TRIES_MAX {
            let is_throttled = reply.has_code(&["SlowDown"]) && tries < THROTTLED_TRIES_MAX;
            if !(reply.is_rate_limited || is_throttled) || self.purpose == Purpose::Policy {
                break;
            }
            self.local.wait_for_rate_limit().await;
            reply = self.exchange(request()).await?;
        }
        self.conclusive(reply)
    }

    async fn exchange(&self, request: OriginRequest) -> Result<Reply, Error> {
        let failed = |error: OriginError| self.unavailable(&error.to_string());
        let mut answer = self.local.ask_origin(request).await.map_err(failed)?;
        let is_rate_limited = is_rate_limited(&answer);
        let body = self.local.collect(&mut answer, REPLY_BYTES_MAX).await.map_err(failed)?;
        Ok(Reply { status: answer.status, headers: answer.headers, body, is_rate_limited })
    }

    fn conclusive(&self, reply: Reply) -> Result<Reply, Error> {
        if reply.is_transient() {
            return Err(self.unavailable(&format!("the origin responded with {}", reply.summary())));
        }
        Ok(reply)
    }

    pub(crate) fn unsuitable(&self, reason: &str) -> Error {
        let purpose = match self.purpose {
            Purpose::Policy => "write-back",
            Purpose::NamedLog => "WAL streams and block devices",
            Purpose::Layout => "write_back.layout",
        };
        Error::Invalid(format!("bucket {} is not suitable for {purpose}: {reason}", self.bucket))
    }

    fn unavailable(&self, cause: &str) -> Error {
        Error::Unavailable(format!(
            "bucket {} could not be probed ({cause}); try again",
            self.bucket
        ))
    }

    pub(crate) fn require_success(&self, reply: &Reply, what: &str) -> Result<(), Error> {
        if reply.is_success() {
            return Ok(());
        }
        let advice = match reply.status {
            401 | 403 => "grant it to the node's origin credentials",
            404 => "check that the bucket exists",
            _ if reply.field("Code").is_some_and(|code| code.starts_with("KMS.")) => {
                "check the bucket's KMS key"
            }
            _ => "use an origin that supports it",
        };
        Err(self.unsuitable(&format!("{what} failed with {}; {advice}", reply.explanation())))
    }

    pub(crate) fn require_refusal(&self, reply: &Reply, what: &str) -> Result<(), Error> {
        if reply.is_refusal() {
            return Ok(());
        }
        Err(self.unsuitable(&format!(
            "the origin ignores {what} ({} instead of 412); use an origin with conditional writes",
            reply.summary()
        )))
    }

    /// Checks that the object has this ETag.
    pub(crate) async fn require_stored(&self, key: &str, etag: &str) -> Result<(), Error> {
        let reply = self.send(self.request(Method::HEAD, key, String::new())).await?;
        self.require_success(&reply, "a HEAD of a new object")?;
        if reply.etag().as_deref() == Some(etag) {
            return Ok(());
        }
        Err(self.unsuitable(
            "a HEAD did not return the ETag of the last successful write; use an origin with \
             atomic conditional writes and consistent reads",
        ))
    }

    /// The index of the one write that succeeded in a race.
    pub(crate) fn only_winner(&self, replies: &[Reply], what: &str) -> Result<usize, Error> {
        let mut winners = Vec::new();
        for (index, reply) in replies.iter().enumerate().filter(|(_, reply)| !reply.is_refusal()) {
            self.require_success(reply, &format!("one of several concurrent {what}"))?;
            winners.push(index);
        }
        match winners[..] {
            [winner] => Ok(winner),
            [] => Err(self.unavailable(&format!("the origin refused all concurrent {what}"))),
            _ => Err(self.unsuitable(&format!(
                "{} of {} concurrent {what} succeeded where only one may; use an origin with \
                 atomic conditional writes",
                winners.len(),
                replies.len()
            ))),
        }
    }

    /// Aborts the uploads and deletes the objects. What remains is logged.
    pub(crate) async fn clean_up(&self) -> Result<(), Error> {
        let created = self.created.take();
        let deletes = created.iter().map(|(key, query_raw)| self.delete(key, query_raw));
        join_all(deletes).await.into_iter().collect()
    }

    async fn delete(&self, key: &str, query_raw: &str) -> Result<(), Error> {
        let mut result = Ok(());
        for _ in 0..CLEANUP_TRIES_MAX {
            let request = || self.request(Method::DELETE, key, query_raw.to_owned());
            result = self.send_paced(request).await.and_then(|reply| match reply.status {
                404 => Ok(()),
                _ if query_raw.is_empty() => self.require_success(&reply, "a DELETE"),
                _ => self.require_success(&reply, "AbortMultipartUpload"),
            });
            if !matches!(result, Err(Error::Unavailable(_))) {
                break;
            }
        }
        result.inspect_err(|error| {
            tracing::warn!("the probe may have left {}/{key} behind: {error}", self.bucket);
        })
    }
}

fn with_body(mut request: OriginRequest, body: &str, condition: Condition<'_>) -> OriginRequest {
    let md5 = checksum(Algorithm::Md5, body.as_bytes());
    set_body(&mut request, Bytes::copy_from_slice(body.as_bytes()), &md5, condition);
    request
}
