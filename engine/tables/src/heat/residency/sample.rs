//! Chooses the files of a table whose residency is measured, in one pass and with bounded memory.
//!
//! Each partition that a report shows is a stratum, and all others together are one more. So a hot partition is
//! measured well even if it is a tiny part of the table. Within a stratum, the files are evenly spaced.

use std::collections::BinaryHeap;

use nilas_base::HashMap;

/// The limits of one table's sample.
#[derive(Clone, Copy)]
pub(super) struct Budget {
    pub(super) partitions: usize,
    pub(super) files: usize,
    /// The sum of the files' lengths. A file that is longer by itself is ignored.
    pub(super) bytes: u64,
}

/// A group of a table's files, and the sample that represents them.
#[derive(Default)]
pub(super) struct Stratum {
    /// `None` for the partitions that are not shown.
    pub(super) partition: Option<Box<str>>,
    pub(super) files: u64,
    pub(super) bytes: f64,
    /// Locations and lengths.
    pub(super) sample: Vec<(String, u64)>,
}

/// `files` has the partition, length and location of each file. The strata begin with the `preferred` partitions, then
/// come others in the order of `files`, and the last stratum is the rest.
pub(super) fn choose<'a, Location: ToString + Ord>(
    files: impl Iterator<Item = (&'a str, u64, Location)>,
    preferred: &'a [Box<str>],
    budget: Budget,
) -> Vec<Stratum> {
    let rest = budget.partitions;
    let mut numbers: HashMap<&str, usize> =
        preferred.iter().take(rest).map(|name| &**name).zip(0..).collect();
    let mut strata: Vec<Stratum> = (0..=rest).map(|_| Stratum::default()).collect();
    let mut heaps: Vec<_> = (0..=rest).map(|_| BinaryHeap::new()).collect();
    for (partition, length, location) in files.filter(|file| file.1 <= budget.bytes) {
        let number = match numbers.len() {
            next if next < rest => *numbers.entry(partition).or_insert(next),
            _ => numbers.get(partition).copied().unwrap_or(rest),
        };
        let (stratum, heap) = (&mut strata[number], &mut heaps[number]);
        stratum.files += 1;
        stratum.bytes += length as f64;
        // Any number of the lowest multiples of the golden ratio are evenly spaced, and follow no period of the files.
        let rank = stratum.files.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        if heap.len() < budget.files {
            heap.push((rank, length, location));
        } else if let Some(mut highest) = heap.peek_mut().filter(|highest| rank < highest.0) {
            *highest = (rank, length, location);
        }
    }
    for (partition, number) in numbers {
        strata[number].partition = Some(partition.into());
    }
    share_budget(&mut strata, heaps, budget);
    strata.retain(|stratum| stratum.partition.is_some() || stratum.files > 0);
    strata
}

/// Gives each stratum an equal share, and what the small ones leave to the larger ones.
fn share_budget<Location: ToString + Ord>(
    strata: &mut [Stratum],
    heaps: Vec<BinaryHeap<(u64, u64, Location)>>,
    mut left: Budget,
) {
    let mut candidates: Vec<_> = strata.iter_mut().zip(heaps).collect();
    candidates.sort_by_key(|(stratum, _)| stratum.files);
    for (sharers, (stratum, heap)) in (1..=candidates.len()).rev().zip(candidates) {
        let (files_max, bytes_max) = (left.files.div_ceil(sharers), left.bytes / sharers as u64);
        let mut bytes = 0;
        for (_, length, location) in heap.into_sorted_vec().into_iter().take(files_max) {
            if bytes > bytes_max {
                break;
            }
            bytes += length;
            stratum.sample.push((location.to_string(), length));
        }
        left.files -= stratum.sample.len();
        left.bytes = left.bytes.saturating_sub(bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET: Budget = Budget { partitions: 2, files: 300, bytes: 1 << 30 };

    fn summary(strata: &[Stratum]) -> Vec<(Option<&str>, u64, usize)> {
        strata.iter().map(|it| (it.partition.as_deref(), it.files, it.sample.len())).collect()
    }

    #[test]
    fn a_small_table_is_measured_whole_without_its_absurd_files() {
        let files = (0..300).map(|at| (if at < 290 { "a" } else { "b" }, 1, at));
        let strata = choose(files.chain([("b", u64::MAX, 300)]), &[], BUDGET);
        assert_eq!(summary(&strata), [(Some("a"), 290, 290), (Some("b"), 10, 10)]);
    }

    #[test]
    fn a_million_files_yield_a_bounded_and_even_sample_with_all_of_a_small_hot_partition() {
        let partition = |at: u32| match at {
            0..100_000 => "new",
            500_000..500_020 => "hot",
            _ => "old",
        };
        let strata =
            choose((0..1_000_000).map(|at| (partition(at), 1, at)), &["hot".into()], BUDGET);
        let expected = [(Some("hot"), 20, 20), (Some("new"), 100_000, 140), (None, 899_980, 140)];
        assert_eq!(summary(&strata), expected);
        let sample: Vec<u32> = strata[1].sample.iter().map(|it| it.0.parse().unwrap()).collect();
        let count = |is_in: fn(u32) -> bool| sample.iter().filter(|at| is_in(**at)).count();
        assert!(count(|at| at < 25_000).abs_diff(35) <= 3, "a quarter of the files");
        assert!(count(|at| at % 4 == 0).abs_diff(35) <= 5, "every fourth file");
    }

    #[test]
    fn large_files_make_the_sample_smaller() {
        let strata = choose((0..1000).map(|at| ("a", 1 << 27, at)), &[], BUDGET);
        assert_eq!(summary(&strata), [(Some("a"), 1000, 9)]);
    }
}
