//! The memory pool of one query, which enforces `query.query_memory_bytes` and draws on `query.memory_bytes`.
//! DataFusion asks for memory in the same way whether a refusal makes the operator spill or fail. The pool tells
//! the two apart, so that a sort or aggregation does not fail because another partition got there first.

use std::cell::Cell;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use datafusion::error::{DataFusionError, Result};
use datafusion::execution::memory_pool::{
    MemoryConsumer, MemoryLimit, MemoryPool, MemoryReservation,
};
use nilas_base::HashMap;
use nilas_config::size_text;

use super::budget::{Budget, Need};

/// The most by which a sort corrects its estimate for one sorted batch.
const CORRECTION_BYTES_MAX: usize = 64 << 10;

thread_local! {
    /// A sort registers itself and then its merge, without yielding.
    static LAST_SORT: Cell<usize> = const { Cell::new(0) };
}

/// What a consumer does, going by the name that DataFusion gives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Unspillable,
    Sort,
    /// Merges a sort's runs: those in memory while the sort exists, and then its spill files.
    SortMerge {
        sort_id: usize,
    },
    /// Merges sorted partitions, and holds a batch or two of each.
    PartitionMerge,
    Aggregation,
    OtherSpilling,
}

impl Role {
    fn of(consumer: &MemoryConsumer) -> Self {
        let name = consumer.name();
        if name.starts_with("ExternalSorter[") {
            LAST_SORT.set(consumer.id());
            Self::Sort
        } else if name.starts_with("ExternalSorterMerge[") {
            Self::SortMerge { sort_id: LAST_SORT.get() }
        } else if name.starts_with("SortPreservingMergeExec[") || name.contains("[Merge ") {
            Self::PartitionMerge
        } else if !consumer.can_spill() {
            Self::Unspillable
        } else if name.contains("Aggregate") {
            Self::Aggregation
        } else {
            Self::OtherSpilling
        }
    }

    fn spills(self) -> bool {
        self != Self::Unspillable
    }
}

#[derive(Clone, Copy, Debug)]
struct Consumer {
    role: Role,
    /// In all of its reservations.
    bytes: usize,
}

#[derive(Debug)]
pub(super) struct QueryPool {
    own: Budget,
    shared: Arc<Budget>,
    consumers: Mutex<HashMap<usize, Consumer>>,
}

impl QueryPool {
    pub(super) fn new(shared: Arc<Budget>, bytes_max: usize) -> Self {
        Self { own: Budget::new(bytes_max), shared, consumers: Mutex::default() }
    }

    fn budgets(&self) -> [&Budget; 2] {
        [&self.own, &self.shared]
    }

    fn consumers(&self) -> MutexGuard<'_, HashMap<usize, Consumer>> {
        self.consumers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the bytes of a reservation's consumer, and returns whether it spills.
    fn count(&self, reservation: &MemoryReservation, change: impl Fn(usize) -> usize) -> bool {
        self.consumers().get_mut(&reservation.consumer().id()).is_some_and(|consumer| {
            consumer.bytes = change(consumer.bytes);
            consumer.role.spills()
        })
    }

    fn need(&self, reservation: &MemoryReservation, additional: usize) -> Need {
        let consumers = self.consumers();
        let Some(&Consumer { role, bytes }) = consumers.get(&reservation.consumer().id()) else {
            return Need::Unspillable;
        };
        let held = reservation.size();
        // An operator divides its memory among several reservations only once it has stopped reading input.
        let is_divided = bytes > held;
        let is_essential = match role {
            Role::Unspillable => return Need::Unspillable,
            Role::Sort => is_divided && additional <= CORRECTION_BYTES_MAX,
            Role::SortMerge { sort_id } => consumers.contains_key(&sort_id),
            Role::PartitionMerge => true,
            Role::Aggregation => is_divided,
            Role::OtherSpilling => false,
        };
        match is_essential || held == 0 {
            true => Need::Essential,
            false => Need::Optional { wanted_bytes: held.saturating_add(additional) },
        }
    }
}

fn exhausted(problem: &str, budget: &Budget, reservation: &MemoryReservation) -> DataFusionError {
    let (limit, operator) = (size_text(budget.bytes_max as u64), reservation.consumer().name());
    let problem = format!("{problem} ({limit}) for {operator}");
    DataFusionError::ResourcesExhausted(super::query::too_large(&problem).message)
}

impl MemoryPool for QueryPool {
    fn name(&self) -> &str {
        "query"
    }

    fn register(&self, consumer: &MemoryConsumer) {
        let role = Role::of(consumer);
        self.consumers().insert(consumer.id(), Consumer { role, bytes: 0 });
        if role.spills() {
            self.budgets().into_iter().for_each(Budget::add_spiller);
        }
    }

    fn unregister(&self, consumer: &MemoryConsumer) {
        let removed = self.consumers().remove(&consumer.id());
        if removed.is_some_and(|consumer| consumer.role.spills()) {
            self.budgets().into_iter().for_each(Budget::remove_spiller);
        }
    }

    fn grow(&self, reservation: &MemoryReservation, additional: usize) {
        let spills = self.count(reservation, |bytes| bytes + additional);
        self.budgets().into_iter().for_each(|budget| budget.take(spills, additional));
    }

    fn shrink(&self, reservation: &MemoryReservation, shrink: usize) {
        let spills = self.count(reservation, |bytes| bytes - shrink);
        self.budgets().into_iter().for_each(|budget| budget.release(spills, shrink));
    }

    fn try_grow(&self, reservation: &MemoryReservation, additional: usize) -> Result<()> {
        if additional == 0 {
            return Ok(());
        }
        let need = self.need(reservation, additional);
        if !self.own.try_take(need, additional) {
            let problem = "the query needs more memory than query.query_memory_bytes";
            return Err(exhausted(problem, &self.own, reservation));
        }
        if !self.shared.try_take(need, additional) {
            self.own.release(need != Need::Unspillable, additional);
            let problem = "the running queries need more memory than query.memory_bytes";
            return Err(exhausted(problem, &self.shared, reservation));
        }
        self.count(reservation, |bytes| bytes + additional);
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

    fn spilling(name: &str, pool: &Arc<dyn MemoryPool>) -> MemoryReservation {
        MemoryConsumer::new(name).with_can_spill(true).register(pool)
    }

    fn fill(reservation: &MemoryReservation) -> usize {
        (0..).take_while(|_| reservation.try_grow(1).is_ok()).count()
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
        let [large, small] = [(); 2].map(|()| spilling("ExternalSorter[0]", &pool));
        assert_eq!([fill(&large), fill(&small)], [33, 16]);
        MemoryConsumer::new("join").register(&pool).try_grow(67).unwrap();
    }

    #[test]
    fn a_merge_gets_what_it_needs_to_spill_but_only_its_share_to_read_the_files() {
        let pool = pool(&Arc::new(Budget::new(1000)));
        let sort = spilling("ExternalSorter[0]", &pool);
        let merge = MemoryConsumer::new("ExternalSorterMerge[0]").register(&pool);
        let join = MemoryConsumer::new("join").register(&pool);
        assert_eq!([fill(&join), fill(&merge)], [100, 100]);
        merge.free();
        drop(sort);
        assert_eq!(fill(&merge), 33);
    }

    #[test]
    fn an_aggregation_that_merges_its_files_has_room_for_its_groups() {
        let pool = pool(&Arc::new(Budget::new(1000)));
        let groups = spilling("FinalHashAggregateStream[0]", &pool);
        let files = groups.new_empty();
        assert_eq!([fill(&files), fill(&groups)], [33, 167]);
    }
}
