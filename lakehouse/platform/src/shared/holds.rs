//! What subscribers and unfinished runs need of a table's history.
//! Workers implement [`Holds`] and maintenance calls it, since neither product may import the other.

use futures::future::BoxFuture;

use crate::shared::error::Result;
use crate::shared::tables::{Table, TableName};

/// A reason to keep snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hold {
    pub deployment: String,
    pub kind: HoldKind,
    /// The `timestamp-ms` of the oldest snapshot that must stay. All later ones stay too.
    pub since_ms: i64,
    /// The holder is paused, stopped or far behind. Any other hold soon ends by itself.
    pub is_stalled: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HoldKind {
    /// The deployment has yet to process these commits.
    Subscriber,
    /// An unfinished run writes the table, and needs its idempotency keys.
    Run,
}

pub(crate) trait Holds: Send + Sync {
    /// Everything that needs snapshots of `table`, whose `name` is normalised. An error means that this is unknown.
    fn list<'a>(
        &'a self,
        name: &'a TableName,
        table: &'a Table,
    ) -> BoxFuture<'a, Result<Vec<Hold>>>;

    /// Stops the holder, which then shows `cause` to its owner. Afterwards `list` no longer returns the hold.
    fn stop<'a>(
        &'a self,
        name: &'a TableName,
        hold: &'a Hold,
        cause: &'a str,
    ) -> BoxFuture<'a, Result<()>>;
}

/// The other direction: workers have their own tables maintained once a day, on any catalog and whatever the setting.
pub(crate) trait DailyPass: Send + Sync {
    /// Does nothing for a table that is maintained continuously.
    fn maintain<'a>(&'a self, name: &'a TableName) -> BoxFuture<'a, Result<()>>;
}
