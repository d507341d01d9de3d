//! What is known of the reads of one table or folder. `plan` turns it into requests.
//! Accesses to a file wait until its footer is loaded, and then count towards its chunks and their columns.

mod plan;

use std::collections::BTreeMap;
use std::sync::Arc;

use nilas_base::{HashMap, Monotonic};
use nilas_cache::object::identity::Digest16;
use nilas_cache::port::scan::{Credit, Skipped};
use nilas_iceberg::footer::Footer;

use super::column::{Column, Position};
use super::file::{Access, File, FooterState};
use super::order::FileOrder;
use super::{Name, RETENTION};
pub(super) use plan::{Fetch, Load};

const FILES_MAX: usize = 1024;
/// A column or a file takes about as much memory as this many chunks.
const ENTRY_WEIGHT: usize = 12;

/// A footer that has been read.
pub(super) struct LoadedFooter {
    pub(super) version: Digest16,
    pub(super) footer: Footer,
    pub(super) cost_bytes: u64,
}

pub(super) struct Dataset {
    /// Keyed by a sequence number, in the order in which the files were last opened.
    files: BTreeMap<u64, File>,
    file_numbers: HashMap<Name, u64>,
    columns: Vec<Column>,
    /// Indexes of `columns`, by path.
    column_numbers: HashMap<Box<str>, usize>,
    pub(super) order: FileOrder,
    /// The last miss or prefetch. A warm dataset has no footers parsed.
    cold_at: Option<Monotonic>,
    /// Row groups in which a reader has had to wait since the last plan.
    waits: Vec<(Name, u32)>,
    credit: Arc<Credit>,
}

impl Dataset {
    pub(super) fn new(credit: Arc<Credit>) -> Dataset {
        Dataset {
            files: BTreeMap::new(),
            file_numbers: HashMap::default(),
            columns: Vec::new(),
            column_numbers: HashMap::default(),
            order: FileOrder::default(),
            cold_at: None,
            waits: Vec::new(),
            credit,
        }
    }

    /// Notes an access to a version of a file that has `length` bytes.
    pub(super) fn note(&mut self, name: &Name, version: Digest16, length: u64, access: Access) {
        if access.is_miss {
            self.credit.earn(access.range.len());
            self.cold_at = Some(access.at);
        }
        let number = self.find_or_add(name, access.at);
        let file = self.files.get_mut(&number).expect("the file was found or added");
        if file.version.is_some_and(|known| known != version) {
            *file = File::new(Arc::clone(name), access.at);
        }
        (file.version, file.used_at) = (Some(version), access.at);
        if file.footer_cost_bytes > 0 {
            self.credit.refund(std::mem::take(&mut file.footer_cost_bytes));
        }
        // A read to the end is for the footer, for the whole file, or by a reader that hangs up once it has enough.
        // None of them shows which columns are wanted.
        if access.range.end == length {
            let file = self.files.remove(&number).expect("the file was found or added");
            self.push(file);
        } else if file.footer == FooterState::Loaded {
            self.apply(number, access);
        } else {
            file.defer(access);
        }
    }

    fn apply(&mut self, number: u64, access: Access) {
        let Some(file) = self.files.get_mut(&number) else { return };
        let name = Arc::clone(&file.name);
        for index in file.overlapping(access.range) {
            let next_start = file.next_unread_start(&file.chunks[index], access.at);
            let chunk = &mut file.chunks[index];
            let column = &mut self.columns[chunk.column];
            let position = Position { name: Arc::clone(&name), range: chunk.range, at: access.at };
            chunk.forget_old_scan(access.at);
            let (was_read, was_read_cold) = (chunk.is_read(), chunk.is_read_cold());
            chunk.note(access);
            if access.is_miss {
                column.note_miss(&position, access.range);
            }
            if chunk.is_read() && !was_read {
                column.note_read(position.clone(), next_start);
            }
            if chunk.is_read_cold() && !was_read_cold {
                column.note_cold_read(position);
                self.waits.push((Arc::clone(&name), chunk.row_group));
                self.waits.dedup();
            }
        }
    }

