//! Which steps and tests one run of `cargo verify` covers.

/// The steps that `--only` accepts by name.
pub const STEPS: [&str; 8] =
    ["format", "tidy", "rust", "clippy", "simulation", "python-lint", "end-to-end", "demo"];
const LONG_STEPS: [&str; 3] = ["rust", "simulation", "end-to-end"];
const PYTHON_STEPS: [&str; 2] = ["python-lint", "end-to-end"];
const TEST_STEPS: [&str; 2] = ["rust", "end-to-end"];

/// What to run. The default is what CI runs.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// Run the tests that are too long for CI instead of the others.
    pub long: bool,
    /// Leave out the steps that need Python.
    pub quick: bool,
    /// One of [`STEPS`], or else a word in the names of the tests to run.
    pub only: Option<String>,
}

impl Plan {
    pub(super) fn includes(&self, step: &str) -> bool {
        let is_selected = match self.filter() {
            Some(_) => TEST_STEPS.contains(&step),
            None => self.only.as_deref().is_none_or(|only| only == step),
        };
        let is_excluded =
            self.long && !LONG_STEPS.contains(&step) || self.quick && PYTHON_STEPS.contains(&step);
        is_selected && !is_excluded
    }

    pub(super) fn needs_python(&self) -> bool {
        PYTHON_STEPS.iter().any(|step| self.includes(step))
    }

    /// The word that a test's name must contain.
    pub(super) fn filter(&self) -> Option<&str> {
        self.only.as_deref().filter(|only| !STEPS.contains(only))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps(long: bool, quick: bool, only: Option<&str>) -> Vec<&'static str> {
        let plan = Plan { long, quick, only: only.map(String::from) };
        STEPS.into_iter().filter(|step| plan.includes(step)).collect()
    }

    #[test]
    fn options_select_steps() {
        assert_eq!(steps(false, false, None), STEPS);
        assert_eq!(steps(true, false, None), LONG_STEPS);
        assert_eq!(steps(true, true, None), ["rust", "simulation"]);
        assert_eq!(steps(false, false, Some("clippy")), ["clippy"]);
        assert_eq!(steps(false, false, Some("journal")), TEST_STEPS);
        assert_eq!(steps(false, true, Some("journal")), ["rust"]);
    }
}
