//! The order of one process's commits to a table.
//! Tables share a fixed number of locks, so that a name takes no memory.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use nilas_iceberg::catalog::TableName;
use tokio::sync::{Mutex, MutexGuard};

const LOCKS: usize = 1024;

/// Lets this process's commits to one table take turns instead of overtaking each other. It only saves work.
pub(crate) struct TableLocks(Vec<Mutex<()>>);

impl Default for TableLocks {
    fn default() -> Self {
        Self((0..LOCKS).map(|_| Mutex::new(())).collect())
    }
}

impl TableLocks {
    /// All callers lock in the same order.
    pub(crate) async fn lock(&self, names: &BTreeSet<&TableName>) -> Vec<MutexGuard<'_, ()>> {
        let mut indexes = BTreeSet::new();
        for name in names {
            let mut hasher = DefaultHasher::new();
            name.hash(&mut hasher);
            indexes.insert(hasher.finish() as usize % LOCKS);
        }
        let mut guards = Vec::new();
        for index in indexes {
            guards.push(self.0[index].lock().await);
        }
        guards
    }
}
