//! What a seed decides before its run: the node, the network, the throttled prefixes and the number of clients.
//! Most seeds have tiny blocks, so that a cache fills quickly.

use std::ops::Range;
use std::time::Duration;

use nilas_base::{KIB, MIB, Rng};
use nilas_config::Config;
use nilas_service::settings::WriteAllocate;
use nilas_shards::NetworkCondition;

use crate::node::NodeShape;
use crate::scenario::{DeviceShare, SmallBudget, SmallDevice, SmallGeometry, draw_policies, pick};
use crate::stage::small_shape;

/// The prefixes that the origin throttles independently: two partitions of one table, two whole tables, and mutable objects.
pub(super) const PREFIXES: [&str; 5] =
    ["db/clicks/data/day=1/", "db/clicks/data/day=2/", "db/views/", "db/orders/", "logs/"];
/// How long clients start new work.
pub(super) const WORKLOAD_TIME: Duration = Duration::from_secs(25);
/// One seed in so many has blocks and sectors of a real node, to which the limits that are given in bytes apply. Such a
/// seed moves a hundred times the bytes.
const FULL_SIZE_ONE_IN: u64 = 100;

/// One run.
#[derive(Debug)]
pub(super) struct Scenario {
    pub shape: NodeShape,
    pub network: NetworkCondition,
    /// The usual time until the origin's first byte.
    pub latency: Duration,
    pub origin_requests_max: usize,
    pub hedges: bool,
    pub prefetches: bool,
    pub send_idle_timeout: Duration,
    pub send_stall_max: Duration,
    pub throttles: Vec<Throttle>,
    /// Clients that read like query engines, from any prefix.
    pub readers: usize,
    /// Clients that keep retrying the throttled prefixes.
    pub crowd: usize,
    /// Clients that upload or copy.
    pub writers: usize,
    /// The longest that the origin takes for a write.
    pub write_time_max: Duration,
}

/// A period in which the origin refuses requests for one prefix.
#[derive(Debug)]
pub(super) struct Throttle {
    /// An index into [`PREFIXES`].
    pub prefix: usize,
    pub refused_percent: u64,
    /// Counted from the start of the workload.
    pub period: Range<Duration>,
}

impl Scenario {
    pub(crate) fn draw(rng: &mut Rng, seed: u64, devices: DeviceShare) -> Scenario {
        let shape = draw_shape(rng, seed, devices);
        let block_bytes = shape.geometry.block_bytes;
        let window_bytes = pick(rng, &[block_bytes / 4, block_bytes / 2, 2 * block_bytes]) as usize;
        let origin_requests_max = pick(rng, &[32, 64, 512]) as usize;
        let throttles = draw_throttles(rng);
        let crowd = if throttles.is_empty() { 0 } else { pick(rng, &[8, 32, 160]) as usize };
        // More writers than places, where that is cheap.
        let floods = origin_requests_max == 32 && rng.chance(1, 2);
        Scenario {
            shape,
            network: NetworkCondition { window_bytes, ..NetworkCondition::default() },
            latency: Duration::from_millis(pick(rng, &[2, 30, 400])),
            origin_requests_max,
            hedges: rng.chance(1, 2),
            prefetches: rng.chance(1, 2),
            send_idle_timeout: Duration::from_secs(pick(rng, &[5, 60])),
            send_stall_max: Duration::from_secs(10),
            throttles,
            readers: pick(rng, &[2, 4, 6]) as usize,
            crowd,
            writers: if floods { origin_requests_max + 4 } else { pick(rng, &[0, 1, 4]) as usize },
            write_time_max: Duration::from_secs(if floods { 60 } else { pick(rng, &[1, 30]) }),
        }
    }

    pub(crate) fn configure(&self, config: &mut Config) {
        config.origin.in_flight_requests_max = self.origin_requests_max;
        config.cache.prefetch = self.prefetches;
        config.origin.hedge = self.hedges;
        config.limits.send_idle_timeout = self.send_idle_timeout;
        config.limits.send_stall_max = self.send_stall_max;
    }

    pub(crate) fn block_bytes(&self) -> u64 {
        self.shape.geometry.block_bytes
    }

    /// The shortest pause for which the node may disconnect a client.
    pub(crate) fn pause_limit(&self) -> Duration {
        self.send_idle_timeout.min(self.send_stall_max)
    }

    /// The data that fits in memory or on the device, whichever is more.
    pub(crate) fn cache_bytes(&self) -> u64 {
        let NodeShape { shards, budget, device, .. } = self.shape;
        let device_bytes = device.map_or(0, |it| it.data_segments * u64::from(it.segment_bytes));
        u64::from(shards) * budget.data_bytes.max(device_bytes)
    }
}

fn draw_shape(rng: &mut Rng, seed: u64, devices: DeviceShare) -> NodeShape {
    let (eviction, policies) = draw_policies(rng);
    let is_drawn = rng.chance(1, 2);
    let has_device = devices != DeviceShare::None && (is_drawn || devices != DeviceShare::Half);
    let shards = pick(rng, &[1, 2, 3, 4]);
    let small_block_bytes = pick(rng, &[4 * KIB, 8 * KIB, 16 * KIB]);
    let (block_bytes, data_sector_bytes) = match seed.is_multiple_of(FULL_SIZE_ONE_IN) {
        true => (MIB, 64 * KIB),
        false if has_device => (small_block_bytes, 4 * KIB),
        false => (small_block_bytes, small_block_bytes / 4),
    };
    // The readers' read-ahead does not fit in the smallest of these, and reaches its limit in the largest.
    let shard_blocks = (pick(rng, &[24, 48, 96]) / shards).max(12);
    let segment_bytes = (4 * block_bytes).max(64 * KIB);
    let device = SmallDevice {
        segment_bytes: segment_bytes as u32,
        data_segments: (2 * shard_blocks * block_bytes / segment_bytes).max(4),
        metadata_segments: 3,
    };
    NodeShape {
        shards: shards as u16,
        geometry: SmallGeometry { block_bytes, data_sector_bytes, metadata_sector_bytes: 4 * KIB },
        budget: SmallBudget {
            data_bytes: shard_blocks * block_bytes,
            metadata_bytes: 4 * block_bytes,
            mapping_bytes: pick(rng, &[8 * KIB, 256 * KIB]),
        },
        mutable_ttl: Duration::from_secs(pick(rng, &[0, 5])),
        write_allocate: if rng.chance(3, 4) { WriteAllocate::All } else { WriteAllocate::Off },
        eviction,
        policies,
        device: has_device.then_some(device),
        seed,
        ..small_shape()
    }
}

/// Up to three prefixes. Some are throttled only after the node has cached their objects, and some recover.
fn draw_throttles(rng: &mut Rng) -> Vec<Throttle> {
    let mut prefixes: Vec<usize> = (0..PREFIXES.len()).collect();
    rng.shuffle(&mut prefixes);
    prefixes.truncate(pick(rng, &[0, 1, 2, 2, 3]) as usize);
    let throttle = |prefix| Throttle {
        prefix,
        refused_percent: pick(rng, &[15, 60, 100, 100]),
        period: Duration::from_secs(pick(rng, &[0, 3]))
            ..Duration::from_secs(pick(rng, &[15, 3600])),
    };
    prefixes.into_iter().map(throttle).collect()
}
