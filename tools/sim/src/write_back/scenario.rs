//! What one write-back run is like, drawn from its seed. Sizes and delays are small, so that a short run meets every
//! limit.

use std::time::Duration;

use nilas_base::Rng;
use nilas_ec::{Durability, Geometry};
use nilas_shards::DiskCondition;
use nilas_write_back::Settings;

use super::bucket::PART_BYTES_MIN;
use super::history::CLIENT_MARK;
use super::{Focus, LAYOUT_KEY};
use crate::cluster::{self, Size};
use crate::key::BUCKET;
use crate::scenario::pick;

pub(crate) const CHUNK_BYTES: u64 = 1024;
pub(crate) const INLINE_BYTES_MAX: u64 = 300;
/// From this length on, a data file goes to the origin while its PUT is staged.
pub(crate) const LARGE_PUT_BYTES: u64 = 40 * CHUNK_BYTES;
/// How long a run lasts that switches the policy: enough for a drain, an activation and work after both.
const SWITCHING_TIME: Duration = Duration::from_secs(32);

/// Whether a seed also has orderly stops that erase the disk, members that fail in part, and lost zones. The other seeds
/// spend all their time on crashes and races.
pub fn is_fleet_seed(seed: u64) -> bool {
    seed.is_multiple_of(3)
}

/// The number of nodes. Some fleets are large enough for two nodes in a zone.
pub(crate) fn draw_nodes(seed: u64, rng: &mut Rng, usual: &[u64]) -> usize {
    let is_large = is_fleet_seed(seed) && rng.chance(1, 4);
    pick(rng, if is_large { &[4, 5, 6, 6] } else { usual }) as usize
}

/// One run.
#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    pub cluster: cluster::scenario::Scenario,
    pub tolerate: u8,
    pub geometry: Option<Geometry>,
    pub partitions: u64,
    /// Whether stores and logs are large enough for all that is written.
    pub has_room: bool,
    /// Whether the stores outside the first zone are small, whatever `has_room` says.
    pub has_small_zones: bool,
    pub disk: DiskCondition,
    pub repair_delay: Duration,
    pub scrub_interval: Duration,
    pub mutable_keys: usize,
    /// Whether clients also append to an Iceberg table.
    pub has_table: bool,
    /// Whether many PUTs reach [`LARGE_PUT_BYTES`], and mutable keys are named as data files. The stores may then fill up.
    pub has_large_puts: bool,
    /// Of writes to mutable keys.
    pub conditional_one_in: Option<u64>,
    pub delete_one_in: Option<u64>,
    /// Of the requests for a multipart upload, those before which the origin loses it.
    pub lost_upload_one_in: Option<u64>,
    /// Whether clients go on while the policy is drained.
    pub works_during_drain: bool,
    /// Whether an operator drains and enables the policy while the faults go on.
    pub switches_policy: bool,
    /// Whether the only events are clean stops, joins and drains, one after the other.
    pub is_planned: bool,
    /// Whether it has the faults of `fault::fleet`.
    pub is_fleet: bool,
    pub focus: Option<Focus>,
    /// `None` for nodes without block devices.
    pub block: Option<nilas_block::Settings>,
    /// The durability that is chosen for the nodes' WAL stream, if they have one.
    pub wal: Option<Option<Durability>>,
}

impl Scenario {
    pub(crate) fn draw(seed: u64, rng: &mut Rng) -> Scenario {
        let nodes = draw_nodes(seed, rng, &[1, 2, 2, 2, 2, 3, 3, 3, 3, 3, 3, 3, 4, 4, 5, 6]);
        let mut scenario = Scenario::draw_for(rng, nodes).with_fleet(seed, rng);
        let cluster = &mut scenario.cluster;
        let kind = rng.below(16);
        scenario.has_table = kind < 6;
        match kind {
            _ if cluster.fault_interval_max.is_none() => {}
            0 => {
                scenario.switches_policy = true;
                cluster.duration = SWITCHING_TIME;
                cluster.burst_interval = SWITCHING_TIME / 16;
                cluster.fault_interval_max = Some(SWITCHING_TIME / 4);
                cluster.mutable_ttl = Duration::ZERO;
            }
            1 => {
                scenario.is_planned = true;
                scenario.lost_upload_one_in = None;
                cluster.lost_one_in = None;
                cluster.fault_interval_max = Some(cluster.duration / 5);
            }
            _ => {}
        }
        scenario
    }

