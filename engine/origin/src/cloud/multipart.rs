//! Multipart uploads: GCS's own, and uncommitted blocks on Azure. The client carries all state, so an upload
//! survives a restart and may use several nodes: a part's ETag is `<service's id>-<bytes>`, and an Azure
//! upload id holds the metadata, which that service takes only at the end.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::header::{IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue};
use nilas_net::Code;
use object_store::PutMode;
use object_store::multipart::PartId;
use serde::{Deserialize, Serialize};

use super::attributes::{block_list_headers, to_attributes};
use super::put::{etag_response, placeholder_payload, put_mode};
use super::store::{Store, bare_etag};
use super::transport::Amendment;
use crate::s3_api::body::{Expected, receive_small};
use crate::s3_api::call::Call;
use crate::s3_api::described::{ObjectMetadata, WRITE_HEADERS, describe};
use crate::s3_api::document::CompletedPart;
use crate::s3_api::failure::{Outcome, not_implemented, refused};
use crate::s3_api::multipart::{
    check_part_order, check_part_sizes, check_size, completed, initiated, part_number,
    read_part_list,
};
use crate::s3_api::read::quoted;
use crate::{OriginAnswer, RequestBody};

/// The ID of an empty part, which is never sent to Azure.
const EMPTY_PART: &str = "empty";

/// The maximum length of a GCS upload ID. A longer one would not fit in a URL.
const UPLOAD_ID_BYTES_MAX: usize = 1024;

/// The content of an upload ID on Azure. It comes from the client, so it is validated.
#[derive(Serialize, Deserialize)]
struct AzureUpload {
    name_hash: u64,
    initiated_ms: u64,
    object: ObjectMetadata,
}

/// An upload that a request names.
#[derive(Default)]
struct Upload {
    /// The service's id; Azure has none.
    id: String,
    /// The headers of the request that completes the upload.
    headers: HeaderMap,
}

impl Upload {
    fn of(store: &Store, call: &Call) -> Outcome<Upload> {
        let id = call.parameter("uploadId").unwrap_or_default();
        if !store.is_azure && (1..=UPLOAD_ID_BYTES_MAX).contains(&id.len()) {
            return Ok(Upload { id: id.to_owned(), ..Upload::default() });
        }
        let json = URL_SAFE_NO_PAD.decode(id).unwrap_or_default();
        match serde_json::from_slice::<AzureUpload>(&json) {
            Ok(upload) if store.is_azure && upload.name_hash == name_hash(call) => {
                Ok(Upload { headers: block_list_headers(&upload.object)?, ..Upload::default() })
            }
            _ => Err(refused(Code::NoSuchUpload)),
        }
    }
}

fn name_hash(call: &Call) -> u64 {
    xxhash_rust::xxh3::xxh3_64(format!("{}/{}", call.bucket_name, call.key).as_bytes())
}

pub(super) async fn create_upload(store: &Store, call: &Call) -> Outcome<OriginAnswer> {
    call.allow_parameters(&["uploads"])?;
    call.allow_headers(&WRITE_HEADERS)?;
    let (path, amendment) = store.locate(&call.key)?;
    let object = describe(call)?;
    let attributes = to_attributes(&object, store.is_azure)?;
    let id = if store.is_azure {
        let upload =
            AzureUpload { name_hash: name_hash(call), initiated_ms: call.clock.wall().0, object };
        URL_SAFE_NO_PAD.encode(serde_json::to_vec(&upload).expect("strings and numbers are JSON"))
    } else {
        store.run(amendment, store.api.create_multipart_opts(&path, attributes.into())).await?
    };
    Ok(initiated(call, &id))
}

