//! Multipart uploads to a key under a policy. The origin creates the upload, and the parts and the completion go to the log.
//! If any step cannot, the staged parts are flushed, and the rest of that upload is relayed. Uploads of table files
//! start without the origin; see `deferred`.

pub(crate) mod tee;

use std::rc::Rc;

use nilas_durable::document::document;
use nilas_ec::partition::{Call, Completion, Headers, Name, Reply};
use nilas_net::error::put_element;
use nilas_net::{Code, S3Error};
use nilas_origin::{AnswerBody, OriginAnswer, OriginRequest, RequestBody};
use serde::Deserialize;

use crate::commit::Marker;
use crate::overlay::{Failure, Handled};
use crate::relay::relay;
use crate::service::Service;
use crate::{Error, bypass, content, put, request, response};

/// The longest response to a creation or completion.
pub(crate) const RESULT_BYTES_MAX: usize = 1 << 20;
/// The longest completion: 10,000 parts with their checksums, and whitespace.
pub(crate) const COMPLETION_BYTES_MAX: usize = 4 << 20;
const PART_NUMBER_MAX: u16 = 10_000;

/// The origin's response to a creation or completion, or its error.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct ResultDocument {
    pub(crate) upload_id: Option<String>,
    #[serde(rename = "ETag")]
    pub(crate) etag: Option<String>,
    pub(crate) code: Option<String>,
}

