//! Event counters of a simulated disk, with which a test can check that its faults occurred.

/// One disk's counters since it was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskEvents {
    /// Completed reads, including failed ones.
    pub reads: u64,
    /// Completed writes, including failed ones.
    pub writes: u64,
    /// Completed syncs, including failed ones.
    pub syncs: u64,
    /// Reads that failed with `EIO`.
    pub read_errors: u64,
    /// Writes that failed with `EIO`.
    pub write_errors: u64,
    /// Syncs that failed with `EIO`.
    pub sync_errors: u64,
    /// Writes that failed with `ENOSPC`.
    pub no_space: u64,
    /// Bits flipped in a read but not on the medium.
    pub flipped_bits: u64,
    /// Bits that have changed on the medium.
    pub rotten_bits: u64,
    /// Reads that returned pages from a wrong offset.
    pub misdirected_reads: u64,
    /// Writes that put pages at a wrong offset.
    pub misdirected_writes: u64,
    pub short_reads: u64,
    pub short_writes: u64,
    pub stalls: u64,
    /// Operations that failed with `EINVAL` because they were misaligned.
    pub misaligned: u64,
    /// Operations that were cancelled before they had any effect.
    pub withdrawn: u64,
    /// Operations that were in flight at a crash, or when their ring ended.
    pub cut_short: u64,
    pub crashes: u64,
    /// Writes that survived a crash, a failed sync or an interruption intact.
    pub kept_writes: u64,
    /// Writes that such an event lost entirely.
    pub lost_writes: u64,
    /// Writes of which such an event left only some sectors.
    pub torn_writes: u64,
}