pub(super) async fn upload_part(
    store: &Store,
    call: &Call,
    body: RequestBody,
) -> Outcome<OriginAnswer> {
    call.allow_parameters(&["partNumber", "uploadId"])?;
    call.allow_headers(&["x-amz-checksum-"])?;
    let expected = Expected::of(call, &body)?;
    let index = part_number(call)? as usize - 1;
    let upload = Upload::of(store, call)?;
    let (path, amendment) = store.locate(&call.key)?;
    let payload = placeholder_payload(&body)?;
    let bytes = payload.content_length();
    // Azure has no empty blocks; such a part is left out of the block list.
    if store.is_azure && bytes == 0 {
        receive_small(body, expected, 0).await?;
        return etag_response(&format!("{EMPTY_PART}-0"));
    }
    let amendment = Amendment { upload: Some(body), ..amendment };
    let part = store.run(amendment, store.api.put_part(&path, &upload.id, index, payload)).await?;
    etag_response(&format!("{}-{bytes}", bare_etag(Some(&part.content_id))?))
}

pub(super) async fn complete_upload(
    store: &Store,
    call: &Call,
    body: RequestBody,
) -> Outcome<OriginAnswer> {
    call.allow_parameters(&["uploadId"])?;
    // A checksum of the whole object could not be verified.
    call.allow_headers(&["x-amz-checksum-type", "x-amz-mp-object-size"])?;
    let parts = service_parts(store, call, &read_part_list(body).await?)?;
    let Upload { id, mut headers } = Upload::of(store, call)?;
    match put_mode(store, call).await? {
        PutMode::Overwrite => None,
        _ if !store.is_azure => {
            return Err(not_implemented("conditions on CompleteMultipartUpload"));
        }
        PutMode::Create => headers.insert(IF_NONE_MATCH, HeaderValue::from_static("*")),
        PutMode::Update(seen) => {
            headers.insert(IF_MATCH, quoted(&bare_etag(seen.e_tag.as_deref())?)?)
        }
    };
    let (path, amendment) = store.locate(&call.key)?;
    let result = store
        .run(Amendment { headers, ..amendment }, store.api.complete_multipart(&path, &id, parts))
        .await?;
    let etag = bare_etag(result.e_tag.as_deref())?;
    Ok(completed(call, &ObjectMetadata { etag, ..ObjectMetadata::default() }))
}

fn service_parts(store: &Store, call: &Call, named: &[CompletedPart]) -> Outcome<Vec<PartId>> {
    check_part_order(named)?;
    // The library numbers parts by their position in the list.
    if !store.is_azure && (1..).zip(named).any(|(number, part)| part.number != number) {
        return Err(not_implemented("gaps between part numbers; number the parts from 1"));
    }
    let parts: Option<Vec<_>> = named.iter().map(|part| split_part_etag(&part.etag)).collect();
    let parts = parts.ok_or_else(|| refused(Code::InvalidPart))?;
    let sizes = parts.iter().map(|(_, bytes)| *bytes);
    check_part_sizes(named.iter().map(|part| part.number).zip(sizes.clone()))?;
    check_size(call, sizes.fold(0, u64::saturating_add))?;
    let ids = parts.into_iter().filter_map(|(id, _)| match store.is_azure {
        true => (id != EMPTY_PART).then(|| id.to_owned()),
        false => Some(format!("\"{id}\"")),
    });
    Ok(ids.map(|content_id| PartId { content_id }).collect())
}

fn split_part_etag(etag: &str) -> Option<(&str, u64)> {
    let (id, bytes) = etag.trim_matches('"').rsplit_once('-')?;
    Some((id, bytes.parse().ok()?))
}

/// Azure has no such request: it discards uncommitted blocks after a week.
pub(super) async fn abort_upload(store: &Store, call: &Call) -> Outcome<OriginAnswer> {
    call.allow_parameters(&["uploadId"])?;
    call.allow_headers(&[])?;
    let upload = Upload::of(store, call)?;
    let (path, amendment) = store.locate(&call.key)?;
    store.run(amendment, store.api.abort_multipart(&path, &upload.id)).await?;
    Ok(OriginAnswer::empty(204, HeaderMap::new()))
}
