//! Counts the faults of `fault::fleet`, which write-back, block and WAL runs share.

use std::fmt;

/// What is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FleetCount {
    /// Disks that were erased after an orderly stop.
    ErasingStops,
    /// Orderly stops that ended while something depended on the store.
    StopsWithDependents,
    /// Nodes that were told to stop while they drained.
    DrainingStops,
    /// Times that all nodes were stopped and erased before any started again.
    ErasedClusters,
    /// Disks whose I/O hung.
    HungDisks,
    /// Members that lost the origin.
    MembersWithoutOrigin,
    /// Members that accepted no peer connections.
    UndialableMembers,
    /// Outages of the origin during which no partition was allowed to move.
    QuietOutages,
    /// Statuses with complete redundancy that were compared with the stores.
    CompleteStatuses,
    /// Stores that were lost right after such a status.
    LossesWhenComplete,
    /// Zones that were lost with all their stores.
    LostZones,
}

const NAMES: [(FleetCount, &str); 11] = [
    (FleetCount::ErasingStops, "stops that erased the disk"),
    (FleetCount::StopsWithDependents, "stops with dependents"),
    (FleetCount::DrainingStops, "stops of draining nodes"),
    (FleetCount::ErasedClusters, "clusters erased whole"),
    (FleetCount::HungDisks, "hung disks"),
    (FleetCount::MembersWithoutOrigin, "members without the origin"),
    (FleetCount::UndialableMembers, "members that could not be dialled"),
    (FleetCount::QuietOutages, "outages that moved nothing"),
    (FleetCount::CompleteStatuses, "complete statuses checked"),
    (FleetCount::LossesWhenComplete, "stores lost right after one"),
    (FleetCount::LostZones, "zones lost"),
];

/// The counts of one run or of many.
#[derive(Clone, Copy, Debug, Default)]
pub struct FleetCoverage([u64; NAMES.len()]);

impl FleetCoverage {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &FleetCoverage) {
        self.0.iter_mut().zip(other.0).for_each(|(own, other)| *own += other);
    }

    /// What has never occurred.
    pub fn missing(&self) -> Vec<FleetCount> {
        NAMES.iter().map(|(what, _)| *what).filter(|what| self.0[*what as usize] == 0).collect()
    }

    pub(in crate::write_back) fn count(&mut self, what: FleetCount) {
        self.0[what as usize] += 1;
    }
}

impl fmt::Display for FleetCoverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = NAMES.map(|(what, name)| format!("{} {name}", self.0[what as usize]));
        f.write_str(&counts.join(", "))
    }
}
