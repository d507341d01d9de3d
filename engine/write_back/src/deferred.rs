//! Multipart uploads of table files that start without the origin.
//!
//! PyArrow writes even the smallest file in three requests, and a commit writes three kinds of files one after another.
//! So for these files the node issues the upload ID itself, and the key's owner logs the upload and its parts. What the
//! origin gets depends on how the upload continues:
//!
//! - A data file with one short part becomes a version that is uploaded by one PUT.
//! - For any other data file, the owner creates an upload at the origin in the background (`owner::deferred`).
//! - A metadata file with one part is sent by one PUT, for which its completion waits (`metadata`).
//! - Before any request is relayed, the owner creates the origin's upload, sends the parts, and stores the origin's ID
//!   in an `alias`. The rest of the upload is relayed under that ID.
//!
//! A member without a store would pass such an ID to the origin, so none is issued while there is one.

pub(crate) mod alias;
mod metadata;

use std::rc::Rc;

use http::{HeaderMap, Method};
use nilas_durable::Patience;
use nilas_durable::document::document;
use nilas_ec::partition::{Completion, Headers, Name, Reply};
use nilas_iceberg::naming::is_table_metadata;
use nilas_net::error::put_element;
use nilas_net::operation::Operation;
use nilas_net::{Code, S3Error, query};
use nilas_origin::{OriginAnswer, OriginRequest};

use crate::call::{CallV2, ReplyV2};
use crate::commit::Marker;
use crate::multipart::{self, RESULT_BYTES_MAX, ResultDocument};
use crate::overlay::{Failure, Handled, route_object};
use crate::service::Service;
use crate::{bypass, content, request, response};

/// An ID continues with 32 hexadecimal digits.
const ID_PREFIX: &str = "nilas-";
const DATA_SUFFIXES: [&str; 4] = [".parquet", ".orc", ".avro", ".puffin"];

