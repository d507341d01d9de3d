//! The tasks that take the shards' events to their datasets and carry out the plans. Each has one partition of the feed,
//! and all share the credit. While nothing of its own is cold, a task sleeps and holds no state.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use futures_util::future::join_all;
use nilas_base::{HashMap, Monotonic};
use nilas_cache::port::scan::Skipped;
use nilas_cache::settings::DATA_SECTOR_BYTES;
use nilas_cache::telemetry::scan_feed::ScanEvent;
use nilas_iceberg::mapper::{Mapper, TableNumber};
use nilas_origin::{IdentityId, Signer};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::dataset::{Dataset, Fetch, Load, LoadedFooter};
use super::file::Access;
use super::order::{Listed, folder_of};
use super::{Name, RETENTION, load};
use crate::Tables;
use crate::read::blocking;

const DATASETS_MAX: usize = 128;
/// The memory of one task's datasets is counted in chunks of about 70 bytes. The tasks together get one chunk per this
/// many bytes of data memory, each within the following limits.
const DATA_BYTES_PER_WEIGHT: u64 = 64 << 10;
const WEIGHT_MIN: u64 = 64 << 10;
const WEIGHT_MAX: u64 = 1 << 20;
/// Footers and lists that one task loads at a time.
const LOADS_MAX: usize = 16;
/// For this long after one task could not fetch a reader's next chunk, the others fetch only next chunks too.
const SHORTAGE_TIME: Duration = Duration::from_millis(200);
/// Hits wake nobody, so they are polled for: often just after a miss or a prefetch, and then ever more rarely.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(3);
const POLL_DIVISOR: u32 = 32;
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, PartialEq, Eq, Hash)]
struct DatasetId {
    files: Files,
    reader: Option<IdentityId>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
enum Files {
    Table(TableNumber),
    Folder { bucket: Box<str>, folder: Box<str> },
}

struct Followed {
    dataset: Dataset,
    /// The latest key of its identity.
    signer: Signer,
    needs_plan: bool,
    /// The balance at which a fetch was declined. More credit is a reason to plan again.
    declined_at_bytes: Option<u64>,
}

enum Loaded {
    Footer(Name, Result<LoadedFooter, Skipped>),
    Files(Name, Result<Vec<Listed>, Skipped>),
}

/// What the tasks share.
struct Shared {
    awake: AtomicUsize,
    /// By task, until when it is short of credit or capacity, in nanoseconds.
    shortages: Box<[AtomicU64]>,
    weight_max: usize,
}

struct Follower<'a> {
    tables: &'a Tables,
    shared: &'a Shared,
    partition: usize,
    datasets: HashMap<DatasetId, Followed>,
    loads: JoinSet<(DatasetId, Loaded)>,
}

/// Starts the tasks, which run until the node stops.
pub(super) fn start(tables: &Tables, data_bytes: u64, runtime: &Runtime) {
    let partitions = tables.scans.feed().partitions();
    let weight = data_bytes / DATA_BYTES_PER_WEIGHT / partitions.max(1) as u64;
    let shared = Arc::new(Shared {
        awake: AtomicUsize::new(0),
        shortages: (0..partitions).map(|_| AtomicU64::new(0)).collect(),
        weight_max: weight.clamp(WEIGHT_MIN, WEIGHT_MAX) as usize,
    });
    for partition in 0..partitions {
        let (tables, shared) = (tables.clone(), Arc::clone(&shared));
        runtime.spawn(async move { run(&tables, &shared, partition).await });
    }
}

