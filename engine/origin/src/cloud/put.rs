//! PutObject: one streamed PUT at the service, which enforces the condition atomically. Checksums are
//! verified by the node as the body passes; the services do not store them.

use std::sync::LazyLock;

use bytes::Bytes;
use http::HeaderMap;
use http::header::{ETAG, IF_MATCH, IF_NONE_MATCH};
use nilas_net::Code;
use object_store::{ObjectMeta, PutMode, PutOptions, PutPayload, UpdateVersion};

use super::attributes::to_attributes;
use super::read::fetch_head;
use super::store::{Store, bare_etag};
use super::transport::Amendment;
use crate::s3_api::body::Expected;
use crate::s3_api::call::Call;
use crate::s3_api::condition::Conditions;
use crate::s3_api::described::{ObjectMetadata, WRITE_HEADERS, describe};
use crate::s3_api::failure::{Outcome, refused};
use crate::s3_api::read::quoted;
use crate::{OriginAnswer, RequestBody};

/// S3's limit on one PUT or part.
const UPLOAD_BYTES_MAX: u64 = 5 << 30;

/// What placeholder payloads refer to. Never read or written, so it takes no resident memory.
static ZEROS: LazyLock<Bytes> = LazyLock::new(|| vec![0; 8 << 20].into());

pub(super) async fn put_object(
    store: &Store,
    call: &Call,
    body: RequestBody,
) -> Outcome<OriginAnswer> {
    call.allow_parameters(&[])?;
    call.allow_headers(&WRITE_HEADERS)?;
    Expected::of(call, &body)?;
    etag_response(&write_object(store, call, &describe(call)?, body).await?)
}

/// Writes the request's key under the request's conditions, and returns the new ETag.
pub(super) async fn write_object(
    store: &Store,
    call: &Call,
    object: &ObjectMetadata,
    body: RequestBody,
) -> Outcome<String> {
    let (path, amendment) = store.locate(&call.key)?;
    let attributes = to_attributes(object, store.is_azure)?;
    let payload = placeholder_payload(&body)?;
    let options =
        PutOptions { mode: put_mode(store, call).await?, attributes, ..PutOptions::default() };
    let amendment = Amendment { upload: Some(body), ..amendment };
    let result = store.run(amendment, store.api.put_opts(&path, payload, options)).await?;
    bare_etag(result.e_tag.as_deref())
}

/// `If-Match` needs a HEAD first, because GCS compares generations, not ETags. The write is then
/// conditional on the version that the HEAD returned.
pub(super) async fn put_mode(store: &Store, call: &Call) -> Outcome<PutMode> {
    let conditions = Conditions::of(&call.headers, "");
    conditions.check_write_form()?;
    if call.headers.contains_key(IF_MATCH) {
        let current = fetch_head(store, &call.key).await?;
        conditions.allow_write(Some(current.head()))?;
        let ObjectMeta { e_tag, version, .. } = current.meta;
        return Ok(PutMode::Update(UpdateVersion { e_tag, version }));
    }
    Ok(if call.headers.contains_key(IF_NONE_MATCH) { PutMode::Create } else { PutMode::Overwrite })
}

/// A payload as long as the body, for the library to sign; the transport sends the body instead.
pub(super) fn placeholder_payload(body: &RequestBody) -> Outcome<PutPayload> {
    let bytes = match body {
        RequestBody::Empty => 0,
        RequestBody::Stream(stream) => {
            stream.length.ok_or_else(|| refused(Code::MissingContentLength))?
        }
    };
    if bytes > UPLOAD_BYTES_MAX {
        return Err(refused(Code::EntityTooLarge));
    }
    let piece = |start: u64| ZEROS.slice(..(bytes - start).min(ZEROS.len() as u64) as usize);
    Ok((0..bytes).step_by(ZEROS.len()).map(piece).collect())
}

pub(super) fn etag_response(etag: &str) -> Outcome<OriginAnswer> {
    Ok(OriginAnswer::empty(200, HeaderMap::from_iter([(ETAG, quoted(etag)?)])))
}
