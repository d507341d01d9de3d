//! Bugs that can be planted in the scheduler, for the simulator to find.
//! One is chosen for the calling thread. Unless [`ENABLED`], every check is a constant `false`.

use std::cell::Cell;

use nilas_shards::mutation::ENABLED;

thread_local! {
    static CHOSEN: Cell<Option<SchedulerMutation>> = const { Cell::new(None) };
}

/// A bug in the scheduler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SchedulerMutation {
    /// A request keeps its class when a client starts to wait for it.
    NeverPromoted,
    /// Read-ahead stays queued after its reader has gone.
    NeverWithdrawn,
    /// Read-ahead is queued as if a client waited for it.
    SpeculationAsDemand,
    /// Throttling in one folder counts for its whole bucket.
    ThrottlingByBucket,
}

impl SchedulerMutation {
    /// Plants a bug on this thread, or none.
    pub fn plant(mutation: Option<SchedulerMutation>) {
        CHOSEN.set(mutation);
    }

    pub(super) fn is_planted(self) -> bool {
        ENABLED && CHOSEN.get() == Some(self)
    }
}
