//! The history of open-ended responses, which predicts how much the next readers will consume. A reader that
//! disconnects returns on a new connection, so all shards share the history. Only responses that miss the cache use it,
//! and none takes a lock.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::object::identity::ObjectName;
use crate::telemetry::scan_feed::common_prefix;

/// Columns that are remembered. One that loses its slot to another is learnt again from its next reader.
const COLUMNS_MAX: usize = 4096;
/// A new node can start one download at full speed.
const ACCOUNT_BLOCKS_AT_START: u64 = 16;
const ACCOUNT_BLOCKS_MAX: u64 = 128;

pub(crate) struct ReaderHistory {
    /// The account that pays for initial read-ahead, in blocks. It earns what clients consume of cold responses, less
    /// what was fetched for them and not read. So initial read-ahead never wastes more than clients have consumed,
    /// apart from the opening balance.
    account_blocks: AtomicU64,
    /// Each has the upper half of a column's hash, and its [`Run`].
    runs: Box<[AtomicU64]>,
}

/// A column of a table or folder.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ColumnKey(u64);

/// How many adjacent chunks the readers that started at a column have taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) last: u16,
    pub(crate) longest: u16,
}

impl ColumnKey {
    pub(crate) fn new(file: &ObjectName, column_path: &str) -> ColumnKey {
        let bucket = xxh3_64(file.bucket.as_bytes());
        let table = xxh3_64_with_seed(common_prefix(&file.key).as_bytes(), bucket);
        ColumnKey(xxh3_64_with_seed(column_path.as_bytes(), table))
    }
}

impl Default for ReaderHistory {
    fn default() -> ReaderHistory {
        ReaderHistory {
            account_blocks: AtomicU64::new(ACCOUNT_BLOCKS_AT_START),
            runs: (0..COLUMNS_MAX).map(|_| AtomicU64::new(0)).collect(),
        }
    }
}

impl ReaderHistory {
    /// Takes up to `blocks` from the account, and returns how many it took.
    pub(crate) fn withdraw(&self, blocks: u64) -> u64 {
        self.account_blocks.update(Relaxed, Relaxed, |it| it.saturating_sub(blocks)).min(blocks)
    }

    /// Takes `blocks` from the account, unless that would leave less than `reserve`. Returns whether it did.
    pub(crate) fn pay(&self, blocks: u64, reserve: u64) -> bool {
        let rest = |balance: u64| balance.checked_sub(blocks).filter(|rest| *rest >= reserve);
        self.account_blocks.fetch_update(Relaxed, Relaxed, rest).is_ok()
    }

    pub(crate) fn deposit(&self, blocks: u64) {
        self.account_blocks.update(Relaxed, Relaxed, |it| (it + blocks).min(ACCOUNT_BLOCKS_MAX));
    }

    pub(crate) fn run(&self, column: ColumnKey) -> Option<Run> {
        let slot = self.slot(column).load(Relaxed);
        let run = Run { last: slot as u16, longest: (slot >> 16) as u16 };
        (slot >> 32 == column.0 >> 32 && run.last > 0).then_some(run)
    }

    /// If two readers finish at the same time, one update may be lost.
    pub(crate) fn note_run(&self, column: ColumnKey, chunks: u16) {
        let longest = self.run(column).map_or(chunks, |run| run.longest.max(chunks));
        let slot = column.0 >> 32 << 32 | u64::from(longest) << 16 | u64::from(chunks);
        self.slot(column).store(slot, Relaxed);
    }

    fn slot(&self, column: ColumnKey) -> &AtomicU64 {
        &self.runs[column.0 as usize % COLUMNS_MAX]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::object::identity::NameRef;

    fn column(key: &str, path: &str) -> ColumnKey {
        ColumnKey::new(&NameRef { bucket: "lake", key }.to_name(), path)
    }

    #[test]
    fn a_run_holds_for_its_column_in_all_files_of_a_table() {
        let history = ReaderHistory::default();
        history.note_run(column("orders/data/day=1/a.parquet", "price"), 3);
        history.note_run(column("orders/data/day=1/b.parquet", "price"), 2);
        let run = |key, path| history.run(column(key, path));
        assert_eq!(run("orders/data/day=2/c.parquet", "price"), Some(Run { last: 2, longest: 3 }));
        assert_eq!(run("orders/data/day=2/c.parquet", "count"), None);
        assert_eq!(run("clicks/data/day=2/c.parquet", "price"), None);
    }

    #[test]
    fn the_account_gives_only_what_it_has() {
        let history = ReaderHistory::default();
        assert_eq!([10, 10, 10].map(|blocks| history.withdraw(blocks)), [10, 6, 0]);
        history.deposit(5);
        assert_eq!(
            [(6, 0), (2, 4), (2, 3)].map(|it| history.pay(it.0, it.1)),
            [false, false, true]
        );
        history.deposit(1000);
        assert_eq!(history.withdraw(1000), ACCOUNT_BLOCKS_MAX);
    }
}
