//! How much the origin throttles the reads of each folder. Object stores throttle by prefix, so nothing that happens
//! in one folder changes the level of another. It has no clock and does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use nilas_base::Monotonic;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::SchedulerMutation;

/// By how many a folder's refusals must exceed its successes. If 15 % of reads are refused, that happens a thousandth
/// of the time; if more than half are, most of the time.
const HEAVY_EXCESS_MIN: u8 = 4;
/// The count stops here, so a few successes end heavy throttling however long it has lasted.
const EXCESS_MAX: u8 = 2 * HEAVY_EXCESS_MIN;
/// How long a folder is remembered after its last refusal. It outlasts the first pauses of a client that backs off.
const MEMORY_TIME: Duration = Duration::from_secs(5);
/// Folders that are remembered, in about 1 MiB. One more replaces an arbitrary one.
const FOLDERS_MAX: usize = 16_384;

/// What the outcome of a read says about the origin's load.
#[derive(Clone, Copy, Debug)]
pub struct Feedback<'a> {
    bucket: &'a str,
    folder: &'a str,
    is_pushback: bool,
}

impl<'a> Feedback<'a> {
    /// The origin has served a read. `folder` is empty or ends with a slash.
    pub fn served(bucket: &'a str, folder: &'a str) -> Feedback<'a> {
        Feedback { bucket, folder, is_pushback: false }
    }

    /// The origin has throttled a read.
    pub fn pushback(bucket: &'a str, folder: &'a str) -> Feedback<'a> {
        Feedback { bucket, folder, is_pushback: true }
    }
}

/// How much the origin throttles the reads of a folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Throttling {
    /// The origin has throttled no read recently, or too few to tell.
    Unknown,
    /// The origin throttles some reads and serves most, so a retry will probably succeed.
    Light,
    /// The origin throttles most reads.
    Heavy,
}

/// The folders that were throttled lately, by the hash of bucket and folder.
#[derive(Debug, Default)]
pub(super) struct ThrottledFolders(BTreeMap<u64, Folder>);

#[derive(Debug, Default)]
struct Folder {
    /// Refusals minus successes, from 0 to [`EXCESS_MAX`].
    excess: u8,
    has_success: bool,
    expires_at: Option<Monotonic>,
}

impl Folder {
    fn is_current(&self, now: Monotonic) -> bool {
        self.expires_at.is_some_and(|at| now < at)
    }
}

impl ThrottledFolders {
    pub(super) fn level(&self, bucket: &str, folder: &str, now: Monotonic) -> Throttling {
        match self.0.get(&hash(bucket, folder)).filter(|it| it.is_current(now)) {
            Some(folder) if folder.excess >= HEAVY_EXCESS_MIN => Throttling::Heavy,
            Some(folder) if folder.has_success => Throttling::Light,
            _ => Throttling::Unknown,
        }
    }

    pub(super) fn report(&mut self, feedback: &Feedback<'_>, now: Monotonic) {
        let key = hash(feedback.bucket, feedback.folder);
        if !feedback.is_pushback {
            if let Some(folder) = self.0.get_mut(&key) {
                folder.excess = folder.excess.saturating_sub(1);
                folder.has_success = true;
            }
            return;
        }
        self.make_room(key);
        let folder = self.0.entry(key).or_default();
        if !folder.is_current(now) {
            *folder = Folder::default();
        }
        folder.excess = (folder.excess + 1).min(EXCESS_MAX);
        folder.expires_at = Some(now.after(MEMORY_TIME));
    }

    /// Removes the next folder in hash order. A search for the oldest would hold the scheduler's lock for too long.
    fn make_room(&mut self, key: u64) {
        if self.0.len() >= FOLDERS_MAX
            && let Some((&next, _)) = self.0.range(key..).next().or(self.0.first_key_value())
            && next != key
        {
            self.0.remove(&next);
        }
    }
}

fn hash(bucket: &str, folder: &str) -> u64 {
    let folder = if SchedulerMutation::ThrottlingByBucket.is_planted() { "" } else { folder };
    xxh3_64_with_seed(folder.as_bytes(), xxh3_64(bucket.as_bytes()))
}

#[cfg(test)]
mod tests {
    use nilas_base::Rng;

    use super::*;

    const NOW: Monotonic = Monotonic(0);

    fn refuse(folders: &mut ThrottledFolders, folder: &str, count: u8) {
        (0..count).for_each(|_| folders.report(&Feedback::pushback("lake", folder), NOW));
    }

    #[test]
    fn heavy_throttling_covers_only_its_folders_and_ends_with_time_or_successes() {
        let mut folders = ThrottledFolders::default();
        refuse(&mut folders, "t/a/", 200);
        refuse(&mut folders, "t/b/", 200);
        assert_eq!(folders.level("lake", "t/a/", NOW), Throttling::Heavy);
        for (bucket, folder) in [("lake", "t/c/"), ("lake", "t/"), ("lake", ""), ("pond", "t/a/")] {
            assert_eq!(folders.level(bucket, folder, NOW), Throttling::Unknown);
        }
        (0..5).for_each(|_| folders.report(&Feedback::served("lake", "t/a/"), NOW));
        assert_eq!(folders.level("lake", "t/a/", NOW), Throttling::Light);
        let later = NOW.after(MEMORY_TIME);
        assert_eq!(folders.level("lake", "t/b/", later), Throttling::Unknown);
        folders.report(&Feedback::pushback("lake", "t/b/"), later);
        assert_eq!(folders.level("lake", "t/b/", later), Throttling::Unknown);
    }

    #[test]
    fn throttling_is_heavy_when_most_reads_are_refused() {
        for (percent, expected) in [(15, 0..50), (80, 9900..10_000)] {
            let (mut folders, mut rng) = (ThrottledFolders::default(), Rng::from_seed(1));
            let heavy = (0..10_000).filter(|_| {
                let is_pushback = rng.chance(percent, 100);
                folders.report(&Feedback { bucket: "lake", folder: "", is_pushback }, NOW);
                folders.level("lake", "", NOW) == Throttling::Heavy
            });
            let heavy = heavy.count();
            assert!(expected.contains(&heavy), "{percent} % refused: {heavy}");
        }
    }

    #[test]
    fn a_full_table_still_learns_of_new_folders() {
        let mut folders = ThrottledFolders::default();
        (0..2 * FOLDERS_MAX).for_each(|number| refuse(&mut folders, &format!("{number}/"), 1));
        refuse(&mut folders, "new/", HEAVY_EXCESS_MIN);
        assert_eq!(folders.level("lake", "new/", NOW), Throttling::Heavy);
        assert_eq!(folders.0.len(), FOLDERS_MAX);
    }
}
