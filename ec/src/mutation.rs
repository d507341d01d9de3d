//! Faults that are planted in the protocols, each of which the simulator must find. One is chosen at a time, for the
//! calling thread. In a shipped build every check is a constant `false`.

use std::cell::Cell;

use nilas_shards::mutation::ENABLED;

/// A planted fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// A record counts as durable on one replica less than the quorum.
    AckEarly,
    /// A takeover fences one replica too few.
    FenceTooFew,
    /// An owner answers reads without asking a quorum whether it still is one.
    SkipConfirm,
    /// A term is activated although a later one was claimed.
    ActivateWithoutClaim,
    /// An attempt is sent without a record of it.
    AttemptNotLogged,
    /// An upload has no condition.
    UnconditionalUpload,
    /// Unresolved attempts delay nothing.
    UnresolvedIgnored,
    /// A write is relayed while its key is dirty.
    RelayWithoutFlush,
    /// A write is relayed without a record of it.
    RelayNotLogged,
    /// A listing asks the origin before the owners.
    ListOriginFirst,
}

impl Mutation {
    /// All of them.
    pub const ALL: [Mutation; 10] = [
        Mutation::AckEarly,
        Mutation::FenceTooFew,
        Mutation::SkipConfirm,
        Mutation::ActivateWithoutClaim,
        Mutation::AttemptNotLogged,
        Mutation::UnconditionalUpload,
        Mutation::UnresolvedIgnored,
        Mutation::RelayWithoutFlush,
        Mutation::RelayNotLogged,
        Mutation::ListOriginFirst,
    ];

    /// Its name on a command line.
    pub fn name(self) -> &'static str {
        match self {
            Mutation::AckEarly => "ack-early",
            Mutation::FenceTooFew => "fence-too-few",
            Mutation::SkipConfirm => "skip-confirm",
            Mutation::ActivateWithoutClaim => "activate-without-claim",
            Mutation::AttemptNotLogged => "attempt-not-logged",
            Mutation::UnconditionalUpload => "unconditional-upload",
            Mutation::UnresolvedIgnored => "unresolved-ignored",
            Mutation::RelayWithoutFlush => "relay-without-flush",
            Mutation::RelayNotLogged => "relay-not-logged",
            Mutation::ListOriginFirst => "list-origin-first",
        }
    }

    /// The one with this name.
    pub fn named(name: &str) -> Option<Mutation> {
        Mutation::ALL.into_iter().find(|mutation| mutation.name() == name)
    }

    /// Whether it was chosen on this thread.
    pub fn is_planted(self) -> bool {
        ENABLED && CHOSEN.get() == Some(self)
    }
}

thread_local! {
    static CHOSEN: Cell<Option<Mutation>> = const { Cell::new(None) };
    static CHOSEN_LOSS: Cell<Option<Loss>> = const { Cell::new(None) };
}

/// Chooses for the calling thread.
pub fn plant(mutation: Option<Mutation>) {
    CHOSEN.set(mutation);
}

/// A planted way to lose acknowledged writes, or to commit a table without them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// A term with too few replicas makes the older copies obsolete.
    ReleaseTooEarly,
    /// A store takes a damaged end of its log for a torn write, and a takeover trusts the first replicas that respond.
    TrustOneReplica,
    /// An owner carries out a call however late it arrives.
    LateCallAccepted,
    /// A loss is accepted without asking whether the missing nodes still run.
    LossAcceptedBlindly,
    /// The PUT that completes the upload of a manifest list does not wait for the list's files.
    CompletionSkipsBarrier,
    /// The receiver of a PUT finishes its upload without waiting for the owner to log an attempt.
    EarlyPutNotLogged,
    /// The owner takes such an upload for failed when it does not know the outcome.
    EarlyPutAssumedFailed,
    /// A node that is told to stop exits without uploading its backlog or handing it over.
    StopLeavesBacklog,
    /// A store counts as healthy however long its I/O hangs.
    HungStoreCounted,
}

impl Loss {
    /// All of them.
    pub const ALL: &[Loss] = &[
        Loss::ReleaseTooEarly,
        Loss::TrustOneReplica,
        Loss::LateCallAccepted,
        Loss::LossAcceptedBlindly,
        Loss::CompletionSkipsBarrier,
        Loss::EarlyPutNotLogged,
        Loss::EarlyPutAssumedFailed,
        Loss::StopLeavesBacklog,
        Loss::HungStoreCounted,
    ];

    /// Its name on a command line.
    pub fn name(self) -> &'static str {
        match self {
            Loss::ReleaseTooEarly => "release-too-early",
            Loss::TrustOneReplica => "trust-one-replica",
            Loss::LateCallAccepted => "late-call-accepted",
            Loss::LossAcceptedBlindly => "loss-accepted-blindly",
            Loss::CompletionSkipsBarrier => "completion-skips-barrier",
            Loss::EarlyPutNotLogged => "early-put-not-logged",
            Loss::EarlyPutAssumedFailed => "early-put-assumed-failed",
            Loss::StopLeavesBacklog => "stop-leaves-backlog",
            Loss::HungStoreCounted => "hung-store-counted",
        }
    }

    /// The one with this name.
    pub fn named(name: &str) -> Option<Loss> {
        Loss::ALL.iter().copied().find(|loss| loss.name() == name)
    }

    /// Whether it was chosen on this thread.
    pub fn is_planted(self) -> bool {
        ENABLED && CHOSEN_LOSS.get() == Some(self)
    }
}

/// Chooses for the calling thread.
pub fn plant_loss(loss: Option<Loss>) {
    CHOSEN_LOSS.set(loss);
}
