//! Tests a dataset's prefetch plans against a model of the cache, in which a prefetch completes
//! immediately. The tests count the reads that wait for the origin and the chunks that go unread.

use std::time::Duration;

use nilas_base::{ByteRange, HashSet, MIB, Monotonic};
use nilas_cache::object::identity::NameRef;
use nilas_cache::port::scan::{Credit, Skipped};
use nilas_iceberg::footer::{Column, Footer, Part, Span};
use proptest::prelude::*;

use super::dataset::{Dataset, Load, LoadedFooter};
use super::file::Access;
use super::order::{Listed, folder_of};
use super::*;

const FILES: u64 = 8;
const ROW_GROUPS: u64 = 5;
const COLUMNS: u64 = 6;
const PAGES: u64 = 4;
/// Chunks of such pages are too large to be guessed.
const LARGE: u64 = MIB;
const SMALL: u64 = 64 << 10;

struct Model {
    dataset: Dataset,
    credit: Arc<Credit>,
    page_bytes: u64,
    can_list: bool,
    files: u64,
    /// The files in each large partition.
    partition_files: u64,
    row_groups: u64,
    /// By how much requests exceed their chunks, as a peer's do.
    margin_bytes: u64,
    now: Monotonic,
    /// Pages, by file and offset.
    cached: HashSet<(Name, u64)>,
    read: HashSet<(Name, u64)>,
}

fn name(file: u64) -> Name {
    NameRef { bucket: "lake", key: &format!("t/{file:04}.parquet") }.to_name()
}

impl Model {
    fn new(page_bytes: u64) -> Model {
        let credit = Arc::new(Credit::new(u64::MAX));
        let dataset = Dataset::new(Arc::clone(&credit));
        let (cached, read) = (HashSet::default(), HashSet::default());
        Model {
            dataset,
            credit,
            page_bytes,
            can_list: true,
            files: FILES,
            partition_files: u64::MAX,
            row_groups: ROW_GROUPS,
            margin_bytes: 0,
            now: Monotonic(0),
            cached,
            read,
        }
    }

    /// Creates a model with full credit, so that only the windows limit it.
    fn with_credit(page_bytes: u64) -> Model {
        let model = Model::new(page_bytes);
        model.credit.earn(1 << 40);
        model
    }

    fn range(&self, row_group: u64, column: u64, pages: u64) -> ByteRange {
        let start = (row_group * COLUMNS + column) * PAGES * self.page_bytes;
        ByteRange::new(start, start + pages * self.page_bytes)
    }

    fn pages(&self, name: &Name, range: ByteRange) -> Vec<(Name, u64)> {
        let offsets = (range.start..range.end).step_by(self.page_bytes as usize);
        offsets.map(|offset| (Arc::clone(name), offset)).collect()
    }

    fn footer(&self) -> LoadedFooter {
        let columns = (0..COLUMNS).map(|it| Column { field_id: None, path: it.to_string().into() });
        let spans = (0..self.row_groups * COLUMNS).map(|chunk| Span {
            row_group: (chunk / COLUMNS) as u32,
            column: (chunk % COLUMNS) as u32,
            part: Part::Data,
            range: self.range(0, chunk, PAGES),
        });
        let (columns, spans) = (columns.collect(), spans.collect());
        let footer = Footer { rows: 0, row_groups: Vec::new(), columns, spans, start: 0 };
        LoadedFooter { version: [0; 16], footer, cost_bytes: 0 }
    }

    fn note(&mut self, name: &Name, range: ByteRange, is_miss: bool) {
        let access = Access { range, is_miss, margin_bytes: self.margin_bytes, at: self.now };
        self.dataset.note(name, [0; 16], u64::MAX, access);
    }

    fn open(&mut self, file: u64) {
        self.note(&name(file), ByteRange::new(u64::MAX - 8, u64::MAX), false);
        self.settle();
    }

    /// Reads the first pages of a chunk. Row groups are numbered across files. Returns whether the reader waited.
    fn read(&mut self, row_group: u64, column: u64, pages: u64) -> bool {
        let has_waited = self.request(row_group, column, pages);
        self.settle();
        has_waited
    }

    /// Like `read`, but the follower has no time to react.
    fn request(&mut self, row_group: u64, column: u64, pages: u64) -> bool {
        let name = name(row_group / self.row_groups);
        let range = self.range(row_group % self.row_groups, column, pages);
        let margin = self.margin_bytes / 2;
        self.note(
            &name,
            ByteRange::new(range.start.saturating_sub(margin), range.end + margin),
            false,
        );
        let mut has_waited = false;
        for page in self.pages(&name, range) {
            if self.cached.insert(page.clone()) {
                self.note(&name, ByteRange::new(page.1, page.1 + self.page_bytes), true);
                has_waited = true;
            }
            self.read.insert(page);
        }
        has_waited
    }

