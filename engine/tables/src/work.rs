//! Executes a warming job. It reads several files concurrently: first each file's footer, then its
//! selected ranges in parallel pieces. At the end it checks that they are still resident. Dropping
//! the future stops further requests. `jobs` selects the files and records the progress.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nilas_base::{ByteRange, HashSet, doubled};
use nilas_cache::call::PINNED_USES;
use nilas_cache::settings::DATA_SECTOR_BYTES;
use nilas_iceberg::fault::Fault;
use nilas_iceberg::footer::{Footer, NameMapping, WINDOW_BYTES, guess_bytes};
use nilas_iceberg::heat::{DELETES, Demand};
use nilas_iceberg::manifest::{Content, File};
use tokio::task::JoinSet;

use super::faults::JobFault;
use super::footers::{Footers, Keep, ParquetFile};
use super::plan;
use super::read::ended_in;
use super::reader::ReadTrouble;

/// Files that a job reads at once, unless the reader runs more requests than that.
const FILES_BEGUN_MIN: usize = 16;
/// Pieces of one file that are read at once: as many as the reader runs, within these bounds.
const PIECES_BEGUN_MIN: usize = 8;
const PIECES_BEGUN_MAX: usize = 32;
/// Bounds on the use count that the cache gives fetched data once a client has read it. The minimum is more than a scan
/// or an upload leaves, and the maximum is the most that a frequency sketch can count.
const USES_MIN: u8 = 2;
const USES_MAX: u8 = 15;
/// The retries of a prefetch after a transient failure, and the first wait, which then doubles. Only prefetches retry,
/// because no operator would start them again.
const RETRIES_MAX: u32 = 6;
const RETRY_WAIT: Duration = Duration::from_secs(1);

/// Which parts of a file to read.
pub(super) enum Want {
    /// The columns with these field IDs, or the whole file if the set is empty.
    Columns(Arc<HashSet<i32>>),
    /// The parts that clients have read at least this many times over.
    Hot(Arc<Demand>, f64),
}

pub(super) struct WorkFile {
    file: ParquetFile,
    has_columns: bool,
    is_data: bool,
    want: Want,
}

impl WorkFile {
    pub(super) fn new(file: &File<'_>, names: Option<Arc<NameMapping>>, want: Want) -> WorkFile {
        let (has_columns, is_data) = (plan::has_columns(file), file.content == Content::Data);
        let file = ParquetFile { location: file.path.to_string().into(), bytes: file.size, names };
        WorkFile { file, has_columns, is_data, want }
    }

    pub(super) fn location(&self) -> &str {
        &self.file.location
    }

    fn needs_footer(&self) -> bool {
        self.has_columns && matches!(&self.want, Want::Columns(ids) if !ids.is_empty())
    }

    /// Whether reading this file shows if an earlier fault persists.
    pub(super) fn repeats(&self, fault: &JobFault) -> bool {
        self.file.location == fault.file.location && (self.needs_footer() || !fault.needs_footer)
    }

    fn failure(&self, trouble: &ReadTrouble) -> Progress {
        let (file, cause) = (self.file.clone(), trouble.cause());
        let (text, fault) =
            (format!("{}: {cause}", file.location), Fault::unreadable(&file.location, cause));
        // An outage of the origin is no fault of the table.
        let is_lasting = !matches!(trouble, ReadTrouble::Later(_));
        Progress::Failed(text, is_lasting.then_some(JobFault { fault, file, needs_footer: false }))
    }

    /// The wanted ranges, each with its uses.
    fn wanted(&self, footer: Option<&Footer>, file_bytes: u64) -> Vec<(ByteRange, u8)> {
        let whole = ByteRange::new(0, file_bytes);
        let uses = |passes: f64| (passes.ceil() as u8).saturating_add(1).clamp(USES_MIN, USES_MAX);
        match (&self.want, footer) {
            (Want::Columns(ids), Some(footer)) if !ids.is_empty() => {
                plan::column_chunks(footer, ids).map(|range| (range, USES_MIN)).collect()
            }
            (Want::Columns(_), _) => vec![(whole, USES_MIN)],
            (Want::Hot(demand, passes_min), Some(footer)) => {
                let chunks = demand.hot_chunks(footer, *passes_min);
                chunks.into_iter().map(|(range, passes)| (range, uses(passes))).collect()
            }
            (Want::Hot(demand, passes_min), None) => {
                // A client that reads any column of a partition also reads its delete files.
                let deletes = demand.heat.field(DELETES).bytes / whole.end.max(1) as f64;
                let passes =
                    if self.is_data { demand.passes() } else { demand.queries().max(deletes) };
                Vec::from_iter((passes >= *passes_min).then(|| (whole, uses(passes))))
            }
        }
    }

