//! The API with which tests create disks, inject faults, cut power and inspect contents. Shards
//! access disks through their reactors instead.

use super::condition::DiskCondition;
use super::event::DiskEvents;
use crate::io::file::File;
use crate::ring::simulated::SimulatedWorld;

impl SimulatedWorld {
    /// Creates a zeroed disk of `bytes`. Its size is fixed, so writes beyond its end fail. It
    /// outlives the reactors that use it.
    pub fn create_file(&self, bytes: u64) -> File {
        let bytes = usize::try_from(bytes).expect("a simulated disk fits in memory");
        self.disks.borrow_mut().create(bytes)
    }

    /// Sets a disk's latencies and faults from now on.
    pub fn set_disk(&self, file: &File, condition: DiskCondition) {
        self.disks.borrow_mut().drive(file).condition = condition;
    }

    /// Makes new writes and syncs hang until [`SimulatedWorld::resume_disk`], as a frozen file system does. With
    /// `reads_hang`, reads do too, as on a dead controller. An operation that hangs cannot be cancelled.
    pub fn hang_disk(&self, file: &File, reads_hang: bool) {
        let mut disks = self.disks.borrow_mut();
        let number = disks.number(file.disk().expect("a world is asked about its own files"));
        disks.hung.insert(number, reads_hang);
    }

    /// Completes the operations that hang on a disk, and lets new ones through.
    pub fn resume_disk(&self, file: &File) {
        let mut disks = self.disks.borrow_mut();
        let number = disks.number(file.disk().expect("a world is asked about its own files"));
        disks.resume(number);
    }

    /// Power-cycles a disk. Synced data survives. Writes that are unsynced, in flight, or covered
    /// by a failed sync are each kept, lost or torn at 512-byte sectors, according to the seed.
    /// Operations in flight fail with `EIO`.
    pub fn crash_disk(&self, file: &File) {
        let mut disks = self.disks.borrow_mut();
        let disk = file.disk().expect("a world is asked about its own files");
        let number = disks.number(disk);
        disks.crash(&mut self.network.borrow_mut(), number);
    }

    /// The disk's contents, as fault-free reads would return them now.
    pub fn disk_bytes(&self, file: &File) -> Vec<u8> {
        self.disks.borrow_mut().drive(file).medium.seen().to_vec()
    }

    /// Overwrites bytes on a disk, bypassing its cache, to inject damage or restore old contents.
    /// No crash undoes the change.
    pub fn overwrite_disk(&self, file: &File, offset: u64, bytes: &[u8]) {
        let mut disks = self.disks.borrow_mut();
        let medium = &mut disks.drive(file).medium;
        let start = usize::try_from(offset).expect("within a simulated disk");
        let end = start + bytes.len();
        assert!(end <= medium.seen().len(), "damage lies within the disk");
        medium.change(start..end, |at, byte| *byte = bytes[at]);
    }

    /// A disk's event counters.
    pub fn disk_events(&self, file: &File) -> DiskEvents {
        self.disks.borrow_mut().drive(file).events
    }
}