impl ResultDocument {
    /// Without any field if it is malformed.
    pub(crate) fn parse(body: &[u8]) -> ResultDocument {
        quick_xml::de::from_reader(body).unwrap_or_default()
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CompletionDocument {
    #[serde(rename = "@xmlns")]
    _namespace: Option<String>,
    #[serde(rename = "Part")]
    parts: Vec<std::collections::BTreeMap<String, String>>,
}

/// The element of a completion or its result that carries a checksum header's value.
pub(crate) fn checksum_element(header: &str) -> String {
    match header.trim_start_matches("x-amz-checksum-") {
        "type" => "ChecksumType".to_owned(),
        algorithm => format!("Checksum{}", algorithm.to_ascii_uppercase()),
    }
}

pub(crate) fn upload_id(request: &OriginRequest) -> String {
    request::parameter(request, "uploadId").unwrap_or_default()
}

pub(crate) fn is_checksum_choice(header: &str) -> bool {
    matches!(header, "x-amz-checksum-algorithm" | "x-amz-checksum-type")
}

pub(crate) fn is_condition(header: &str) -> bool {
    matches!(header, "if-match" | "if-none-match")
}

/// The headers to log with a new upload; `None` if it must be relayed.
pub(crate) fn creation_headers(request: &OriginRequest) -> Option<Headers> {
    request::object_headers(request, &["uploads"], is_checksum_choice)
}

pub(crate) async fn create(service: &Rc<Service>, name: &Name, request: OriginRequest) -> Handled {
    let headers = creation_headers(&request);
    let mut answer = service.forward(request, false).await?;
    if let Some(headers) =
        headers.filter(|_| answer.status == 200 && service.is_writing_back(name, |it| it.multipart))
    {
        let body = service.local.collect(&mut answer, RESULT_BYTES_MAX).await?;
        if let Some(id) = ResultDocument::parse(&body).upload_id {
            // An upload that the owner does not know is relayed.
            let _ = service.call(name, &Call::OpenUpload(name.clone(), id, headers)).await;
        }
        answer.body = AnswerBody::whole(body);
    }
    Ok(answer)
}

/// Has the staged parts of a request's upload sent to the origin.
pub(crate) async fn flush_upload(
    service: &Service,
    name: &Name,
    request: &OriginRequest,
) -> Result<(), Error> {
    service.call(name, &Call::FlushUpload(name.clone(), upload_id(request))).await.map(drop)
}

pub(crate) async fn upload_part(
    service: &Rc<Service>,
    name: &Name,
    mut request: OriginRequest,
) -> Handled {
    if let Some(answer) = stage_part(service, name, &mut request).await? {
        return Ok(answer);
    }
    service.shared.counters.parts_relayed.add(1);
    flush_upload(service, name, &request).await?;
    service.forward(request, false).await.map_err(|error| content::blame_stores(error.into()))
}

/// `None` if the request, which then still has its body, must be relayed.
pub(crate) async fn stage_part(
    service: &Rc<Service>,
    name: &Name,
    request: &mut OriginRequest,
) -> Result<Option<OriginAnswer>, Failure> {
    let id = upload_id(request);
    let number = request::parameter(request, "partNumber").and_then(|it| it.parse().ok());
    let Some(number @ 1..=PART_NUMBER_MAX) = number else { return Ok(None) };
    if request::understood(request, &["uploadId", "partNumber"], request::is_checksum).is_none() {
        return Ok(None);
    }
    if let Some(answer) = bypass::part(service, name, (&id, number), request).await {
        return Ok(Some(answer));
    }
    if let Some(received) =
        content::receive(service, name, content::Target::Part(&id, number), request).await?
    {
        let answer = put::accepted(&received.part);
        let reply = match received.is_durable {
            true => {
                service.call(name, &Call::PutPart(name.clone(), id, received.part.clone())).await?
            }
            false => Reply::Relay,
        };
        let Some(received) = received.settle(&reply)? else {
            service.shared.counters.parts_staged.add(1);
            return Ok(Some(answer));
        };
        received.restore(service, request);
    }
    Ok(None)
}

pub(crate) async fn complete(
    service: &Rc<Service>,
    name: &Name,
    mut request: OriginRequest,
) -> Handled {
    if let Some(completion) = read_completion(&mut request).await?
        && let Some(answer) = log_completion(service, name, &request, completion).await?
    {
        return Ok(answer);
    }
    flush_upload(service, name, &request).await?;
    relay(service, name, request).await
}

/// `None` if the completion is not understood. Either way the request keeps its body.
pub(crate) async fn read_completion(
    request: &mut OriginRequest,
) -> Result<Option<Completion>, Failure> {
    let is_known = |name: &str| {
        request::is_checksum(name)
            || is_condition(name)
            || matches!(name, "x-amz-checksum-type" | "x-amz-mp-object-size")
    };
    let Some(headers) = request::understood(request, &["uploadId"], is_known) else {
        return Ok(None);
    };
    let body = request::read_body(&mut request.body, COMPLETION_BYTES_MAX).await?;
    let body = body.ok_or(Failure::Refused(Code::MaxMessageLengthExceeded))?;
    request.body = RequestBody::whole(body.clone());
    Ok(parse_parts(&body).map(|parts| Completion { parts, headers }))
}

/// `None` if the completion must be relayed.
pub(crate) async fn log_completion(
    service: &Service,
    name: &Name,
    request: &OriginRequest,
    completion: Completion,
) -> Result<Option<OriginAnswer>, Failure> {
    if completion.headers.iter().any(|(name, _)| is_condition(name))
        || Marker::of(&name.key).is_some()
    {
        return Ok(None);
    }
    match service.call(name, &Call::Complete(name.clone(), upload_id(request), completion)).await? {
        Reply::Completed(etag, checksums) => {
            service.shared.counters.completions.add(1);
            Ok(Some(completed(service, name, request, &etag, &checksums)))
        }
        Reply::Relay => Ok(None),
        _ => Err(Failure::Ambiguous),
    }
}

/// Each part's number, MD5 and checksums; `None` if anything is unusual.
pub(crate) fn parse_parts(body: &[u8]) -> Option<Vec<(u16, [u8; 16], Headers)>> {
    let text =
        std::str::from_utf8(body).ok().filter(|it| it.contains("<CompleteMultipartUpload"))?;
    let document: CompletionDocument = quick_xml::de::from_str(text).ok()?;
    let part = |mut fields: std::collections::BTreeMap<String, String>| {
        let number = fields.remove("PartNumber")?.parse().ok()?;
        let md5 = hex::decode(fields.remove("ETag")?.trim_matches('"')).ok()?.try_into().ok()?;
        let checksums = fields.into_iter().map(|(element, value)| {
            let name = format!(
                "x-amz-checksum-{}",
                element.strip_prefix("Checksum")?.to_ascii_lowercase()
            );
            (request::is_checksum(&name) && value.len() <= 64).then_some((name, value))
        });
        Some((number, md5, checksums.collect::<Option<Headers>>().filter(|it| it.len() <= 1)?))
    };
    (document.parts.len() <= PART_NUMBER_MAX.into()).then_some(())?;
    document.parts.into_iter().map(part).collect()
}

pub(crate) fn completed(
    service: &Service,
    name: &Name,
    request: &OriginRequest,
    etag: &str,
    checksums: &Headers,
) -> OriginAnswer {
    // The listener replaces the origin's address with its own.
    let origin = service.shard.settings.origin_authority(&name.bucket).unwrap_or_default();
    let mut xml = Vec::new();
    put_element(&mut xml, "Location", &format!("http://{origin}{}", request.path_raw));
    put_element(&mut xml, "Bucket", &name.bucket);
    put_element(&mut xml, "Key", &name.key);
    put_element(&mut xml, "ETag", etag);
    checksums
        .iter()
        .for_each(|(header, value)| put_element(&mut xml, &checksum_element(header), value));
    response::xml(document("CompleteMultipartUploadResult", &xml))
}

/// The origin authorises an abort, and only then are the staged parts dropped.
pub(crate) async fn abort(service: &Rc<Service>, name: &Name, request: OriginRequest) -> Handled {
    let id = upload_id(&request);
    let answer = service.forward(request, false).await?;
    if matches!(answer.status, 200..300 | 404)
        && service.call(name, &Call::DropUpload(name.clone(), id)).await? == Reply::Refused
    {
        let gone = OriginRequest::for_object(http::Method::DELETE, &name.bucket, &name.key);
        return Ok(response::error(&S3Error::new(Code::NoSuchUpload), &gone));
    }
    Ok(answer)
}