    /// The ranges to read for the wanted ones, the hottest first. A prefetch adds the end of the file.
    fn ranges(&self, mut ranges: Vec<(ByteRange, u8)>, file_bytes: u64) -> Vec<(ByteRange, u8)> {
        if !ranges.is_empty() && matches!(self.want, Want::Hot(..)) {
            let guess = ByteRange::new(file_bytes - guess_bytes(file_bytes), file_bytes);
            ranges.push((guess, USES_MIN));
        }
        let mut ranges = plan::coalesce(ranges);
        ranges.sort_by_key(|(_, uses)| std::cmp::Reverse(*uses));
        ranges
    }
}

/// What a job has to read.
#[derive(Default)]
pub(super) struct Work {
    pub(super) files: Vec<WorkFile>,
    /// Files for which there is no room, as far as is known beforehand.
    pub(super) left_out: u64,
    /// Manifests whose files are unknown, and the causes for the first of them.
    pub(super) failed: u64,
    pub(super) failures: Vec<String>,
    /// Zero where only the footers will tell.
    pub(super) estimated_bytes: u64,
    /// The limit on the total size of all ranges.
    pub(super) room_bytes: u64,
    /// Set for a job that only this node runs. Rules and prefetches run on the members of every zone.
    pub(super) is_for_all_zones: bool,
    pub(super) pins: bool,
    pub(super) padding: Arc<Padding>,
}

/// How much more a job fetches than is wanted of its files: their ends, small gaps, and the rest of each sector.
#[derive(Default)]
pub(super) struct Padding {
    wanted_bytes: AtomicU64,
    padded_bytes: AtomicU64,
}

impl Padding {
    /// `None` if nothing was wanted.
    pub(super) fn factor(&self) -> Option<f64> {
        let wanted_bytes = self.wanted_bytes.load(Ordering::Relaxed);
        let padded_bytes = self.padded_bytes.load(Ordering::Relaxed);
        (wanted_bytes > 0).then(|| padded_bytes as f64 / wanted_bytes as f64)
    }

    fn add(&self, wanted_bytes: u64, padded_bytes: u64) {
        self.wanted_bytes.fetch_add(wanted_bytes, Ordering::Relaxed);
        self.padded_bytes.fetch_add(padded_bytes, Ordering::Relaxed);
    }
}

/// The size of disjoint ranges of a file, if each is rounded out to sectors.
fn sector_bytes(ranges: &[(ByteRange, u8)], file_bytes: u64) -> u64 {
    let sizes = ranges.iter().map(|(range, _)| {
        let end = range.end.div_ceil(DATA_SECTOR_BYTES).saturating_mul(DATA_SECTOR_BYTES);
        end.min(file_bytes).saturating_sub(range.start - range.start % DATA_SECTOR_BYTES)
    });
    sizes.fold(0, u64::saturating_add)
}

/// What happens while a job runs.
pub(super) enum Progress {
    /// A further `bytes` have been cached, and `origin_bytes` were requested from the origin.
    Read { bytes: u64, origin_bytes: u64 },
    /// All selected ranges of a file have been read.
    Done,
    /// All or part of a file exceeds the budget.
    LeftOut,
    /// Bytes that were read have since been evicted. If their file `was_done`, it now counts as left out.
    Evicted { bytes: u64, was_done: bool },
    /// A file could not be read. Holds the message, and a fault if the cause is in the file.
    Failed(String, Option<JobFault>),
}

/// What has been read of a file.
struct Loaded {
    location: Box<str>,
    ranges: Vec<ByteRange>,
    is_done: bool,
}

struct Running<T> {
    footers: Footers,
    room_bytes: AtomicU64,
    is_for_all_zones: bool,
    pins: bool,
    padding: Arc<Padding>,
    report: T,
}

impl Work {
    /// Reads all files, and reports the progress to the callback.
    pub(super) async fn run(
        self,
        footers: Footers,
        report: impl Fn(Progress) + Send + Sync + 'static,
    ) {
        let running = Arc::new(Running {
            footers,
            room_bytes: self.room_bytes.into(),
            is_for_all_zones: self.is_for_all_zones,
            pins: self.pins,
            padding: self.padding,
            report,
        });
        let files_max = FILES_BEGUN_MIN.max(running.footers.reader.requests_max());
        let (mut reads, mut loaded) = (Bounded::new(files_max), Vec::new());
        for file in self.files {
            let running = Arc::clone(&running);
            loaded.extend(reads.begin(async move { running.load(&file).await }).await);
        }
        while let Some(file) = reads.next().await {
            loaded.push(file);
        }
        let mut checks = Bounded::new(files_max);
        for file in loaded.into_iter().flatten() {
            let running = Arc::clone(&running);
            checks.begin(async move { running.check(&file).await }).await;
        }
        while checks.next().await.is_some() {}
    }
}

