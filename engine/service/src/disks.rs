//! Identifies the disks under a block device. A block-level snapshot has the same content as its original after a power
//! cut, so only the disk's serial number tells them apart. That number survives a restart and a move to another machine.

use std::fs;
use std::path::Path;

use rustix::fs::{major, minor};

/// The sorted IDs of a device and of all those that it is built on; none if the system shows none.
///
/// A device's ID is the first of `id_files` that it has in sysfs. Callers store the IDs, so their lists must not change.
pub fn device_ids(device: u64, id_files: &[&str]) -> Vec<String> {
    let folder = format!("/sys/dev/block/{}:{}", major(device), minor(device));
    ids_in(Path::new(&folder), id_files)
}

fn ids_in(folder: &Path, id_files: &[&str]) -> Vec<String> {
    if folder.join("partition").exists() {
        return ids_in(&folder.join(".."), id_files);
    }
    let own = id_files.iter().find_map(|name| fs::read_to_string(folder.join(name)).ok());
    let members = fs::read_dir(folder.join("slaves")).into_iter().flatten().flatten();
    let mut ids: Vec<_> = members.flat_map(|it| ids_in(&it.path(), id_files)).chain(own).collect();
    ids.sort();
    ids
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
        assert_eq!(ids_in(&root.join("b"), &["wwid", "dm/uuid"]), ["disk", "volume"]);
        assert_eq!(ids_in(&root.join("b"), &["wwid"]), ["disk"]);
        assert!(ids_in(&root.join("missing"), &["wwid"]).is_empty());
    }
}
