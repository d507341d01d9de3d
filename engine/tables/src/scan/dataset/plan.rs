//! Chooses what to request next for a dataset: the chunks ahead of each cursor and in each column's window, guesses
//! beside a miss, and the footers and lists of files that are needed to find them.

use std::sync::Arc;

use nilas_base::{ByteRange, HashMap, MIB, Monotonic};

use super::Dataset;
use crate::scan::column::{Column, Wanted};
use crate::scan::file::{Chunk, File, FooterState};
use crate::scan::order::Next;
use crate::scan::{Name, SCAN_PAUSE_MAX};

/// How many files, and how many chunks in each, are searched for chunks that are not cached.
const LOOK_AHEAD_MAX: usize = 32;
/// The longest fetch. For the rest of a larger chunk, the client's own request reads ahead in time.
const FETCH_BYTES_MAX: u64 = 8 * MIB;
/// A chunk up to this size takes no longer to transfer than a round trip.
const GUESSED_CHUNK_BYTES_MAX: u64 = 3 * MIB;
/// Credit that guesses leave to the windows, which need some to get started.
const RESERVE_BYTES: u64 = 2 * MIB;
/// Guesses for one row group.
const GUESSED_CHUNKS_MAX: usize = 16;

/// Adjacent chunks to fetch.
#[derive(Debug)]
pub(in crate::scan) struct Fetch {
    pub(in crate::scan) name: Name,
    pub(in crate::scan) range: ByteRange,
    /// How many prefetched chunks its reader needs before it. Scarce credit goes to the lowest.
    pub(in crate::scan) depth: usize,
    /// Its place among the fetches that one plan has for a window or cursor. Neighbours of one rank are joined.
    rank: usize,
    pub(super) is_for_cursor: bool,
}

/// A footer or file list that planning needs.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::scan) enum Load {
    Footer(Name),
    FilesAfter(Name),
}

#[derive(Default)]
struct Plan {
    fetches: Vec<Fetch>,
    loads: Vec<Load>,
}

/// The files that a scan is expected to read, starting with its current one.
struct Route<'a> {
    files: Vec<(&'a Name, Option<&'a File>)>,
    /// The file whose successors must be loaded.
    unlisted: Option<&'a Name>,
}

impl Dataset {
    /// The fetches to start, the most urgent first, and up to `loads_max` loads, whose results must be reported.
    pub(in crate::scan) fn plan(
        &mut self,
        now: Monotonic,
        loads_max: usize,
    ) -> (Vec<Fetch>, Vec<Load>) {
        let mut plan = Plan::default();
        if let Some(cold_at) = self.cold_at.filter(|at| now.since(*at) <= SCAN_PAUSE_MAX) {
            let is_recent = |file: &&File| {
                file.pending.back().is_some_and(|it| cold_at.since(it.at) <= SCAN_PAUSE_MAX)
            };
            let read = self.files.values().rev().filter(is_recent);
            plan.loads.extend(read.map(|file| Load::Footer(Arc::clone(&file.name))));
        }
        self.advance_cursors(now, &mut plan);
        self.fill_windows(now, &mut plan);
        let planned = plan.fetches.len();
        for (name, row_group) in std::mem::take(&mut self.waits) {
            // A second guess waits until the first has proved right.
            if plan.fetches.len() == planned {
                self.guess(&name, row_group, now, &mut plan);
            }
        }
        let fetches = self.within_memory(merged(plan.fetches));
        let loads = plan.loads.into_iter().filter(|load| self.begin(load, now)).take(loads_max);
        (fetches, loads.collect())
    }

    /// Drops the last fetches if the windows together are too large for the node's memory. A scan's end wastes them all.
    fn within_memory(&self, mut fetches: Vec<Fetch>) -> Vec<Fetch> {
        if !fetches.is_empty() {
            let mut unread_bytes: u64 = self.columns.iter().map(Column::unread_bytes).sum();
            fetches.retain(|fetch| {
                unread_bytes += fetch.range.len();
                unread_bytes <= self.credit.unread_bytes_max()
            });
        }
        fetches
    }

