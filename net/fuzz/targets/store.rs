//! Recovery of a write-back store that the input has edited. Every three bytes are one edit: a page, an offset
//! and a new byte. An edit can repair the checksums of its page, so that it reaches the code behind them.

use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use nilas_base::ByteRange;
use nilas_ec::store::batch::{self, Item};
use nilas_ec::store::{Key, LaneArea, PAGE_BYTES, Recovery, Superblock, checksum};
use nilas_ec::{BlobId, ChunkId, StoreId, StreamId};

const PAGE: usize = PAGE_BYTES as usize;
const SUPERBLOCK: Superblock = Superblock {
    store: StoreId(7),
    cluster: [0; 16],
    bytes: 19 * PAGE_BYTES,
    lanes: 1,
    batch_bytes: 2 * PAGE as u32,
};
/// Batches of one page. They follow the superblock and the two tail pages.
const BATCHES: u64 = 5;

pub(crate) fn run(data: &[u8]) {
    let (lane, mut file) = (SUPERBLOCK.lane(0), formatted(&SUPERBLOCK));
    for sequence in 0..BATCHES {
        let stream = StreamId(sequence % 2);
        let blob = BlobId { stream, term: 1, number: sequence };
        let chunk = Key::Chunk(ChunkId { blob, stripe: 0, fragment: 0 });
        let keys = [Key::Layout, Key::Replica(stream), Key::Record(stream, 1, sequence), chunk];
        let mut items = keys.map(|key| Item::new(key, Bytes::from_static(b"value"))).to_vec();
        items.push(Item::new(Key::Freed(BlobId { number: sequence ^ 2, ..blob }), Bytes::new()));
        let bytes = batch::encode(&lane, sequence, items).pieces.concat();
        let offset = lane.file_offset(sequence * PAGE_BYTES) as usize;
        file[offset..][..bytes.len()].copy_from_slice(&bytes);
    }
    for &[page, offset, byte] in data.as_chunks::<3>().0 {
        let number = 1 + usize::from(page & 7);
        let content = &mut file[number * PAGE..][..PAGE];
        content[usize::from(offset) % 128] = byte;
        if page & 8 == 0 {
            seal(content, number >= 3);
        }
    }
    let recovery = recover(lane, &file);
    assert!(data.len() >= 3 || (recovery.damage.is_none() && recovery.ring.head().1 == BATCHES));
    for (key, location) in recovery.ring.range(..) {
        let value =
            &file[lane.file_offset(location.position) as usize..][..location.length as usize];
        let is_verified = recovery.damage.is_none() && !matches!(key, Key::Chunk(_));
        assert!(!is_verified || checksum(value) == location.checksum);
    }
    let _ = (recovery.ring.tail(), recovery.ring.is_tail_due(), recovery.ring.oldest_to_copy());
}

/// Repairs the checksums of a tail page, or of a batch's table and header.
fn seal(page: &mut [u8], is_batch: bool) {
    let table_bytes = u32::from_le_bytes([page[8], page[9], page[10], page[11]]) as usize;
    if let Some(table) = page[28..].get(..table_bytes).filter(|_| is_batch) {
        let sum = checksum(table);
        page[12..16].copy_from_slice(&sum.to_le_bytes());
    }
    let sum = checksum(&[&SUPERBLOCK.store.0.to_le_bytes(), &page[..24]].concat());
    page[24..28].copy_from_slice(&sum.to_le_bytes());
}

/// The file of a new store.
pub(crate) fn formatted(superblock: &Superblock) -> Vec<u8> {
    let mut file = vec![0; superblock.bytes as usize];
    for (offset, page) in superblock.initial_pages() {
        file[offset as usize..][..page.len()].copy_from_slice(&page);
    }
    file
}

/// Recovers a lane, and checks that only whole pages of that lane are read.
pub(crate) fn recover(lane: LaneArea, file: &[u8]) -> Recovery {
    let read = async |range: ByteRange| {
        assert_eq!(range, range.rounded_out(PAGE_BYTES));
        assert!(lane.offset <= range.start && range.end <= lane.file_offset(0) + lane.ring_bytes);
        Ok(Bytes::copy_from_slice(&file[range.start as usize..range.end as usize]))
    };
    ready(Recovery::run(lane, read))
}

/// The output of a future that never waits.
pub(crate) fn ready<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("reads from memory do not wait"),
    }
}
