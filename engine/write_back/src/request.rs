//! Reads and builds origin requests. A request is answered from the log only if every part of it is understood, and the
//! origin is sure to accept it later. Anything else is relayed, so that the origin responds in its own way.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use nilas_cache::shard::Shard;
use nilas_ec::partition::Headers;
use nilas_iceberg::naming::is_table_metadata;
use nilas_net::checksum::{Algorithm, Checksum};
use nilas_net::head::{Parsed, parse_head};
use nilas_net::operation::{Operation, classify};
use nilas_net::{hop, percent, query};
use nilas_origin::{
    BodyFraming, BodyPart, BodyStream, KEPT_HEADERS, METADATA_BYTES_MAX, OriginError,
    OriginRequest, RequestBody, Signer,
};
use tokio::sync::OwnedSemaphorePermit;

/// S3's limit.
pub(crate) const KEY_BYTES_MAX: usize = 1024;
/// Half of S3's limit on a request's headers, which leaves room for those of the upload.
const HEADER_BYTES_MAX: usize = 4096;
/// Origins that keep objects in files take no longer name.
const SEGMENT_BYTES_MAX: usize = 255;

/// S3's headers that change nothing about a request.
const IDLE_HEADERS: [&str; 4] =
    ["x-amz-api-version", "x-amz-sdk-checksum-algorithm", "x-amz-te", "x-amz-user-agent"];

/// Which operation it is, by the same rules as in the listener.
pub(crate) fn operation(request: &OriginRequest) -> Operation {
    let copies = if request.headers.contains_key("x-amz-copy-source") {
        "x-amz-copy-source: /\r\n"
    } else {
        ""
    };
    let head = format!(
        "{} /?{} HTTP/1.1\r\nhost: origin\r\n{copies}\r\n",
        request.method, request.query_raw
    );
    match parse_head(head.as_bytes()) {
        Ok(Parsed::Whole(head, _)) => {
            classify(&head, !request.bucket.is_empty(), request.key.is_some()).operation
        }
        _ => Operation::Unknown,
    }
}

/// A query parameter, decoded.
pub(crate) fn parameter(request: &OriginRequest, name: &str) -> Option<String> {
    Some(query::find(&request.query_raw, name)?.decoded().ok()?.into_owned())
}

pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

pub(crate) fn is_in_metadata_directory(key: &str) -> bool {
    key.starts_with("metadata/") || key.contains("/metadata/")
}

/// The location of the table that a write of this key commits to, or may be about to.
pub(crate) fn committed_table(key: &str) -> Option<&str> {
    let (directory, file) = key.split_at(key.rfind('/').map_or(0, |slash| slash + 1));
    let is_commit =
        (file.starts_with("snap-") && file.ends_with(".avro")) || is_table_metadata(file);
    is_commit.then(|| directory.strip_suffix("metadata/").unwrap_or(directory))
}

/// Whether a key under a policy is ever written back.
pub(crate) fn can_be_dirty(key: &str) -> bool {
    is_ordinary_key(key) && !is_in_metadata_directory(key) && committed_table(key).is_none()
}

/// Origins differ in what they make of other keys.
pub(crate) fn is_ordinary_key(key: &str) -> bool {
    key.len() <= KEY_BYTES_MAX
        && !key.contains(|character: char| character.is_control() || character == '\\')
        && key.split('/').all(|it| !matches!(it, "" | "." | "..") && it.len() <= SEGMENT_BYTES_MAX)
}

/// The headers that `is_known` names, if the request has the node's own identity and nothing else of consequence.
/// Each of `parameters` may occur once.
pub(crate) fn understood(
    request: &OriginRequest,
    parameters: &[&str],
    is_known: impl Fn(&str) -> bool,
) -> Option<Headers> {
    let pairs =
        query::pairs(&request.query_raw).filter(|pair| !pair.is("x-id") && !pair.is_presign());
    let is_once = |name: &&str| pairs.clone().filter(|pair| pair.is(name)).count() == 1;
    (request.signer == Signer::Node
        && pairs.clone().count() == parameters.iter().copied().filter(is_once).count())
    .then_some(())?;
    let mut known = Headers::new();
    for (name, value) in request.headers.iter().map(|(name, value)| (name.as_str(), value)) {
        if is_known(name) {
            known.iter().all(|(other, _)| other != name).then_some(())?;
            known.push((name.to_owned(), value.to_str().ok()?.to_owned()));
        } else if !IDLE_HEADERS.contains(&name) {
            let matters = name.starts_with("x-")
                && !name.starts_with("x-forwarded-")
                && !name.starts_with("x-amzn-");
            (!matters
                && !name.starts_with("if-")
                && !matches!(name, "expect" | "origin" | "range" | "content-range"))
            .then_some(())?;
        }
    }
    Some(known)
}

/// Whether the origin stores a header with an object.
pub(crate) fn is_stored(name: &str) -> bool {
    KEPT_HEADERS.contains(&name) || name.starts_with("x-amz-meta-")
}

/// Whether a header is a checksum of the body, other than `Content-MD5`.
pub(crate) fn is_checksum(name: &str) -> bool {
    Algorithm::of_header(name).is_some_and(|algorithm| algorithm != Algorithm::Md5)
}

