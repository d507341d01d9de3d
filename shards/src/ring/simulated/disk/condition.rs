//! The parameters of a simulated disk: latencies and fault rates.

/// One disk's parameters, which apply until they are replaced. An operation's latency comes from
/// the parameters at its start, and its faults from those at its completion. Each `*_one_in` fault
/// affects one in that many operations; `None` means never.
#[derive(Clone, Copy, Debug)]
pub struct DiskCondition {
    /// The longest normal read or write.
    pub delay_us_max: u64,
    /// The longest normal sync.
    pub sync_delay_us_max: u64,
    /// One in this many operations is slow.
    pub slow_one_in: u64,
    /// The longest slow operation.
    pub slow_delay_us_max: u64,
    /// Operations that take up to `stall_ms_max`.
    pub stall_one_in: Option<u64>,
    /// The longest stall.
    pub stall_ms_max: u64,
    /// Reads that fail with `EIO`.
    pub read_error_one_in: Option<u64>,
    /// Writes that fail with `EIO`, possibly after writing some or all of their data.
    pub write_error_one_in: Option<u64>,
    /// Syncs that fail with `EIO`. The writes that they covered may be lost in a crash, even if a
    /// later sync succeeds.
    pub sync_error_one_in: Option<u64>,
    /// Writes that fail with `ENOSPC`.
    pub no_space_one_in: Option<u64>,
    /// Reads that return one flipped bit, without changing the medium.
    pub flip_one_in: Option<u64>,
    /// Reads that find one bit permanently flipped on the medium.
    pub rot_one_in: Option<u64>,
    /// Reads that return some pages from a wrong offset.
    pub misdirected_read_one_in: Option<u64>,
    /// Writes that put some pages at a wrong offset.
    pub misdirected_write_one_in: Option<u64>,
    /// Short reads. The count is a nonzero multiple of 512.
    pub short_read_one_in: Option<u64>,
    /// Short writes. The count is a nonzero multiple of 512.
    pub short_write_one_in: Option<u64>,
    /// The required alignment of offsets, lengths and memory, as with `O_DIRECT`. Misaligned
    /// operations fail with `EINVAL`.
    pub alignment_bytes: usize,
}

impl Default for DiskCondition {
    /// A healthy NVMe disk that accepts any alignment.
    fn default() -> DiskCondition {
        DiskCondition {
            delay_us_max: 200,
            sync_delay_us_max: 2_000,
            slow_one_in: 64,
            slow_delay_us_max: 20_000,
            stall_one_in: None,
            stall_ms_max: 5_000,
            read_error_one_in: None,
            write_error_one_in: None,
            sync_error_one_in: None,
            no_space_one_in: None,
            flip_one_in: None,
            rot_one_in: None,
            misdirected_read_one_in: None,
            misdirected_write_one_in: None,
            short_read_one_in: None,
            short_write_one_in: None,
            alignment_bytes: 1,
        }
    }
}
