//! Monitors each cache device for all shards together. It logs one line when the device starts to fail, when it
//! recovers, when its file is removed or truncated, and when its journal fails. It polls the shards' counters, so it
//! adds no work to the data path.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use nilas_shards::device::OpenDevice;

use crate::metrics::{DeviceStatus, DiskCount, Metrics};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Fault-free checks before a device counts as recovered. They last as long as a device may be paused after a failed
/// write.
const QUIET_CHECKS: u32 = 60;
/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;

/// A snapshot of a device's counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    /// Records and segments that failed verification.
    damaged: u64,
    read_failures: u64,
    read_timeouts: u64,
    write_failures: u64,
    /// Journal writes that timed out.
    journal_timeouts: u64,
    journal_failures: u64,
    /// Hits and written bytes show that the device works.
    hits: u64,
    written_bytes: u64,
}

/// A change of health that is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transition {
    /// The device has started to fail, with these faults.
    Fails(Counts),
    /// The device has recovered. The counts cover the time in which it was failing.
    Works(Counts),
}

/// Tracks whether a device is failing.
#[derive(Debug, Default)]
struct Health {
    last: Counts,
    outage: Option<Outage>,
}

#[derive(Debug)]
struct Outage {
    before: Counts,
    /// The kinds of operation that must succeed again before the device counts as recovered.
    reads_fail: bool,
    writes_fail: bool,
    quiet_checks: u32,
}

impl Counts {
    fn of(metrics: &Metrics, device: &DeviceStatus) -> Counts {
        let total = |what: DiskCount| device.count(metrics, what);
        Counts {
            damaged: total(DiskCount::Damaged) + total(DiskCount::DamagedSegments),
            read_failures: total(DiskCount::ReadFailures),
            read_timeouts: total(DiskCount::ReadTimeouts),
            write_failures: total(DiskCount::WriteFailures),
            journal_timeouts: total(DiskCount::JournalTimeouts),
            journal_failures: total(DiskCount::JournalFailures),
            hits: total(DiskCount::Hits),
            written_bytes: total(DiskCount::WrittenBytes),
        }
    }

    fn since(self, before: Counts) -> Counts {
        Counts {
            damaged: self.damaged - before.damaged,
            read_failures: self.read_failures - before.read_failures,
            read_timeouts: self.read_timeouts - before.read_timeouts,
            write_failures: self.write_failures - before.write_failures,
            journal_timeouts: self.journal_timeouts - before.journal_timeouts,
            journal_failures: self.journal_failures - before.journal_failures,
            hits: self.hits - before.hits,
            written_bytes: self.written_bytes - before.written_bytes,
        }
    }

    fn read_faults(self) -> u64 {
        self.damaged + self.read_failures + self.read_timeouts
    }

    fn write_faults(self) -> u64 {
        self.write_failures + self.journal_timeouts
    }

    /// Only the faults that occurred, so that a search of the log for one kind finds no other.
    fn text(self) -> String {
        let faults = [
            ("read errors", self.read_failures),
            ("read timeouts", self.read_timeouts),
            ("damaged records", self.damaged),
            ("write errors", self.write_failures),
            ("journal write timeouts", self.journal_timeouts),
        ];
        let occurred = faults.iter().filter(|(_, count)| *count > 0);
        occurred.map(|(kind, count)| format!("{kind}: {count}")).collect::<Vec<_>>().join(", ")
    }
}

impl Health {
    /// Takes the current counters, and returns the change of health, if any.
    fn check(&mut self, now: Counts) -> Option<Transition> {
        let before = std::mem::replace(&mut self.last, now);
        let new = now.since(before);
        let (reads_fail, writes_fail) = (new.read_faults() > 0, new.write_faults() > 0);
        let Some(outage) = &mut self.outage else {
            if !reads_fail && !writes_fail {
                return None;
            }
            self.outage = Some(Outage { before, reads_fail, writes_fail, quiet_checks: 0 });
            return Some(Transition::Fails(new));
        };
        outage.reads_fail = reads_fail || outage.reads_fail && new.hits == 0;
        outage.writes_fail = writes_fail || outage.writes_fail && new.written_bytes == 0;
        let is_quiet = !reads_fail && !writes_fail;
        outage.quiet_checks = if is_quiet { outage.quiet_checks + 1 } else { 0 };
        if outage.reads_fail || outage.writes_fail || outage.quiet_checks < QUIET_CHECKS {
            return None;
        }
        let meanwhile = now.since(outage.before);
        self.outage = None;
        Some(Transition::Works(meanwhile))
    }
}

