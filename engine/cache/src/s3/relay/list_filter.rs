//! Reads a list of buckets or objects into memory if the client may not see all of it, and responds with the rest.
//! `bucket_list` and `object_pages` make the documents.

use std::rc::Rc;

use bytes::Bytes;
use http::HeaderMap;
use nilas_net::operation::Operation;
use nilas_origin::{
    AnswerBody, OriginAnswer, OriginError, OriginRequest, OriginResult, RequestBody,
};
use nilas_service::access::lists;

use super::object_pages::Pager;
use super::page_start::Parameters;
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
    start: &Parameters,
    answer: OriginAnswer,
    room: &mut ListRoom,
) -> OriginResult {
    let scope = &request.sender.grant.scope;
    let shows_all = scope.covers_every_bucket() && shard.settings.allows_every_bucket();
    let hides_buckets = request.classified.operation == Operation::ListBuckets && !shows_all;
    if !hides_buckets && !hides_objects(request) {
        return Ok(answer);
    }
    let asked = || forward::origin_request(request, RequestBody::Empty, start);
    let (mut headers, list) = match receive(shard, asked, answer, room).await? {
        Received::Page(headers, list) => (headers, list),
        Received::Other(answer) => return Ok(answer),
    };
    let is_shown =
        |bucket: &str| scope.covers_bucket(bucket) && shard.settings.allows_bucket(bucket);
    let shown = match request.target.bucket {
        Some(_) => Box::pin(Pager { shard, request, room }.complete(list)).await?,
        None => bucket_list::without(&list, is_shown).ok_or_else(unparsed)?,
    };
    headers.insert(http::header::CONTENT_LENGTH, shown.len().into());
    let length = Some(shown.len() as u64);
    Ok(OriginAnswer { status: 200, headers, body: AnswerBody::whole(Bytes::from(shown)), length })
}

pub(super) fn unparsed() -> OriginError {
    OriginError::broken("its list cannot be parsed")
}

pub(super) enum Received {
    Page(HeaderMap, Vec<u8>),
    /// A response with another status than 200.
    Other(OriginAnswer),
}

/// Reads the response to the request that `asked` makes.
pub(super) async fn receive(
    shard: &Rc<Shard>,
    asked: impl Fn() -> OriginRequest,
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
        answer = Box::pin(shard.origin.ask(asked())).await?;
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