    pub(crate) fn draw_for(rng: &mut Rng, nodes: usize) -> Scenario {
        let works_during_drain = rng.chance(1, 4);
        let (mut cluster, has_room) =
            (draw_cluster(rng, nodes, works_during_drain), rng.chance(5, 6));
        cluster.object_bytes_max = if has_room { pick(rng, &[2000, 4000, 10_000]) } else { 50_000 };
        let tolerate = pick(rng, &[0, 1, 1, 1, 1, 1, 2, 2]).min(cluster.first_nodes as u64 - 1);
        let millis = |rng: &mut Rng, choices: &[u64]| Duration::from_millis(pick(rng, choices));
        Scenario {
            tolerate: tolerate as u8,
            geometry: rng.chance(1, 3).then(|| draw_geometry(rng, cluster.first_nodes, tolerate)),
            partitions: pick(rng, &[1, 2, 4]),
            has_room,
            has_small_zones: false,
            disk: DiskCondition {
                sync_delay_us_max: pick(rng, &[200, 2000, 30_000]),
                alignment_bytes: 512,
                ..DiskCondition::default()
            },
            repair_delay: millis(rng, &[1000, 5000]),
            scrub_interval: millis(rng, &[2000, 60_000]),
            mutable_keys: 1 + rng.below(4) as usize,
            conditional_one_in: rng.chance(1, 2).then(|| pick(rng, &[4, 12])),
            delete_one_in: rng.chance(3, 4).then(|| pick(rng, &[3, 8])),
            lost_upload_one_in: cluster.lost_one_in.and(rng.chance(1, 2).then_some(8)),
            works_during_drain,
            switches_policy: false,
            is_planned: false,
            is_fleet: false,
            focus: None,
            has_table: false,
            has_large_puts: false,
            block: None,
            wal: None,
            cluster,
        }
    }

    /// Makes it a fleet, often in zones, if the seed is one for that.
    pub(crate) fn with_fleet(mut self, seed: u64, rng: &mut Rng) -> Scenario {
        self.is_fleet = is_fleet_seed(seed);
        if self.is_fleet && self.cluster.nodes > 1 {
            self.cluster.zones = self.cluster.nodes.min(pick(rng, &[0, 0, 2, 3, 3, 3]) as usize);
        }
        self
    }

    pub(crate) fn has_faults(&self) -> bool {
        self.cluster.fault_interval_max.is_some() || self.cluster.lost_one_in.is_some()
    }

    /// How many stores may be lost or damaged until the redundancy is complete again. A named log tolerates one.
    pub(crate) fn losses_max(&self) -> usize {
        let has_named_logs = self.block.is_some() || self.wal.is_some();
        usize::from(if has_named_logs { self.tolerate.min(1) } else { self.tolerate })
    }

    /// How far the date of a signature may be from the origin's clock.
    pub(crate) fn signing_window(&self) -> Duration {
        self.cluster.hold / 4
    }

    /// How long after its arrival a request may take effect.
    pub(crate) fn effect_delay_max(&self) -> Duration {
        self.cluster.hold * 5 / 8
    }

    pub(crate) fn settings(&self) -> Settings {
        let server = Settings::new(BUCKET, LAYOUT_KEY);
        // Under faults, the delay is what lets a node that is cut off learn of a new policy in time.
        let activation_delay =
            if self.switches_policy { server.activation_delay } else { Duration::from_millis(500) };
        Settings {
            partitions: self.partitions,
            chunk_bytes: CHUNK_BYTES as u32,
            inline_bytes_max: INLINE_BYTES_MAX,
            part_bytes_min: PART_BYTES_MIN,
            activation_delay,
            repair_delay: self.repair_delay,
            scrub_interval: self.scrub_interval,
            ..server
        }
    }
}

fn draw_cluster(
    rng: &mut Rng,
    nodes: usize,
    works_during_drain: bool,
) -> cluster::scenario::Scenario {
    let mut drawn = cluster::scenario::Scenario::draw(rng, Size::Exactly(nodes));
    let millis = |rng: &mut Rng, choices: &[u64]| Duration::from_millis(pick(rng, choices));
    let (has_faults, duration) = (rng.chance(15, 16), millis(rng, &[4000, 10_000, 20_000]));
    drawn.first_nodes = if has_faults { drawn.first_nodes } else { nodes };
    drawn.is_standalone = nodes == 1 && rng.chance(2, 3);
    drawn.nodes_always_return = true;
    drawn.hold = millis(rng, &[4000, 8000, 24_000]);
    drawn.wall_offset_ms_max = drawn.hold.as_millis() as u64 / 16;
    drawn.immutable_glob = "lake/w/t/data/**";
    drawn.client_mark = CLIENT_MARK;
    drawn.duration = duration;
    drawn.burst_interval = duration / pick(rng, &[6, 12]) as u32;
    drawn.write_one_in = pick(rng, &[1, 2]);
    drawn.fault_interval_max = has_faults.then(|| duration / pick(rng, &[1, 2, 5]) as u32);
    drawn.has_only_partitions = false;
    drawn.lost_one_in = (has_faults && rng.chance(1, 2)).then(|| pick(rng, &[3, 8, 30]));
    // Once the policy is gone, mutable keys are linearizable only if they are never cached.
    drawn.mutable_ttl = if works_during_drain { Duration::ZERO } else { drawn.mutable_ttl };
    drawn
}

/// Any geometry that fits the nodes and keeps the tolerance.
fn draw_geometry(rng: &mut Rng, nodes: usize, tolerate: u64) -> Geometry {
    let data = 1 + rng.below(nodes as u64 - tolerate);
    let parity = tolerate + rng.below(nodes as u64 - data - tolerate + 1);
    let quorum = data + tolerate + rng.below(parity - tolerate + 1);
    Geometry { data: data as u8, parity: parity as u8, quorum: quorum as u8 }
}
