//! Tests of the column cache's policy.
//! Each cache has room for ten chunks.

use std::ops::Range;

use super::*;
use crate::lakehouse::FileVersion;
use crate::lakehouse::cache::Content;

const CHUNK_BYTES: usize = 1000;

fn cache(half_life: Duration) -> Arc<ColumnCache> {
    Arc::new(ColumnCache::new(10 * CHUNK_BYTES as u64, half_life))
}

fn key(group: usize) -> ChunkKey {
    let table = Arc::new(TableName { catalog: "c".into(), namespace: vec![], table: "t".into() });
    let content = Content::Footer { length: 1, added_by: (None, None) };
    let footer = FileKey {
        table,
        uuid: uuid::Uuid::nil(),
        location: String::new(),
        version: FileVersion::WriteOnce,
        content,
    };
    let file = Arc::new(FileIdentity { footer, etag: String::new() });
    ChunkKey { file, group, column: 0, batch_rows: 1 }
}

/// Reads as a scan does, and returns the number of hits.
fn scan(cache: &Arc<ColumnCache>, groups: Range<usize>) -> usize {
    let mut hits = 0;
    for group in groups {
        if let Some(found) = cache.get::<usize>(&key(group)) {
            assert_eq!(*found, group);
            hits += 1;
        } else if let Some(mut fill) = cache.begin_fill(key(group))
            && fill.grow(CHUNK_BYTES - ENTRY_OVERHEAD_BYTES)
        {
            fill.finish(group);
        } else {
            cache.record_read(&key(group), 1.0);
        }
        assert!(cache.statistics().size_bytes <= 10 * CHUNK_BYTES as u64);
    }
    hits
}

#[test]
fn large_scans_leave_hot_chunks_but_a_new_workload_replaces_them() {
    let cache = cache(Duration::MAX);
    assert_eq!([(); 5].map(|()| scan(&cache, 0..10)), [0, 0, 10, 10, 10]);
    assert_eq!([(); 3].map(|()| scan(&cache, 100..200)), [0; 3]);
    assert_eq!(scan(&cache, 0..10), 10);
    assert_eq!([(); 6].map(|()| scan(&cache, 20..30)), [0, 0, 0, 0, 0, 10]);
}

#[test]
fn a_repeated_scan_of_more_than_fits_keeps_its_part() {
    let cache = cache(Duration::MAX);
    assert_eq!([(); 9].map(|()| scan(&cache, 0..15))[2..], [10; 7]);
    assert_eq!(cache.statistics().evictions, 0);
    cache.trim(3 * CHUNK_BYTES);
    assert_eq!(scan(&cache, 7..10), 3);
    assert_eq!(cache.statistics().size_bytes, 3 * CHUNK_BYTES as u64);
}

#[test]
fn an_abandoned_fill_returns_its_room_and_is_not_repeated() {
    let cache = cache(Duration::MAX);
    scan(&cache, 0..1);
    assert!(cache.begin_fill(key(0)).unwrap().grow(CHUNK_BYTES));
    assert_eq!(cache.statistics().size_bytes, 0);
    assert!(cache.begin_fill(key(0)).is_none());
}

#[test]
fn the_node_sees_more_reads_of_a_chunk_that_is_used_more() {
    let cache = cache(Duration::MAX);
    let misses: Vec<usize> = (0..300).filter(|_| scan(&cache, 0..1) == 0).collect();
    assert_eq!((misses, cache.statistics().evictions), (vec![0, 1, 64, 128, 256], 0));
}

#[test]
fn expired_chunks_are_read_again_or_freed() {
    let cache = cache(Duration::ZERO);
    assert_eq!([(); 3].map(|()| scan(&cache, 0..2)), [0; 3]);
    cache.trim(usize::MAX);
    assert_eq!((cache.statistics().size_bytes, cache.statistics().evictions), (0, 4));
}
