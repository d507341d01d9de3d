//! Loads the state of one table. After each catalog update, it reads the metadata, manifest lists
//! and manifests that are not loaded yet, and stores the resulting state in the registry. An
//! unreadable file is a fault of this table only. Transient failures are retried.

use std::sync::Arc;
use std::time::Duration;

use nilas_base::{Clock, doubled};
use nilas_iceberg::change::has_resized_manifest;
use nilas_iceberg::fault::Fault;
use nilas_iceberg::metadata::TableMetadata;
use nilas_iceberg::state::{Missing, TableState};
use tokio::sync::{Semaphore, watch};
use tokio::task::{JoinError, JoinSet};

use super::index::Latest;
use super::reader::{ReadTrouble, Reader};
use super::recheck::{Cached, Fetched, Recheck};
use super::registry::{News, Registry, TableId, Waiting};
use super::statistics::{self, VectorIndex};

/// Objects that are fetched before they are parsed together.
const FILES_PER_STEP: usize = 32;
/// The base and the limit of the exponential backoff after a transient failure.
const RETRY_WAIT: Duration = Duration::from_secs(2);
const RETRY_WAIT_MAX: Duration = Duration::from_secs(300);

/// The resources shared by all tasks that load tables.
pub(super) struct Reading {
    pub(super) reader: Arc<Reader>,
    pub(super) recheck: Arc<Recheck>,
    pub(super) registry: Registry,
    pub(super) clock: Clock,
    /// Limits the number of tables that are loaded concurrently.
    pub(super) permits: Semaphore,
    /// Memory for all states and the index together.
    pub(super) memory_bytes: u64,
    pub(super) latest: Latest,
}

/// Receives a table's catalog updates. A table that is dropped and created again gets a new channel.
type Channel = watch::Receiver<Option<News>>;

/// The outcome of loading a state.
enum End {
    /// Every readable file has been loaded.
    Whole(TableState),
    /// Some files failed transiently, with this cause.
    Part(TableState, String),
    /// The state exceeds the memory budget.
    TooLarge,
}

/// Reloads a table after each update, until it is removed from the registry.
pub(super) async fn follow(reading: Arc<Reading>, id: TableId, mut news: Channel) {
    let mut retries = 0;
    loop {
        // Mark this update as seen, so that `changed` reports only later ones.
        let Some(latest) = news.borrow_and_update().clone() else { return };
        let is_done = read_once(&reading, &id, latest, &news).await;
        retries = if is_done { 0 } else { retries + 1 };
        let wait = doubled(RETRY_WAIT, retries, RETRY_WAIT_MAX);
        tokio::select! {
            changed = news.changed() => match changed {
                Ok(()) => retries = 0,
                Err(_) => return,
            },
            () = tokio::time::sleep(wait), if !is_done => {}
        }
    }
}

/// Loads the state for one update. Returns false if it must be retried.
async fn read_once(reading: &Reading, id: &TableId, news: News, channel: &Channel) -> bool {
    let _permit = reading.permits.acquire().await.expect("it is never closed");
    let News { location, metadata } = news;
    let old = reading.registry.with_own(id, channel, |table| {
        // This task now holds the metadata bytes, so release the registry's copy.
        table.news.send_if_modified(|waiting| {
            let is_this = waiting.as_ref().is_some_and(|it| Arc::ptr_eq(&it.location, &location));
            if let Some(waiting) = waiting.as_mut().filter(|_| is_this) {
                waiting.metadata = None;
            }
            false
        });
        table.is_read = false;
        table.state.clone()
    });
    let Some(old) = old else { return true };
    let metadata = match metadata_of(reading, &location, metadata).await {
        Ok(metadata) => metadata,
        Err(trouble) => {
            let is_lasting = !matches!(trouble, ReadTrouble::Later(_));
            // A parse error already starts with the document's location.
            let cause = match trouble.cause() {
                cause if cause.starts_with(&*location) => cause.to_owned(),
                cause => format!("{location}: {cause}"),
            };
            reading.registry.with_own(id, channel, |table| table.trouble = Some(cause));
            reading.registry.tell_changed();
            return is_lasting;
        }
    };
    let others = reading.registry.memory_bytes();
    let own = reading.registry.with_own(id, channel, |table| table.memory_bytes).unwrap_or(0);
    // There are two indexes while one is built.
    let index = 2 * reading.latest.get().memory_bytes() as u64;
    let room = reading.memory_bytes.saturating_sub(others.saturating_sub(own) + index);
    let indexes = statistics::indexes(&reading.reader, &metadata).await;
    let end = read_state(reading, old, metadata, room).await;
    put(reading, id, channel, end, indexes)
}

/// Reads the state that `metadata` describes, and reuses the parts of `old` unless the catalog contradicts them.
async fn read_state(
    reading: &Reading,
    old: Option<Arc<TableState>>,
    metadata: Arc<TableMetadata>,
    room_bytes: u64,
) -> End {
    let mut cached = reading.recheck.classify(old.as_deref(), &metadata).await;
    if let Some(old) = old.filter(|_| cached != Cached::Outdated) {
        let state = TableState::after(&old, Arc::clone(&metadata));
        match complete(reading, state, cached, room_bytes).await {
            End::Whole(state) | End::Part(state, _) if has_resized_manifest(&old, &state) => {}
            end => return end,
        }
        cached = Cached::Outdated;
    }
    let state = TableState::new(metadata);
    if cached == Cached::Outdated {
        reading.recheck.revalidate(state.objects()).await;
    }
    complete(reading, state, cached, room_bytes).await
}