    /// Records the result of [`Load::Footer`].
    pub(super) fn note_footer(&mut self, name: &Name, result: Result<LoadedFooter, Skipped>) {
        let Some(&number) = self.file_numbers.get(name) else { return };
        let file = self.files.get_mut(&number).expect("a number has its file");
        if file.footer != FooterState::Loading {
            return;
        }
        match result {
            Ok(loaded) if file.version.is_none_or(|version| version == loaded.version) => {
                let paths = loaded.footer.columns.iter().map(|column| column.path.clone());
                let numbers = paths.map(|path| {
                    let next = self.column_numbers.len();
                    *self.column_numbers.entry(path).or_insert(next)
                });
                file.set_chunks(&loaded.footer, &numbers.collect::<Vec<_>>());
                (file.version, file.footer_cost_bytes) = (Some(loaded.version), loaded.cost_bytes);
                self.columns.resize_with(self.column_numbers.len(), Column::default);
            }
            Err(Skipped::Declined) => {
                file.footer = FooterState::Missing;
                return;
            }
            Ok(_) | Err(_) => {}
        }
        file.footer = FooterState::Loaded;
        for access in std::mem::take(&mut file.pending) {
            self.apply(number, access);
        }
    }

    /// Records the cost of a fetch, which is zero if there was nothing to fetch.
    pub(super) fn note_fetch(&mut self, fetch: &Fetch, cost_bytes: u64, now: Monotonic) {
        let Some(number) = self.file_numbers.get(&fetch.name) else { return };
        let file = self.files.get_mut(number).expect("a number has its file");
        file.used_at = now;
        for index in file.overlapping(fetch.range) {
            let chunk = &mut file.chunks[index];
            match chunk.range.intersection(fetch.range).filter(|_| cost_bytes > 0) {
                Some(range) => {
                    let position = Position { name: Arc::clone(&fetch.name), range, at: now };
                    let share_bytes = cost_bytes * range.len() / fetch.range.len();
                    let column = &mut self.columns[chunk.column];
                    column.note_prefetch(position, share_bytes, fetch.is_for_cursor);
                    self.cold_at = Some(now);
                }
                None => chunk.mark_seen(now),
            }
        }
    }

    /// Refunds the prefetches that were used, once all accesses before `now` are noted. Returns whether there were any.
    pub(super) fn confirm(&mut self, now: Monotonic) -> bool {
        self.columns.iter_mut().fold(false, |any, column| column.confirm(now, &self.credit) | any)
    }

    pub(super) fn expire(&mut self, now: Monotonic) {
        self.files.retain(|_, file| now.since(file.used_at) <= RETENTION);
        self.file_numbers.retain(|_, number| self.files.contains_key(number));
        self.columns.iter_mut().for_each(|column| column.expire(now));
        self.order.expire(now);
    }

    pub(super) fn cold_at(&self) -> Option<Monotonic> {
        self.cold_at
    }

    /// The dataset's memory use, in units of one chunk.
    pub(super) fn weight(&self) -> usize {
        let chunks: usize = self.files.values().map(|file| file.chunks.len()).sum();
        chunks + ENTRY_WEIGHT * (self.files.len() + self.columns.len())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    pub(super) fn forget_oldest_file(&mut self) {
        if let Some((&number, file)) = self.files.iter().min_by_key(|(_, file)| file.used_at) {
            self.file_numbers.remove(&file.name);
            self.files.remove(&number);
        }
    }

    fn find(&self, name: &Name) -> Option<&File> {
        self.files.get(self.file_numbers.get(name)?)
    }

    fn find_or_add(&mut self, name: &Name, now: Monotonic) -> u64 {
        self.file_numbers.get(name).copied().unwrap_or_else(|| {
            if self.files.len() == FILES_MAX {
                self.forget_oldest_file();
            }
            self.push(File::new(Arc::clone(name), now))
        })
    }

    fn push(&mut self, file: File) -> u64 {
        let number = self.files.last_key_value().map_or(0, |(last, _)| last + 1);
        self.file_numbers.insert(Arc::clone(&file.name), number);
        self.files.insert(number, file);
        number
    }
}
