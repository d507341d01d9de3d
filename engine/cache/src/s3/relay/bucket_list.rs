//! Filters a ListBuckets response down to the buckets that both the node and the client's credential allow. The rest of
//! the document is unchanged. A list that cannot be parsed is not forwarded.

use std::rc::Rc;

use bytes::Bytes;
use nilas_net::operation::Operation;
use nilas_origin::{AnswerBody, OriginAnswer, OriginError, OriginResult, RequestBody};
use quick_xml::Reader;
use quick_xml::events::Event;

use super::{LISTING_BYTES, forward};
use crate::s3::buffers::{self, Reserved};
use crate::s3::request::Request;
use crate::shard::Shard;

/// The size limit of a list. A thousand buckets take about 200 KiB.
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

/// Filters the response if it is a list of buckets. The caller must hold `room` until the response has been sent.
pub(super) async fn shorten(
    shard: &Rc<Shard>,
    request: &Request<'_>,
    mut answer: OriginAnswer,
    room: &mut ListRoom,
) -> OriginResult {
    let scope = &request.sender.grant.scope;
    let shows_all = scope.covers_every_bucket() && shard.settings.allows_every_bucket();
    if request.classified.operation != Operation::ListBuckets || shows_all {
        return Ok(answer);
    }
    let (mut headers, list) = loop {
        if answer.status != 200 {
            return Ok(answer);
        }
        let OriginAnswer { headers, body, .. } = answer;
        if let Some(list) = read(shard, body, room).await? {
            break (headers, list);
        }
        // The response is dropped before the wait, because the holders of the memory may need its place at the
        // origin. The second response always fits.
        room.wait_for_longest(shard).await?;
        let again = forward::origin_request(request, RequestBody::Empty);
        answer = Box::pin(shard.origin.ask(again)).await?;
    };
    let is_shown =
        |bucket: &str| scope.covers_bucket(bucket) && shard.settings.allows_bucket(bucket);
    let shown = without(&list, is_shown)
        .ok_or_else(|| OriginError::broken("its list of buckets cannot be parsed"))?;
    headers.insert(http::header::CONTENT_LENGTH, shown.len().into());
    let length = Some(shown.len() as u64);
    Ok(OriginAnswer { status: 200, headers, body: AnswerBody::whole(Bytes::from(shown)), length })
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
            let cause = format!("its list of buckets is longer than {LIST_BYTES_MAX} bytes");
            return Err(OriginError::broken(cause));
        }
        if !room.try_grow_to(shard, bytes) {
            return Ok(None);
        }
        list.extend_from_slice(&part);
    }
    Ok(Some(list))
}

/// Copies the list byte for byte, without the `Bucket` elements whose `Name` fails `is_shown`.
fn without(list: &[u8], is_shown: impl Fn(&str) -> bool) -> Option<Vec<u8>> {
    let mut reader = Reader::from_reader(list);
    let mut walk = Walk::default();
    loop {
        let start = usize::try_from(reader.buffer_position()).ok()?;
        let event = reader.read_event().ok()?;
        let end = usize::try_from(reader.buffer_position()).ok()?;
        match event {
            Event::Start(tag) if tag.local_name().as_ref() == b"Bucket" => {
                walk.bucket = Some((start, String::new()));
            }
            Event::Start(tag) => walk.is_in_name = tag.local_name().as_ref() == b"Name",
            Event::Text(text) if walk.is_in_name => walk.name(&text.decode().ok()?),
            Event::End(tag) if tag.local_name().as_ref() == b"Bucket" => {
                let (start, name) = walk.bucket.take()?;
                if !is_shown(name.trim()) {
                    walk.shown.extend_from_slice(&list[walk.copied..start]);
                    walk.copied = end;
                }
            }
            Event::End(_) => walk.is_in_name = false,
            Event::Eof if walk.bucket.is_none() => {
                walk.shown.extend_from_slice(&list[walk.copied..]);
                return Some(walk.shown);
            }
            Event::Eof => return None,
            _ => {}
        }
    }
}

#[derive(Default)]
struct Walk {
    shown: Vec<u8>,
    /// The input before this offset has been copied to `shown` or skipped.
    copied: usize,
    /// The offset of the current `Bucket` element, and its name so far.
    bucket: Option<(usize, String)>,
    is_in_name: bool,
}

impl Walk {
    fn name(&mut self, text: &str) {
        if let Some((_, name)) = &mut self.bucket {
            name.push_str(text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIST: &str = "<?xml version=\"1.0\"?>\n<ListAllMyBucketsResult><Owner><ID>o</ID></Owner>\
        <Buckets><Bucket><Name>lake</Name><CreationDate>c</CreationDate></Bucket>\n\
        <Bucket><CreationDate>c</CreationDate><Name>sea</Name></Bucket></Buckets>\
        </ListAllMyBucketsResult>";

    fn shown(names: &[&str]) -> String {
        let shown = without(LIST.as_bytes(), |bucket| names.contains(&bucket));
        String::from_utf8(shown.expect("well formed")).expect("text")
    }

    #[test]
    fn only_allowed_buckets_remain() {
        assert_eq!(shown(&["lake", "sea"]), LIST);
        let lake = shown(&["lake"]);
        assert!(lake.contains("<Name>lake</Name>") && !lake.contains("sea"), "{lake}");
        let sea = shown(&["sea"]);
        assert!(sea.contains("<Name>sea</Name>") && !sea.contains("lake"), "{sea}");
        let none = shown(&[]);
        assert!(none.contains("<Buckets>\n</Buckets>") && none.contains("<ID>o</ID>"), "{none}");
    }

    #[test]
    fn a_list_that_cannot_be_read_shows_nothing() {
        assert_eq!(without(b"<Buckets><Bucket><Name>lake</Name>", |_| true), None);
        assert_eq!(without(b"<Buckets><Bucket></Name></Buckets>", |_| true), None);
    }
}
