//! Metrics of the journal: its size, its activity, and the outcome of recovery.

use nilas_shards::journal::JournalUsage;

use crate::metrics::{JournalCount, Resource};
use crate::shard::Shard;

/// Updates the journal's counters and gauges.
pub(crate) fn report(shard: &Shard) {
    let Some(persist) = &shard.home.persist else { return };
    let counters = &shard.counters;
    counters.journal_so_far(JournalCount::Replayed, persist.replayed.get());
    counters.journal_so_far(JournalCount::Damaged, persist.is_damaged.get().into());
    let Some(journal) = persist.journal.get() else { return };
    let sum = |count: fn(JournalUsage) -> u64| journal.usages().map(count).sum();
    counters.in_use(Resource::DiskMappingBytes, sum(|it| it.log_bytes));
    for (what, count) in [
        (JournalCount::Entries, sum(|it| it.entries)),
        (JournalCount::Dropped, sum(|it| it.dropped_entries)),
        (JournalCount::Batches, sum(|it| it.batches)),
        (JournalCount::Syncs, sum(|it| it.syncs)),
        (JournalCount::Checkpoints, sum(|it| it.checkpoints)),
        (JournalCount::Failed, sum(|it| it.has_failed.into())),
    ] {
        counters.journal_so_far(what, count);
    }
}
