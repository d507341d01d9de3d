//! Bounds what a table's prefetches can waste. What was prefetched and not yet read stays below three times the table's
//! hot data, and each byte that clients read makes up for three. A table that is written often and read seldom therefore
//! soon stops costing anything, and a stream of small lookups does not keep a large prefetch going.
//!
//! Sizes are those of whole files, which manifests give without a footer. Clients' reads are converted by the share of
//! its files that the last prefetch found hot. A prefetch fetches more than the hot bytes, such as the end of each file, so
//! the bound shrinks by the padding of the last prefetch.

const UNREAD_FACTOR: f64 = 3.0;
/// More padding is not counted, so that all hot data can always be rewritten twice between two queries.
const PADDING_MAX: f64 = 1.4;

/// The account of one table.
#[derive(Debug, Default)]
pub(super) struct Allowance {
    /// The size of the hot partitions when the table was last read.
    hot_bytes: f64,
    unread_bytes: f64,
    /// The share of its files' bytes that the last prefetch has loaded.
    hot_share: Option<f64>,
    /// What the last prefetch has fetched for each hot byte.
    padding: Option<f64>,
}

impl Allowance {
    /// Accounts for the bytes that clients have read since the last call. `hot_bytes` gives the table's hot size now.
    pub(super) fn note_reads(&mut self, read_bytes: f64, hot_bytes: impl FnOnce() -> f64) {
        if read_bytes > 0.0 {
            let file_bytes = read_bytes / self.hot_share.unwrap_or(1.0);
            self.unread_bytes = (self.unread_bytes - UNREAD_FACTOR * file_bytes).max(0.0);
        }
        if read_bytes > 0.0 || self.hot_bytes == 0.0 {
            self.hot_bytes = hot_bytes();
        }
    }

    /// Notes how much of its files a finished prefetch has loaded.
    pub(super) fn note_prefetch(
        &mut self,
        file_bytes: f64,
        loaded_bytes: u64,
        padding: Option<f64>,
    ) {
        self.padding = padding.or(self.padding);
        if loaded_bytes > 0 {
            self.hot_share = Some((loaded_bytes as f64 / file_bytes).min(1.0));
        }
    }

    /// Charges for a file, unless that would reach the bound.
    pub(super) fn admit(&mut self, file_bytes: u64) -> bool {
        let unread_bytes = self.unread_bytes + file_bytes as f64;
        let padding = self.padding.map_or(1.0, |it| it.clamp(1.0, PADDING_MAX));
        let fits = unread_bytes * padding < UNREAD_FACTOR * self.hot_bytes;
        if fits {
            self.unread_bytes = unread_bytes;
        }
        fits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rewrites ten files of 1,000 bytes, of which a tenth is hot. Returns the bytes that are prefetched.
    fn overwrite(allowance: &mut Allowance, read_bytes: f64) -> u64 {
        allowance.note_reads(read_bytes, || 10_000.0);
        let files = (0..10).filter(|_| allowance.admit(1000)).count() as u64;
        allowance.note_prefetch(files as f64 * 1000.0, files * 100, None);
        files * 100
    }

    #[test]
    fn a_hundred_commits_between_two_queries_cost_less_than_three_queries() {
        let mut allowance = Allowance::default();
        for _ in 0..3 {
            let first = overwrite(&mut allowance, 1000.0);
            let others: u64 = (1..100).map(|_| overwrite(&mut allowance, 0.0)).sum();
            assert_eq!((first, others), (1000, 1900));
        }
    }

    #[test]
    fn two_commits_between_queries_are_always_prefetched() {
        let mut allowance = Allowance::default();
        for read_bytes in [1000.0, 0.0].repeat(20) {
            assert_eq!(overwrite(&mut allowance, read_bytes), 1000);
        }
    }

    #[test]
    fn padding_counts_but_leaves_room_for_two_commits() {
        for (padding, expected) in [(1.2, [1000, 1000, 400]), (5.0, [1000, 1000, 100])] {
            let mut allowance = Allowance::default();
            allowance.note_prefetch(1000.0, 100, Some(padding));
            assert_eq!([1000.0, 0.0, 0.0].map(|it| overwrite(&mut allowance, it)), expected);
        }
    }

    #[test]
    fn lookups_pay_only_for_three_times_their_bytes() {
        let mut allowance = Allowance::default();
        let prefetched: u64 = (0..100).map(|_| overwrite(&mut allowance, 10.0)).sum();
        assert!(prefetched <= 3 * 1000 + 3 * 100 * 10, "{prefetched}");
    }

    #[test]
    fn unread_appends_do_not_raise_the_bound() {
        let mut allowance = Allowance::default();
        let admitted = (1..100).filter(|files| {
            allowance.note_reads(0.0, || f64::from(*files) * 1000.0);
            allowance.admit(900)
        });
        assert_eq!(admitted.count(), 3);
    }
}
