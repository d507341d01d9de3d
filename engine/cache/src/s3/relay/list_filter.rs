//! Reads a list of buckets or objects into memory if the client may not see all of it, and responds with the rest.
//! `bucket_list` and `object_list` edit the documents. A page that ends with hidden objects is replaced by another.

use std::rc::Rc;

use bytes::Bytes;
use http::HeaderMap;
use nilas_net::operation::Operation;
use nilas_net::{percent, query};
use nilas_origin::{
    AnswerBody, OriginAnswer, OriginError, OriginRequest, OriginResult, RequestBody,
};
use nilas_service::access::lists;

use super::object_list::{self, End};
use super::{LISTING_BYTES, bucket_list, forward};
use crate::s3::buffers::{self, Reserved};
use crate::s3::request::Request;
use crate::shard::Shard;

/// The size limit of a list. A thousand buckets take about 200 KiB, and a thousand of the longest keys 3.3 MiB.
const LIST_BYTES_MAX: usize = 4 << 20;

/// The step in which the reservation for a list grows.
const STEP_BYTES: usize = 256 << 10;
/// The original list and the filtered one are in memory together.
const COPIES: u64 = 2;
/// How often one request may replace its page.
const REPLACEMENTS_MAX: usize = 16;
/// The parameters that say where a listing starts.
const POSITIONS: [&str; 6] = [
    "continuation-token",
    "start-after",
    "marker",
    "key-marker",
    "version-id-marker",
    "upload-id-marker",
];

/// The memory of a request, which grows with its list.
pub(super) struct ListRoom {
    /// `None` only during the wait for memory.
    reserved: Option<Reserved>,
    steps: Vec<Reserved>,
    /// The longest list that fits.
    list_bytes: usize,
}

impl ListRoom {
    pub(super) fn new(admitted_with: Reserved) -> ListRoom {
        let list_bytes = (LISTING_BYTES / COPIES) as usize;
        ListRoom { reserved: Some(admitted_with), steps: Vec::new(), list_bytes }
    }

    fn try_grow_to(&mut self, shard: &Shard, list_bytes: usize) -> bool {
        while self.list_bytes < list_bytes {
            let Some(step) = shard.buffers.try_reserve(COPIES * STEP_BYTES as u64) else {
                return false;
            };
            self.steps.push(step);
            self.list_bytes += STEP_BYTES;
        }
        true
    }

    /// Releases everything, and waits for room for the longest list.
    async fn wait_for_longest(&mut self, shard: &Rc<Shard>) -> Result<(), OriginError> {
        drop(self.reserved.take());
        self.steps.clear();
        let reserved = buffers::reserve(shard, COPIES * LIST_BYTES_MAX as u64).await;
        self.reserved = Some(reserved.map_err(|_| OriginError::Busy)?);
        self.list_bytes = LIST_BYTES_MAX;
        Ok(())
    }
}

/// Whether a request lists objects among which there may be system objects that its sender must not see.
pub(super) fn hides_objects(request: &Request<'_>) -> bool {
    let protected = &request.sender.grant.protected;
    lists(request.classified.operation)
        && request.target.bucket.is_some_and(|it| protected.may_be_listed(it, request.head))
}

/// Filters the response if it is such a listing, or a list of buckets. The caller must hold `room` until the response has
/// been sent.
pub(super) async fn shorten(
    shard: &Rc<Shard>,
    request: &Request<'_>,
    answer: OriginAnswer,
    room: &mut ListRoom,
) -> OriginResult {
    let scope = &request.sender.grant.scope;
    let shows_all = scope.covers_every_bucket() && shard.settings.allows_every_bucket();
    let hides_buckets = request.classified.operation == Operation::ListBuckets && !shows_all;
    if !hides_buckets && !hides_objects(request) {
        return Ok(answer);
    }
    let (headers, list) = match receive(shard, (request, Window::default()), answer, room).await? {
        Received::Page(headers, list) => (headers, list),
        Received::Other(answer) => return Ok(answer),
    };
    let is_shown =
        |bucket: &str| scope.covers_bucket(bucket) && shard.settings.allows_bucket(bucket);
    let (mut headers, shown) = match request.target.bucket {
        Some(bucket) => {
            Box::pin(shown_objects(shard, request, bucket, (headers, list), room)).await?
        }
        None => (headers, bucket_list::without(&list, is_shown).ok_or_else(unparsed)?),
    };
    headers.insert(http::header::CONTENT_LENGTH, shown.len().into());
    let length = Some(shown.len() as u64);
    Ok(OriginAnswer { status: 200, headers, body: AnswerBody::whole(Bytes::from(shown)), length })
}