async fn run(tables: &Tables, shared: &Shared, partition: usize) {
    let (port, clock) = (&tables.scans, &tables.reading.clock);
    loop {
        port.feed().missed(partition).await;
        shared.awake.fetch_add(1, Relaxed);
        let (datasets, loads) = (HashMap::default(), JoinSet::new());
        let mut follower = Follower { tables, shared, partition, datasets, loads };
        let mut expired_at = clock.now();
        loop {
            let now = clock.now();
            if now.since(expired_at) >= EXPIRY_INTERVAL {
                follower.datasets.values_mut().for_each(|it| it.dataset.expire(now));
                expired_at = now;
            }
            follower.step(now).await;
            let cold_at = follower.datasets.values().filter_map(|it| it.dataset.cold_at()).max();
            match cold_at.map(|at| now.since(at)).filter(|idle| *idle < RETENTION) {
                Some(idle) => follower.wait((idle / POLL_DIVISOR).max(POLL_INTERVAL_MIN)).await,
                None => break,
            }
        }
        if shared.awake.fetch_sub(1, Relaxed) == 1 {
            port.credit().clear();
        }
    }
}

impl Follower<'_> {
    async fn wait(&mut self, time_max: Duration) {
        tokio::select! {
            () = self.tables.scans.feed().missed(self.partition) => {}
            () = tokio::time::sleep(time_max) => {}
            Some(Ok((id, loaded))) = self.loads.join_next() => self.note_loaded(&id, loaded),
        }
    }

    async fn step(&mut self, now: Monotonic) {
        let (port, index) = (&self.tables.scans, self.tables.index());
        while let Some(Ok((id, loaded))) = self.loads.try_join_next() {
            self.note_loaded(&id, loaded);
        }
        for event in port.feed().drain(self.partition) {
            self.note(&index, event);
        }
        self.limit_memory();
        self.datasets.values_mut().for_each(|it| it.needs_plan |= it.dataset.confirm(now));
        let balance_bytes = port.credit().balance_bytes();
        let mut fetches = Vec::new();
        for (id, followed) in &mut self.datasets {
            let Followed { dataset, signer, needs_plan, declined_at_bytes } = followed;
            if !*needs_plan && declined_at_bytes.is_none_or(|it| balance_bytes <= it) {
                continue;
            }
            (*needs_plan, *declined_at_bytes) = (false, None);
            let (planned, loads) = dataset.plan(now, LOADS_MAX - self.loads.len());
            for load in loads {
                self.loads.spawn(carry_out(self.tables.clone(), id.clone(), load, signer.clone()));
            }
            let id = Arc::new(id.clone());
            fetches.extend(planned.into_iter().map(|fetch| (Arc::clone(&id), fetch)));
        }
        let mut shortages = self.shared.shortages.iter().enumerate();
        if shortages.any(|(other, until)| other != self.partition && now.0 < until.load(Relaxed)) {
            fetches.retain(|(_, fetch)| fetch.depth == 0);
        }
        fetches.sort_by_key(|(_, fetch)| fetch.depth);
        self.fetch(fetches, now).await;
    }

    /// Starts the fetches that the credit covers, in their order, and the most urgent one in any case: it may be
    /// cached in part. They go out together: readers would overtake a plan that took several round trips.
    async fn fetch(&mut self, fetches: Vec<(Arc<DatasetId>, Fetch)>, now: Monotonic) {
        let port = &self.tables.scans;
        let mut rest_bytes = port.credit().balance_bytes();
        let mut orders = Vec::with_capacity(fetches.len());
        for (id, fetch) in &fetches {
            let rest = rest_bytes.checked_sub(fetch.range.rounded_out(DATA_SECTOR_BYTES).len());
            let is_sent = rest.is_some() || orders.is_empty();
            rest_bytes = rest.unwrap_or(rest_bytes);
            let signer = self.datasets[&**id].signer.clone();
            let order = port.fetch(Arc::clone(&fetch.name), fetch.range, signer);
            orders.push(async move { if is_sent { order.await } else { Err(Skipped::Declined) } });
        }
        let results = join_all(orders).await;
        for ((id, fetch), result) in fetches.iter().zip(results) {
            self.note_fetch(id, fetch, result, now);
        }
    }

    fn note_fetch(
        &mut self,
        id: &DatasetId,
        fetch: &Fetch,
        result: Result<u64, Skipped>,
        now: Monotonic,
    ) {
        let Some(followed) = self.datasets.get_mut(id) else { return };
        if result != Err(Skipped::Declined) {
            followed.dataset.note_fetch(fetch, result.unwrap_or(0), now);
            // Chunks that are cached leave room in their windows.
            followed.needs_plan |= result == Ok(0);
            return;
        }
        followed.declined_at_bytes = Some(self.tables.scans.credit().balance_bytes());
        if fetch.depth == 0 {
            self.shared.shortages[self.partition].store(now.after(SHORTAGE_TIME).0, Relaxed);
        }
    }

    fn note(&mut self, index: &Mapper, event: ScanEvent) {
        let ScanEvent { mapping, signer, range, is_miss, is_rounded, at, .. } = event;
        let name = &mapping.name;
        let files = match index.file(name.bucket.as_bytes(), name.key.as_bytes()) {
            Some(fact) => Files::Table(fact.table),
            None => {
                Files::Folder { bucket: name.bucket.clone(), folder: folder_of(&name.key).into() }
            }
        };
        let id = DatasetId { files, reader: signer.identity() };
        if self.datasets.len() == DATASETS_MAX && !self.datasets.contains_key(&id) {
            let warmest = self.datasets.iter().min_by_key(|(_, it)| it.dataset.cold_at());
            let warmest = warmest.expect("the map is full").0.clone();
            self.datasets.remove(&warmest);
        }
        let followed = self.datasets.entry(id).or_insert_with(|| Followed {
            dataset: Dataset::new(Arc::clone(self.tables.scans.credit())),
            signer: signer.clone(),
            needs_plan: true,
            declined_at_bytes: None,
        });
        (followed.signer, followed.needs_plan) = (signer, true);
        let margin_bytes = if is_rounded { DATA_SECTOR_BYTES } else { 0 };
        let access = Access { range, is_miss, margin_bytes, at };
        followed.dataset.note(name, mapping.version, mapping.length, access);
    }

    fn note_loaded(&mut self, id: &DatasetId, loaded: Loaded) {
        let Some(Followed { dataset, needs_plan, .. }) = self.datasets.get_mut(id) else { return };
        // A declined load is repeated only after the next read.
        *needs_plan |= !matches!(
            loaded,
            Loaded::Footer(_, Err(Skipped::Declined)) | Loaded::Files(_, Err(Skipped::Declined))
        );
        match loaded {
            Loaded::Footer(name, result) => dataset.note_footer(&name, result),
            Loaded::Files(name, result) => {
                dataset.order.extend(name, result, self.tables.reading.clock.now());
            }
        }
    }

    fn limit_memory(&mut self) {
        loop {
            self.datasets.retain(|_, it| !it.dataset.is_empty());
            let weight: usize = self.datasets.values().map(|it| it.dataset.weight()).sum();
            if weight <= self.shared.weight_max {
                return;
            }
            let heaviest = self.datasets.values_mut().max_by_key(|it| it.dataset.weight());
            let heaviest = heaviest.expect("something has weight");
            heaviest.dataset.forget_oldest_file();
            // Planning now could load the same footer again, without end.
            (heaviest.needs_plan, heaviest.declined_at_bytes) = (false, None);
        }
    }
}

async fn carry_out(
    tables: Tables,
    id: DatasetId,
    load: Load,
    signer: Signer,
) -> (DatasetId, Loaded) {
    let loaded = match (load, &id.files) {
        (Load::Footer(name), _) => {
            let footer = load::footer(&tables.scans, &name, signer).await;
            Loaded::Footer(name, footer)
        }
        (Load::FilesAfter(name), Files::Folder { .. }) => {
            let files = load::folder_files_after(&tables.scans, &name, signer).await;
            Loaded::Files(name, files)
        }
        (Load::FilesAfter(name), &Files::Table(table)) => {
            let search = move || {
                let files = load::table_files_after(&tables, table, &name);
                Loaded::Files(name, Ok(files.unwrap_or_default()))
            };
            blocking(search).await
        }
    };
    (id, loaded)
}
