//! Exact one-sided rank tests and Holm's correction. Ranks assume nothing of the noise's shape,
//! and one disturbed round cannot decide a result. Ties count against significance.

/// Wilcoxon's signed-rank test: the p-value of "the differences tend to be positive".
pub(super) fn signed_rank(differences: &[f64]) -> f64 {
    let mut sorted = differences.to_vec();
    sorted.sort_by(|a, b| a.abs().total_cmp(&b.abs()).then(b.total_cmp(a)));
    let against: usize =
        (1..).zip(&sorted).filter(|(_, it)| **it <= 0.0).map(|(rank, _)| rank).sum();
    // `ways[sum]` subsets of the ranks have that sum.
    let mut ways = vec![0.0; against + 1];
    ways[0] = 1.0;
    for rank in 1..=sorted.len() {
        for sum in (rank..=against).rev() {
            ways[sum] += ways[sum - rank];
        }
    }
    ways.iter().sum::<f64>() / (sorted.len() as f64).exp2()
}

/// The Mann–Whitney U test: the p-value of "`after` tends to be larger than `before`".
pub(super) fn rank_sum(before: &[f64], after: &[f64]) -> f64 {
    let against: usize = before.iter().map(|a| after.iter().filter(|b| *b <= a).count()).sum();
    // `chance[n][u]`: of U = u between the first m of `before` and n of `after`, for m = 0, 1, ….
    let mut chance = vec![vec![0.0; against + 1]; after.len() + 1];
    chance.iter_mut().for_each(|row| row[0] = 1.0);
    for m in 1..=before.len() {
        for n in 1..=after.len() {
            let largest_is_before = m as f64 / (m + n) as f64;
            for u in (0..=against).rev() {
                let if_before = u.checked_sub(n).map_or(0.0, |rest| chance[n][rest]);
                chance[n][u] =
                    largest_is_before * if_before + (1.0 - largest_is_before) * chance[n - 1][u];
            }
        }
    }
    chance[after.len()].iter().sum()
}

/// Holm's adjusted p-values, in the same order. They hold for any dependence between the tests.
pub(super) fn holm(p_values: &[f64]) -> Vec<f64> {
    let mut order: Vec<usize> = (0..p_values.len()).collect();
    order.sort_by(|a, b| p_values[*a].total_cmp(&p_values[*b]));
    let (mut adjusted, mut floor) = (vec![1.0; p_values.len()], 0.0);
    for (place, index) in order.into_iter().enumerate() {
        floor = (p_values[index] * (p_values.len() - place) as f64).clamp(floor, 1.0);
        adjusted[index] = floor;
    }
    adjusted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_tests_agree_with_counting_all_assignments() {
        let ranks = |set: u32| -> Vec<f64> {
            (1..=8).filter(|rank| set >> (rank - 1) & 1 == 1).map(f64::from).collect()
        };
        let sum = |set| ranks(set).iter().sum::<f64>();
        for set in 0..256_u32 {
            let share = |all: Vec<u32>| {
                all.iter().filter(|other| sum(**other) >= sum(set)).count() as f64
                    / all.len() as f64
            };
            let signed: Vec<f64> = ranks(!set).iter().map(|it| -it).chain(ranks(set)).collect();
            assert!((signed_rank(&signed) - share((0..256).collect())).abs() < 1e-12);
            let alike = (0..256_u32).filter(|other| other.count_ones() == set.count_ones());
            assert!((rank_sum(&ranks(!set), &ranks(set)) - share(alike.collect())).abs() < 1e-12);
        }
    }

    #[test]
    fn ties_are_no_evidence() {
        assert!(signed_rank(&[0.0; 20]) > 0.999 && rank_sum(&[1.0; 9], &[1.0; 9]) > 0.999);
    }

    #[test]
    fn holm_steps_down_and_keeps_the_order() {
        assert_eq!(holm(&[0.3, 0.0625, 0.25, 0.875]), [0.75, 0.25, 0.75, 0.875]);
    }
}