/// Logs the health of the open devices for as long as the node runs. `places` has one entry for each, in order.
pub async fn watch(metrics: Metrics, mut places: Vec<DevicePlace>) {
    let devices = || metrics.devices().iter().filter(|device| device.number.is_ok());
    let is_mirrored = places.len() > 1;
    let mut states: Vec<_> = places.iter().map(|_| (Health::default(), true)).collect();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        for ((device, place), (health, has_journal)) in devices().zip(&places).zip(&mut states) {
            let now = Counts::of(&metrics, device);
            let cause = device.error(&metrics).map_or_else(String::new, |it| format!(" ({it})"));
            if let Some(transition) = health.check(now) {
                log_transition(place, transition, &cause);
            }
            if *has_journal && now.journal_failures > 0 {
                *has_journal = false;
                log_journal_failure(place, &cause, is_mirrored);
            }
            device.health.set_failing(health.outage.is_some() || is_mirrored && !*has_journal);
        }
        metrics.cache_device().set_failing(metrics.devices().iter().any(DeviceStatus::is_failing));
        let check = move || (places.iter_mut().map(DevicePlace::check).collect::<Vec<_>>(), places);
        let Ok((losses, same)) = tokio::task::spawn_blocking(check).await else { return };
        places = same;
        for ((device, place), loss) in devices().zip(&places).zip(losses) {
            let Some(loss) = loss else { continue };
            device.health.note_file_lost();
            metrics.cache_device().note_file_lost();
            log_file_loss(place, loss);
        }
    }
}

fn log_transition(place: &DevicePlace, transition: Transition, cause: &str) {
    let path = place.path.display();
    match transition {
        Transition::Fails(counts) => tracing::warn!(
            "the cache device {path} is failing{cause}: {}. Failed reads go to the origin, data \
             that cannot be written is not cached on disk, and the device is retried \
             automatically; check its free space, the kernel log and nilas_disk_faults_total",
            counts.text()
        ),
        Transition::Works(counts) => {
            tracing::warn!(
                "the cache device {path} has recovered. Faults while it was failing: {}",
                counts.text()
            )
        }
    }
}

fn log_journal_failure(place: &DevicePlace, cause: &str, is_mirrored: bool) {
    if is_mirrored {
        return tracing::error!(
            "the journal on the cache device {} failed or stalled{cause}; the node continues with \
             the copies on its other devices, as long as one works. Fix or replace the device, \
             then restart the node",
            place.path.display()
        );
    }
    tracing::error!(
        "cannot write the journal on the cache device {}{cause}; reads continue, but new mappings \
         will not survive a restart. Unless the stored mappings can be invalidated, writes to \
         their objects get 503 and purges last only until the node stops. Fix the device, then \
         restart the node",
        place.path.display()
    );
}

fn log_file_loss(place: &DevicePlace, loss: FileLoss) {
    let path = place.path.display();
    match loss {
        FileLoss::Removed => tracing::warn!(
            "the cache device file {path} was removed or replaced. The node keeps using the old \
             file, which occupies disk space until the node stops and is then lost; restart the \
             node to release it"
        ),
        FileLoss::Cut(bytes) => tracing::warn!(
            "the cache device file {path} was truncated or has holes: {bytes} bytes remain. \
             Missing data is fetched from the origin again; restart the node to preallocate the \
             file's disk space again"
        ),
    }
}

/// External damage to the device's file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FileLoss {
    Removed,
    /// The file was truncated or has holes; this many bytes remain.
    Cut(u64),
}

/// Tracks the file behind a device, if it is a regular file.
pub struct DevicePlace {
    path: PathBuf,
    /// Device and inode numbers; `None` if it is not a regular file, or was removed.
    file: Option<(u64, u64)>,
    /// If the file is preallocated, its block count reveals a truncation even after it was extended again.
    is_preallocated: bool,
    bytes: u64,
    /// The file has shrunk and not grown since. Freeing blocks takes time, so one truncation can span several checks.
    is_shrinking: bool,
}

