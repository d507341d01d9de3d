//! Reads of a key under a policy. Its owner says whether the origin has the current version. A plain read of a dirty one
//! is answered from the log and the fragments; any other read waits until the origin has it.

use std::rc::Rc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use http::{HeaderMap, Method};
use nilas_base::{ByteRange, UnixMillis};
use nilas_cache::object::freshness::Mutability;
use nilas_cache::object::identity::NameRef;
use nilas_durable::Patience;
use nilas_ec::partition::{Call, Found, Name, Reply, Selector, Wanted};
use nilas_net::date::http_date;
use nilas_net::range::{RangeForm, Resolved, SingleRange, parse_range};
use nilas_net::{Code, S3Error};
use nilas_origin::{AnswerBody, OriginAnswer, OriginError, OriginRequest, RequestBody};

use crate::overlay::Handled;
use crate::request::{self, header, set_header};
use crate::service::Service;
use crate::{Error, content, response};

/// How often a read starts again because its fragments were freed, or cannot be read.
const TRIES_MAX: usize = 3;
/// How long a read of an immutable object waits for the owner before it tries the origin.
const IMMUTABLE_PATIENCE: Patience =
    Patience { for_writer: Duration::ZERO, for_reply: Duration::from_secs(2), is_repeatable: true };
const UNREADABLE: &str =
    "too few fragments of the object can be read; try again, and see nilas write-back status";

pub(crate) async fn read(
    service: &Rc<Service>,
    name: &Name,
    request: OriginRequest,
    is_own: bool,
) -> Handled {
    let range =
        request.headers.get("range").map_or(RangeForm::Absent, |it| parse_range(it.as_bytes()));
    let is_plain = is_plain(&request, range);
    let lookup = Call::Lookup(
        name.clone(),
        if is_plain { wanted(&request, range) } else { Wanted::Last(0) },
    );
    let mut early = None;
    if is_immutable(service, name) && matches!(request.body, RequestBody::Empty) {
        early = service
            .call_partition(service.partition_of(name), &lookup, IMMUTABLE_PATIENCE)
            .await
            .ok();
        if early.is_none()
            && let Ok(answer) =
                service.forward(request.copy_with_body(RequestBody::Empty), is_own).await
            && answer.status < 400
        {
            return Ok(answer);
        }
    }
    for _ in 0..TRIES_MAX {
        let reply = match early.take() {
            Some(reply) => reply,
            None => service.call(name, &lookup).await?,
        };
        match reply {
            Reply::Deleted if is_plain => {
                return Ok(response::error(
                    &S3Error::new(Code::NoSuchKey).with("Key", &*name.key),
                    &request,
                ));
            }
            Reply::Found(found) if is_plain => match respond(service, &request, range, found).await
            {
                Some(answer) => return Ok(answer),
                None => continue,
            },
            Reply::Clean => {}
            _ => service.flush(Selector::Key(name.clone())).await?,
        }
        return Ok(service.forward(request, is_own).await?);
    }
    Err(Error::Unavailable(UNREADABLE.to_owned()).into())
}

fn is_immutable(service: &Service, name: &Name) -> bool {
    let name = NameRef { bucket: &name.bucket, key: &name.key };
    service.shard.home.judge.borrow().mutability(name) == Mutability::Immutable
}

fn is_plain(request: &OriginRequest, range: RangeForm) -> bool {
    let is_known = |name: &str| {
        matches!(name, "range" | "if-match" | "if-none-match" | "x-amz-checksum-mode")
            || request::is_checksum(name)
    };
    let is_one_tag = |tag: &str| !tag.contains([',', '*', '/']);
    matches!(request.method, Method::GET | Method::HEAD)
        && range != RangeForm::Other
        && request::understood(request, &[], is_known).is_some_and(|headers| {
            headers.iter().all(|(name, value)| !name.starts_with("if-") || is_one_tag(value))
        })
}

