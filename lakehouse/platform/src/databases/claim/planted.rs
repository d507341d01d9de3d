//! Bugs that the seeded test plants in the real decisions, and must find.
//! Outside tests, every check is a constant `false`.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    /// Directories are compared by their WAL positions alone.
    RunsIgnored,
    /// A copy that was made while the server ran counts as the original.
    LiveCopyTrusted,
    /// An older ledger starts the directory that a recovery has replaced.
    ReplacedGenerationStarted,
    /// An archive is continued across a gap.
    GapContinued,
    /// A running server is replaced without being asked.
    NoRollCall,
    /// A copied lake detaches the stream that its ledger names, which is the original's.
    OriginalDetached,
    /// A start claims a ledger that another has claimed since it was read.
    StaleClaim,
}

#[cfg(test)]
thread_local! {
    pub(super) static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

impl Bug {
    #[cfg(test)]
    pub(super) fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }

    #[cfg(not(test))]
    pub(super) fn is_planted(self) -> bool {
        false
    }
}
