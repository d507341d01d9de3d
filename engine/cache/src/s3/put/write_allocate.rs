//! Buffers the bytes of an upload, so that they can be cached once the origin has accepted them. An upload never waits
//! for this: if it finds no memory, is too long or is not cacheable, it is relayed without a buffer. `home::written`
//! inserts the bytes at the key's home.

use std::rc::Rc;

use bytes::Bytes;
use nilas_net::operation::Operation;
use nilas_origin::{OriginAnswer, Signer};
use nilas_service::settings::WriteAllocate;

use crate::call::Brought;
use crate::home::open::{FIRST_BODY_BYTES_MAX, class_of};
use crate::home::written;
use crate::object::identity::NameRef;
use crate::object::mapping::{StoreClass, strong_etag};
use crate::s3::buffers::OfShare;
use crate::s3::request::Request;
use crate::shard::Shard;
use crate::upload::headers::allows_caching;

/// The bytes of one upload so far.
pub(crate) struct WriteAllocateBuffer {
    bytes: Vec<u8>,
    length: usize,
    room: OfShare,
}

/// Bytes together with their memory reservation.
struct ReservedBytes(Vec<u8>, #[expect(dead_code, reason = "held until it is dropped")] OfShare);

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

pub(super) fn takes(setting: WriteAllocate, key: &str) -> bool {
    match setting {
        WriteAllocate::Off => false,
        WriteAllocate::Metadata => class_of(key) == StoreClass::Metadata,
        WriteAllocate::All => true,
    }
}

/// Whether the key is table metadata under a write-back policy, whose multipart uploads are cached by a read.
pub(super) fn is_read_back(shard: &Shard, name: NameRef<'_>) -> bool {
    class_of(name.key) == StoreClass::Metadata && shard.home.judge.borrow().is_strict(name)
}

/// Caches metadata whose multipart upload was completed under a write-back policy. Its parts may have come through
/// other nodes, so it is read back. The write must be settled, or its end would invalidate the read.
pub(crate) fn allocate_completed(shard: &Rc<Shard>, request: &Request<'_>) {
    if request.classified.operation == Operation::CompleteMultipartUpload
        && request.sender.grant.signer == Signer::Node
        && let Some(name) = request.name()
        && takes(shard.settings.write_allocate, name.key)
        && is_read_back(shard, name)
    {
        written::read_back(shard, name);
    }
}

impl WriteAllocateBuffer {
    /// The longest upload that is buffered. It equals the limit on the body of an object's first origin response.
    pub(super) const BYTES_MAX: u64 = FIRST_BODY_BYTES_MAX;

    /// Allocates a buffer of `length` bytes, if memory is available without waiting.
    pub(super) fn new(shard: &Shard, length: u64) -> Option<WriteAllocateBuffer> {
        if length > Self::BYTES_MAX {
            return None;
        }
        let room = shard.buffers.try_set_aside(length)?;
        let length = length as usize;
        Some(WriteAllocateBuffer { bytes: Vec::with_capacity(length), length, room })
    }

    /// Appends bytes. Any beyond the declared length are dropped, since they make the upload fail.
    pub(super) fn keep(&mut self, piece: &[u8]) {
        let room = self.length - self.bytes.len();
        self.bytes.extend_from_slice(&piece[..piece.len().min(room)]);
    }

    /// Returns the bytes and their ETag, if the buffer is complete and the origin has accepted the upload.
    pub(crate) fn brought(self, answer: &OriginAnswer) -> Option<Brought> {
        let etag = accepted_etag(answer)?.into();
        let is_whole = self.bytes.len() == self.length;
        is_whole.then(|| Brought {
            etag,
            bytes: Bytes::from_owner(ReservedBytes(self.bytes, self.room)),
            headers: Some(answer.headers.clone()),
        })
    }
}

/// The ETag of a body that the origin has stored. A 200 response with a body may still report an error in it.
pub(super) fn accepted_etag(answer: &OriginAnswer) -> Option<&str> {
    strong_etag(&answer.headers).filter(|_| answer.status == 200 && answer.length == Some(0))
}

/// Whether the origin stores the body unchanged, and returns it to a read without special headers.
pub(super) fn is_plain(request: &Request<'_>) -> bool {
    !request.sender.is_form
        && request.sender.grant.signer.identity().is_some()
        && request.head.headers().all(|(name, value)| allows_caching(name, value))
}

#[cfg(test)]
mod tests {
    use http::HeaderMap;

    use super::*;
    use crate::s3::buffers::Buffers;

    fn aside(length: usize) -> WriteAllocateBuffer {
        let room = Buffers::new(1 << 20).try_set_aside(length as u64).expect("there is room");
        WriteAllocateBuffer { bytes: Vec::new(), length, room }
    }

    fn answer(status: u16, etag: Option<&'static str>) -> OriginAnswer {
        let mut headers = HeaderMap::new();
        headers.extend(etag.map(|etag| (http::header::ETAG, http::HeaderValue::from_static(etag))));
        OriginAnswer::empty(status, headers)
    }

    #[test]
    fn only_a_complete_accepted_upload_with_a_strong_etag_is_cached() {
        let brought = |bytes: &[u8], answer: &OriginAnswer| {
            let mut aside = aside(5);
            aside.keep(bytes);
            aside.brought(answer).map(|brought| (brought.etag, brought.bytes))
        };
        let named = answer(200, Some("\"a\""));
        assert_eq!(brought(b"bytes", &named), Some(("\"a\"".into(), Bytes::from("bytes"))));
        assert_eq!(brought(b"byte", &named), None, "some are missing");
        for (status, etag) in [
            (200, None),
            (200, Some("W/\"a\"")),
            (200, Some("")),
            (201, Some("\"a\"")),
            (204, Some("\"a\"")),
            (412, Some("\"a\"")),
            (500, Some("\"a\"")),
        ] {
            assert_eq!(brought(b"bytes", &answer(status, etag)), None, "{status} {etag:?}");
        }
        for length in [None, Some(9)] {
            let says_more = OriginAnswer { length, ..answer(200, Some("\"a\"")) };
            assert_eq!(brought(b"bytes", &says_more), None, "{length:?}");
        }
    }

    #[test]
    fn bytes_beyond_the_declared_length_are_dropped() {
        let mut aside = aside(5);
        aside.keep(b"many more");
        assert_eq!(aside.bytes, b"many ");
    }

    #[test]
    fn each_setting_selects_its_store_classes() {
        let (metadata, data) = ("db/t/metadata/v1.metadata.json", "db/t/data/a.parquet");
        for (setting, taken) in [
            (WriteAllocate::Off, [false; 2]),
            (WriteAllocate::Metadata, [true, false]),
            (WriteAllocate::All, [true; 2]),
        ] {
            assert_eq!([metadata, data].map(|key| takes(setting, key)), taken);
        }
    }
}
