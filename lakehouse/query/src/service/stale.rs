//! Reads that find a file missing. Another process may have expired the snapshot that the table cache still holds,
//! and deleted its files. The cached tables are then dropped, and a read that has returned nothing yet starts again.

use std::sync::PoisonError;

use futures::future::BoxFuture;

use super::Query;
use crate::error::{QueryError, Result};
use crate::lakehouse::{is_missing_file, is_stale_read};

/// Maintenance can expire the next snapshot too. A file that is missing after that is damage.
const RETRIES_MAX: usize = 2;

impl Query {
    /// [`Query::run`] for a read, which is repeated on the current tables if one of its files is gone or overwritten.
    pub(crate) async fn read<'a, T>(
        &self,
        attempt: &(dyn Fn() -> BoxFuture<'a, Result<T>> + Sync),
    ) -> Result<T> {
        for _ in 0..RETRIES_MAX {
            match self.run(attempt()).await {
                Err(error) if is_stale_read(&error) => {}
                outcome => return outcome,
            }
        }
        self.run(attempt()).await
    }

    /// Makes every caller's next load of this query's tables go to the catalog, if `error` shows them to be stale.
    pub(super) fn forget_stale_tables(&self, error: &QueryError) {
        if is_missing_file(error) {
            for name in self.tables.lock().unwrap_or_else(PoisonError::into_inner).iter() {
                self.service.lakehouse.invalidate(name);
            }
        }
    }
}
