//! The state of the cache devices: each shard's counters for each device, and the health that `disk::watch` derives
//! from them.

use std::io;

use super::cell::Cell;
use super::{DiskCount, Metrics};

/// One shard's counters for one device.
#[derive(Debug, Default)]
pub struct ShardDeviceCells {
    /// Counts by kind. Recovery is counted only for all devices together.
    pub counts: [Cell; DiskCount::COUNT],
    /// Bytes of its segments that hold records.
    pub used_bytes: Cell,
    /// The last `errno` of the device, or zero.
    pub error: Cell,
}

/// A configured device.
#[derive(Debug)]
pub struct DeviceStatus {
    /// The path as configured.
    pub path: String,
    /// Its number among the open devices, or why the node has started without it.
    pub number: Result<usize, String>,
    /// Its health while it is open.
    pub health: DeviceCells,
}

impl DeviceStatus {
    /// Whether the device is failing, or could not be opened.
    pub fn is_failing(&self) -> bool {
        self.number.is_err() || self.health.is_failing()
    }

    /// A count, over all shards.
    pub fn count(&self, metrics: &Metrics, what: DiskCount) -> u64 {
        self.cells(metrics).map(|cells| cells.counts[what.index()].get()).sum()
    }

    /// Bytes of its segments that hold records.
    pub fn used_bytes(&self, metrics: &Metrics) -> u64 {
        self.cells(metrics).map(|cells| cells.used_bytes.get()).sum()
    }

    /// Why it could not be opened, or the kernel's last error.
    pub fn error(&self, metrics: &Metrics) -> Option<String> {
        let number = self.cells(metrics).map(|cells| cells.error.get()).find(|it| *it > 0);
        let of_kernel = number.map(|it| io::Error::from_raw_os_error(it as i32).to_string());
        self.number.clone().err().or(of_kernel)
    }

    fn cells<'a>(&self, metrics: &'a Metrics) -> impl Iterator<Item = &'a ShardDeviceCells> {
        let number = self.number.as_ref().ok().copied();
        metrics.shards().iter().filter_map(move |shard| shard.devices.get(number?))
    }
}

/// The health of one cache device, or of all. It belongs to no shard.
#[derive(Debug, Default)]
pub struct DeviceCells {
    failing: Cell,
    files_lost: Cell,
}

impl DeviceCells {
    pub(crate) fn set_failing(&self, is_failing: bool) {
        self.failing.set(u64::from(is_failing));
    }

    /// Records that the device's file was removed or truncated.
    pub(crate) fn note_file_lost(&self) {
        self.files_lost.add(1);
    }

    pub fn is_failing(&self) -> bool {
        self.failing.get() > 0
    }

    /// How often the device's file was found removed or truncated.
    pub fn files_lost(&self) -> u64 {
        self.files_lost.get()
    }
}
