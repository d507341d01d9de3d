//! Hot small objects and footers on a node of several shards: what their replicas save, and what they must not cost.
//! `engine/server/tests/freshness/replica.rs` covers writes, purges and identities.

use std::collections::BTreeMap;
use std::time::Duration;

use nilas_cache::metrics::Tier;
use nilas_sim::client::answer::Answer;
use nilas_sim::client::{Ask, Connection, Pace};
use nilas_sim::judge::Leniency;
use nilas_sim::node::NodeShape;
use nilas_sim::scenario::{SmallBudget, SmallGeometry};
use nilas_sim::stage::{FAIR, Stage, small_shape};
use nilas_sim::watch::When;

use super::{BLOCK, keys};

const SHARDS: u16 = 3;
/// Between two rounds of reads.
const PAUSE: Duration = Duration::from_millis(20);

/// A node with one connection to each shard.
pub(crate) struct Node {
    pub stage: Stage,
    pub connections: Vec<Connection>,
}

impl Node {
    /// With objects of these lengths.
    fn new(shape: NodeShape, lengths: &[u64]) -> Node {
        Node::of_shape(&NodeShape { shards: SHARDS, ..shape }, lengths)
    }

    pub(crate) fn of_shape(shape: &NodeShape, lengths: &[u64]) -> Node {
        let names: Vec<String> = (0..lengths.len()).map(|key| format!("plain/{key}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let stage = Stage::new(shape, keys(&names), FAIR);
        for (key, length) in lengths.iter().enumerate() {
            stage.write(key, *length);
        }
        let mut by_shard = BTreeMap::new();
        while by_shard.len() < shape.shards.into() {
            let mut connection =
                stage.world.block_on(Connection::open(&stage.reactor)).expect("it listens");
            let answer = read(&stage, &mut connection, 0, stage.ask("HEAD", 0));
            let shard = answer.head.header("x-amz-request-id").expect("an ID")[..4].to_owned();
            by_shard.insert(shard, connection);
        }
        Node { stage, connections: by_shard.into_values().collect() }
    }

    /// Sends each request to each shard, so many times.
    fn repeat(&mut self, rounds: u64, asks: &[(usize, Ask)]) {
        for _ in 0..rounds {
            for connection in &mut self.connections {
                for (key, ask) in asks {
                    read(&self.stage, connection, *key, ask.clone());
                }
            }
            self.stage.world.run_for(PAUSE);
        }
    }

    pub(crate) fn calls(&self) -> u64 {
        self.stage.node.metrics.total(|shard| shard.exchange_calls.get())
    }

    /// Of the mappings and of the data stores.
    pub(crate) fn used_bytes(&self) -> (u64, u64) {
        let sights = self.stage.node.watches.iter().map(|look| look(When::AtEnd));
        sights.fold((0, 0), |sum, it| (sum.0 + it.mapping_bytes, sum.1 + it.data.held_bytes))
    }
}

pub(crate) fn read(stage: &Stage, connection: &mut Connection, key: usize, ask: Ask) -> Answer {
    let read = stage.read_on(connection, (key, ask), Pace::FAST, Leniency::NONE);
    let answer = stage.world.block_on(read).expect("a response");
    stage.assert_right();
    answer
}

#[test]
fn hot_small_objects_and_footers_are_served_on_every_shard_without_a_call_and_are_counted() {
    let mut node = Node::new(small_shape(), &[3000, 2 * BLOCK + 5, 101 * BLOCK + 500, 0]);
    let stage = &node.stage;
    let asks = [
        (0, stage.ask("GET", 0)),
        (0, stage.ask("HEAD", 0)),
        (0, stage.range(0, 100, 200)),
        (1, stage.ask("GET", 1)),
        (2, stage.ask("GET", 2).header("range", "bytes=-300")),
        (3, stage.ask("GET", 3)),
    ];
    node.repeat(30, &asks);
    let counted = |node: &Node| {
        let metrics = &node.stage.node.metrics;
        (node.calls(), metrics.all_requests(), metrics.sent_bytes(&[Tier::Data]))
    };
    let (calls, requests, bytes) = counted(&node);
    // Over several sweeps.
    let rounds = 150;
    node.repeat(rounds, &asks);
    let reads = rounds * u64::from(SHARDS);
    let round_bytes = 3000 + 200 + 2 * BLOCK + 5 + 300;
    assert_eq!(counted(&node), (calls, requests + 6 * reads, bytes + reads * round_bytes));
}

#[test]
fn a_replica_expires_with_its_mapping_on_every_shard() {
    let ttl = Duration::from_millis(700);
    for shard in 0..usize::from(SHARDS) {
        let mut node = Node::new(NodeShape { mutable_ttl: ttl, ..small_shape() }, &[3000]);
        // Alone, because a revalidation for another shard would revoke the replica.
        node.connections = vec![node.connections.swap_remove(shard)];
        let get = node.stage.ask("GET", 0);
        let asks = [(0, get.clone())];
        node.repeat(15, &asks);
        let (calls, version) = (node.calls(), node.stage.write(0, 4000));
        node.repeat(1, &asks);
        assert_eq!(node.calls(), calls, "the old version is replicated");
        // The judge holds each of these reads against the TTL.
        node.repeat(35, &asks);
        let last = read(&node.stage, &mut node.connections[0], 0, get);
        assert_eq!(last.head.version(), Some(version));
    }
}

#[test]
fn what_only_a_replica_serves_is_not_evicted_at_its_home() {
    let budget =
        SmallBudget { data_bytes: 16 * BLOCK, mapping_bytes: 16 << 10, ..small_shape().budget };
    for hot_shard in 0..usize::from(SHARDS) {
        let shape = NodeShape { budget, mutable_ttl: Duration::from_secs(3600), ..small_shape() };
        let Node { stage, mut connections } = Node::new(shape, &[BLOCK; 300]);
        let hot = &mut connections[hot_shard];
        (0..10).for_each(|_| drop(read(&stage, hot, 0, stage.ask("GET", 0))));
        for cold in 1..300 {
            // Read thrice, so that it competes with the hot block instead of passing through as a scan.
            (0..3).for_each(|_| drop(read(&stage, hot, cold, stage.ask("GET", cold))));
            read(&stage, hot, 0, stage.ask("GET", 0));
            stage.world.run_for(2 * PAUSE);
        }
        let requests = stage.origin.count.borrow().requests;
        for connection in &mut connections {
            read(&stage, connection, 0, stage.ask("GET", 0));
        }
        assert_eq!(stage.origin.count.borrow().requests, requests, "hot on shard {hot_shard}");
    }
}

#[test]
fn scans_are_not_replicated_and_what_has_cooled_down_gives_its_memory_back() {
    let mut node = Node::new(small_shape(), &[3000, 8 * BLOCK]);
    let whole = [0, 1].map(|key| (key, node.stage.ask("GET", key)));
    node.repeat(1, &whole);
    let (mapping_bytes, data_bytes) = node.used_bytes();
    let scan: Vec<_> = (0..100).map(|piece| (1, node.stage.range(1, piece * 100, 100))).collect();
    node.repeat(1, &scan);
    assert_eq!(node.used_bytes(), (mapping_bytes, data_bytes));
    node.repeat(15, &whole);
    let hot = node.used_bytes();
    assert_eq!(hot.1, data_bytes + 2 * 4096, "two sectors on each of the other shards");
    node.stage.world.run_for(Duration::from_secs(4));
    let cold = node.used_bytes();
    assert_eq!(cold.1, data_bytes);
    // The home keeps its revocation counter.
    assert!(cold.0 < mapping_bytes + 256 && hot.0 > mapping_bytes + 2000, "{hot:?} {cold:?}");
}

#[test]
fn a_hot_isolated_range_is_copied_without_the_rest_of_its_sector() {
    let geometry = SmallGeometry {
        block_bytes: 256 << 10,
        data_sector_bytes: 64 << 10,
        metadata_sector_bytes: 4 << 10,
    };
    let mut node = Node::new(NodeShape { geometry, ..small_shape() }, &[256 << 10]);
    let asks = [(0, node.stage.range(0, 100 << 10, 4 << 10))];
    node.repeat(15, &asks);
    let calls = node.calls();
    node.repeat(5, &asks);
    assert_eq!(node.calls(), calls);
    assert_eq!(node.stage.origin.count.borrow().body_bytes, 4 << 10);
}
