//! How much a compaction may write to a local origin. The files that it replaces stay for days, so it must leave the
//! room that the owner's writes need. Other origins have no limit.

use nilas_origin::OriginSettings;

use super::Maintenance;
use super::target::Target;

const RESERVE_BYTES_MIN: u64 = 1 << 30;
/// The reserve is at most the disk's size divided by this.
const RESERVES_PER_DISK: u64 = 4;

/// `None` if there is no limit, or if this machine does not have the origin's directory.
pub(super) fn for_compaction(maintenance: &Maintenance, target: &Target) -> Option<u64> {
    let config = &maintenance.platform.config;
    let lake_bytes =
        maintenance.state().records.values().filter_map(|it| it.figures.data_bytes).sum();
    let rooms = target.grants.iter().filter_map(|grant| {
        let mut groups = config.bucket_groups.iter();
        let group = groups.find(|group| group.buckets.iter().any(|it| it.matches(&grant.bucket)));
        let origin = group.map_or(&config.origin.settings, |group| &group.origin);
        let OriginSettings::LocalDirectory(local) = origin else { return None };
        // Some network file systems report no size.
        let disk = rustix::fs::statvfs(local.path.join(&grant.bucket))
            .ok()
            .filter(|it| it.f_blocks > 0)?;
        let [size_bytes, free_bytes] =
            [disk.f_blocks, disk.f_bavail].map(|it| it.saturating_mul(disk.f_frsize));
        Some(free_bytes.saturating_sub(reserve_bytes(size_bytes, lake_bytes)))
    });
    rooms.min()
}

/// The tables can still double. A small lake on a large disk that others have filled is thus compacted too.
fn reserve_bytes(disk_bytes: u64, lake_bytes: u64) -> u64 {
    lake_bytes.max(RESERVE_BYTES_MIN).min(disk_bytes / RESERVES_PER_DISK)
}