    fn advance_cursors(&mut self, now: Monotonic, plan: &mut Plan) {
        for number in 0..self.columns.len() {
            let readers = self.columns[number].cursors.readers(now);
            if readers == 1 {
                continue;
            }
            for index in 0..self.columns[number].cursors.all.len() {
                let column = &self.columns[number];
                let cursor = &column.cursors.all[index];
                if !cursor.needs_plan || !cursor.is_scanning(now) {
                    continue;
                }
                let (name, range) = (&cursor.position.name, cursor.position.range);
                let Some(file) = self.find(name) else { continue };
                let planned = plan.fetches.len();
                let chunks = file.column_from(number, range.end);
                for (depth, chunk) in chunks.take(column.cursor_depth(range, readers)).enumerate() {
                    if self.may_lack(name, chunk, now) {
                        let fetch = Fetch::of(name, chunk, depth);
                        plan.fetches.push(Fetch { is_for_cursor: true, ..fetch });
                    }
                }
                // The fetches may be declined, so the next plan checks again.
                self.columns[number].cursors.all[index].needs_plan = plan.fetches.len() > planned;
            }
        }
    }

    fn fill_windows(&self, now: Monotonic, plan: &mut Plan) {
        let mut routes: HashMap<(Name, usize, bool), Route<'_>> = HashMap::default();
        for (number, column) in self.columns.iter().enumerate() {
            let Some(Wanted { after, count, unread }) = column.wanted(now) else { continue };
            let (readers, window) = (column.cursors.readers(now), count + unread);
            // The route has to lead past the files that the other readers have taken.
            let files_max = (readers + 2 * window - 1).next_multiple_of(LOOK_AHEAD_MAX);
            let route = routes
                .entry((after.name, files_max, column.is_long_scan()))
                .or_insert_with_key(|(name, _, is_long)| self.route(name, files_max, *is_long));
            // With several readers, the cursors have the current files, and are more urgent.
            let (skipped, chunks_max, mut offset) = match readers {
                1 => (0, LOOK_AHEAD_MAX, after.range.end),
                _ => (1, window.div_ceil(readers), 0),
            };
            let mut rank = 0;
            for &(name, file) in route.files.iter().skip(skipped) {
                match file.filter(|file| file.footer == FooterState::Loaded) {
                    Some(file) => {
                        let chunks = file.column_from(number, offset).take(chunks_max);
                        let missing = chunks.filter(|chunk| self.may_lack(name, chunk, now));
                        for chunk in missing.take(count - rank) {
                            let depth = skipped + unread + rank;
                            plan.fetches.push(Fetch { depth, ..Fetch::of(name, chunk, rank) });
                            rank += 1;
                        }
                    }
                    None => {
                        plan.loads.push(Load::Footer(Arc::clone(name)));
                        rank += 1;
                    }
                }
                offset = 0;
                if rank == count {
                    break;
                }
            }
            if let Some(name) = route.unlisted.filter(|_| rank < count) {
                plan.loads.push(Load::FilesAfter(Arc::clone(name)));
            }
        }
    }

