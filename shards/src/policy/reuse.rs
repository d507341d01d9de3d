//! Decides whether data that was evicted and has returned may displace cached data, in memory and on the device.
//!
//! If every returning block displaced another, a repeated scan that is larger than the cache would evict each block
//! shortly before its next read, and never hit. So, as in LIRS (Jiang and Zhang, SIGMETRICS 2002), the *interval*
//! between the returning block's last two reads is compared with the time for which the cached data has been idle.
//!
//! Time is a wrapping count of misses, in any unit. It stands still while everything hits.

/// Data is overdue once it has been idle for this many intervals. In shuffled passes, an interval can be anything up to
/// two passes, and each needless displacement costs a miss. A larger margin slows the change to a new working set.
const OVERDUE_INTERVALS: u32 = 3;

/// When cached data was last used, and how long it usually waits for a use.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reuse {
    used_at: u32,
    /// The longest recent interval. Each use halves the earlier ones.
    interval: u32,
}

impl Reuse {
    /// `interval` is zero for data without an earlier use.
    pub(crate) fn new(now: u32, interval: u32) -> Reuse {
        Reuse { used_at: now, interval }
    }

    pub(crate) fn used_at(self) -> u32 {
        self.used_at
    }

    pub(crate) fn idle_time(self, now: u32) -> u32 {
        now.wrapping_sub(self.used_at)
    }

    #[inline]
    pub(crate) fn note_use(&mut self, now: u32) {
        *self = Reuse::new(now, self.idle_time(now).max(self.interval / 2));
    }

    /// Raises its interval to one that it is known to need.
    pub(crate) fn allow(&mut self, interval: u32) {
        self.interval = self.interval.max(interval);
    }

    /// Whether this data should make room for data that has returned after `interval`. It must have been idle for all
    /// of that time, and be overdue by either interval. Its own lets a working set that has been abandoned go at once.
    pub(crate) fn yields_to(self, interval: u32, now: u32) -> bool {
        let overdue = interval.min(self.interval).saturating_mul(OVERDUE_INTERVALS);
        self.idle_time(now) > interval.max(overdue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_of_the_same_scan_yields_only_after_three_passes() {
        for start in [0, u32::MAX - 150] {
            let reuse = Reuse::new(start, 100);
            assert!(!reuse.yields_to(100, start.wrapping_add(300)));
            assert!(reuse.yields_to(100, start.wrapping_add(301)));
            assert!(reuse.yields_to(10, start.wrapping_add(31)));
        }
    }

    #[test]
    fn data_that_was_read_often_yields_once_it_has_missed_a_pass() {
        let mut reuse = Reuse::new(0, 100);
        (0..3).for_each(|_| reuse.note_use(0));
        assert!(!reuse.yields_to(100, 100) && reuse.yields_to(100, 101));
    }
}
