//! Faults that are planted in the streams, each of which the simulator must find. One is chosen at a time, for the
//! calling thread. In a shipped build every check is a constant `false`.

use std::cell::Cell;

use nilas_shards::mutation::ENABLED;

/// A planted fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// WAL is reported as flushed before the log has it.
    ReportEarly,
    /// An owner that cannot reach Postgres keeps the stream.
    KeepStream,
    /// An owner without a quorum stays connected, and so keeps the slot.
    KeepSlot,
}

impl Mutation {
    /// All of them.
    pub const ALL: &[Mutation] = &[Mutation::ReportEarly, Mutation::KeepStream, Mutation::KeepSlot];

    /// Its name on a command line.
    pub fn name(self) -> &'static str {
        match self {
            Mutation::ReportEarly => "report-early",
            Mutation::KeepStream => "keep-stream",
            Mutation::KeepSlot => "keep-slot",
        }
    }

    /// The one with this name.
    pub fn named(name: &str) -> Option<Mutation> {
        Mutation::ALL.iter().copied().find(|mutation| mutation.name() == name)
    }

    pub(crate) fn is_planted(self) -> bool {
        ENABLED && CHOSEN.get() == Some(self)
    }
}

thread_local! {
    static CHOSEN: Cell<Option<Mutation>> = const { Cell::new(None) };
}

/// Chooses for the calling thread.
pub fn plant(mutation: Option<Mutation>) {
    let cure = "planting a fault needs a debug build or the feature `mutations`";
    assert!(ENABLED || mutation.is_none(), "{cure}");
    CHOSEN.set(mutation);
}
