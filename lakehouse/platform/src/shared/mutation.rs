//! Faults that the kill test must find. The variable `PLANTED_MUTATION` chooses one in a debug build. In a release build
//! every check is a constant `false`.

/// A planted fault.
#[derive(Clone, Copy)]
pub(crate) enum Mutation {
    /// An output is committed without its idempotency key.
    CommitWithoutKey,
    /// A result counts although the job has been claimed again.
    OldGenerationAccepted,
    /// Later commits run while an earlier one waits for its retry.
    RetryOvertaken,
    /// A subscriber does not get the commits that it missed.
    CommitSkipped,
    /// Commits make no interval stale.
    StaleIgnored,
    /// The intervals that a schedule has missed are neither run nor marked.
    HoleForgotten,
}

pub(crate) fn is_planted(mutation: Mutation) -> bool {
    let name = match mutation {
        Mutation::CommitWithoutKey => "commit-without-key",
        Mutation::OldGenerationAccepted => "old-generation-accepted",
        Mutation::RetryOvertaken => "retry-overtaken",
        Mutation::CommitSkipped => "commit-skipped",
        Mutation::StaleIgnored => "stale-ignored",
        Mutation::HoleForgotten => "hole-forgotten",
    };
    cfg!(debug_assertions) && std::env::var_os("PLANTED_MUTATION").is_some_and(|it| it == name)
}