/// Whether the listener verifies the one checksum that a body has, if it has any.
pub(crate) fn has_verified_checksum(request: &OriginRequest) -> bool {
    let mut algorithms = Vec::new();
    for (name, value) in request.headers.iter().filter(|(name, _)| is_checksum(name.as_str())) {
        let algorithm = Algorithm::of_header(name.as_str());
        algorithms.push(algorithm.filter(|it| Checksum::parse(*it, value.as_bytes()).is_some()));
    }
    if let RequestBody::Stream(BodyStream {
        framing: BodyFraming::AwsChunked { trailer_names, .. },
        ..
    }) = &request.body
    {
        algorithms.extend(
            trailer_names
                .iter()
                .map(|name| Algorithm::of_header(name).filter(|_| is_checksum(name))),
        );
    }
    match (&algorithms[..], header(&request.headers, "x-amz-sdk-checksum-algorithm")) {
        ([], announced) => announced.is_none(),
        ([Some(algorithm)], announced) => {
            announced.is_none_or(|it| it.eq_ignore_ascii_case(algorithm.name()))
        }
        _ => false,
    }
}

/// The headers to store with a new object, if its request is understood. Those that `is_also_known` names are kept too.
pub(crate) fn object_headers(
    request: &OriginRequest,
    parameters: &[&str],
    is_also_known: impl Fn(&str) -> bool,
) -> Option<Headers> {
    let mut headers = understood(request, parameters, |it| {
        is_stored(it) || is_also_known(it) || it == "x-amz-storage-class"
    })?;
    headers
        .iter()
        .all(|(name, value)| name != "x-amz-storage-class" || value == "STANDARD")
        .then_some(())?;
    if let Some(index) = headers.iter().position(|(name, _)| name == "content-encoding") {
        let (name, value) = headers.remove(index);
        headers.extend(hop::content_encoding_at_rest(&value).map(|value| (name, value)));
    }
    let bytes = |prefix: &str| -> usize {
        headers
            .iter()
            .filter(|(name, _)| name.starts_with(prefix))
            .map(|(name, value)| name.len() + value.len())
            .sum()
    };
    (bytes("x-amz-meta-") <= METADATA_BYTES_MAX && bytes("") <= HEADER_BYTES_MAX).then_some(headers)
}

/// Whether a delete has the node's own identity and no condition.
pub(crate) fn is_plain_delete(request: &OriginRequest) -> bool {
    understood(request, if request.key.is_none() { &["delete"] } else { &[] }, is_checksum)
        .is_some()
}

/// The query that names an upload.
pub(crate) fn upload_query(upload_id: &str) -> String {
    let mut query = b"uploadId=".to_vec();
    percent::encode_query(upload_id.as_bytes(), &mut query);
    String::from_utf8_lossy(&query).into_owned()
}

/// The query that names one of its parts.
pub(crate) fn part_query(upload_id: &str, number: u16) -> String {
    format!("partNumber={number}&{}", upload_query(upload_id))
}

/// A response's ETag, if it has the form of an MD5.
pub(crate) fn etag_md5(headers: &HeaderMap) -> Option<[u8; 16]> {
    hex::decode(header(headers, "etag")?.trim_matches('"')).ok()?.try_into().ok()
}

/// Sets headers that came from a request, and so are valid.
pub(crate) fn set_headers<'a>(
    map: &mut HeaderMap,
    headers: impl IntoIterator<Item = &'a (String, String)>,
) {
    headers.into_iter().for_each(|(name, value)| set_header(map, name, value));
}

pub(crate) fn set_header(map: &mut HeaderMap, name: &str, value: &str) {
    if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) {
        map.insert(name, value);
    }
}

/// A body whose checks have passed; `None` if it is longer than `bytes_max`.
pub(crate) async fn read_body(
    body: &mut RequestBody,
    bytes_max: usize,
) -> Result<Option<Bytes>, OriginError> {
    let mut all = Vec::new();
    while let RequestBody::Stream(stream) = body {
        // A client that expects the origin's word before it sends would otherwise wait for it.
        stream.awaited.take().inspect(|awaited| awaited.notify_one());
        match stream.next().await.ok_or(OriginError::BodyAborted)? {
            BodyPart::Data(bytes) if all.len() + bytes.len() > bytes_max => return Ok(None),
            BodyPart::Data(bytes) => all.extend_from_slice(&bytes),
            BodyPart::Trailer(_) => {}
            BodyPart::End => break,
        }
    }
    Ok(Some(all.into()))
}

/// Puts back what was read of a body: its data, and perhaps its trailer and end. The permit is held until they are read.
pub(crate) fn unread(
    shard: &Shard,
    stream: &mut BodyStream,
    data: Bytes,
    last_parts: Vec<BodyPart>,
    permit: Option<OwnedSemaphorePermit>,
) {
    let (sender, again) = BodyStream::channel(stream.length, stream.framing.clone());
    let mut rest = std::mem::replace(stream, again);
    let is_whole = matches!(last_parts.last(), Some(BodyPart::End));
    shard.spawn(async move {
        let _permit = permit;
        let pieces = data.chunks(nilas_origin::BODY_PART_BYTES_MAX);
        for part in pieces.map(|piece| BodyPart::Data(data.slice_ref(piece))).chain(last_parts) {
            if sender.send(part).await.is_err() {
                return;
            }
        }
        while !is_whole && let Some(part) = rest.next().await {
            if sender.send(part).await.is_err() {
                return;
            }
        }
    });
}