    /// Files that were opened after this one come first: many engines read footers ahead, and only of files that they
    /// have not pruned. Then come those that are listed after it, or without a list, those of the previous scan.
    /// Only a long scan is expected to go on after a large partition.
    fn route(&self, from: &Name, files_max: usize, is_long_scan: bool) -> Route<'_> {
        let mut route = Route { files: Vec::new(), unlisted: None };
        let Some((mut name, &first)) = self.file_numbers.get_key_value(from) else { return route };
        let mut last = first;
        for (&number, file) in self.files.range(first..).take(files_max) {
            route.files.push((&file.name, Some(file)));
            last = number;
        }
        for _ in 0..files_max {
            match self.order.after(name) {
                Next::File(next) if next.follows_large_partition && !is_long_scan => {}
                Next::File(next) => {
                    name = &next.name;
                    let number = self.file_numbers.get(name);
                    if number.is_none_or(|it| !(first..=last).contains(it)) {
                        route.files.push((name, number.map(|it| &self.files[it])));
                    }
                    continue;
                }
                Next::End => {}
                Next::Unknown => route.unlisted = Some(name),
                Next::Unavailable => {
                    let earlier = self.files.range(..first).take(files_max);
                    route.files.extend(earlier.map(|(_, it)| (&it.name, Some(it))));
                }
            }
            break;
        }
        route
    }

    /// The first row group of a scan cannot be predicted, and an engine may wait for its columns one after another.
    /// So its smallest other chunks are fetched too, with half of the credit that the windows leave.
    fn guess(&self, name: &Name, row_group: u32, now: Monotonic, plan: &mut Plan) {
        let Some(file) = self.find(name) else { return };
        let is_candidate = |chunk: &&Chunk| {
            chunk.row_group == row_group
                && chunk.range.len() <= GUESSED_CHUNK_BYTES_MAX
                && self.columns[chunk.column].allows_guess()
                && self.may_lack(name, chunk, now)
        };
        let mut chunks: Vec<&Chunk> = file.chunks.iter().filter(is_candidate).collect();
        chunks.sort_by_key(|chunk| chunk.range.len());
        let planned_bytes: u64 = plan.fetches.iter().map(|fetch| fetch.range.len()).sum();
        let mut spare_bytes =
            self.credit.balance_bytes().saturating_sub(planned_bytes + RESERVE_BYTES) / 2;
        for chunk in chunks.into_iter().take(GUESSED_CHUNKS_MAX) {
            let Some(rest_bytes) = spare_bytes.checked_sub(chunk.range.len()) else { return };
            spare_bytes = rest_bytes;
            plan.fetches.push(Fetch::of(name, chunk, usize::MAX));
        }
    }

    fn may_lack(&self, name: &Name, chunk: &Chunk, now: Monotonic) -> bool {
        !chunk.is_seen(now) && !self.columns[chunk.column].is_prefetched(name, chunk.range)
    }

    /// Marks a load as started; returns false if it is not needed.
    fn begin(&mut self, load: &Load, now: Monotonic) -> bool {
        match load {
            Load::FilesAfter(_) => !std::mem::replace(&mut self.order.is_loading, true),
            Load::Footer(name) => {
                let number = self.find_or_add(name, now);
                let file = self.files.get_mut(&number).expect("the file was found or added");
                let is_missing = file.footer == FooterState::Missing;
                if is_missing {
                    file.footer = FooterState::Loading;
                }
                is_missing
            }
        }
    }
}

impl Fetch {
    fn of(name: &Name, chunk: &Chunk, rank: usize) -> Fetch {
        let end = chunk.range.end.min(chunk.range.start + FETCH_BYTES_MAX);
        let range = ByteRange::new(chunk.range.start, end);
        Fetch { name: Arc::clone(name), range, depth: rank, rank, is_for_cursor: false }
    }
}

/// Drops duplicates, joins neighbours into one request, and sorts by depth.
fn merged(mut fetches: Vec<Fetch>) -> Vec<Fetch> {
    fetches.sort_by(|a, b| {
        (&a.name.key, a.range.start, a.rank).cmp(&(&b.name.key, b.range.start, b.rank))
    });
    fetches.dedup_by(|next, fetch| {
        if next.name != fetch.name {
            return false;
        }
        if next.range.start == fetch.range.end
            && (next.rank, next.is_for_cursor) == (fetch.rank, fetch.is_for_cursor)
            && next.range.end - fetch.range.start <= FETCH_BYTES_MAX
        {
            fetch.range.end = next.range.end;
            fetch.depth = fetch.depth.min(next.depth);
        }
        fetch.range.contains(next.range)
    });
    fetches.sort_by_key(|fetch| fetch.depth);
    fetches
}
