//! Detects a stale `IORING_SQ_TASKRUN` flag. The kernel sets this flag after it queues work for the
//! ring's thread, so the thread may already have done the work by then. The flag then stays set
//! until other work arrives, and a thread that trusted it would spin indefinitely.

/// Whether the flag can be trusted.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WorkHint {
    is_stale: bool,
}

impl WorkHint {
    /// Whether the flag indicates work that no `enter` has looked for yet.
    pub(super) fn indicates_work(self, is_set: bool) -> bool {
        is_set && !self.is_stale
    }

    /// Records the state after entering the kernel: whether the flag is still set, and whether
    /// anything completed. The next `enter` finds any work that arrived since, because such work
    /// wakes a sleeping thread.
    pub(super) fn entered(&mut self, is_set: bool, has_completions: bool) {
        self.is_stale = is_set && !has_completions;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_flag_is_ignored_until_it_clears() {
        let mut hint = WorkHint::default();
        assert!(hint.indicates_work(true) && !hint.indicates_work(false));
        hint.entered(true, false);
        assert!(!hint.indicates_work(true), "it was looked for in vain");
        hint.entered(true, false);
        assert!(!hint.indicates_work(true));
        hint.entered(false, false);
        assert!(hint.indicates_work(true), "it is given anew");
        hint.entered(true, true);
        assert!(hint.indicates_work(true), "there was something");
    }
}
