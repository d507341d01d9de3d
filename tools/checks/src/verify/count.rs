//! Counting: what passed and what failed, as the test runners say it themselves.

use std::iter::Sum;
use std::time::Duration;

use super::process::Ended;
use super::skips;

/// Tests, or steps that are not made of tests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Count {
    pub(super) passed: u64,
    pub(super) failed: u64,
    /// What did not run, each as `WHAT: REASON`.
    pub(super) skips: Vec<String>,
    /// The CPU time of the commands that ran them.
    pub(super) cpu: Duration,
}

impl Count {
    /// A step without tests that went well.
    pub(super) const PASSED: Count =
        Count { passed: 1, failed: 0, skips: Vec::new(), cpu: Duration::ZERO };
    /// A step without tests that did not.
    pub(super) const FAILED: Count =
        Count { passed: 0, failed: 1, skips: Vec::new(), cpu: Duration::ZERO };

    pub(super) fn skipped(what_and_reason: &str) -> Count {
        Count { skips: vec![what_and_reason.to_owned()], ..Count::default() }
    }

    /// A command that succeeded counts as at least one test or skip, and one that failed as at least one failure.
    pub(super) fn with_outcome(self, succeeded: bool) -> Count {
        if !succeeded {
            return Count { failed: self.failed.max(1), ..self };
        }
        if self.is_empty() { Count { passed: 1, ..self } } else { self }
    }

    /// The same for a command that has run, with its CPU time.
    pub(super) fn ended(self, ended: &Ended) -> Count {
        Count { cpu: ended.cpu, ..self }.with_outcome(ended.status.success())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.passed + self.failed == 0 && self.skips.is_empty()
    }

    /// What a line of a runner's output counts: cargo's `test result: ok. 3 passed; 0 failed; …`,
    /// pytest's `1 failed, 2 passed, 1 error in 3.40s`, with `(0:01:03)` behind it from a minute on.
    pub(super) fn of_line(line: &str) -> Count {
        if let Some(skip) = line.strip_prefix(skips::PREFIX) {
            return Count::skipped(skip);
        }
        let is_cargo = line.starts_with("test result: ");
        let is_pytest =
            line.contains(" in ") && line.trim_matches('=').trim().ends_with(['s', ')']);
        if !is_cargo && !is_pytest {
            return Count::default();
        }
        let words: Vec<&str> = line.split(|mark: char| !mark.is_alphanumeric()).collect();
        let mut count = Count::default();
        let words: Vec<&&str> = words.iter().filter(|word| !word.is_empty()).collect();
        for pair in words.windows(2) {
            let Ok(number) = pair[0].parse::<u64>() else { continue };
            match *pair[1] {
                "passed" => count.passed += number,
                "failed" | "error" | "errors" => count.failed += number,
                _ => {}
            }
        }
        count
    }
}

impl Sum for Count {
    fn sum<I: Iterator<Item = Count>>(counts: I) -> Count {
        counts.fold(Count::default(), |sum, count| Count {
            passed: sum.passed + count.passed,
            failed: sum.failed + count.failed,
            skips: [sum.skips, count.skips].concat(),
            cpu: sum.cpu + count.cpu,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Count;

    fn check(line: &str, passed: u64, failed: u64) {
        assert_eq!(Count::of_line(line), Count { passed, failed, ..Count::default() }, "{line}");
    }

    #[test]
    fn both_runners_are_understood() {
        check("test result: ok. 19 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out", 19, 0);
        check("test result: FAILED. 3 passed; 2 failed; 1 ignored; finished in 0.09s", 3, 2);
        check("210 passed, 321 skipped in 37.67s", 210, 0);
        check("1 failed, 42 passed, 53 skipped, 2 errors in 8.15s", 42, 3);
        check("== 1 failed in 8.15s ==", 0, 1);
    }

    #[test]
    fn other_lines_count_nothing() {
        check("5 passed the gate", 0, 0);
        check("test a_claim ... ok", 0, 0);
        check("", 0, 0);
    }
}