/// Whether an upload ID was issued by a node.
pub(crate) fn is_deferred(upload_id: &str) -> bool {
    let digits = upload_id.strip_prefix(ID_PREFIX).unwrap_or_default();
    digits.len() == 32 && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Whether a request names such an upload. It may have outlived its policy.
pub(crate) fn is_named_by(request: &OriginRequest) -> bool {
    is_deferred(&multipart::upload_id(request))
}

/// Whether a key ends as the data and delete files of a table do.
pub(crate) fn has_data_suffix(key: &str) -> bool {
    DATA_SUFFIXES.iter().any(|suffix| key.ends_with(suffix))
}

/// Only table files are deferred, because their writers neither list uploads nor compute multipart ETags.
fn is_table_file(key: &str) -> bool {
    if request::can_be_dirty(key) {
        let is_in_data_directory = key.starts_with("data/") || key.contains("/data/");
        return is_in_data_directory && has_data_suffix(key) && Marker::of(key).is_none();
    }
    request::is_ordinary_key(key) && (key.ends_with(".avro") || is_table_metadata(key))
}

/// Whether a part goes to the origin as a PUT, if it stays the only one of its upload. It is not sent until that is known.
pub(crate) fn may_become_put(
    service: &Service,
    name: &Name,
    (upload_id, number): (&str, u16),
    length: u64,
) -> bool {
    let must_be_last = length < service.shared.settings.part_bytes_min;
    is_deferred(upload_id) && number == 1 && (must_be_last || !request::can_be_dirty(&name.key))
}

/// Whether the object's checksum, if it has one, is the same after a PUT.
fn has_put_checksum(request: &OriginRequest) -> bool {
    let header = |name| request::header(&request.headers, name);
    matches!(
        (header("x-amz-checksum-algorithm"), header("x-amz-checksum-type")),
        (None | Some("CRC64NVME"), None)
            | (Some("CRC32" | "CRC32C" | "CRC64NVME"), Some("FULL_OBJECT"))
    )
}

/// Whether the parts are likely to be staged. Relaying a deferred upload takes more round trips than relaying another.
fn has_room(service: &Service) -> bool {
    let (view, bytes) = (service.local.view(), service.shared.settings.part_bytes_min);
    let reports = view.directory.nodes.iter().filter_map(|node| node.report());
    let needed = view.layout.geometry.map_or(view.layout.tolerate + 1, |it| it.quorum);
    reports.filter(|report| report.room_bytes >= bytes).count() >= needed.into()
}

/// Responds to a CreateMultipartUpload; `None` if the origin must create the upload.
pub(crate) async fn create(
    service: &Rc<Service>,
    name: &Name,
    request: &OriginRequest,
) -> Option<OriginAnswer> {
    let headers = multipart::creation_headers(request)?;
    let is_suitable = is_table_file(&name.key)
        && has_put_checksum(request)
        && service.is_writing_back(name, |policy| policy.multipart)
        && service.local.have_all_members_stores()
        && has_room(service);
    if !is_suitable || !alias::is_permitted(service).await {
        return None;
    }
    if let Some(answer) = bypass::create(service, name, request).await {
        return Some(answer);
    }
    let id = format!("{ID_PREFIX}{:016x}{:016x}", service.random(), service.random());
    let call = CallV2::OpenDeferred(name.clone(), id.clone(), headers.clone());
    let reply = service.call_v2(name, &call, Service::BRIEF_PATIENCE).await;
    matches!(reply, Ok(ReplyV2::Plain(Reply::Done))).then(|| created(name, &id, &headers))
}

fn created(name: &Name, id: &str, headers: &Headers) -> OriginAnswer {
    let mut xml = Vec::new();
    put_element(&mut xml, "Bucket", &name.bucket);
    put_element(&mut xml, "Key", &name.key);
    put_element(&mut xml, "UploadId", id);
    let mut answer = response::xml(document("InitiateMultipartUploadResult", &xml));
    let choices = headers.iter().filter(|(name, _)| multipart::is_checksum_choice(name));
    request::set_headers(&mut answer.headers, choices);
    answer
}

/// Handles any request that names a deferred upload.
pub(crate) async fn handle(
    service: &Rc<Service>,
    name: &Name,
    mut request: OriginRequest,
    operation: Operation,
) -> Handled {
    let mut completion = None;
    if operation == Operation::CompleteMultipartUpload {
        completion = multipart::read_completion(&mut request).await?;
    }
    let answer = match (operation, completion.clone()) {
        (Operation::UploadPart, _) => multipart::stage_part(service, name, &mut request).await?,
        (Operation::AbortMultipartUpload, _) => abort(service, name, &request).await?,
        (_, Some(completion)) if request::can_be_dirty(&name.key) => {
            multipart::log_completion(service, name, &request, completion).await?
        }
        (_, Some(completion)) => metadata::complete(service, name, &request, completion).await?,
        (_, None) => None,
    };
    if let Some(answer) = answer {
        return Ok(answer);
    }
    multipart::flush_upload(service, name, &request).await?;
    match (alias::read(service, name, &multipart::upload_id(&request)).await?, completion) {
        (Some(origin_id), _) => relay(service, name, request, operation, &origin_id).await,
        (None, Some(completion)) => repeat_completion(service, name, &request, &completion).await,
        (None, None) => Ok(no_such_upload(&request)),
    }
}

/// `None` if the origin must authorise the abort, or the log no longer has the upload.
async fn abort(
    service: &Service,
    name: &Name,
    request: &OriginRequest,
) -> Result<Option<OriginAnswer>, Failure> {
    if request::understood(request, &["uploadId"], |_| false).is_none() {
        return Ok(None);
    }
    let call = CallV2::CloseDeferred(name.clone(), multipart::upload_id(request));
    let patience = Patience { is_repeatable: false, ..Service::READ_PATIENCE };
    match service.call_v2(name, &call, patience).await? {
        ReplyV2::Plain(Reply::Done) => Ok(Some(response::empty(204, HeaderMap::new()))),
        ReplyV2::Plain(Reply::Unknown) => Err(Failure::Ambiguous),
        _ => Ok(None),
    }
}

/// Relays a request under the origin's ID, and removes the alias when the upload ends.
async fn relay(
    service: &Rc<Service>,
    name: &Name,
    mut request: OriginRequest,
    operation: Operation,
    origin_id: &str,
) -> Handled {
    let (id, replacement) = (multipart::upload_id(&request), request::upload_query(origin_id));
    let others = request.query_raw.split('&').filter(|it| query::find(it, "uploadId").is_none());
    request.query_raw = others.chain([&*replacement]).collect::<Vec<_>>().join("&");
    // The response may be read here.
    request.headers.remove(http::header::ACCEPT_ENCODING);
    let relayed = route_object(service, name, request, operation, false).await;
    let mut answer = relayed.map_err(content::blame_stores)?;
    match (operation, answer.status) {
        (Operation::AbortMultipartUpload, 200..300 | 404) => alias::remove(service, name, &id),
        (Operation::CompleteMultipartUpload, 200) => {
            let body = service.local.collect(&mut answer, RESULT_BYTES_MAX).await;
            let body = body.map_err(|_| Failure::Ambiguous)?;
            // The origin may report an error within a 200.
            if ResultDocument::parse(&body).etag.is_some() {
                alias::remove(service, name, &id);
            }
            answer = response::edited(answer.headers, body.into());
        }
        (Operation::ListParts, 200) => {
            let body = service.local.collect(&mut answer, multipart::COMPLETION_BYTES_MAX).await?;
            let [from, to] = [origin_id, &id].map(|id| format!("<UploadId>{id}</UploadId>"));
            let body = String::from_utf8_lossy(&body).replacen(&from, &to, 1);
            answer = response::edited(answer.headers, body.into());
        }
        _ => {}
    }
    Ok(answer)
}

/// A client repeats a completion whose response was lost. That succeeds if the key has the listed parts.
async fn repeat_completion(
    service: &Rc<Service>,
    name: &Name,
    request: &OriginRequest,
    completion: &Completion,
) -> Handled {
    let mut head = OriginRequest::for_object(Method::HEAD, &name.bucket, &name.key);
    head.signer = request.signer.clone();
    request::set_header(&mut head.headers, "x-amz-checksum-mode", "ENABLED");
    let found = route_object(service, name, head, Operation::HeadObject, false).await?;
    if !matches!(found.status, 200 | 403 | 404) {
        return Err(Failure::Ambiguous);
    }
    let digests: Vec<[u8; 16]> = completion.parts.iter().map(|(_, md5, _)| *md5).collect();
    let mut etags = vec![content::multipart_etag(&digests)];
    if let [md5] = &digests[..] {
        etags.push(content::etag(md5));
    }
    let stored = request::header(&found.headers, "etag").unwrap_or_default().trim_matches('"');
    let Some(etag) = etags.iter().find(|etag| etag.trim_matches('"') == stored) else {
        return Ok(no_such_upload(request));
    };
    let checksums = found.headers.iter().filter(|(name, _)| request::is_checksum(name.as_str()));
    let checksums = checksums
        .filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.to_owned())));
    Ok(multipart::completed(service, name, request, etag, &checksums.collect()))
}

fn no_such_upload(request: &OriginRequest) -> OriginAnswer {
    response::error(&S3Error::new(Code::NoSuchUpload), request)
}
