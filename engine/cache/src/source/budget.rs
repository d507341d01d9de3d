//! A retry budget: a token bucket to which each request adds a fraction of a token, and from which each retry takes
//! one. It bounds the extra load on a failing origin.

/// Requests that earn one retry.
const REQUESTS_PER_RETRY: u64 = 10;
/// The bucket's capacity and initial content, which lets a node with little traffic retry.
const SAVED_RETRIES_MAX: u64 = 32;

#[derive(Debug)]
pub(super) struct RepetitionBudget {
    /// In fractions of a token; [`REQUESTS_PER_RETRY`] make one.
    saved_parts: u64,
    saved_parts_max: u64,
}

impl RepetitionBudget {
    /// Creates a full budget.
    pub(super) fn new() -> RepetitionBudget {
        RepetitionBudget::with_reserve(SAVED_RETRIES_MAX)
    }

    /// Creates a full budget with this capacity.
    pub(super) fn with_reserve(repetitions: u64) -> RepetitionBudget {
        let saved_parts_max = repetitions * REQUESTS_PER_RETRY;
        RepetitionBudget { saved_parts: saved_parts_max, saved_parts_max }
    }

    /// Credits the first attempt of a request.
    pub(super) fn deposit(&mut self) {
        self.saved_parts = (self.saved_parts + 1).min(self.saved_parts_max);
    }

    /// Takes the token for one retry, if there is one.
    pub(super) fn withdraw(&mut self) -> bool {
        let rest = self.saved_parts.checked_sub(REQUESTS_PER_RETRY);
        self.saved_parts = rest.unwrap_or(self.saved_parts);
        rest.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repetitions_are_a_fraction_of_requests_beyond_those_saved() {
        let mut budget = RepetitionBudget::new();
        let mut repetitions = 0;
        for _ in 0..10_000 {
            budget.deposit();
            repetitions += u64::from(budget.withdraw());
        }
        let earned = 10_000 / REQUESTS_PER_RETRY;
        assert!((earned..=earned + SAVED_RETRIES_MAX).contains(&repetitions), "{repetitions}");
    }

    #[test]
    fn saved_retries_are_capped() {
        let mut budget = RepetitionBudget::new();
        (0..10_000).for_each(|_| budget.deposit());
        let repetitions = (0..).take_while(|_| budget.withdraw()).count() as u64;
        assert_eq!(repetitions, SAVED_RETRIES_MAX);
    }
}
