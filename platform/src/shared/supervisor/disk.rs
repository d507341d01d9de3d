//! Identifies the disk under a directory. A block-level snapshot has the same files as its original after a power cut,
//! so only the disk's serial number tells them apart. That number survives a restart and a move to another machine.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{major, minor, statfs, statvfs};

/// Where sysfs has the ID of an NVMe, SCSI, virtio, device-mapper and loop device.
const ID_FILES: [&str; 5] = ["wwid", "device/wwid", "serial", "dm/uuid", "loop/backing_file"];
/// Btrfs and ZFS show no block device, but give each snapshot a lasting file system ID.
const TYPES_WITH_SNAPSHOTS: [i128; 2] = [0x9123_683e, 0x2fc1_2fc1];

/// The ID of the disk that has `path`, or will have it once it is created. It is empty if the system shows none.
pub fn disk_id(path: &Path) -> String {
    let existing = path.ancestors().find_map(|it| Some((it, fs::metadata(it).ok()?.dev())));
    let Some((path, device)) = existing else { return String::new() };
    if statfs(path).is_ok_and(|it| TYPES_WITH_SNAPSHOTS.contains(&i128::from(it.f_type))) {
        return statvfs(path).map(|it| it.f_fsid.to_string()).unwrap_or_default();
    }
    let folder = format!("/sys/dev/block/{}:{}", major(device), minor(device));
    device_ids(Path::new(&folder)).into_iter().collect()
}

/// The IDs of a device and of all those that it is built on.
fn device_ids(folder: &Path) -> BTreeSet<String> {
    if folder.join("partition").exists() {
        return device_ids(&folder.join(".."));
    }
    let own = ID_FILES.iter().find_map(|name| fs::read_to_string(folder.join(name)).ok());
    let members = fs::read_dir(folder.join("slaves")).into_iter().flatten().flatten();
    members.flat_map(|member| device_ids(&member.path())).chain(own).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_logical_volume_on_a_partition_has_the_id_of_its_disk_too() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        for (name, text) in [("a/wwid", "disk"), ("a/a1/partition", "1"), ("b/dm/uuid", "volume")] {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), text).unwrap();
        }
        fs::create_dir(root.join("b/slaves")).unwrap();
        std::os::unix::fs::symlink(root.join("a/a1"), root.join("b/slaves/a1")).unwrap();
        assert_eq!(Vec::from_iter(device_ids(&root.join("b"))), ["disk", "volume"]);
        assert!(device_ids(&root.join("missing")).is_empty());
        assert_eq!(disk_id(&root.join("not/yet/created")), disk_id(root));
    }
}
