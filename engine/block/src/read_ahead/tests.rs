//! Patterns of reads against a model of the cache, which loads at once and evicts nothing.
//! Offsets and lengths are in chunks.

use std::collections::BTreeSet;

use nilas_base::{ByteRange, Rng};
use proptest::prelude::*;

use super::sequences::{Sequences, WINDOW_RUNS_MAX};
use crate::format::{CHUNK_BYTES, Change, ChunkMap, ObjectId};

const DEVICE: u64 = 4096;
const WINDOW: u64 = 256;

#[derive(Default)]
struct Model {
    map: ChunkMap,
    sequences: Sequences,
    loaded: BTreeSet<u64>,
}

impl Model {
    fn new(pack_chunks: usize) -> Model {
        let mut model = Model::default();
        for (id, chunks) in (0..).zip(Vec::from_iter(0..DEVICE as u32).chunks(pack_chunks)) {
            model.map.apply(&Change::Pack(ObjectId(id), chunks.to_vec()));
        }
        model
    }

    /// Reads chunks, and returns how many had not been loaded ahead.
    fn read(&mut self, chunks: impl IntoIterator<Item = u64>) -> usize {
        let mut misses = 0;
        for chunk in chunks {
            misses += usize::from(!self.loaded.contains(&chunk));
            let read = ByteRange::new(chunk * CHUNK_BYTES, (chunk + 1) * CHUNK_BYTES);
            let Some(sequence) = self.sequences.note(read) else { continue };
            for run in sequence.advance(&self.map, WINDOW * CHUNK_BYTES) {
                let end = (run.offset + run.length).div_ceil(CHUNK_BYTES);
                self.loaded.extend(run.offset / CHUNK_BYTES..end);
            }
        }
        misses
    }
}

#[test]
fn each_pass_misses_only_its_first_reads() {
    let mut model = Model::new(127);
    for start in [1000, 0, 0] {
        model.loaded.clear();
        assert_eq!(model.read(start..DEVICE), 4);
    }
}

#[test]
fn random_strided_backward_and_repeated_reads_load_nothing() {
    let mut rng = Rng::from_seed(1);
    let random = Vec::from_iter((0..2000).map(|_| rng.below(DEVICE)));
    let strided = (0..DEVICE).step_by(2).collect();
    for pattern in [random, strided, (0..DEVICE).rev().collect(), vec![7; 100]] {
        let mut model = Model::new(127);
        model.read(pattern);
        assert_eq!(model.loaded, BTreeSet::new());
    }
}

#[test]
fn interleaved_readers_are_followed_among_random_reads() {
    let (mut model, mut rng, mut misses) = (Model::new(127), Rng::from_seed(1), 0);
    for step in 0..500 {
        misses += model.read([step, 1000 + step, 2000 + step]);
        model.read((0..8).map(|_| 3000 + rng.below(1000)));
    }
    assert_eq!(misses, 3 * 4);
}

#[test]
fn a_window_that_the_cache_has_lost_is_requested_again() {
    let mut model = Model::new(127);
    model.read(0..1000);
    model.loaded.clear();
    assert!(model.read(1000..DEVICE) as u64 <= WINDOW / 4);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_window_is_bounded_by_the_bytes_read_its_limit_and_its_runs(
        length in 4..1500u64,
        pack_chunks in prop_oneof![1..4usize, Just(127)],
    ) {
        let mut model = Model::new(pack_chunks);
        prop_assert_eq!(model.read(0..length), 4);
        let unread = model.loaded.range(length..).count();
        prop_assert!(unread as u64 <= length.min(WINDOW) && unread <= WINDOW_RUNS_MAX * pack_chunks);
    }

    #[test]
    fn reordered_reads_are_followed(seed: u64, depth in 2..=16usize) {
        let (mut chunks, mut rng) = (Vec::from_iter(0..DEVICE), Rng::from_seed(seed));
        chunks.chunks_mut(depth).for_each(|in_flight| rng.shuffle(in_flight));
        prop_assert!(Model::new(127).read(chunks) <= 4 * depth);
    }
}
