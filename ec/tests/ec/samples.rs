//! Values for the other tests: random bytes, and one of each record, message and key.
//! The stored ones are pinned by `formats`, so they must not change.

use bytes::Bytes;
use nilas_base::Rng;
use nilas_ec::layout::{Claim, Layout, LogEntry, Policy, PolicyState, Term};
use nilas_ec::message::{Append, Request};
use nilas_ec::partition::{
    Action, Attempt, Body, Content, Headers, Name, Object, Part, Record, Version,
};
use nilas_ec::wire::Payload;
use nilas_ec::{Blob, BlobId, Geometry, Holder, StoreId, StreamId};

pub(crate) fn random_bytes(rng: &mut Rng, length: usize) -> Bytes {
    let mut bytes = vec![0; length.next_multiple_of(8)];
    bytes.chunks_exact_mut(8).for_each(|word| word.copy_from_slice(&rng.next_u64().to_le_bytes()));
    Bytes::from(bytes).slice(..length)
}

pub(crate) fn payload(text: &str) -> Payload {
    Payload(Bytes::copy_from_slice(text.as_bytes()))
}

pub(crate) fn holder(number: u64) -> Holder {
    Holder { store: StoreId(0xfedc_ba98_7654_3200 + number), node: format!("node-{number}") }
}

pub(crate) fn blob_id(number: u64) -> BlobId {
    BlobId { stream: StreamId(63), term: 300, number }
}

pub(crate) fn blob(number: u64) -> Blob {
    let holders = vec![Some(holder(1)), None, Some(holder(2))];
    Blob { id: blob_id(number), length: 1 << 20, data: 2, chunk_bytes: 128 << 10, holders }
}

pub(crate) fn term(term: u64, replicas: u64, quorum: usize) -> Term {
    Term { term, owner: holder(0), replicas: (0..replicas).map(holder).collect(), quorum }
}

fn headers(name: &str, value: &str) -> Headers {
    vec![(name.to_owned(), value.to_owned())]
}

pub(crate) fn part(number: u16, content: Content) -> Part {
    let checksum = (number > 0).then(|| ("x-amz-checksum-crc32".to_owned(), "AAAAAA==".to_owned()));
    Part { number, md5: [0xab; 16], checksum, content }
}

pub(crate) fn version(sequence: u64, etag: &str, body: Option<Body>) -> Version {
    let object = body.map(|body| Object {
        etag: etag.to_owned(),
        headers: headers("content-type", "text/plain"),
        checksums: headers("x-amz-checksum-type", "FULL_OBJECT"),
        body,
    });
    let (modified_ms, dirty_since_ms) = (1_700_000_000_123, 1_700_000_000_000);
    Version { sequence, modified_ms, dirty_sequence: 0, dirty_since_ms, object }
}

pub(crate) fn records() -> Vec<Record> {
    let (name, id) = (|| Name::new("bucket", "ké/y"), || "upload".to_owned());
    let whole = Body::Whole(part(0, Content::Inline(payload("inline"))));
    let staged = part(1, Content::Staged(blob(7)));
    let parts = Body::Parts {
        upload_id: id(),
        parts: vec![staged.clone()],
        lists_checksums: true,
        headers: headers("x-amz-mp-object-size", "1048576"),
    };
    let attempt = |action| Record::Attempt(name(), Attempt { id: 204, version: 201, action });
    vec![
        Record::Version(name(), version(200, "\"e\"", Some(whole))),
        Record::Version(name(), version(201, "\"e-1\"", Some(parts))),
        Record::Version(name(), version(202, "", None)),
        Record::Clean(name(), 200),
        attempt(Action::Upload(None)),
        attempt(Action::Upload(Some("\"e\"".to_owned()))),
        attempt(Action::Delete),
        Record::Resolve(name(), 204),
        Record::OpenRelay(name(), u64::MAX),
        Record::CloseRelay(name(), u64::MAX),
        Record::OpenUpload(name(), id(), headers("x-amz-meta-a", "b")),
        Record::Part(name(), id(), staged),
        Record::CloseUpload(name(), id()),
        Record::Moved(name(), blob(7)),
        attempt(Action::Complete(None)),
    ]
}

pub(crate) fn requests() -> Vec<Request> {
    let (stream, chunk) = (StreamId(3), blob(7).chunk(1, 2));
    let records = vec![payload("first"), payload("second")];
    vec![
        Request::Hello,
        Request::Fence { stream, term: 9, active: 8 },
        Request::Append(Append { stream, term: 9, start: 1, position: 2, records }),
        Request::Read { stream, term: 8, position: 1 },
        Request::PutChunk(chunk, payload("chunk")),
        Request::GetChunk(chunk),
        Request::CheckChunk(chunk),
        Request::Renew(blob_id(7)),
        Request::Abandon(blob_id(7)),
        Request::FindFree(stream, vec![blob_id(7), blob_id(8)]),
        Request::Call(stream, payload("call")),
    ]
}

pub(crate) fn layout() -> Layout {
    let policy = |(prefix, state): (&str, PolicyState)| Policy {
        bucket: "bucket".to_owned(),
        prefix: prefix.to_owned(),
        state,
        revision: 4,
        multipart: true,
    };
    let states = [
        ("a/", PolicyState::Announced),
        ("b/", PolicyState::Active),
        ("c/", PolicyState::Draining),
    ];
    let claim = Some(Claim { term: 9, owner: holder(1), nonce: u64::MAX });
    let log = LogEntry { tolerate: 1, claim, active: Some(term(7, 3, 2)), ..LogEntry::default() };
    Layout {
        format: 1,
        id: 0x0123_4567_89ab_cdef,
        revision: 10,
        tolerate: 1,
        geometry: Some(Geometry { data: 2, parity: 2, quorum: 3 }),
        partitions: 2,
        policies: states.map(policy).to_vec(),
        logs: [(StreamId(0), log), (StreamId(1), LogEntry::default())].into(),
    }
}