impl DevicePlace {
    /// Starts to track a device that was just opened.
    pub fn of(device: &OpenDevice) -> DevicePlace {
        let facts = device.file.as_std().and_then(std::fs::File::metadata).ok();
        DevicePlace::new(device.path.clone(), facts.as_ref(), device.is_preallocated)
    }

    fn new(path: PathBuf, facts: Option<&Metadata>, is_preallocated: bool) -> DevicePlace {
        let facts = facts.filter(|facts| facts.is_file());
        let file = facts.map(|facts| (facts.dev(), facts.ino()));
        let bytes = facts.map_or(0, |facts| bytes_there(facts, is_preallocated));
        DevicePlace { path, file, is_preallocated, bytes, is_shrinking: false }
    }

    /// Checks whether the file still exists and has its size. Each loss is returned once.
    fn check(&mut self) -> Option<FileLoss> {
        let file = self.file?;
        let facts = std::fs::metadata(&self.path);
        match facts {
            Ok(facts) if (facts.dev(), facts.ino()) == file => {
                let bytes = bytes_there(&facts, self.is_preallocated);
                // Writes to the lost range make the file grow again.
                let before = std::mem::replace(&mut self.bytes, bytes);
                let is_new_loss = bytes < before && !self.is_shrinking;
                if bytes != before {
                    self.is_shrinking = bytes < before;
                }
                is_new_loss.then_some(FileLoss::Cut(bytes))
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => None,
            _ => {
                self.file = None;
                Some(FileLoss::Removed)
            }
        }
    }
}

fn bytes_there(facts: &Metadata, is_preallocated: bool) -> u64 {
    let placed = if is_preallocated { facts.blocks() * STAT_BLOCK_BYTES } else { u64::MAX };
    facts.len().min(placed)
}

#[cfg(test)]
mod tests {
    use super::*;

    const READ: Counts = Counts {
        damaged: 0,
        read_failures: 1,
        read_timeouts: 0,
        write_failures: 0,
        journal_timeouts: 0,
        journal_failures: 0,
        hits: 0,
        written_bytes: 0,
    };

    fn sum(one: Counts, other: Counts) -> Counts {
        Counts {
            damaged: one.damaged + other.damaged,
            read_failures: one.read_failures + other.read_failures,
            read_timeouts: one.read_timeouts + other.read_timeouts,
            write_failures: one.write_failures + other.write_failures,
            journal_timeouts: one.journal_timeouts + other.journal_timeouts,
            journal_failures: one.journal_failures + other.journal_failures,
            hits: one.hits + other.hits,
            written_bytes: one.written_bytes + other.written_bytes,
        }
    }

    /// A simulated device whose counters advance at each check.
    #[derive(Default)]
    struct World {
        health: Health,
        now: Counts,
    }

    impl World {
        fn check(&mut self, new: Counts) -> Option<Transition> {
            self.now = sum(self.now, new);
            self.health.check(self.now)
        }

        fn checks(&mut self, count: u32, new: Counts) -> Vec<Transition> {
            (0..count).filter_map(|_| self.check(new)).collect()
        }
    }

    #[test]
    fn the_log_names_only_the_faults_that_occurred() {
        assert_eq!(READ.text(), "read errors: 1");
        assert_eq!(Counts { damaged: 2, ..READ }.text(), "read errors: 1, damaged records: 2");
    }

    #[test]
    fn a_device_that_keeps_failing_is_reported_once() {
        let mut world = World::default();
        let works = Counts { hits: 3, written_bytes: 4096, ..Counts::default() };
        assert_eq!(world.checks(100, works), []);
        assert_eq!(world.check(READ), Some(Transition::Fails(READ)));
        assert_eq!(world.checks(1000, sum(READ, works)), []);
        // Writes are tried once in a minute, and some reads hit.
        for _ in 0..10 {
            let write = Counts { write_failures: 1, ..Counts::default() };
            assert_eq!(world.check(write), None);
            assert_eq!(world.checks(QUIET_CHECKS + 5, Counts { hits: 1, ..Counts::default() }), []);
        }
    }

