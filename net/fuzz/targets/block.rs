//! Fuzzes the stored formats of a block device. The input is used as the body of a head, of a map
//! part and of a pack's index, each with a correct checksum so that it reaches the parser. It is
//! also used as a log of records with one-byte lengths.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use nilas_base::ByteRange;
use nilas_block::format::{
    ChunkMap, Folder, Head, Lineage, ObjectId, PACK_CHUNKS_MAX, PackIndex, Replay, SIZE_BYTES_MAX,
};
use nilas_ec::Durability;
use nilas_ec::store::checksum;

pub(crate) fn run(data: &[u8]) {
    let (folder, id) = (Folder::new("", "disk", 1), ObjectId(2));
    let _ = PackIndex::decode(&folder, id, &sealed(b"NILASBPK", data));
    if let Ok((head, _)) = Head::decode("head", &sealed(b"NILASBHD", data)) {
        assert_eq!(Head::decode("head", &head.encode()), Ok((head.clone(), None)));
        let mut map = ChunkMap::default();
        head.changes.iter().for_each(|change| map.apply(change));
        check(&map);
    }
    let _ = Head::decode("head", &sealed_as(b"NILASBHD", 2, data));
    let (get, parts) = (async |_, _| Ok(Some(sealed(b"NILASBMP", data))), [id]);
    let lineage = Lineage::alone(folder);
    let loading = pin!(ChunkMap::load(&lineage, &parts, &[], &get));
    if let Poll::Ready(Ok(map)) = loading.poll(&mut Context::from_waker(Waker::noop())) {
        check(&map);
    }
    replay(data);
}

fn sealed(magic: &[u8], body: &[u8]) -> Bytes {
    sealed_as(magic, 1, body)
}

fn sealed_as(magic: &[u8], version: u8, body: &[u8]) -> Bytes {
    let mut bytes = [magic, &[version], body].concat();
    bytes.extend(checksum(&bytes).to_le_bytes());
    bytes.into()
}

/// Runs are ordered and lie within their packs' slots.
fn check(map: &ChunkMap) {
    let mut end = 0;
    for run in map.runs(ByteRange::new(0, SIZE_BYTES_MAX), u32::MAX) {
        assert!(run.offset >= end && run.length > 0 && map.uses(run.pack));
        assert!(run.stored_range().end <= PackIndex::range(PACK_CHUNKS_MAX as u8).start);
        end = run.offset + run.length;
    }
}

fn replay(mut data: &[u8]) {
    let mut records = Vec::new();
    while let Some((length, rest)) = data.split_first() {
        let (record, rest) = rest.split_at(rest.len().min(usize::from(*length)));
        records.push(Bytes::copy_from_slice(record));
        data = rest;
    }
    let head = Head::new(1, 1 << 20, Durability::Local);
    for (range, data) in Replay::new("disk", &head, &records).unwrap_or_default().writes {
        assert!(!range.is_empty() && range.end <= head.size_bytes);
        assert!(data.is_none_or(|data| data.len() as u64 == range.len()));
    }
}
