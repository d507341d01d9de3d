//! The cache device of a run's node: a simulated disk that outlives the node, laid out for its shards. Its areas are
//! far shorter than real ones, so that they are full, and reclaimed, within a run. What goes wrong with it is drawn
//! in `weather`; what came of it is counted here. A node can have further disks; see `outage` for what befalls one of them.

mod outage;
mod reshard;

pub(crate) use outage::Outages;
pub use outage::dead;

use nilas_base::ShardId;
use nilas_cache::metrics::{DiskCount, Metrics};
use nilas_cache::owner::disk::DeviceAreas;
use nilas_shards::area::DevicePools;
use nilas_shards::disk::{AreaKind, AreaPlace, DeviceId, Layout, SEGMENT_BYTES_MIN, Superblock};
use nilas_shards::{File, SimulatedWorld};

use crate::scenario::SmallDevice;

/// What the device is called.
const DEVICE_ID: DeviceId = DeviceId([9; 16]);

/// A disk, and where each shard's areas lie on it.
pub struct Device {
    /// The disk.
    pub file: File,
    superblock: Superblock,
    /// What the disk's superblock said after the last change of the shard count.
    stored: Option<Layout>,
    size: SmallDevice,
    /// The node's further disks.
    others: Vec<Device>,
    /// The disk that the next node starts without.
    pub absent: Option<usize>,
}

impl Device {
    /// A blank disk for a node of so many shards with blocks of so many bytes.
    pub fn lay_out(
        world: &SimulatedWorld,
        (shards, block_bytes): (u16, u64),
        size: SmallDevice,
    ) -> Device {
        let least = u64::from(SEGMENT_BYTES_MIN);
        let long = |segments: u64| {
            (segments * u64::from(size.segment_bytes)).next_multiple_of(least).max(least)
        };
        let lengths = [
            (AreaKind::Mappings, least),
            (AreaKind::Metadata, long(size.metadata_segments)),
            (AreaKind::Data, long(size.data_segments)),
        ];
        let areas_of = |shard| lengths.map(|(kind, length)| (kind, shard, length));
        let areas: Vec<_> = (0..shards).flat_map(areas_of).collect();
        let superblock =
            Superblock::lay_out(DEVICE_ID, SEGMENT_BYTES_MIN, block_bytes as u32, &areas);
        let file = world.create_file(superblock.device_bytes);
        Device { file, superblock, stored: None, size, others: Vec::new(), absent: None }
    }

    /// Adds blank disks of the same layout until there are `count`.
    #[must_use]
    pub fn with_disks(mut self, world: &SimulatedWorld, count: u8) -> Device {
        let disk = |number: u8| Device {
            file: world.create_file(self.superblock.device_bytes),
            superblock: Superblock { device: DeviceId([!number; 16]), ..self.superblock.clone() },
            stored: None,
            size: self.size,
            others: Vec::new(),
            absent: None,
        };
        self.others = (1..count).map(disk).collect();
        self
    }

    /// All disks, in order.
    pub fn files(&self) -> impl Iterator<Item = &File> {
        std::iter::once(self).chain(&self.others).map(|disk| &disk.file)
    }

    /// One shard's part of every disk that is not absent.
    pub(crate) fn areas(&self, shard: ShardId) -> Vec<DeviceAreas> {
        let disks = std::iter::once(self).chain(&self.others).enumerate();
        let present = disks.filter(|(number, _)| self.absent != Some(*number));
        let areas = |disk: &Device| match disk.stored.as_ref().and_then(DevicePools::new) {
            Some(pools) => DeviceAreas::pooled(String::new(), disk.file.clone(), &pools, shard),
            None => disk.of_shard(shard),
        };
        present.map(|(_, disk)| areas(disk)).collect()
    }

    /// The pooled disks, for one node.
    pub(crate) fn pools(&self) -> Vec<DevicePools> {
        let disks = std::iter::once(self).chain(&self.others);
        disks.filter_map(|disk| DevicePools::new(disk.stored.as_ref()?)).collect()
    }

    /// One shard's part of the first disk.
    fn of_shard(&self, shard: ShardId) -> DeviceAreas {
        let data = self.place(AreaKind::Data, shard, self.size.data_segments);
        let metadata = self.place(AreaKind::Metadata, shard, self.size.metadata_segments);
        let mappings = self.whole_place(AreaKind::Mappings, shard);
        DeviceAreas::single(self.file.clone(), data, metadata, mappings)
    }

    /// The beginning of an area, in shorter segments than the superblock may name.
    fn place(&self, kind: AreaKind, shard: ShardId, segments: u64) -> AreaPlace {
        let whole = self.whole_place(kind, shard);
        let segment_bytes = self.size.segment_bytes;
        let length = segments * u64::from(segment_bytes);
        assert!(length <= whole.length, "{segments} segments fit in an area");
        AreaPlace { length, segment_bytes, ..whole }
    }

    fn whole_place(&self, kind: AreaKind, shard: ShardId) -> AreaPlace {
        self.superblock.place(kind, shard.0).expect("it was laid out for each shard")
    }
}

/// What a run's devices, or a season's, did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeviceCounts {
    /// Devices that there were.
    pub devices: u64,
    /// Nodes that ended, and were followed by another on the same device.
    pub restarts: u64,
    /// Of those, such whose device lost its power too.
    pub power_cuts: u64,
    /// Reads that a device answered.
    pub hits: u64,
    /// Of those, such of a node that was not the first on its device.
    pub hits_after_restart: u64,
    /// Records that were not what they should be.
    pub damaged: u64,
    /// Operations that failed, or took too long.
    pub failures: u64,
    /// Segments that were emptied.
    pub reclaimed: u64,
}

impl DeviceCounts {
    /// Counts what a node did.
    pub(crate) fn add_node(&mut self, metrics: &Metrics) {
        let count = |what: DiskCount| metrics.total(|shard| shard.disk[what.index()].get());
        let hits = count(DiskCount::Hits);
        self.hits += hits;
        self.hits_after_restart += if self.restarts > 0 { hits } else { 0 };
        self.damaged += count(DiskCount::Damaged);
        let failures = [DiskCount::ReadFailures, DiskCount::ReadTimeouts, DiskCount::WriteFailures];
        self.failures += failures.map(count).iter().sum::<u64>();
        self.reclaimed += count(DiskCount::Reclaimed);
    }

    /// Counts what another run did.
    pub fn add(&mut self, other: &DeviceCounts) {
        let DeviceCounts { devices, restarts, power_cuts, .. } = *other;
        self.devices += devices;
        self.restarts += restarts;
        self.power_cuts += power_cuts;
        self.hits += other.hits;
        self.hits_after_restart += other.hits_after_restart;
        self.damaged += other.damaged;
        self.failures += other.failures;
        self.reclaimed += other.reclaimed;
    }
}
