//! Exchanges a key of the origin for session credentials, for `nilas session`. The request is not signed, because the
//! node does not know the key. The origin authenticates it instead: a session is issued only for buckets in which the
//! origin has just let that key list a folder or read an object.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Method};
use nilas_net::head::{self, RequestHead};
use nilas_net::target::Target;
use nilas_net::{Code, S3Error};
use nilas_origin::{IdentityId, Signer};
use nilas_service::access::{EXCHANGE_BYTES_MAX, EXCHANGE_QUERY, ExchangeKey, ExchangeRequest};

use super::answer::{self, HeadSink};
use super::buffers;
use super::client::Client;
use super::client::body::{Body, PIECE_BYTES_MAX};
use super::request::{Next, Request};
use crate::home::open::table::listing::listing;
use crate::metrics::{Failure, Tier};
use crate::object::identity::NameRef;
use crate::shard::Shard;
use crate::source::object_request;

/// Held until the origin has responded, which also bounds the origin requests that strangers can cause.
const MEMORY_BYTES: u64 = EXCHANGE_BYTES_MAX as u64 + 2 * PIECE_BYTES_MAX as u64;
const DISABLED: &str = "This node does not exchange keys for sessions. Have the operator set \
    auth.exchange = true.";

/// Whether a request asks for an exchange.
pub(super) fn is_request(head: &RequestHead<'_>, target: &Target<'_>) -> bool {
    head.method() == head::Method::Post
        && target.bucket.is_none()
        && head.query_raw().trim_end_matches('=') == EXCHANGE_QUERY
}

pub(super) async fn serve(shard: &Rc<Shard>, client: &mut Client, request: &Request<'_>) -> Next {
    let session = match exchange(shard, client, request).await {
        Ok(session) => session,
        Err(error) => {
            shard.counters.failure(Failure::Refused);
            return answer::fail(shard, client, request, &error, Next::Linger).await;
        }
    };
    let body = serde_json::to_vec(&session).expect("strings and a number");
    let (mut sink, next) = (HeadSink::new(shard), request.next(shard));
    answer::begin(&mut sink, shard, request.id, 200, next)
        .header("Content-Type", b"application/json")
        .header("Cache-Control", b"no-store")
        .number("Content-Length", body.len() as u64)
        .finish();
    request.count(shard, 200, Tier::Node);
    let mut parts = client.parts();
    sink.push_to(&mut parts);
    parts.push_bytes(Bytes::from(body));
    client.send(parts).await.map_or(Next::Close, |()| next)
}

async fn exchange(
    shard: &Rc<Shard>,
    client: &mut Client,
    request: &Request<'_>,
) -> Result<ExchangeKey, S3Error> {
    let issuer =
        shard.access.exchange_issuer().ok_or(S3Error::because(Code::AccessDenied, DISABLED))?;
    let memory = buffers::reserve_unproved(shard, MEMORY_BYTES).await;
    let _memory = memory.map_err(|_| S3Error::new(Code::SlowDown))?;
    let patience = shard.s3.limits.get().header_timeout;
    let body = shard.reactor.timeout(patience, read_body(client, request.head)).await;
    let body = body.map_err(|_| S3Error::new(Code::RequestTimeout))??;
    let asked = ExchangeRequest::parse(&body, shard.reactor.clock().wall())
        .map_err(|problem| S3Error::because(Code::InvalidRequest, problem))?;
    request.notes.access_key(&asked.key.access_key);
    // As a vended key, so that an origin that does not check keys refuses it. Nothing is cached for this identity.
    let signer = Signer::Vended(Arc::new(asked.key.signing_key()), IdentityId::vended(0));
    for (bucket, key) in &asked.locations {
        verify(shard, NameRef { bucket, key }, &signer).await?;
    }
    Ok(asked.issue(issuer, shard.reactor.clock().wall()))
}

async fn read_body(client: &mut Client, head: &RequestHead<'_>) -> Result<Vec<u8>, S3Error> {
    let (mut body, mut bytes) = (Body::of(head), Vec::new());
    let incomplete = |_| S3Error::new(Code::IncompleteBody);
    while let Some(piece) = body.next(client).await.map_err(incomplete)? {
        if bytes.len() + piece.len() > EXCHANGE_BYTES_MAX {
            return Err(S3Error::new(Code::MaxMessageLengthExceeded));
        }
        bytes.extend_from_slice(&piece);
    }
    Ok(bytes)
}

/// Checks that the origin lets the key list a folder or read an object.
async fn verify(shard: &Shard, name: NameRef<'_>, signer: &Signer) -> Result<(), S3Error> {
    let NameRef { bucket, key } = name;
    let denied = |message: String| S3Error::because(Code::AccessDenied, message);
    if !shard.settings.allows_bucket(bucket) {
        return Err(denied(format!("The bucket {bucket} is not in this node's buckets.allow.")));
    }
    let (action, asked) = if key.is_empty() || key.ends_with('/') {
        ("list", listing(bucket, key, "", 1, signer))
    } else {
        ("read", object_request(Method::HEAD, &name.to_name(), signer.clone(), HeaderMap::new()))
    };
    // Directly, because write-back would upload pending objects for a key that nobody has checked yet.
    let response = shard.origin.of(bucket).ask_directly(asked, false).await;
    let response = response.map_err(|error| answer::origin_failure(&error).0)?;
    match response.status {
        200 => Ok(()),
        status if response.is_throttled() || status >= 500 => Err(S3Error::because(
            Code::ServiceUnavailable,
            format!("The origin responded with {status}, so the key was not checked. Try again."),
        )),
        status => {
            // The response to a HEAD has no code.
            let code = response.error_code().map(|code| format!(" {code}")).unwrap_or_default();
            Err(denied(format!(
                "The origin did not let this key {action} s3://{bucket}/{key} ({status}{code}). \
                 Check that the key is right and has not expired. Then name a folder that it may \
                 list, with a final slash, or an object that it may read."
            )))
        }
    }
}
