//! `nilas inspect` on a small store that is intact, damaged, truncated or of another version.

use nilas_ec::store::batch::{self, Item};
use nilas_ec::{BlobId, ChunkId, StoreId, StreamId};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;
use crate::cache::tests::run_on;

const LOG: StreamId = StreamId(5);

/// Two lanes. The second has a released record, two live ones, and then two chunks of one blob in their own batch.
fn store() -> (TempDir, File, Superblock) {
    let superblock = Superblock {
        store: StoreId(0xab),
        cluster: [1; 16],
        bytes: 1 << 20,
        lanes: 2,
        batch_bytes: 16 << 10,
    };
    let folder = TempDir::new().unwrap();
    let file = File::create_new(folder.path().join(STORE_FILE_NAME)).unwrap();
    file.set_len(superblock.bytes).unwrap();
    for (offset, page) in superblock.initial_pages() {
        file.write_all_at(&page, offset).unwrap();
    }
    let replica = Replica { fence: 4, copies: [(3, 1..3)].into() };
    let mut log = vec![Item::new(Key::Replica(LOG), replica.header())];
    log.extend((0..3).map(|position| Item::new(Key::Record(LOG, 3, position), "record".into())));
    let blob = BlobId { stream: LOG, term: 3, number: 0 };
    let chunk =
        |stripe| Item::new(Key::Chunk(ChunkId { blob, stripe, fragment: 0 }), vec![7; 1000].into());
    let (lane, mut position) = (superblock.lane(1), 0);
    for (sequence, items) in (0..).zip([log, vec![chunk(0), chunk(1)]]) {
        let encoded = batch::encode(&lane, sequence, items);
        file.write_all_at(&encoded.pieces.concat(), lane.file_offset(position)).unwrap();
        position += encoded.bytes;
    }
    (folder, file, superblock)
}

fn inspect(path: &Path, flags: &[&str]) -> Result<String, String> {
    run_on(path, &["inspect"], flags).map(|report| report.text)
}

fn lanes(folder: &TempDir) -> Value {
    let text = inspect(folder.path(), &["--json"]).unwrap();
    serde_json::from_str::<Value>(&text).unwrap()["lanes"].take()
}

#[test]
fn a_store_shows_its_logs_and_chunks_and_is_left_unchanged() {
    let (folder, ..) = store();
    let path = folder.path().join(STORE_FILE_NAME);
    let before = std::fs::read(&path).unwrap();
    let lanes = lanes(&folder);
    assert_eq!([&lanes[0]["used_bytes"], &lanes[1]["used_bytes"]], [0, 2 * PAGE_BYTES]);
    let replica = json!({"log": 5, "term": 3, "fence": 4, "first_position": 1, "records": 2});
    assert_eq!(lanes[1]["replicas"], json!([replica]));
    assert_eq!(["blobs", "chunks", "chunk_bytes"].map(|it| &lanes[1][it]), [1, 2, 2000]);
    assert!(lanes[0]["damage"].is_null() && lanes[1]["damage"].is_null());
    assert!(inspect(&path, &[]).unwrap().contains("store     00000000000000ab (1 MiB)"));
    assert!(inspect(&path, &["--segments"]).unwrap_err().contains("only to a cache device"));
    assert!(run_on(&path, &["cache", "verify"], &[]).unwrap_err().contains("write-back store"));
    assert!(std::fs::read(&path).unwrap() == before);
}

#[test]
fn damage_is_reported_for_its_lane() {
    let (folder, file, superblock) = store();
    file.write_all_at(b"flipped", superblock.lane(1).file_offset(0)).unwrap();
    let lanes = lanes(&folder);
    assert!(lanes[0]["damage"].is_null() && lanes[1]["damage"].is_string(), "{lanes}");
    file.set_len(2 * PAGE_BYTES).unwrap();
    let text = inspect(folder.path(), &[]).unwrap();
    assert!(text.contains("truncated") && text.contains("keep the file"), "{text}");
}

#[test]
fn an_unusable_superblock_is_refused_with_the_reason() {
    for (offset, reason) in
        [(0, "not a write-back store"), (8, "format version 9"), (20, "superblock is damaged")]
    {
        let (folder, file, _) = store();
        file.write_all_at(&[9], offset).unwrap();
        let error = inspect(folder.path(), &[]).unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}
