//! The decoder of `nilas-vamana-v1`, on the input itself and on a valid blob that the input has edited.
//! Every three bytes are one edit: an offset and a new byte. The checksum is repaired afterwards.
//! Any index that is accepted must give `k` distinct live rows, and must be usable as a previous index.

use std::sync::{Arc, LazyLock};

use crc_fast::CrcAlgorithm;
use nilas_search::vector::{
    Build, Index, Metric, Parameters, Progress, RowSet, Search, Segment, Vectors, build,
};

const ROWS: u32 = 20;
const K: usize = 3;

/// Two files, each with a null and with duplicates.
static FILES: LazyLock<[Arc<Vectors>; 2]> = LazyLock::new(|| {
    [7, 5].map(|modulus| {
        let mut vectors = Vectors::with_capacity(2, ROWS as usize);
        for row in 0..ROWS {
            vectors.push((row != 3).then_some(&[(row % modulus) as f32, (row % 2) as f32]));
        }
        Arc::new(vectors)
    })
});
static BLOB: LazyLock<Vec<u8>> = LazyLock::new(|| index(None).encode());

pub(crate) fn run(data: &[u8]) {
    let mut edited = BLOB.clone();
    for &[low, high, byte] in data.as_chunks::<3>().0 {
        edited[usize::from(u16::from_le_bytes([low, high])) % BLOB.len()] = byte;
    }
    for mut blob in [data.to_vec(), edited] {
        seal(&mut blob);
        match Index::decode(&blob) {
            Ok(decoded) => {
                assert_eq!(decoded.encode(), blob);
                check_search(&decoded);
                check_search(&Index::decode(&index(Some(&decoded)).encode()).expect("it is valid"));
            }
            Err(_) => assert_ne!(blob, *BLOB),
        }
    }
}

/// Overwrites the last four bytes with the checksum of the others.
pub(crate) fn seal(blob: &mut [u8]) {
    if let Some((body, sum)) = blob.split_last_chunk_mut() {
        *sum = (crc_fast::checksum(CrcAlgorithm::Crc32Iscsi, body) as u32).to_le_bytes();
    }
}

fn segments(rows: Option<&RowSet>) -> [Segment<'_>; 2] {
    [0, 1].map(|file| Segment { path: ["a", "b"][file], vectors: &FILES[file], rows })
}

fn index(previous: Option<&Index>) -> Index {
    let built = build(&Build {
        parameters: Parameters { metric: Metric::Euclidean, degree: 4, build_list: 8, alpha: 1.2 },
        field_id: 1,
        snapshot_id: 1,
        dimension: 2,
        segments: &segments(None),
        previous,
        threads: 1,
        progress: &Progress::default(),
    });
    built.expect("the parameters are valid").index
}

fn check_search(index: &Index) {
    let mut live = RowSet::all(ROWS as usize);
    live.remove(1);
    let search = Search { query: &[1.0, 1.0], k: K, list: 8, segments: &segments(Some(&live)) };
    let Ok(found) = index.search(&search) else {
        return assert_ne!(index.dimension(), 2);
    };
    assert!(found.hits.len() == K && found.hits.is_sorted_by_key(|hit| hit.distance));
    let mut unseen = [live.clone(), live.clone()];
    for hit in found.hits {
        assert!(unseen[hit.segment].remove(hit.row) && FILES[hit.segment].get(hit.row).is_some());
    }
}
