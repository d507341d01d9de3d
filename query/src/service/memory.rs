//! The memory pool of one query, which enforces `query.query_memory_bytes` and draws on `query.memory_bytes`.
//! An operator that is refused memory spills if it can; otherwise the error names the setting.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use datafusion::error::{DataFusionError, Result};
use datafusion::execution::memory_pool::{
    MemoryConsumer, MemoryLimit, MemoryPool, MemoryReservation,
};
use nilas_config::size_text;

/// How DataFusion names the part of a sort that merges sorted runs.
const SORT_MERGE: &str = "ExternalSorterMerge";

/// The memory of one query, or of all.
#[derive(Debug)]
pub(super) struct Budget {
    bytes_max: usize,
    used_bytes: AtomicUsize,
    /// Operators that can spill.
    spillers: AtomicUsize,
}

impl Budget {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, used_bytes: AtomicUsize::new(0), spillers: AtomicUsize::new(0) }
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.used_bytes.load(Relaxed)
    }

    /// The total up to which `reservation` may grow to `wanted` bytes.
    fn limit_for(&self, reservation: &MemoryReservation, wanted: usize) -> usize {
        let (consumer, third) = (reservation.consumer(), self.bytes_max / 3);
        let share = third / self.spillers.load(Relaxed).max(1);
        if consumer.can_spill() && reservation.size() > 0 && wanted > share {
            // Spilling itself takes memory, since a merge holds the rows and their encoded keys.
            third
        } else if consumer.name().starts_with(SORT_MERGE) && wanted > self.bytes_max / 16 {
            // A merge opens spill files until it is refused, and the operators above it need memory too.
            self.bytes_max / 4 * 3
        } else {
            self.bytes_max
        }
    }

    fn try_take(&self, reservation: &MemoryReservation, additional: usize) -> bool {
        let bytes_max = self.limit_for(reservation, reservation.size().saturating_add(additional));
        let grown = |used: usize| used.checked_add(additional).filter(|total| *total <= bytes_max);
        self.used_bytes.try_update(Relaxed, Relaxed, grown).is_ok()
    }

    /// The operator's name tells `sql` whether a retry with another kind of join can help.
    fn exhausted(&self, problem: &str, reservation: &MemoryReservation) -> DataFusionError {
        let (limit, operator) = (size_text(self.bytes_max as u64), reservation.consumer().name());
        let problem = format!("{problem} ({limit}) for {operator}");
        DataFusionError::ResourcesExhausted(super::query::too_large(&problem).message)
    }
}

#[derive(Debug)]
pub(super) struct QueryPool {
    own: Budget,
    shared: Arc<Budget>,
}

impl QueryPool {
    pub(super) fn new(shared: Arc<Budget>, bytes_max: usize) -> Self {
        Self { own: Budget::new(bytes_max), shared }
    }

    fn budgets(&self) -> [&Budget; 2] {
        [&self.own, &self.shared]
    }
}

impl MemoryPool for QueryPool {
    fn name(&self) -> &str {
        "query"
    }

    fn register(&self, consumer: &MemoryConsumer) {
        for budget in self.budgets() {
            budget.spillers.fetch_add(consumer.can_spill().into(), Relaxed);
        }
    }

    fn unregister(&self, consumer: &MemoryConsumer) {
        for budget in self.budgets() {
            budget.spillers.fetch_sub(consumer.can_spill().into(), Relaxed);
        }
    }

    fn grow(&self, _: &MemoryReservation, additional: usize) {
        for budget in self.budgets() {
            budget.used_bytes.fetch_add(additional, Relaxed);
        }
    }

    fn shrink(&self, _: &MemoryReservation, shrink: usize) {
        for budget in self.budgets() {
            budget.used_bytes.fetch_sub(shrink, Relaxed);
        }
    }

    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> Result<()> {
        if !self.own.try_take(reservation, additional) {
            let problem = "the query needs more memory than query.query_memory_bytes";
            return Err(self.own.exhausted(problem, reservation));
        }
        if !self.shared.try_take(reservation, additional) {
            self.own.used_bytes.fetch_sub(additional, Relaxed);
            let problem = "the running queries need more memory than query.memory_bytes";
            return Err(self.shared.exhausted(problem, reservation));
        }
        Ok(())
    }

    fn reserved(&self) -> usize {
        self.own.used_bytes()
    }

    fn memory_limit(&self) -> MemoryLimit {
        MemoryLimit::Finite(self.own.bytes_max.min(self.shared.bytes_max))
    }
}

impl fmt::Display for QueryPool {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "query({} of {} bytes)", self.reserved(), self.own.bytes_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(shared: &Arc<Budget>) -> Arc<dyn MemoryPool> {
        Arc::new(QueryPool::new(Arc::clone(shared), 100))
    }

    #[test]
    fn each_limit_is_named_and_a_refusal_takes_nothing() {
        let shared = Arc::new(Budget::new(150));
        let [first, second] =
            [(); 2].map(|()| MemoryConsumer::new("join").register(&pool(&shared)));
        first.try_grow(100).unwrap();
        assert!(first.try_grow(1).unwrap_err().message().contains("query.query_memory_bytes"));
        assert!(second.try_grow(51).unwrap_err().message().contains("query.memory_bytes"));
        drop(first);
        second.try_grow(100).unwrap();
        drop(second);
        assert_eq!(shared.used_bytes(), 0);
    }

    #[test]
    fn a_sort_spills_while_there_is_room_to_merge_and_leaves_others_their_share() {
        let pool = pool(&Arc::new(Budget::new(1000)));
        let [large, small] =
            [(); 2].map(|()| MemoryConsumer::new("sort").with_can_spill(true).register(&pool));
        let filled =
            |sort: &MemoryReservation| (0..).take_while(|_| sort.try_grow(1).is_ok()).count();
        assert_eq!([filled(&large), filled(&small)], [33, 16]);
        MemoryConsumer::new("merge").register(&pool).try_grow(51).unwrap();
    }
}