/// Filters a page of objects. If that ends with hidden entries, its marker would name one, so it is replaced by a shorter
/// page, or by a later one if nothing is left. The marker is then still the origin's own, and works on every node.
///
/// Arrow and Trino list a single key to learn whether a folder exists, and would take an empty page for its absence.
async fn shown_objects(
    shard: &Rc<Shard>,
    request: &Request<'_>,
    bucket: &str,
    (mut headers, list): (HeaderMap, Vec<u8>),
    room: &mut ListRoom,
) -> Result<(HeaderMap, Vec<u8>), OriginError> {
    let is_hidden = |key: &str| request.sender.grant.protected.contain(bucket, key);
    let mut page = object_list::without(&list, None, is_hidden).ok_or_else(unparsed)?;
    drop(list);
    if request.sender.grant.signer.keeps_proof() {
        return Ok((headers, page.shown));
    }
    let mut after: Option<String> = None;
    for _ in 0..REPLACEMENTS_MAX {
        let entries_max = match &page.end {
            End::Shown => break,
            End::HiddenAfter(entries) => Some(*entries),
            End::OnlyHidden(key) => {
                after = Some(key.clone());
                None
            }
        };
        let window = Window { after: after.as_deref(), entries_max };
        let answer = shard.origin.ask(page_request(request, window)).await?;
        let (next_headers, list) = match receive(shard, (request, window), answer, room).await? {
            Received::Page(headers, list) => (headers, list),
            Received::Other(answer) if answer.status >= 500 && answer.status != 501 => {
                return Err(OriginError::broken(format!("it responded with {}", answer.status)));
            }
            Received::Other(_) => break,
        };
        let next = object_list::without(&list, window.after, is_hidden).ok_or_else(unparsed)?;
        // Not every origin can start a listing after a key, or keeps its order. The earlier page still leads to the next.
        if !next.follows || (entries_max.is_some() && next.end != End::Shown) {
            break;
        }
        (headers, page) = (next_headers, next);
    }
    Ok((headers, page.shown))
}

/// How a request for a page differs from the client's.
#[derive(Clone, Copy, Default)]
struct Window<'a> {
    after: Option<&'a str>,
    entries_max: Option<usize>,
}

fn page_request(request: &Request<'_>, window: Window<'_>) -> OriginRequest {
    let mut page = forward::origin_request(request, RequestBody::Empty);
    let (start, limit) = match request.classified.operation {
        Operation::ListObjectsV2 => ("start-after", "max-keys"),
        Operation::ListObjects => ("marker", "max-keys"),
        Operation::ListMultipartUploads => ("key-marker", "max-uploads"),
        _ => ("key-marker", "max-keys"),
    };
    if let Some(key) = window.after {
        page.query_raw = with_parameter(&page.query_raw, &POSITIONS, start, key);
    }
    if let Some(entries) = window.entries_max {
        page.query_raw = with_parameter(&page.query_raw, &[limit], limit, &entries.to_string());
    }
    page
}

/// The query with one parameter in place of those in `replaced`.
fn with_parameter(query_raw: &str, replaced: &[&str], name: &str, value: &str) -> String {
    let mut added = format!("{name}=").into_bytes();
    percent::encode_query(value.as_bytes(), &mut added);
    let added = String::from_utf8(added).expect("an encoded query is ASCII");
    let is_replaced = |pair: &str| replaced.iter().any(|name| query::find(pair, name).is_some());
    let others = query_raw.split('&').filter(|pair| !pair.is_empty() && !is_replaced(pair));
    others.chain([added.as_str()]).collect::<Vec<_>>().join("&")
}

fn unparsed() -> OriginError {
    OriginError::broken("its list cannot be parsed")
}

enum Received {
    Page(HeaderMap, Vec<u8>),
    /// A response with another status than 200.
    Other(OriginAnswer),
}

/// Reads the response to a [`page_request`].
async fn receive(
    shard: &Rc<Shard>,
    (request, window): (&Request<'_>, Window<'_>),
    mut answer: OriginAnswer,
    room: &mut ListRoom,
) -> Result<Received, OriginError> {
    while answer.status == 200 {
        let OriginAnswer { headers, body, .. } = answer;
        if let Some(list) = read(shard, body, room).await? {
            return Ok(Received::Page(headers, list));
        }
        // The response is dropped before the wait, because the holders of the memory may need its place at the
        // origin. The second response always fits.
        room.wait_for_longest(shard).await?;
        answer = Box::pin(shard.origin.ask(page_request(request, window))).await?;
    }
    Ok(Received::Other(answer))
}

/// The whole list, or `None` if there is no memory for it now.
async fn read(
    shard: &Shard,
    mut body: AnswerBody,
    room: &mut ListRoom,
) -> Result<Option<Vec<u8>>, OriginError> {
    let mut list = Vec::new();
    while let Some(part) = body.next().await {
        let part = part?;
        let bytes = list.len() + part.len();
        if bytes > LIST_BYTES_MAX {
            let cause =
                format!("its list is longer than {LIST_BYTES_MAX} bytes; request smaller pages");
            return Err(OriginError::broken(cause));
        }
        if !room.try_grow_to(shard, bytes) {
            return Ok(None);
        }
        list.extend_from_slice(&part);
    }
    Ok(Some(list))
}
