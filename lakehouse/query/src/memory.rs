//! The guard of real memory, which also sees what DataFusion's pool does not: plans, batches and function results.
//! `allocator` charges each allocation to an account, and `limits` marks the account that must give way. An allocator
//! cannot fail a query, so the query goes on to its next [`check`]. If memory runs out before that, large allocations
//! go to files. If those run out too, the thread stalls, and `server::renewal` replaces the process.

mod accounts;
mod allocator;
mod cgroup;
mod limits;
mod scope;
mod sizes;
mod system;

pub(crate) use self::accounts::{Account, stalls};
pub(crate) use self::allocator::{Allocator, overflow_to, spills_to_disk};
pub(crate) use self::limits::{cache_room_bytes, configure, count_cached, is_low, refresh};
pub(crate) use self::scope::{follow_tasks, for_cache, unowned};
pub(crate) use self::sizes::{expanded_bytes, rows_within};
pub(crate) use self::system::{STACK_BYTES, count_stacks};
use crate::error::Result;

/// Fails if the query that this thread works for has exceeded a memory limit.
pub(crate) fn check() -> Result<()> {
    limits::check(accounts::current())
}

/// [`check`] for a query that is about to allocate `bytes`.
pub(crate) fn expect(bytes: usize) -> Result<()> {
    limits::enforce(accounts::current(), isize::try_from(bytes).unwrap_or(isize::MAX));
    check()
}

/// [`check`] for a callback that cannot return an error. `Query::run` catches it.
pub(crate) fn check_or_unwind() {
    if let Err(error) = check() {
        std::panic::resume_unwind(Box::new(error));
    }
}
