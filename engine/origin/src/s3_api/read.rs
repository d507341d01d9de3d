//! GetObject and HeadObject: conditions, ranges, response overrides and checksums. As on S3, a
//! malformed or multiple range is ignored, and the response is a 200 with the whole object.

use http::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, ETAG, LAST_MODIFIED, RANGE};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use nilas_base::{ByteRange, UnixMillis};
use nilas_net::Code;
use nilas_net::date::{UnixSeconds, http_date};
use nilas_net::range::{RangeForm, Resolved, SingleRange, parse_range};

use super::call::Call;
use super::condition::{Conditions, Verdict, failed, names};
use super::described::ObjectHead;
use super::failure::{Failure, Outcome, not_implemented, refused, refused_because, settle};
use crate::OriginAnswer;

/// The query parameters that override response headers, and those headers.
const OVERRIDES: [(&str, &str); 6] = [
    ("response-cache-control", "cache-control"),
    ("response-content-disposition", "content-disposition"),
    ("response-content-encoding", "content-encoding"),
    ("response-content-language", "content-language"),
    ("response-content-type", "content-type"),
    ("response-expires", "expires"),
];

/// What an object without a content type gets, as on S3.
const CONTENT_TYPE_DEFAULT: &str = "binary/octet-stream";

/// Refuses parameters and headers that reads do not support.
pub(crate) fn check_read(call: &Call) -> Outcome<()> {
    if call.parameter("partNumber").is_some() {
        return Err(not_implemented("reads by partNumber"));
    }
    let mut allowed = OVERRIDES.map(|(parameter, _)| parameter).to_vec();
    allowed.push("partNumber");
    call.allow_parameters(&allowed)?;
    call.allow_headers(&[])
}

/// The response without the object's bytes, and which bytes its body is to carry, if any.
pub(crate) fn read_response(
    call: &Call,
    object: ObjectHead<'_>,
) -> Outcome<(OriginAnswer, Option<ByteRange>)> {
    match Conditions::of(&call.headers, "").verdict(&object.metadata.etag, object.modified) {
        Verdict::Proceed => {}
        Verdict::NotModified => return Ok((OriginAnswer::empty(304, validators(object)?), None)),
        Verdict::Failed(condition) => return Err(failed(condition)),
    }
    let part = match wanted(call, object) {
        Resolved::Slice(range) => Some(range),
        Resolved::Whole | Resolved::Relay => None,
        Resolved::Unsatisfiable => return Ok((unsatisfiable(call, object)?, None)),
    };
    let mut headers = describe(call, object, part.is_none())?;
    let range = part.unwrap_or(ByteRange::new(0, object.bytes));
    headers.insert(CONTENT_LENGTH, HeaderValue::from(range.len()));
    if part.is_some() {
        let text = format!("bytes {}-{}/{}", range.start, range.end - 1, object.bytes);
        headers.insert(CONTENT_RANGE, value_of(&text)?);
    }
    let status = if part.is_some() { 206 } else { 200 };
    let mut head = OriginAnswer::empty(status, headers);
    head.length = Some(range.len());
    Ok((head, (call.method != Method::HEAD).then_some(range)))
}

/// Resolves the range of a read. Unlike `nilas_net`, which leaves some cases to the origin, it
/// decides them as S3 does.
fn wanted(call: &Call, object: ObjectHead<'_>) -> Resolved {
    let Some(range) = call.headers.get(RANGE) else { return Resolved::Whole };
    if let Some(tag) = call.headers.get("if-range")
        && !names(&String::from_utf8_lossy(tag.as_bytes()), &object.metadata.etag)
    {
        return Resolved::Whole;
    }
    match parse_range(range.as_bytes()) {
        RangeForm::Single(SingleRange::Last { length: 0 }) => Resolved::Unsatisfiable,
        RangeForm::Single(_) if object.bytes == 0 => Resolved::Unsatisfiable,
        form => form.resolve(object.bytes),
    }
}

fn unsatisfiable(call: &Call, object: ObjectHead<'_>) -> Outcome<OriginAnswer> {
    let resource = format!("/{}/{}", call.bucket_name, call.key);
    let is_head = call.method == Method::HEAD;
    let refusal = settle(Err(refused(Code::InvalidRange)), &resource, is_head);
    let mut response = refusal?;
    let range = format!("bytes */{}", object.bytes);
    response.headers.insert(CONTENT_RANGE, value_of(&range)?);
    Ok(response)
}

fn describe(call: &Call, object: ObjectHead<'_>, is_whole: bool) -> Outcome<HeaderMap> {
    let mut headers = validators(object)?;
    headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    headers.insert(http::header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE_DEFAULT));
    for (name, value) in &object.metadata.headers {
        headers.insert(name_of(name)?, value_of(value)?);
    }
    for (name, value) in &object.metadata.metadata {
        headers.insert(name_of(&format!("x-amz-meta-{name}"))?, value_of(value)?);
    }
    for (parameter, name) in OVERRIDES {
        if let Some(value) = call.parameter(parameter) {
            headers.insert(name_of(name)?, value_of(value)?);
        }
    }
    if is_whole && asks_for_checksums(call) {
        insert_checksums(object, &mut headers)?;
    }
    Ok(headers)
}

fn asks_for_checksums(call: &Call) -> bool {
    let mode = call.headers.get("x-amz-checksum-mode");
    mode.is_some_and(|mode| mode.as_bytes().eq_ignore_ascii_case(b"enabled"))
}

fn insert_checksums(object: ObjectHead<'_>, headers: &mut HeaderMap) -> Outcome<()> {
    for (name, value) in &object.metadata.checksums {
        headers.insert(name_of(name)?, value_of(value)?);
    }
    if let Some(kind) = &object.metadata.checksum_type {
        headers.insert("x-amz-checksum-type", value_of(kind)?);
    }
    Ok(())
}

fn validators(object: ObjectHead<'_>) -> Outcome<HeaderMap> {
    let mut headers = HeaderMap::new();
    headers.insert(ETAG, quoted(&object.metadata.etag)?);
    headers.insert(LAST_MODIFIED, date_value(object.modified));
    Ok(headers)
}

/// An ETag as its header's value.
pub(crate) fn quoted(etag: &str) -> Outcome<HeaderValue> {
    value_of(&format!("\"{etag}\""))
}

fn date_value(time: UnixMillis) -> HeaderValue {
    let date = http_date(UnixSeconds::from(time));
    HeaderValue::from_bytes(&date).expect("a date is plain ASCII")
}

/// A header value from stored metadata. Only valid values are stored, so an invalid one means that
/// the metadata is damaged.
pub(crate) fn value_of(text: &str) -> Outcome<HeaderValue> {
    HeaderValue::from_bytes(text.as_bytes()).map_err(|_| damaged(text))
}

pub(crate) fn name_of(text: &str) -> Outcome<HeaderName> {
    HeaderName::from_bytes(text.as_bytes()).map_err(|_| damaged(text))
}

fn damaged(text: &str) -> Failure {
    let message = format!("{text:?} is not valid in an HTTP header");
    refused_because(Code::InvalidArgument, message)
}