    /// Returns the number of waits.
    fn scan(&mut self, row_groups: impl Iterator<Item = u64>, columns: &[u64]) -> usize {
        let chunks = row_groups.flat_map(|group| columns.iter().map(move |it| (group, *it)));
        chunks.filter(|&(group, column)| self.read(group, column, PAGES)).count()
    }

    fn settle(&mut self) {
        self.now = self.now.after(Duration::from_millis(50));
        self.dataset.confirm(self.now);
        self.dataset.expire(self.now);
        let mut needs_plan = true;
        while needs_plan {
            let (fetches, loads) = self.dataset.plan(self.now, 8);
            needs_plan = !loads.is_empty();
            for fetch in fetches {
                let mut pages = self.pages(&fetch.name, fetch.range);
                pages.retain(|page| !self.cached.contains(page));
                let cost_bytes = pages.len() as u64 * self.page_bytes;
                if self.credit.spend(cost_bytes) {
                    self.cached.extend(pages);
                    self.dataset.note_fetch(&fetch, cost_bytes, self.now);
                    needs_plan |= cost_bytes == 0;
                }
            }
            for load in loads {
                match load {
                    Load::Footer(name) => self.dataset.note_footer(&name, Ok(self.footer())),
                    Load::FilesAfter(last) => {
                        let listed = (0..self.files).map(|file| Listed {
                            name: name(file),
                            follows_large_partition: file % self.partition_files == 0,
                        });
                        let next = listed.filter(|it| it.name.key > last.key).collect();
                        let next = if self.can_list { Ok(next) } else { Err(Skipped::Failed) };
                        self.dataset.order.extend(last, next, self.now);
                    }
                }
            }
        }
    }

    fn unread_chunks(&self) -> u64 {
        (self.cached.len() - self.read.len()) as u64 / PAGES
    }
}

#[test]
fn a_scan_waits_only_for_its_first_row_groups() {
    let mut model = Model::new(LARGE);
    assert!(model.scan(0..5, &[1, 4]) < 10);
    assert_eq!(model.scan(5..FILES * ROW_GROUPS, &[1, 4]), 0);
    assert_eq!(model.scan(0..FILES * ROW_GROUPS, &[2]), 2, "the first scan has earned credit");
    assert_eq!(model.unread_chunks(), 0);
}

#[test]
fn concurrent_readers_find_most_chunks_prefetched() {
    // A file for each reader; splits of one file; many short files; files of one row group; very many readers.
    for (readers, files, row_groups, split) in
        [(32, 32, 24, 24), (32, 1, 768, 24), (32, 192, 4, 4), (32, 768, 1, 1), (300, 300, 16, 16)]
    {
        let mut model = Model { files, row_groups, ..Model::new(SMALL) };
        let (chunks, mut waits) = (files * row_groups, 0);
        for step in 0..chunks / readers {
            for reader in 0..readers {
                let task = step / split * readers + reader * 7 % readers;
                waits += u64::from(model.request(task * split + step % split, 1, PAGES));
            }
            // The second time, the used prefetches of files whose footers were missing are refunded.
            model.settle();
            model.settle();
        }
        assert!(10 * waits <= 3 * chunks, "{waits} of {chunks} in {files} files");
        assert!(10 * model.unread_chunks() <= chunks, "in {files} files");
    }
}

#[test]
fn the_margin_of_a_peers_request_does_not_hide_the_next_chunk() {
    let waits = [0, SMALL].map(|margin_bytes| {
        Model { margin_bytes, ..Model::new(LARGE) }.scan(0..FILES * ROW_GROUPS, &[0, COLUMNS - 1])
    });
    assert_eq!(waits[0], waits[1]);
}

#[test]
fn prefetch_stops_when_row_groups_are_pruned() {
    let mut model = Model::with_credit(LARGE);
    model.scan((0..FILES * ROW_GROUPS).step_by(4), &[1]);
    assert_eq!(model.unread_chunks(), 2);
}

#[test]
fn only_a_long_scan_is_followed_beyond_a_large_partition() {
    let mut model = Model { files: 80, partition_files: 2, ..Model::with_credit(LARGE) };
    let mut scan = |partitions: std::ops::Range<u64>| {
        let groups = partitions.start * 2 * ROW_GROUPS..partitions.end * 2 * ROW_GROUPS;
        (model.scan(groups, &[1]), model.unread_chunks())
    };
    assert_eq!(scan(0..1), (2, 0));
    assert_eq!(scan(1..4), (3, 0), "one wait in each partition");
    scan(4..20);
    assert_eq!(scan(20..40), (0, 0));
}

