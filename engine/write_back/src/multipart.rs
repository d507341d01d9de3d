//! Multipart uploads to a key under a policy. The origin creates the upload, and the parts and the completion go to the log.
//! If any step cannot, the staged parts are flushed, and the rest of that upload is relayed.

use std::rc::Rc;

use nilas_ec::partition::{Call, Completion, Headers, Name, Reply};
use nilas_net::error::put_element;
use nilas_net::{Code, S3Error};
use nilas_origin::{AnswerBody, OriginAnswer, OriginRequest, RequestBody};
use serde::Deserialize;

use crate::overlay::{Failure, Handled};
use crate::relay::relay;
use crate::service::Service;
use crate::{Error, content, put, request, response};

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

pub(crate) async fn create(service: &Rc<Service>, name: &Name, request: OriginRequest) -> Handled {
    let is_checksum_choice =
        |name: &str| matches!(name, "x-amz-checksum-algorithm" | "x-amz-checksum-type");
    let headers = request::object_headers(&request, &["uploads"], is_checksum_choice);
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
    let (id, counters) = (upload_id(&request), &service.shared.counters);
    let number = request::parameter(&request, "partNumber").and_then(|it| it.parse().ok());
    let is_known = |name: &str| request::is_checksum(name);
    if let Some(number @ 1..=PART_NUMBER_MAX) = number
        && request::understood(&request, &["uploadId", "partNumber"], is_known).is_some()
        && let Some(received) =
            content::receive(service, name, Some((&id, number)), &mut request).await?
    {
        let answer = put::accepted(&received.part);
        let reply = match received.is_durable {
            true => {
                service.call(name, &Call::PutPart(name.clone(), id, received.part.clone())).await?
            }
            false => Reply::Relay,
        };
        let Some(received) = received.settle(&reply)? else {
            counters.parts_staged.add(1);
            return Ok(answer);
        };
        received.restore(service, &mut request);
    }
    counters.parts_relayed.add(1);
    flush_upload(service, name, &request).await?;
    service.forward(request, false).await.map_err(|error| content::blame_stores(error.into()))
}

pub(crate) async fn complete(
    service: &Rc<Service>,
    name: &Name,
    mut request: OriginRequest,
) -> Handled {
    let is_known = |name: &str| {
        request::is_checksum(name) || matches!(name, "x-amz-checksum-type" | "x-amz-mp-object-size")
    };
    if let Some(headers) = request::understood(&request, &["uploadId"], is_known) {
        let Some(body) = request::read_body(&mut request.body, COMPLETION_BYTES_MAX).await? else {
            return Ok(response::error(&S3Error::new(Code::MaxMessageLengthExceeded), &request));
        };
        if let Some(parts) = parse_parts(&body) {
            let call =
                Call::Complete(name.clone(), upload_id(&request), Completion { parts, headers });
            match service.call(name, &call).await? {
                Reply::Completed(etag, checksums) => {
                    service.shared.counters.completions.add(1);
                    return Ok(completed(service, name, &request, &etag, &checksums));
                }
                Reply::Relay => {}
                _ => return Err(Failure::Ambiguous),
            }
        }
        request.body = RequestBody::whole(body);
    }
    flush_upload(service, name, &request).await?;
    relay(service, name, request).await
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

fn completed(
    service: &Service,
    name: &Name,
    request: &OriginRequest,
    etag: &str,
    checksums: &Headers,
) -> OriginAnswer {
    // The listener replaces the origin's address with its own.
    let origin = service.shard.settings.origin_authority(&name.bucket).unwrap_or_default();
    let mut xml = br#"<?xml version="1.0" encoding="UTF-8"?>"#.to_vec();
    xml.extend_from_slice(
        br#"<CompleteMultipartUploadResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">"#,
    );
    put_element(&mut xml, "Location", &format!("http://{origin}{}", request.path_raw));
    put_element(&mut xml, "Bucket", &name.bucket);
    put_element(&mut xml, "Key", &name.key);
    put_element(&mut xml, "ETag", etag);
    checksums
        .iter()
        .for_each(|(header, value)| put_element(&mut xml, &checksum_element(header), value));
    xml.extend_from_slice(b"</CompleteMultipartUploadResult>");
    response::xml(xml)
}

/// The origin authorises an abort, and only then are the staged parts dropped.
pub(crate) async fn abort(service: &Rc<Service>, name: &Name, request: OriginRequest) -> Handled {
    let id = upload_id(&request);
    let answer = service.forward(request, false).await?;
    if matches!(answer.status, 200..300 | 404)
        && service.call(name, &Call::DropUpload(name.clone(), id)).await? == Reply::Refused
    {
        let gone = request::object(http::Method::DELETE, &name.bucket, &name.key, String::new());
        return Ok(response::error(&S3Error::new(Code::NoSuchUpload), &gone));
    }
    Ok(answer)
}
