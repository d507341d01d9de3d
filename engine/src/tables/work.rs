//! How a job reads: some files at a time, of each its footer and then the ranges that are wanted, in pieces side by
//! side. Dropped, it asks for nothing more. Which files, and what became of it, is `jobs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nilas_base::{ByteRange, HashSet};
use nilas_iceberg::footer::{Footer, NameMapping};
use nilas_iceberg::heat::transition::Demand;
use nilas_iceberg::manifest::{Content, File};
use tokio::task::JoinSet;

use super::footers::{Footers, Keep, ParquetFile};
use super::plan;
use super::read::ended_in;
use super::reader::ReadTrouble;

/// Files that a job has begun and not ended, and pieces of one file.
const FILES_BEGUN_MAX: usize = 16;
const PIECES_BEGUN_MAX: usize = 8;
/// How many reads the cache is to count for what is fetched here. The least is more than a scan leaves, or a full cache
/// would turn it away; the most is what its frequency sketch can count.
const USES_MIN: u8 = 2;
const USES_MAX: u8 = 15;
/// Engines guess at the footer of a large file by reading one part in so many of its end, up to a bound.
const FOOTER_GUESS_DIVISOR: u64 = 500;
const FOOTER_GUESS_BYTES_MAX: u64 = 256 << 10;

/// What is wanted of a file.
pub(super) enum Want {
    /// The columns with these field ids; none: all of it.
    Columns(Arc<HashSet<i32>>),
    /// What has at least so many passes.
    Hot(Arc<Demand>, f64),
}

/// A file to read.
pub(super) struct WorkFile {
    file: ParquetFile,
    has_columns: bool,
    want: Want,
}

impl WorkFile {
    /// Delete files are read whole: whoever reads any column of a partition needs them.
    pub(super) fn new(file: &File<'_>, names: Option<Arc<NameMapping>>, want: Want) -> WorkFile {
        let has_columns = plan::has_columns(file);
        let want = if file.content == Content::Data { want } else { Want::Columns(Arc::default()) };
        let file = ParquetFile { location: file.path.to_string().into(), bytes: file.size, names };
        WorkFile { file, has_columns, want }
    }

    /// The ranges to read, each with its uses.
    fn ranges(&self, footer: Option<&Footer>) -> Vec<(ByteRange, u8)> {
        let whole = ByteRange::new(0, self.file.bytes);
        let uses = |passes: f64| (passes.ceil() as u8).saturating_add(1).clamp(USES_MIN, USES_MAX);
        let mut ranges: Vec<(ByteRange, u8)> = match (&self.want, footer) {
            (Want::Columns(ids), Some(footer)) if !ids.is_empty() => {
                plan::column_chunks(footer, ids).map(|range| (range, USES_MIN)).collect()
            }
            (Want::Columns(_), _) => vec![(whole, USES_MIN)],
            (Want::Hot(demand, passes_min), Some(footer)) => {
                let chunks = demand.hot_chunks(footer, *passes_min);
                chunks.into_iter().map(|(range, passes)| (range, uses(passes))).collect()
            }
            (Want::Hot(demand, passes_min), None) => Vec::from_iter(
                (demand.passes() >= *passes_min).then(|| (whole, uses(demand.passes()))),
            ),
        };
        let guess = (whole.end / FOOTER_GUESS_DIVISOR).min(FOOTER_GUESS_BYTES_MAX);
        if !ranges.is_empty() && guess > nilas_iceberg::footer::WINDOW_BYTES {
            ranges.push((ByteRange::new(whole.end - guess, whole.end), USES_MIN));
        }
        plan::coalesce(ranges)
    }
}

/// What a job has to read.
#[derive(Default)]
pub(super) struct Work {
    pub(super) files: Vec<WorkFile>,
    /// Files for which there is no room, as far as is known beforehand.
    pub(super) left_out: u64,
    /// Zero where only the footers will tell.
    pub(super) estimated_bytes: u64,
    /// What all ranges together may come to.
    pub(super) room_bytes: u64,
}

/// What happens while a job runs.
pub(super) enum Progress {
    /// So many more bytes are at hand, and so many were asked of the origin.
    Read { bytes: u64, origin_bytes: u64 },
    /// A file is done.
    Done,
    /// A file has no room.
    LeftOut,
    /// A file cannot be read: which, and why.
    Failed(String),
}

struct Running<T> {
    footers: Footers,
    room_bytes: AtomicU64,
    tell: T,
}

impl Work {
    /// Reads all of it.
    pub(super) async fn run(
        self,
        footers: Footers,
        tell: impl Fn(Progress) + Send + Sync + 'static,
    ) {
        let running = Arc::new(Running { footers, room_bytes: self.room_bytes.into(), tell });
        let mut reads = Bounded::new(FILES_BEGUN_MAX);
        for file in self.files {
            let running = Arc::clone(&running);
            let read = async move {
                let failed = |it: ReadTrouble| format!("{}: {}", file.file.location, it.cause());
                let ended = running.read_file(&file).await.map_err(failed);
                (running.tell)(ended.unwrap_or_else(Progress::Failed));
            };
            reads.begin(read).await;
        }
        while reads.next().await.is_some() {}
    }
}

impl<T: Fn(Progress) + Send + Sync + 'static> Running<T> {
    async fn read_file(self: &Arc<Self>, work: &WorkFile) -> Result<Progress, ReadTrouble> {
        let (footer, origin_bytes) = match work.has_columns {
            true => self.footers.read(&work.file, Keep::AsItIs).await?,
            false => (None, 0),
        };
        (self.tell)(Progress::Read { bytes: 0, origin_bytes });
        let ranges = work.ranges(footer.as_ref());
        drop(footer);
        let take = |room: u64| room.checked_sub(ranges.iter().map(|(it, _)| it.len()).sum());
        if self.room_bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_err() {
            return Ok(Progress::LeftOut);
        }
        let mut reads = Bounded::new(PIECES_BEGUN_MAX);
        for (range, uses) in ranges {
            for piece in self.footers.reader.pieces(range) {
                let (running, location) = (Arc::clone(self), work.file.location.clone());
                let file_bytes = work.file.bytes;
                let read = async move {
                    let reader = &running.footers.reader;
                    let origin_bytes = reader.preload(&location, file_bytes, piece, uses).await?;
                    (running.tell)(Progress::Read { bytes: piece.len(), origin_bytes });
                    Ok::<(), ReadTrouble>(())
                };
                reads.begin(read).await.transpose()?;
            }
        }
        while reads.next().await.transpose()?.is_some() {}
        Ok(Progress::Done)
    }
}

/// Tasks, so many at a time; dropped, they end.
struct Bounded<T> {
    tasks: JoinSet<T>,
    tasks_max: usize,
}

impl<T: Send + 'static> Bounded<T> {
    fn new(tasks_max: usize) -> Bounded<T> {
        Bounded { tasks: JoinSet::new(), tasks_max }
    }

    /// Begins one; where that took the last place, waits for any to end.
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
