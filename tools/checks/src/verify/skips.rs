//! Reports what a run has skipped. A step announces a skip with the line `skipped: WHAT: REASON`,
//! where the reason also says how to enable it. In CI, only the reasons listed here are allowed.

use std::collections::BTreeMap;

use super::count::Count;
use super::step;

pub(super) const PREFIX: &str = "skipped: ";

/// The beginnings of the reasons that CI allows.
const EXPECTED: [&str; 9] = [
    // Tests that run only on request.
    "Spark is slow: set NILAS_SPARK=1",
    "set NILAS_PACKAGING=1",
    "set NILAS_JDBC ",
    "set NILAS_RELEASED_BINARIES ",
    "boto3 needs awscrt ",
    // No set-up can supply these.
    "this kernel has no NUMA support",
    "this kernel has no transparent huge pages",
    "this kernel cannot count system calls",
    "the kubelet can be confined only by root, with cgroup v1",
];

/// Whether the value of the variable `CI` is one that CI services set.
pub(super) fn is_ci(value: &str) -> bool {
    value == "1" || value.eq_ignore_ascii_case("true")
}

/// Lists the skips by reason. In CI, each unexpected reason counts as a failure.
pub(super) fn report(skips: &[String], is_ci: bool) -> Count {
    let mut by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for skip in skips {
        let (what, reason) = skip.split_once(": ").unwrap_or((skip, "no reason was given"));
        by_reason.entry(reason).or_default().push(what);
    }
    let mut count = Count::default();
    for (reason, skipped) in by_reason {
        step::say(&format!("{reason}\n    {}", skipped.join("\n    ")));
        if is_ci && !EXPECTED.iter().any(|start| reason.starts_with(start)) {
            step::say(&format!("    FAILED: CI allows only the skips in {}", file!()));
            count.failed += 1;
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failures(lines: &[&str], ci: &str) -> u64 {
        let count: Count = lines.iter().map(|line| Count::of_line(line)).sum();
        assert_eq!((count.passed, count.failed, count.skips.len()), (0, 0, lines.len()));
        report(&count.skips, is_ci(ci)).failed
    }

    #[test]
    fn only_an_unexpected_skip_in_ci_fails() {
        let expected = "skipped: 2 in test_a.py: Spark is slow: set NILAS_SPARK=1";
        let unexpected = "skipped: 1 in test_b.py: mount 3 failed in two ways";
        assert_eq!(failures(&[expected], "true"), 0);
        assert_eq!(failures(&[expected, unexpected, "skipped: all"], "true"), 2);
        for ci in ["", "false", "0"] {
            assert_eq!(failures(&[expected, unexpected], ci), 0);
        }
    }
}
