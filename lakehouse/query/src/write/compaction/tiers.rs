//! Decides from their sizes which small files of a partition are merged automatically.
//!
//! Adding each new file to one growing file would copy a table's rows thousands of times. So files are merged only
//! if the result is ten times the largest of them, or reaches the target size: after 20,000 equal commits, no row has
//! been copied more than four times. This leaves up to nine files of each size. Once the writers pause, those are merged
//! too, for no more bytes than the writers have just added, which is one more copy.

use iceberg::spec::{Operation, TableMetadata};

const GROWTH: u64 = 10;
/// In a partition that gets no more files, waiting gains nothing.
const ENDED_GROWTH: u64 = 2;
/// Fewer files are not worth a commit, unless they fill a file of the target size.
const FILES_MIN: usize = 3;
/// A burst with this many commits, whose start has expired, is taken to have written all the small files.
const LONG_BURST_COMMITS: usize = 10;

/// How many of the files with these ascending sizes are due, counting from the smallest.
pub(super) fn merged(sizes: &[u64], target_bytes: u64, has_ended: bool) -> usize {
    let growth = if has_ended { ENDED_GROWTH } else { GROWTH };
    let (mut due, mut sum) = (0, 0);
    for (count, &largest) in (1..).zip(sizes) {
        sum += largest;
        if sum >= target_bytes || (count >= FILES_MIN && sum / growth >= largest) {
            due = count;
        }
    }
    due
}

/// How many of them the budget pays for. Their size is taken from it.
pub(super) fn settled(sizes: &[u64], budget_bytes: &mut u64) -> usize {
    let (mut count, mut rest) = (0_usize, *budget_bytes);
    while let Some(less) = sizes.get(count).and_then(|size| rest.checked_sub(*size)) {
        (count, rest) = (count + 1, less);
    }
    if count < FILES_MIN {
        return 0;
    }
    *budget_bytes = rest;
    count
}

/// The bytes that writers have added since they last paused for as long as they have by `now_ms`.
pub(super) fn burst_bytes(metadata: &TableMetadata, now_ms: i64) -> u64 {
    let parents = std::iter::successors(metadata.current_snapshot(), |it| {
        metadata.snapshot_by_id(it.parent_snapshot_id()?)
    });
    let writes = parents
        .take(metadata.snapshots().len())
        .filter(|it| it.summary().operation != Operation::Replace);
    let writes = writes.map(|it| {
        let added = it.summary().additional_properties.get("added-files-size");
        (it.timestamp_ms(), added.and_then(|bytes| bytes.parse().ok()).unwrap_or(0))
    });
    last_burst(&writes.collect::<Vec<_>>(), now_ms)
}

/// `writes` are the times and bytes of commits, newest first.
fn last_burst(writes: &[(i64, u64)], now_ms: i64) -> u64 {
    let Some(&(last_ms, _)) = writes.first() else { return u64::MAX };
    let mut bursts = writes.chunk_by(|later, earlier| later.0 - earlier.0 < now_ms - last_ms);
    let burst = bursts.next().unwrap_or_default();
    if burst.len() == writes.len() && burst.len() >= LONG_BURST_COMMITS {
        return u64::MAX;
    }
    burst.iter().fold(0, |sum: u64, write| sum.saturating_add(write.1))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TARGET_BYTES: u64 = 512 << 20;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn twenty_thousand_commits_leave_few_files_and_are_copied_at_most_five_times(
            sizes in prop::collection::vec(4000..5000_u64, 1..50),
            commits_per_pass in 1..200_usize,
            passes_per_burst in prop::sample::select(vec![1, 3, 30, 20_000_usize]),
        ) {
            let commits: Vec<u64> = sizes.iter().copied().cycle().take(20_000).collect();
            let (mut files, mut rewritten) = (Vec::<u64>::new(), 0);
            for burst in commits.chunks(commits_per_pass * passes_per_burst) {
                let passes = burst.chunks(commits_per_pass).map(|added| (added, 0));
                for (added, mut budget) in passes.chain([(&[][..], burst.iter().sum::<u64>())]) {
                    files.extend(added);
                    files.sort_unstable();
                    let count = merged(&files, TARGET_BYTES, false).max(settled(&files, &mut budget));
                    if count > 0 {
                        let bytes: u64 = files.drain(..count).sum();
                        files.push(bytes);
                        rewritten += bytes;
                    }
                    prop_assert!(files.len() < 100);
                }
            }
            prop_assert!(rewritten <= 5 * commits.iter().sum::<u64>());
        }
    }

    #[test]
    fn a_large_file_joins_small_ones_only_to_reach_the_target() {
        let sizes = [vec![1; 10], vec![70]].concat();
        assert_eq!((merged(&sizes, 100, false), merged(&sizes, 80, false)), (10, 11));
        assert_eq!((merged(&sizes[5..], 100, false), merged(&sizes[5..], 100, true)), (0, 5));
    }

    #[test]
    fn the_usual_pause_of_a_slow_writer_pays_for_one_commit() {
        let writes: Vec<(i64, u64)> = (0..20).map(|age| (-120 * age, 7)).collect();
        assert_eq!(last_burst(&writes, 60), 7);
        assert_eq!(last_burst(&writes[..3], 600), 21);
        assert_eq!(last_burst(&writes, 600), u64::MAX);
    }
}
