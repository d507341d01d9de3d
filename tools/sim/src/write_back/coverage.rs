//! Counts what runs have exercised, so that a batch without violations also shows that it tested something.

mod fleet;

use std::fmt;

use nilas_write_back::WriteBack;

pub(crate) use fleet::FleetCount;
pub use fleet::FleetCoverage;

/// What is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Count {
    /// PUTs that were written back.
    Puts,
    /// Multipart uploads that were written back.
    Completions,
    /// PUTs under the policy that were relayed.
    RelayedPuts,
    /// Takeovers of partitions.
    Takeovers,
    /// Repairs of fragments.
    Repairs,
    /// Requests that took effect at the origin after they had failed.
    LateRequests,
    /// Stores that were wiped, failed or never came back.
    LostStores,
    /// Stores that were damaged.
    CorruptedStores,
    /// Stores that were wiped after their node had been drained.
    RetiredStores,
}

/// Rare faults and other events, which are only printed.
#[derive(Clone, Copy, Debug)]
pub(super) enum FaultCount {
    ShortTermLosses = Count::RetiredStores as isize + 1,
    LateLinks,
    AcceptLossCalls,
    PolicySwitches,
    Appends,
    Aliases,
    EarlyPuts,
}

/// In the order of [`Count`] and [`FaultCount`].
const NAMES: [&str; 16] = [
    "PUTs written back",
    "multipart uploads written back",
    "PUTs relayed",
    "takeovers",
    "repairs",
    "late requests",
    "stores lost",
    "damaged",
    "retired",
    "losses in a term with too few replicas",
    "links that delivered late",
    "calls of accept-loss",
    "switches of the policy",
    "appends to a table",
    "uploads handed over to the origin",
    "PUTs uploaded while they were staged",
];

/// The counts of one run or of many.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    counts: [u64; NAMES.len()],
    /// The faults of a fleet.
    pub fleet: FleetCoverage,
}

impl Coverage {
    /// One count.
    pub fn get(&self, what: Count) -> u64 {
        self.counts[what as usize]
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Coverage) {
        self.counts.iter_mut().zip(other.counts).for_each(|(own, other)| *own += other);
        self.fleet.add(&other.fleet);
    }

    pub(super) fn count(&mut self, what: Count, number: u64) {
        self.counts[what as usize] += number;
    }

    pub(super) fn count_fault(&mut self, what: FaultCount) {
        self.counts[what as usize] += 1;
    }

    pub(super) fn add_node(&mut self, node: &WriteBack) {
        let metrics = node.metrics();
        self.count(Count::Puts, metrics.puts_inline + metrics.puts_staged);
        self.count(Count::Completions, metrics.completions);
        self.count(Count::RelayedPuts, metrics.puts_relayed);
        self.count(Count::Takeovers, metrics.takeovers);
        self.count(Count::Repairs, metrics.repairs);
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = self.counts.iter().zip(NAMES).map(|(count, name)| format!("{count} {name}"));
        write!(f, "{}\n{}", counts.collect::<Vec<_>>().join(", "), self.fleet)
    }
}
