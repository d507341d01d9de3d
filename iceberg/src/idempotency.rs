//! Defines which snapshots hold valid idempotency keys: the current snapshot of `main` and its
//! predecessors. The writer that looks up keys and the maintenance that retains them must agree on
//! this.

/// The summary property with the idempotency key of a snapshot's commit.
pub const KEY: &str = "nilas.idempotency-key";
/// The snapshot of `CREATE OR REPLACE` has no parent, and names the one before it in this summary property.
pub const REPLACED_SNAPSHOT: &str = "nilas.replaced-snapshot-id";

/// The ID of a snapshot's parent, or else of the snapshot that it replaced. `summary` looks up a property.
pub fn predecessor_id<'a>(
    parent_id: Option<i64>,
    summary: impl FnOnce(&str) -> Option<&'a str>,
) -> Option<i64> {
    parent_id.or_else(|| summary(REPLACED_SNAPSHOT)?.parse().ok())
}
