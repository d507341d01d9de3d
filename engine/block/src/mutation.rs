//! Faults that are planted in the devices, each of which the simulator must find. One is chosen at a time, for the
//! calling thread. In a shipped build every check is a constant `false`.

use std::cell::Cell;

use nilas_shards::mutation::ENABLED;

/// A planted fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// A flush completes without waiting for the log.
    FlushEarly,
    /// Garbage collection ignores the packs that only snapshots need.
    SnapshotPackDeleted,
}

impl Mutation {
    /// All of them.
    pub const ALL: [Mutation; 2] = [Mutation::FlushEarly, Mutation::SnapshotPackDeleted];

    /// Its name on a command line.
    pub fn name(self) -> &'static str {
        match self {
            Mutation::FlushEarly => "flush-early",
            Mutation::SnapshotPackDeleted => "snapshot-pack-deleted",
        }
    }

    /// The one with this name.
    pub fn named(name: &str) -> Option<Mutation> {
        Mutation::ALL.into_iter().find(|mutation| mutation.name() == name)
    }

    /// Whether it was chosen on this thread.
    pub(crate) fn is_planted(self) -> bool {
        ENABLED && CHOSEN.get() == Some(self)
    }
}

thread_local! {
    static CHOSEN: Cell<Option<Mutation>> = const { Cell::new(None) };
}

/// Chooses for the calling thread.
pub fn plant(mutation: Option<Mutation>) {
    CHOSEN.set(mutation);
}
