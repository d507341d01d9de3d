//! Ranges of large files on a node of many shards: how many calls a hit takes, and that skipping the home changes
//! nothing else.

use std::time::Duration;

use nilas_base::{KIB, MIB, Rng};
use nilas_sim::client::answer::Answer;
use nilas_sim::node::NodeShape;
use nilas_sim::scenario::{SmallBudget, SmallGeometry};
use nilas_sim::stage::small_shape;

use super::hot_object::{Node, read};
use super::{BLOCK, SECTOR};

impl Node {
    /// Reads from the first file, on the shard whose turn it is.
    fn range(&mut self, turn: u64, start: u64, length: u64) -> Answer {
        let shard = turn as usize % self.connections.len();
        read(&self.stage, &mut self.connections[shard], 0, self.stage.range(0, start, length))
    }

    /// Reads random ranges within the first `end` bytes, and returns the calls per read.
    fn random_ranges(&mut self, reads: u64, length: u64, end: u64) -> f64 {
        let before = self.calls();
        let mut rng = Rng::from_seed(before);
        for turn in 0..reads {
            self.range(turn, rng.below(end - length), length);
        }
        (self.calls() - before) as f64 / reads as f64
    }

    fn origin_bytes(&self) -> u64 {
        self.stage.origin.count.borrow().body_bytes
    }
}

#[test]
fn a_hit_on_32_shards_takes_about_one_call_for_4_kib_and_at_most_three_for_1_mib() {
    const LENGTH: u64 = 24 * MIB;
    let geometry = SmallGeometry {
        block_bytes: 2 * MIB,
        data_sector_bytes: 64 * KIB,
        metadata_sector_bytes: 4 * KIB,
    };
    let budget = SmallBudget { data_bytes: 32 * MIB, metadata_bytes: 8 * MIB, mapping_bytes: MIB };
    let shape = NodeShape { shards: 32, geometry, budget, ..small_shape() };
    let mut node = Node::of_shape(&shape, &[LENGTH]);
    node.range(0, 0, LENGTH);
    node.random_ranges(128, 4 * KIB, LENGTH);
    let small = node.random_ranges(256, 4 * KIB, LENGTH);
    let large = node.random_ranges(32, MIB, LENGTH);
    assert!(small <= 1.1 && large <= 3.0, "{small} and {large} calls");
    assert_eq!(node.origin_bytes(), LENGTH);
}

#[test]
fn read_ahead_fetches_the_same_bytes_with_and_without_replicas() {
    for piece in [SECTOR, BLOCK] {
        let [with, without] = [8, u32::MAX].map(|hot_reads_min| {
            let shape = NodeShape { shards: 4, hot_reads_min, ..small_shape() };
            let mut node = Node::of_shape(&shape, &[200 * BLOCK]);
            node.range(0, 0, 4 * BLOCK);
            let calls_before = node.random_ranges(100, 100, 4 * BLOCK);
            // It starts in the middle of the file, and each request goes to another shard.
            let scan = (0..48).map(|turn| {
                node.range(turn, 6 * BLOCK + turn * piece, piece);
                node.stage.world.run_for(Duration::from_millis(50));
                node.origin_bytes()
            });
            let fetched: Vec<u64> = scan.collect();
            node.stage.world.run_for(Duration::from_secs(1));
            (fetched, [calls_before, node.random_ranges(100, 100, 4 * BLOCK)])
        });
        assert_eq!(with.0, without.0);
        assert!(with.0[47] > 4 * BLOCK + 56 * piece, "nothing was read ahead");
        assert!(with.1.iter().all(|calls| *calls < 1.0), "{:?}", with.1);
        assert!(without.1.iter().all(|calls| *calls > 1.0), "{:?}", without.1);
    }
}

#[test]
fn a_replica_for_ranges_expires_with_its_mapping_and_gives_its_memory_back() {
    let ttl = Duration::from_millis(700);
    for shard in 0..3 {
        let shape = NodeShape { shards: 3, mutable_ttl: ttl, ..small_shape() };
        let mut node = Node::of_shape(&shape, &[8 * BLOCK]);
        node.range(shard, 0, 8 * BLOCK);
        let (mapping_bytes, _) = node.used_bytes();
        for start in 0..4 {
            node.range(shard, BLOCK + start, 100);
        }
        let (calls, version) = (node.calls(), node.stage.write(0, 8 * BLOCK));
        node.range(shard, BLOCK + 5, 100);
        assert!(node.calls() <= calls + 1);
        node.stage.world.run_for(ttl);
        assert_eq!(node.range(shard, BLOCK + 6, 100).head.version(), Some(version));
        node.stage.world.run_for(Duration::from_secs(12));
        // The home keeps its revocation counter.
        assert!(node.used_bytes().0 < mapping_bytes + 256);
    }
}