#[test]
fn the_windows_of_a_wide_scan_take_at_most_an_eighth_of_the_memory() {
    let credit = Arc::new(Credit::new(8 * 10 * PAGES * LARGE));
    let dataset = Dataset::new(Arc::clone(&credit));
    let mut model = Model { credit, dataset, ..Model::new(LARGE) };
    model.scan(0..20, &[0, 1, 2, 3, 4, 5]);
    assert_eq!(model.scan(20..30, &[0, 1, 2, 3, 4, 5]), 0);
    assert!((1..=10).contains(&model.unread_chunks()), "{}", model.unread_chunks());
}

#[test]
fn a_prefetch_that_is_evicted_before_its_read_is_not_refunded() {
    let mut model = Model::new(LARGE);
    for row_group in 0..FILES * ROW_GROUPS {
        model.cached.clear();
        model.read(row_group, 1, PAGES);
    }
    assert_eq!(model.credit.refunded_bytes(), 0);
    assert!((1..=model.read.len() as u64 * LARGE / 4).contains(&model.credit.spent_bytes()));
}

#[test]
fn footers_and_dictionaries_start_no_prefetch() {
    let mut model = Model::with_credit(SMALL);
    for row_group in 0..FILES * ROW_GROUPS {
        model.open(row_group / ROW_GROUPS);
        model.read(row_group, 1, PAGES - 1);
    }
    assert_eq!(model.credit.spent_bytes(), 0);
}

#[test]
fn a_filter_column_does_not_pull_in_the_columns_of_one_match() {
    let mut model = Model::with_credit(LARGE);
    model.scan(0..1, &[0, 3, 5]);
    assert_eq!(model.scan(1..FILES * ROW_GROUPS, &[0]), 1);
    assert_eq!(model.unread_chunks(), 0);
}

#[test]
fn files_whose_footers_were_read_come_before_listed_ones() {
    let mut model = Model::with_credit(LARGE);
    let files = [3, 0, 7];
    files.into_iter().for_each(|file| model.open(file));
    let row_groups = files.into_iter().flat_map(|it| it * ROW_GROUPS..(it + 1) * ROW_GROUPS);
    assert_eq!(model.scan(row_groups, &[1]), 2);
    assert_eq!(model.unread_chunks(), 0);
}

#[test]
fn without_a_listing_the_previous_scan_gives_the_order() {
    let mut model = Model { can_list: false, ..Model::with_credit(LARGE) };
    let waits = [1, 3].map(|column| {
        [5, 2, 6].map(|file| {
            model.open(file);
            model.scan(file * ROW_GROUPS..(file + 1) * ROW_GROUPS, &[column])
        })
    });
    assert_eq!(waits, [[2, 0, 0], [2, 0, 0]]);
}

#[test]
fn small_chunks_beside_a_miss_are_guessed_until_one_goes_unread() {
    let mut model = Model::with_credit(SMALL);
    assert_eq!(model.scan(0..1, &[3, 0, 5]), 1);
    model.scan((4..FILES * ROW_GROUPS).step_by(4), &[3, 0, 5]);
    let is_guessed =
        |(_, offset): &&(Name, u64)| [1, 2, 4].contains(&(offset / SMALL / PAGES % COLUMNS));
    assert_eq!(model.cached.iter().filter(is_guessed).count() as u64, 3 * PAGES);
    assert!(model.unread_chunks() <= 3 * COLUMNS, "{}", model.unread_chunks());
}

#[test]
fn a_warm_scan_starts_no_prefetch() {
    let mut model = Model::with_credit(SMALL);
    model.scan(0..4, &[1]);
    let spent_bytes = model.credit.spent_bytes();
    for pause in [1, 20, 100] {
        model.now = model.now.after(Duration::from_secs(pause));
        assert_eq!(model.scan(0..4, &[1]), 0);
        assert_eq!(model.credit.spent_bytes(), spent_bytes);
    }
}

#[test]
fn partition_folders_belong_to_one_dataset() {
    for (key, folder) in [
        ("a.parquet", ""),
        ("day=1/a.parquet", ""),
        ("env=é/t/day=1/hour=2/a=b.parquet", "env=é/t/"),
        ("t//a.parquet", "t//"),
    ] {
        assert_eq!(folder_of(key), folder);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn unread_bytes_never_exceed_a_quarter_of_the_read_ones(
        page_bytes in prop_oneof![Just(SMALL), Just(LARGE)],
        runs in prop::collection::vec(
            (0..FILES * ROW_GROUPS, 1..8_usize, 1..4_usize, 0..COLUMNS, 1..3 * PAGES, 0..5_u32),
            1..24,
        ),
    ) {
        let mut model = Model::new(page_bytes);
        for (first, count, step, column, pages, pause) in runs {
            model.now = model.now.after(Duration::from_secs(3_u64.pow(pause)));
            for row_group in (first..FILES * ROW_GROUPS).step_by(step).take(count) {
                model.read(row_group, column, pages.min(PAGES));
                prop_assert!(4 * model.cached.len() <= 5 * model.read.len());
            }
        }
    }
}