fn wanted(request: &OriginRequest, range: RangeForm) -> Wanted {
    match range {
        _ if request.method == Method::HEAD => Wanted::Last(0),
        RangeForm::Single(SingleRange::FromTo { first, last }) => {
            Wanted::Range(first, last.saturating_add(1))
        }
        RangeForm::Single(SingleRange::From { first }) => Wanted::Range(first, u64::MAX),
        RangeForm::Single(SingleRange::Last { length }) => Wanted::Last(length),
        RangeForm::Absent | RangeForm::Other => Wanted::Range(0, u64::MAX),
    }
}

/// `None` if its first bytes cannot be read.
async fn respond(
    service: &Rc<Service>,
    request: &OriginRequest,
    range: RangeForm,
    found: Found,
) -> Option<OriginAnswer> {
    let (length, mut headers) = (found.listed.length, object_headers(&found));
    let matches = |name: &str| {
        header(&request.headers, name)
            .map(|it| it.trim_matches('"') == found.listed.etag.trim_matches('"'))
    };
    if matches("if-match") == Some(false) {
        return Some(response::error(
            &S3Error::new(Code::PreconditionFailed).with("Condition", "If-Match"),
            request,
        ));
    }
    if matches("if-none-match") == Some(true) {
        return Some(OriginAnswer::empty(304, headers));
    }
    let (status, bytes) = match range.resolve(length) {
        Resolved::Whole => (200, ByteRange::new(0, length)),
        Resolved::Slice(slice) => (206, slice),
        Resolved::Unsatisfiable | Resolved::Relay => {
            let mut answer = response::error(&S3Error::new(Code::InvalidRange), request);
            set_header(&mut answer.headers, "content-range", &format!("bytes */{length}"));
            return Some(answer);
        }
    };
    if status == 206 {
        set_header(
            &mut headers,
            "content-range",
            &format!("bytes {}-{}/{length}", bytes.start, bytes.end - 1),
        );
    } else if request.headers.contains_key("x-amz-checksum-mode") {
        request::set_headers(&mut headers, &found.checksums);
    }
    set_header(&mut headers, "content-length", &bytes.len().to_string());
    let body = match request.method == Method::HEAD || bytes.is_empty() {
        true => AnswerBody::empty(),
        false => body(service, found, bytes).await?,
    };
    Some(OriginAnswer { status, headers, body, length: Some(bytes.len()) })
}

fn object_headers(found: &Found) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let modified = http_date(UnixMillis(found.listed.modified_ms).into());
    set_header(&mut headers, "etag", &found.listed.etag);
    set_header(&mut headers, "last-modified", &String::from_utf8_lossy(&modified));
    set_header(&mut headers, "accept-ranges", "bytes");
    set_header(&mut headers, "content-type", "binary/octet-stream");
    let is_returned = |name: &str| request::is_stored(name);
    request::set_headers(&mut headers, found.headers.iter().filter(|(name, _)| is_returned(name)));
    headers
}

async fn body(service: &Rc<Service>, found: Found, bytes: ByteRange) -> Option<AnswerBody> {
    let reading = Rc::clone(service);
    let pieces = stream::iter(found.extents).flat_map(move |(offset, content)| {
        let wanted = bytes.intersection(ByteRange::new(offset, offset + content.length()));
        let wanted = wanted
            .map_or(ByteRange::new(0, 0), |it| ByteRange::new(it.start - offset, it.end - offset));
        content::read(&reading, &content, wanted)
    });
    let mut pieces = Box::pin(pieces);
    let first = pieces.next().await?.ok()?;
    if first.len() as u64 == bytes.len() {
        return Some(AnswerBody::whole(first));
    }
    let (sender, body) = AnswerBody::channel();
    service.shard.spawn(async move {
        let mut next = Some(Ok(first));
        while let Some(piece) = next {
            let Ok(piece) = piece else {
                return sender.fail(OriginError::broken(UNREADABLE)).await;
            };
            if sender.send(piece).await.is_err() {
                return;
            }
            next = pieces.next().await;
        }
        sender.end().await;
    });
    Some(body)
}
