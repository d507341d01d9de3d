//! What one run of a cluster is like, drawn from its seed. All delays stay far below the peer timeout, so that every
//! member acknowledges a write in time unless a fault prevents it.

use std::time::Duration;

use nilas_base::{Monotonic, Rng};
use nilas_cache::cluster::{EVENTS_KEPT_MAX, MEMBERS_MAX};
use nilas_shards::NetworkCondition;

use super::Size;
use super::history::IMMUTABLE_GLOB;
use super::timeline::SETTLE_TIME;
use crate::client::CLIENT_MARK;
use crate::node::NodeShape;
use crate::scenario::{SmallBudget, SmallDevice, pick};

/// One seed in so many of [`Size::Mixed`] has more than five nodes.
const LARGE_ONE_IN: u64 = 400;

/// One run.
#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    /// Nodes, including those that join later.
    pub nodes: usize,
    /// Those that start at once.
    pub first_nodes: usize,
    /// The number of zones, or 0 for none. Machine `m` is in zone `m % zones`.
    pub zones: usize,
    /// Whether the only node runs without a cluster.
    pub is_standalone: bool,
    /// Whether every node that stops is started again.
    pub nodes_always_return: bool,
    /// Whether every node has a cache device, and not just one in four.
    pub all_have_devices: bool,
    /// Whether the nodes' memory holds all objects, instead of being drawn.
    pub has_ample_memory: bool,
    /// How far a node's wall clock is off at most.
    pub wall_offset_ms_max: u64,
    /// `cache.immutable_globs`.
    pub immutable_glob: &'static str,
    /// The header by which the origin knows a client's request.
    pub client_mark: &'static str,
    /// The time before the first request.
    pub warm_up: Duration,
    /// How long clients and faults go on.
    pub duration: Duration,
    pub clients: usize,
    /// All clients start a burst of requests at the same moments, this far apart.
    pub burst_interval: Duration,
    pub write_one_in: u64,
    pub purge_one_in: Option<u64>,
    /// Of writes to mutable keys, those that bypass the cluster.
    pub bypass_one_in: Option<u64>,
    /// The longest time between two faults; `None` for a run without any.
    pub fault_interval_max: Option<Duration>,
    /// Whether the only faults are partitions. Restarts would hide what those leave behind.
    pub has_only_partitions: bool,
    pub mutable_ttl: Duration,
    /// `cache.ambiguous_write_hold`.
    pub hold: Duration,
    pub warm_window: Duration,
    pub events_kept_max: usize,
    pub object_bytes_max: u64,
    /// The longest that the origin takes before it looks at an object, and again before it responds.
    pub origin_delay_us_max: u64,
    /// Of writes, those whose response is lost; `None` for an origin that never fails.
    pub lost_one_in: Option<u64>,
    pub network: NetworkCondition,
    /// The longest latency of a link between two nodes.
    pub latency_us_max: u64,
}

impl Scenario {
    pub(crate) fn draw(rng: &mut Rng, size: Size) -> Scenario {
        let (small, is_large) = (2 + rng.below(4) as usize, rng.chance(1, LARGE_ONE_IN));
        let large = pick(rng, &[6, 8, 8, 12, 12, 16, 24, 32, MEMBERS_MAX as u64]) as usize;
        let nodes = match size {
            Size::Mixed if is_large => large,
            Size::Small | Size::Mixed => small,
            Size::Exactly(nodes) => nodes,
        };
        let millis = |rng: &mut Rng, choices: &[u64]| Duration::from_millis(pick(rng, choices));
        let clients = 2 + rng.below(3) as usize;
        let duration = millis(rng, &[2000, 6000, 12_000, 20_000]);
        Scenario {
            nodes,
            first_nodes: (nodes - usize::from(rng.chance(1, 4))).max(1),
            zones: 0,
            is_standalone: false,
            nodes_always_return: false,
            all_have_devices: false,
            has_ample_memory: false,
            wall_offset_ms_max: 60_000,
            immutable_glob: IMMUTABLE_GLOB,
            client_mark: CLIENT_MARK,
            warm_up: if rng.chance(1, 8) { Duration::ZERO } else { SETTLE_TIME },
            duration,
            clients,
            burst_interval: duration / pick(rng, &[3, 6, 9]) as u32,
            write_one_in: pick(rng, &[2, 4, 10]),
            purge_one_in: rng.chance(1, 3).then(|| pick(rng, &[6, 20])),
            bypass_one_in: rng.chance(1, 4).then_some(3),
            fault_interval_max: rng.chance(7, 8).then(|| duration / pick(rng, &[1, 2, 6]) as u32),
            has_only_partitions: rng.chance(1, 3),
            mutable_ttl: millis(rng, &[0, 500, 3000, 60_000]),
            hold: millis(rng, &[3000, 900_000]),
            warm_window: millis(rng, &[2000, 600_000]),
            // A client has at most two events unacknowledged, so this log overflows only during a fault.
            events_kept_max: if rng.chance(1, 2) { 2 * clients + 2 } else { EVENTS_KEPT_MAX },
            object_bytes_max: pick(rng, &[2000, 10_000, 30_000]),
            origin_delay_us_max: pick(rng, &[1, 2000, 20_000, 80_000]),
            lost_one_in: rng.chance(1, 4).then(|| pick(rng, &[3, 8])),
            network: NetworkCondition {
                delay_us_max: pick(rng, &[40, 300, 2000]),
                slow_one_in: pick(rng, &[16, 64, 100_000]),
                slow_delay_us_max: 20_000,
                pieces_max: pick(rng, &[1, 1, 3]) as usize,
                window_bytes: pick(rng, &[6000, 256 << 10]) as usize,
                reset_one_in: None,
            },
            latency_us_max: pick(rng, &[1, 1000, 15_000, 15_000]),
        }
    }

    /// The `cluster.zone` of a machine.
    pub(crate) fn zone_of(&self, machine: usize) -> Option<String> {
        machine.checked_rem(self.zones).map(|zone| format!("zone-{zone}"))
    }

    /// The start of the first burst after a time.
    pub(crate) fn next_burst(&self, after: Monotonic) -> Monotonic {
        Monotonic((after.0 + 1).next_multiple_of(self.burst_interval.as_nanos() as u64))
    }

    /// The shards, memory and cache device of one node.
    pub(crate) fn draw_shape(&self, rng: &mut Rng) -> NodeShape {
        let drawn = crate::scenario::Scenario::draw(rng);
        let mut shape = NodeShape::of(&drawn, rng.next_u64());
        (shape.mutable_ttl, shape.hold) = (self.mutable_ttl, self.hold);
        if self.has_ample_memory {
            shape.budget = SmallBudget {
                data_bytes: 512 << 10,
                metadata_bytes: 256 << 10,
                mapping_bytes: 64 << 10,
            };
        }
        if rng.chance(1, 4) || self.all_have_devices {
            // A cache device reads and writes whole pages.
            shape.geometry.data_sector_bytes = 4096;
            shape.geometry.metadata_sector_bytes = 4096;
            let segment_bytes = 64 << 10;
            shape.device =
                Some(SmallDevice { segment_bytes, data_segments: 5, metadata_segments: 3 });
        }
        shape
    }
}