    #[test]
    fn recovery_needs_a_quiet_period_and_a_success_of_each_failed_kind() {
        let mut world = World::default();
        let late = Counts { journal_timeouts: 1, ..Counts::default() };
        assert_eq!(World::default().check(late), Some(Transition::Fails(late)));
        let both = Counts { write_failures: 2, ..READ };
        assert_eq!(world.check(both), Some(Transition::Fails(both)));
        assert_eq!(
            world.checks(2 * QUIET_CHECKS, Counts::default()),
            [],
            "nothing was asked of it"
        );
        let hit = Counts { hits: 1, ..Counts::default() };
        assert_eq!(world.checks(2 * QUIET_CHECKS, hit), [], "nothing was written");
        let written = Counts { written_bytes: 4096, ..Counts::default() };
        let told = world.check(written);
        assert!(
            matches!(told, Some(Transition::Works(counts)) if counts.write_failures == 2),
            "{told:?}"
        );
        assert_eq!(
            world.check(both),
            Some(Transition::Fails(both)),
            "it is well, and fails once more"
        );
    }

    #[test]
    fn occasional_faults_among_hits_count_as_one_outage() {
        let mut world = World::default();
        let hits = Counts { hits: 100, ..Counts::default() };
        assert_eq!(world.checks(500, sum(READ, hits)).len(), 1);
        assert_eq!(world.checks(QUIET_CHECKS - 1, hits), []);
        assert_eq!(world.check(READ), None);
        assert_eq!(world.checks(QUIET_CHECKS, hits).len(), 1);
    }

    #[test]
    fn a_truncated_or_removed_file_is_reported_once() {
        let folder = tempfile::tempdir().expect("a temporary directory can be made");
        let path = folder.path().join("file");
        std::fs::write(&path, [0; 100]).expect("it can be written");
        let facts = std::fs::metadata(&path).expect("it is there");
        let mut place = DevicePlace::new(path.clone(), Some(&facts), false);
        let cut = |bytes| {
            let file = std::fs::File::options().write(true).open(&path).expect("it is there");
            file.set_len(bytes).expect("it can be cut");
        };
        assert_eq!(place.check(), None);
        cut(10);
        assert_eq!((place.check(), place.check()), (Some(FileLoss::Cut(10)), None));
        cut(50);
        assert_eq!(place.check(), None, "it was written behind the cut");
        cut(20);
        assert_eq!((place.check(), place.check()), (Some(FileLoss::Cut(20)), None));
        std::fs::rename(&path, folder.path().join("other")).expect("it can be renamed");
        std::fs::write(&path, [0; 100]).expect("it can be written");
        assert_eq!((place.check(), place.check()), (Some(FileLoss::Removed), None));
    }

    #[test]
    fn a_truncation_that_spans_several_checks_is_reported_once() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file can be made");
        let resize = |bytes| file.as_file().set_len(bytes).expect("it can be resized");
        resize(100);
        let metadata = file.as_file().metadata().expect("it is open");
        let mut place = DevicePlace::new(file.path().to_owned(), Some(&metadata), false);
        let reports = [60, 30, 30, 10, 10].map(|bytes| {
            resize(bytes);
            place.check()
        });
        assert_eq!(reports, [Some(FileLoss::Cut(60)), None, None, None, None]);
    }

    #[test]
    fn a_truncation_is_detected_after_the_file_is_extended_again() {
        let folder = tempfile::tempdir().expect("a temporary directory can be made");
        let path = folder.path().join("file");
        std::fs::write(&path, vec![7; 1 << 20]).expect("it can be written");
        let file = std::fs::File::options().write(true).open(&path).expect("it is there");
        file.sync_all().expect("it has its place then");
        let facts = file.metadata().expect("it is open");
        let mut place = DevicePlace::new(path, Some(&facts), true);
        assert_eq!(place.check(), None);
        file.set_len(4096).and_then(|()| file.set_len(1 << 20)).expect("it can be cut");
        file.sync_all().expect("it can be synced");
        let loss = place.check();
        assert!(matches!(loss, Some(FileLoss::Cut(bytes)) if bytes < 1 << 19), "{loss:?}");
    }
}
