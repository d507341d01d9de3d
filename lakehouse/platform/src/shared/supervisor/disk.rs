//! Identifies the disk under a directory, to tell a snapshot of that disk from its original.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nilas_service::disks::device_ids;
use rustix::fs::{statfs, statvfs};

/// Where sysfs has the ID of an NVMe, SCSI, virtio, device-mapper and loop device.
const ID_FILES: [&str; 5] = ["wwid", "device/wwid", "serial", "dm/uuid", "loop/backing_file"];
/// Btrfs and ZFS show no block device, but give each snapshot a lasting file system ID.
const TYPES_WITH_SNAPSHOTS: [i128; 2] = [0x9123_683e, 0x2fc1_2fc1];

/// The ID of the disk that has `path`, or will have it once it is created. It is empty if the system shows none.
pub(crate) fn disk_id(path: &Path) -> String {
    let existing = path.ancestors().find_map(|it| Some((it, fs::metadata(it).ok()?.dev())));
    let Some((path, device)) = existing else { return String::new() };
    if statfs(path).is_ok_and(|it| TYPES_WITH_SNAPSHOTS.contains(&i128::from(it.f_type))) {
        return statvfs(path).map(|it| it.f_fsid.to_string()).unwrap_or_default();
    }
    let mut ids = device_ids(device, &ID_FILES);
    ids.dedup();
    ids.concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_directory_has_the_disk_of_its_parent() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        assert_eq!(disk_id(&root.join("not/yet/created")), disk_id(root));
    }
}