impl<T: Fn(Progress) + Send + Sync + 'static> Running<T> {
    /// Reads a file and reports the outcome.
    async fn load(self: &Arc<Self>, work: &WorkFile) -> Option<Loaded> {
        let mut ranges = Vec::new();
        let ended = self.read_file(work, &mut ranges).await;
        let loaded = ended.as_ref().ok().map(|end| Loaded {
            location: Box::from(&*work.file.location),
            ranges,
            is_done: matches!(end, Progress::Done),
        });
        (self.report)(ended.unwrap_or_else(|trouble| work.failure(&trouble)));
        loaded
    }

    /// Reports what is no longer resident of a file. A job can evict its own start if the cache is too small for it.
    async fn check(&self, file: &Loaded) {
        let mut bytes = 0;
        for range in &file.ranges {
            // What the node cannot confirm does not count as resident.
            let held =
                self.footers.reader.resident(&file.location, *range).await.unwrap_or_default();
            bytes += range.len().saturating_sub(held.into_iter().map(ByteRange::len).sum());
        }
        if bytes > 0 {
            (self.report)(Progress::Evicted { bytes, was_done: file.is_done });
        }
    }

    /// Adds the pieces that it reads to `loaded`.
    async fn read_file(
        self: &Arc<Self>,
        work: &WorkFile,
        loaded: &mut Vec<ByteRange>,
    ) -> Result<Progress, ReadTrouble> {
        let retries = if matches!(work.want, Want::Hot(..)) { RETRIES_MAX } else { 0 };
        let (mut footer, mut file_bytes, mut end) = (None, work.file.bytes, Progress::Done);
        if work.has_columns {
            let tail = retried(retries, || self.footers.read(&work.file, Keep::AsItIs)).await?;
            (self.report)(Progress::Read { bytes: 0, origin_bytes: tail.origin_bytes });
            file_bytes = tail.file_bytes;
            match tail.footer {
                Ok(found) => footer = Some(found),
                Err(fault) if work.needs_footer() => {
                    let text = format!("{fault}; the whole file is warmed instead of its columns");
                    let fault = JobFault { fault, file: work.file.clone(), needs_footer: true };
                    end = Progress::Failed(text, Some(fault));
                }
                Err(_) => {}
            }
        }
        let wanted = work.wanted(footer.as_ref(), file_bytes);
        drop(footer);
        let wanted_bytes = wanted.iter().map(|(range, _)| range.len()).sum();
        let ranges = work.ranges(wanted, file_bytes);
        if wanted_bytes > 0 {
            let footer_bytes = if work.has_columns { WINDOW_BYTES.min(file_bytes) } else { 0 };
            self.padding
                .add(wanted_bytes, sector_bytes(&ranges, file_bytes).saturating_add(footer_bytes));
        }
        let requests_max = self.footers.reader.requests_max();
        let mut reads = Bounded::new(requests_max.clamp(PIECES_BEGUN_MIN, PIECES_BEGUN_MAX));
        'ranges: for (range, uses) in ranges {
            let uses = if self.pins { PINNED_USES } else { uses };
            for piece in self.footers.reader.pieces(range) {
                let take = |room: u64| room.checked_sub(piece.len());
                if self.room_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_err()
                {
                    if matches!(end, Progress::Done) {
                        end = Progress::LeftOut;
                    }
                    break 'ranges;
                }
                loaded.push(piece);
                let (running, file) = (Arc::clone(self), work.file.clone());
                let read = async move {
                    let preload =
                        || running.footers.reader.preload(&file.location, file_bytes, piece, uses);
                    let mut origin_bytes = retried(retries, preload).await?;
                    if running.is_for_all_zones {
                        let reader = &running.footers.reader;
                        origin_bytes +=
                            reader.preload_other_zones(&file.location, piece, uses).await?;
                    }
                    (running.report)(Progress::Read { bytes: piece.len(), origin_bytes });
                    Ok::<(), ReadTrouble>(())
                };
                reads.begin(read).await.transpose()?;
            }
        }
        while reads.next().await.transpose()?.is_some() {}
        Ok(end)
    }
}

async fn retried<T, F>(retries: u32, read: impl Fn() -> F) -> Result<T, ReadTrouble>
where
    F: Future<Output = Result<T, ReadTrouble>>,
{
    for retry in 0..retries {
        match read().await {
            Err(ReadTrouble::Later(_)) => {
                tokio::time::sleep(doubled(RETRY_WAIT, retry, Duration::MAX)).await
            }
            ended => return ended,
        }
    }
    read().await
}

/// A set of tasks with a concurrency limit. Dropping it aborts them.
struct Bounded<T> {
    tasks: JoinSet<T>,
    tasks_max: usize,
}

impl<T: Send + 'static> Bounded<T> {
    fn new(tasks_max: usize) -> Bounded<T> {
        Bounded { tasks: JoinSet::new(), tasks_max }
    }

    /// Spawns a task. If that reaches the limit, waits for any task to finish and returns its result.
    async fn begin(&mut self, task: impl Future<Output = T> + Send + 'static) -> Option<T> {
        self.tasks.spawn(task);
        if self.tasks.len() < self.tasks_max { None } else { self.next().await }
    }

    async fn next(&mut self) -> Option<T> {
        match self.tasks.join_next().await? {
            Ok(ended) => Some(ended),
            Err(error) => ended_in(error).await,
        }
    }
}
