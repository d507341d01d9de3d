//! Checks a request body while it is read: it must not stall, and it must match the digest that was signed.
//! What a handler leaves unread is discarded, so that a client that is still sending gets to see the error.

use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes, HttpBody};
use axum::extract::Request;
use futures::StreamExt;
use http::Version;
use http::header::EXPECT;
use nilas_config::duration_text;
use nilas_net::sigv4::PayloadHash;
use sha2::{Digest, Sha256};
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::error::{ErrorKind, Result};

/// How long the rest of a refused body is discarded before the connection is closed.
const DISCARD_TIME_MAX: Duration = Duration::from_secs(5);

struct Reader {
    /// `None` once the body has ended.
    chunks: Option<BodyDataStream>,
    /// The digest so far, and the signed one.
    digests: Option<(Sha256, [u8; 32])>,
    idle_timeout: Duration,
    /// HTTP/2 can end one stream, and a client that waits for `100 Continue` has sent nothing.
    must_discard: bool,
    listener: Handle,
}

/// The same request, whose body fails with a `QueryError` if a check does.
pub(super) fn checked(request: Request, idle_timeout: Duration) -> Request {
    let (parts, body) = request.into_parts();
    let signed = parts.headers.get("x-amz-content-sha256");
    let digests = match signed.and_then(|value| PayloadHash::parse(value.as_bytes())) {
        Some(PayloadHash::Sha256(digest)) => Some((Sha256::new(), digest)),
        _ => None,
    };
    let is_being_sent = !body.is_end_stream() && !parts.headers.contains_key(EXPECT);
    let reader = Reader {
        chunks: Some(body.into_data_stream()),
        digests,
        idle_timeout,
        must_discard: is_being_sent && parts.version < Version::HTTP_2,
        listener: Handle::current(),
    };
    let chunks = futures::stream::try_unfold(reader, |mut reader| async move {
        reader.next().await.map(|chunk| chunk.map(|chunk| (chunk, reader)))
    });
    Request::from_parts(parts, Body::from_stream(chunks))
}

impl Reader {
    async fn next(&mut self) -> Result<Option<Bytes>> {
        let Some(chunks) = &mut self.chunks else { return Ok(None) };
        let problem = match timeout(self.idle_timeout, chunks.next()).await {
            Ok(Some(Ok(chunk))) => {
                self.digests.iter_mut().for_each(|(digest, _)| digest.update(&chunk));
                return Ok(Some(chunk));
            }
            Ok(None) => self.digests.take().and_then(|(digest, signed)| {
                let message = "the body does not match x-amz-content-sha256; sign it again";
                (digest.finalize()[..] != signed).then(|| ErrorKind::Unauthenticated.error(message))
            }),
            Ok(Some(Err(error))) => Some(ErrorKind::InvalidInput.error(format!(
                "the request body is truncated ({error}); nothing was committed, so send it again"
            ))),
            Err(_) => Some(ErrorKind::LimitExceeded.error(format!(
                "the request body stalled for limits.body_idle_timeout ({}); send it again",
                duration_text(self.idle_timeout)
            ))),
        };
        self.chunks = None;
        problem.map_or(Ok(None), Err)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        let Some(mut chunks) = self.chunks.take().filter(|_| self.must_discard) else { return };
        self.listener.spawn(async move {
            let discard = async { while let Some(Ok(_)) = chunks.next().await {} };
            timeout(DISCARD_TIME_MAX, discard).await.ok()
        });
    }
}