fn put(
    reading: &Reading,
    id: &TableId,
    channel: &Channel,
    end: End,
    indexes: Vec<VectorIndex>,
) -> bool {
    let (state, trouble, is_done) = match end {
        End::Whole(state) => (Some(state), None, true),
        End::Part(state, cause) => (Some(state), Some(cause), false),
        End::TooLarge => {
            let cause = "the table's manifests do not fit in tables.memory_bytes; raise it, or watch fewer tables";
            (None, Some(cause.to_owned()), true)
        }
    };
    let memory_bytes = state.as_ref().map_or(0, TableState::memory_bytes) as u64;
    let generation = reading.registry.next_generation();
    reading.registry.with_own(id, channel, |table| {
        table.state = state.map(Arc::new);
        table.vector_indexes = indexes;
        table.generation = generation;
        table.is_read = is_done;
        table.trouble = trouble;
        table.memory_bytes = memory_bytes;
        table.read_at = Some(reading.clock.wall());
    });
    reading.registry.tell_changed();
    is_done
}

/// Parses the metadata from the catalog's response if that was retained, or else reads it from its location.
async fn metadata_of(
    reading: &Reading,
    location: &Arc<str>,
    received: Option<Waiting>,
) -> Result<Arc<TableMetadata>, ReadTrouble> {
    let bytes = match received {
        Some(waiting) => waiting.bytes,
        None => reading.recheck.document(location).await?,
    };
    let path = Arc::clone(location);
    let parsed = blocking(move || TableMetadata::parse(&path, &bytes)).await;
    parsed.map(Arc::new).map_err(|fault| ReadTrouble::Refused(fault.to_string()))
}

/// Fetches the files that a state lacks, until it is complete, too large, or blocked by transient failures.
async fn complete(
    reading: &Reading,
    mut state: TableState,
    cached: Cached,
    room_bytes: u64,
) -> End {
    loop {
        if state.memory_bytes() as u64 > room_bytes {
            return End::TooLarge;
        }
        let missing = state.missing(FILES_PER_STEP);
        if missing.is_empty() {
            return End::Whole(state);
        }
        let count = missing.len();
        let read = fetch(&reading.recheck, missing, cached).await;
        let later: Vec<String> = read.iter().filter_map(transient_cause).collect();
        let unchecked;
        (state, unchecked) = blocking(move || supply(state, read)).await;
        reading.recheck.revalidate(unchecked).await;
        // Continue only if this step made progress and more files may be missing.
        let is_over = later.len() == count || count < FILES_PER_STEP;
        if let Some(cause) = later.into_iter().next().filter(|_| is_over) {
            return End::Part(state, cause);
        }
    }
}

fn transient_cause(Fetched { path, bytes, .. }: &Fetched) -> Option<String> {
    match bytes {
        Err(ReadTrouble::Later(cause)) => Some(format!("{path}: {cause}")),
        _ => None,
    }
}

async fn fetch(recheck: &Arc<Recheck>, missing: Vec<Missing>, cached: Cached) -> Vec<Fetched> {
    let mut reads = JoinSet::new();
    for missing in missing {
        let recheck = Arc::clone(recheck);
        reads.spawn(async move { recheck.fetch(missing, cached).await });
    }
    let mut read = Vec::with_capacity(reads.len());
    while let Some(ended) = reads.join_next().await {
        read.push(match ended {
            Ok(ended) => ended,
            Err(error) => ended_in(error).await,
        });
    }
    read
}

/// Parses what was fetched into the state. Also returns the files that must be revalidated.
fn supply(mut state: TableState, read: Vec<Fetched>) -> (TableState, Vec<String>) {
    let mut unchecked = Vec::new();
    for Fetched { path, bytes, lists_unchecked_files } in read {
        match bytes {
            // The state records a parse error as its own fault.
            Ok(bytes) => drop(state.supply(&path, &bytes)),
            Err(ReadTrouble::Later(_)) => {}
            Err(trouble) => state.refuse(Fault::unreadable(&path, trouble.cause())),
        }
        if let Some(manifest) = state.manifest(&path).filter(|_| lists_unchecked_files) {
            unchecked.extend(manifest.live_files().map(|(_, file)| file.path.to_string()));
        }
    }
    (state, unchecked)
}

/// Runs CPU-intensive or blocking work on the blocking thread pool.
pub(super) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => ended_in(error).await,
    }
}

/// Handles a task that ended without a result. A panic is propagated. A cancellation means that the runtime is shutting
/// down, so this waits until the caller is cancelled too.
pub(super) async fn ended_in<T>(error: JoinError) -> T {
    match error.try_into_panic() {
        Ok(panic) => std::panic::resume_unwind(panic),
        Err(_) => std::future::pending().await,
    }
}
