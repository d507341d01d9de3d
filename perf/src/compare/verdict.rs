//! From rounds to verdicts: is B worse or better than A by more than a tolerance?
//! Measures nothing; the tests are in `rank`.

use super::rank::{holm, rank_sum, signed_rank};
use crate::error::{Error, Result};
use crate::run::{Metric, Table, rounded};
use crate::statistic::{median, paired_ratio};

/// The chance of any false "worse" in a whole comparison, and the same of any false "better".
const ALPHA: f64 = 0.01;

/// One metric of one case, round by round.
#[derive(Clone, Debug)]
pub(super) struct Samples {
    pub(super) name: String,
    pub(super) metric: Metric,
    pub(super) before: Vec<f64>,
    pub(super) after: Vec<f64>,
}

/// How the rounds of A relate to those of B.
#[derive(Clone, Copy, Debug)]
pub(super) enum Design {
    /// Round n of both ran side by side.
    Paired,
    /// They are of separate runs.
    Independent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Equal,
    Worse,
    Better,
}

#[derive(Clone, Debug)]
pub(super) struct Finding {
    pub(super) samples: Samples,
    /// B ÷ A − 1.
    pub(super) change: f64,
    p_adjusted: f64,
    pub(super) verdict: Verdict,
}

impl Design {
    /// The p-value of "`high` exceeds `low` by more than `tolerance`".
    fn exceeds(self, high: &[f64], low: &[f64], tolerance: f64) -> f64 {
        let allowed = low.iter().map(|value| value * (1.0 + tolerance));
        match self {
            Design::Paired => signed_rank(
                &allowed.zip(high).map(|(low, high)| (high / low).ln()).collect::<Vec<_>>(),
            ),
            Design::Independent => rank_sum(&allowed.collect::<Vec<_>>(), high),
        }
    }

    /// Refuses a comparison that would pass however large the regression.
    pub(super) fn check_rounds(self, rounds: [usize; 2], tests: usize) -> Result<()> {
        let suffice = |[a, b]: [usize; 2]| {
            self.exceeds(&vec![2.0; b], &vec![1.0; a], 0.0) * tests as f64 <= ALPHA
        };
        if suffice(rounds) {
            return Ok(());
        }
        let needed = (1..).find(|count| suffice([*count; 2])).expect("p halves with each round");
        Err(Error::Failed(format!(
            "too few rounds for any of {tests} tests to be significant: use --rounds {needed} or more"
        )))
    }

    pub(super) fn judge(self, all: Vec<Samples>, tolerance: f64) -> Result<Vec<Finding>> {
        let (mut worse, mut better) = (Vec::new(), Vec::new());
        for Samples { metric, before, after, .. } in &all {
            self.check_rounds([before.len(), after.len()], all.len())?;
            let more_is_better = *metric == Metric::RequestsPerSecond;
            let (high, low) = if more_is_better { (before, after) } else { (after, before) };
            worse.push(self.exceeds(high, low, tolerance));
            better.push(self.exceeds(low, high, tolerance));
        }
        let finding = |((samples, worse), better): ((Samples, f64), f64)| {
            let Samples { before, after, .. } = &samples;
            let ratio = match self {
                Design::Paired => paired_ratio(after, before),
                Design::Independent => median(after).zip(median(before)).map(|(b, a)| b / a),
            };
            let verdict = match (worse <= ALPHA, better <= ALPHA) {
                (true, _) => Verdict::Worse,
                (_, true) => Verdict::Better,
                _ => Verdict::Equal,
            };
            let change = ratio.expect("there are rounds") - 1.0;
            Finding { samples, change, p_adjusted: worse.min(better), verdict }
        };
        Ok(all.into_iter().zip(holm(&worse)).zip(holm(&better)).map(finding).collect())
    }
}

pub(super) fn findings_table(findings: &[Finding]) -> Table {
    let mut table = Table::new(["case and metric", "A", "B", "change", "adjusted p", "verdict"]);
    for Finding { samples, change, p_adjusted, verdict } in findings {
        table.0.push(vec![
            samples.name.clone(),
            rounded(median(&samples.before)),
            rounded(median(&samples.after)),
            format!("{:+.1} %", change * 100.0),
            format!("{p_adjusted:.4}"),
            format!("{verdict:?}").to_lowercase(),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use nilas_base::Rng;

    use super::*;
    use crate::statistic::uniform;

    /// Verdicts on 24 figures of 20 rounds, the first of them `factor` times as large in B. Noise is
    /// 2 % (σ), with one round in fifty up to half slower; paired rounds share a drift of 30 %.
    fn verdicts(
        design: Design,
        seed: u64,
        (metric, factor): (Metric, f64),
        tolerance: f64,
    ) -> Vec<Verdict> {
        let mut rng = Rng::from_seed(seed);
        let drift = if matches!(design, Design::Paired) { 0.3 } else { 0.0 };
        let mut rounds = |factor: f64| -> Vec<f64> {
            let round = |number| {
                let noise = (0..12).map(|_| uniform(&mut rng)).sum::<f64>() - 6.0;
                let spike = if rng.chance(1, 50) { uniform(&mut rng) / 2.0 } else { 0.0 };
                factor * (1.0 + drift * f64::from(number).sin()) * (1.0 + 0.02 * noise + spike)
            };
            (0..20).map(round).collect()
        };
        let samples = |index| {
            let (before, after) = (rounds(1.0), rounds(if index == 0 { factor } else { 1.0 }));
            Samples { name: String::new(), metric, before, after }
        };
        let findings = design.judge((0..24).map(samples).collect(), tolerance).unwrap();
        findings.iter().map(|finding| finding.verdict).collect()
    }

    #[test]
    fn identical_builds_are_equal_19_times_in_20_even_without_a_tolerance() {
        for (design, trials) in [(Design::Paired, 400), (Design::Independent, 60)] {
            let is_equal = |seed: &u64| {
                verdicts(design, *seed, (Metric::CpuUs, 1.0), 0.0) == [Verdict::Equal; 24]
            };
            let equal = (0..trials).filter(is_equal).count() as u64;
            assert!(equal * 20 >= trials * 19, "{design:?}: {equal} of {trials}");
        }
    }

    #[test]
    fn one_figure_that_is_8_percent_worse_is_found_9_times_in_10() {
        for (design, trials) in [(Design::Paired, 200), (Design::Independent, 20)] {
            let is_found = |seed: &u64| {
                verdicts(design, *seed, (Metric::CpuUs, 1.08), 0.01)[0] == Verdict::Worse
            };
            let found = (0..trials).filter(is_found).count() as u64;
            assert!(found * 10 >= trials * 9, "{design:?}: {found} of {trials}");
        }
    }

    #[test]
    fn direction_and_tolerance_decide() {
        let verdict = |change, tolerance| verdicts(Design::Paired, 1, change, tolerance)[0];
        assert_eq!(verdict((Metric::RequestsPerSecond, 0.5), 0.01), Verdict::Worse);
        assert_eq!(verdict((Metric::P99Us, 0.5), 0.01), Verdict::Better);
        assert_eq!(verdict((Metric::P99Us, 1.5), 0.6), Verdict::Equal);
    }

    #[test]
    fn too_few_rounds_are_refused_and_not_passed() {
        let refusal = Design::Paired.check_rounds([11; 2], 24).unwrap_err().to_string();
        assert!(refusal.contains("--rounds 12"), "{refusal}");
    }
}
