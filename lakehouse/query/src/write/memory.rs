//! Charges the memory of a write to its query's pool.

use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};

use crate::error::{ErrorKind, Result};
use crate::service::Query;

/// The share of a query's memory by which an [`Allowance`] may exceed the pool.
const OVERDRAFT_DIVISOR: usize = 16;

/// What a write needs for each column, however few its rows: schemas in four forms, and its part of the footer.
/// A file of 12,000 columns took 146 to 163 MiB.
const COLUMN_BYTES: usize = 12 << 10;

/// Fails if the query's memory is too small to write so many primitive columns.
pub(crate) fn check_width(query: &Query, columns: usize) -> Result<()> {
    let needed_bytes = columns.saturating_mul(COLUMN_BYTES);
    if needed_bytes <= query_bytes_max(query) {
        return Ok(());
    }
    Err(ErrorKind::LimitExceeded.error(format!(
        "writing {columns} columns takes about {} MiB, which is more than the query may use; raise \
         query.query_memory_bytes, or write fewer columns",
        needed_bytes.div_ceil(1 << 20)
    )))
}

/// An empty reservation.
pub(crate) fn reservation(query: &Query, purpose: &str) -> MemoryReservation {
    MemoryConsumer::new(purpose).register(&query.pool)
}

/// The most memory that the query can get.
pub(crate) fn query_bytes_max(query: &Query) -> usize {
    let config = &query.service.config;
    config.query_memory_bytes.min(config.memory_bytes) as usize
}

/// Memory for state that cannot spill.
///
/// A sort takes all that the pool has and spills only when it is refused more. A full pool
/// is therefore exceeded by a little, which makes the sort spill, before the statement fails.
pub(crate) struct Allowance {
    reservation: MemoryReservation,
    overdraft_bytes: usize,
    overdraft_bytes_max: usize,
}

impl Allowance {
    /// Starts empty. Errors name `purpose`.
    pub(crate) fn new(query: &Query, purpose: &str) -> Self {
        let overdraft_bytes_max = query_bytes_max(query) / OVERDRAFT_DIVISOR;
        Self { reservation: reservation(query, purpose), overdraft_bytes: 0, overdraft_bytes_max }
    }

    /// Charges `bytes` more, until the allowance is dropped.
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<()> {
        match self.reservation.try_grow(bytes) {
            Ok(()) => self.overdraft_bytes = self.overdraft_bytes.saturating_sub(bytes),
            Err(error) if self.overdraft_bytes + bytes > self.overdraft_bytes_max => {
                return Err(error.into());
            }
            Err(_) => {
                self.reservation.grow(bytes);
                self.overdraft_bytes += bytes;
            }
        }
        Ok(())
    }
}
