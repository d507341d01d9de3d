//! The task that takes the shards' events to their datasets and carries out the plans. While nothing is cold, it
//! sleeps and holds no state.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nilas_base::{HashMap, Monotonic};
use nilas_cache::port::scan::Skipped;
use nilas_cache::telemetry::scan_feed::ScanEvent;
use nilas_iceberg::mapper::{Mapper, TableNumber};
use nilas_origin::Signer;
use tokio::task::JoinSet;

use super::dataset::{Dataset, Fetch, Load, LoadedFooter};
use super::file::Access;
use super::order::folder_of;
use super::{Name, RETENTION, load};
use crate::Tables;
use crate::read::blocking;

const DATASETS_MAX: usize = 64;
/// The memory of all datasets, in chunks of about 70 bytes.
const WEIGHT_MAX: usize = 64 << 10;
/// Footers and lists that are loaded at a time.
const LOADS_MAX: usize = 4;
/// Hits wake nobody, so they are polled for: often just after a miss or a prefetch, and then ever more rarely.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(3);
const POLL_DIVISOR: u32 = 32;
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, PartialEq, Eq, Hash)]
enum DatasetId {
    Table(TableNumber),
    Folder { bucket: Box<str>, folder: Box<str> },
}

struct Followed {
    dataset: Dataset,
    /// The identity of the last reader.
    signer: Signer,
    needs_plan: bool,
}

enum Loaded {
    Footer(Name, Result<LoadedFooter, Skipped>),
    Files(Name, Result<Vec<Name>, Skipped>),
}

struct Follower {
    tables: Tables,
    datasets: HashMap<DatasetId, Followed>,
    loads: JoinSet<(DatasetId, Loaded)>,
}

/// Runs until the node stops.
pub(super) async fn run(tables: Tables) {
    let (port, clock) = (tables.scans.clone(), tables.reading.clock.clone());
    loop {
        port.feed().missed().await;
        let (datasets, loads) = (HashMap::default(), JoinSet::new());
        let mut follower = Follower { tables: tables.clone(), datasets, loads };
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
        port.credit().clear();
    }
}

impl Follower {
    async fn wait(&mut self, time_max: Duration) {
        tokio::select! {
            () = self.tables.scans.feed().missed() => {}
            () = tokio::time::sleep(time_max) => {}
            Some(Ok((id, loaded))) = self.loads.join_next() => self.note_loaded(&id, loaded),
        }
    }

    async fn step(&mut self, now: Monotonic) {
        let (port, index) = (self.tables.scans.clone(), self.tables.index());
        for event in port.feed().drain() {
            self.note(&index, event);
        }
        self.limit_memory();
        self.datasets.values_mut().for_each(|it| it.needs_plan |= it.dataset.confirm(now));
        for (id, followed) in self.datasets.iter_mut().filter(|(_, it)| it.needs_plan) {
            let Followed { dataset, signer, needs_plan } = followed;
            let (fetches, loads) = dataset.plan(now, LOADS_MAX - self.loads.len());
            for load in loads {
                self.loads.spawn(carry_out(self.tables.clone(), id.clone(), load, signer.clone()));
            }
            *needs_plan = false;
            let start = |it: &Fetch| port.fetch(Arc::clone(&it.name), it.range, signer.clone());
            for (fetch, result) in fetches.iter().zip(join_all(fetches.iter().map(start)).await) {
                if result != Err(Skipped::Declined) {
                    dataset.note_fetch(fetch, result.unwrap_or(0), now);
                }
                // Chunks that are cached leave room in their windows.
                *needs_plan |= result == Ok(0);
            }
        }
    }

    fn note(&mut self, index: &Mapper, event: ScanEvent) {
        let ScanEvent { mapping, signer, range, is_miss, at, .. } = event;
        let name = &mapping.name;
        let id = match index.file(name.bucket.as_bytes(), name.key.as_bytes()) {
            Some(fact) => DatasetId::Table(fact.table),
            None => DatasetId::Folder {
                bucket: name.bucket.clone(),
                folder: folder_of(&name.key).into(),
            },
        };
        if self.datasets.len() == DATASETS_MAX && !self.datasets.contains_key(&id) {
            let warmest = self.datasets.iter().min_by_key(|(_, it)| it.dataset.cold_at());
            let warmest = warmest.expect("the map is full").0.clone();
            self.datasets.remove(&warmest);
        }
        let followed = self.datasets.entry(id).or_insert_with(|| Followed {
            dataset: Dataset::new(Arc::clone(self.tables.scans.credit())),
            signer: signer.clone(),
            needs_plan: true,
        });
        (followed.signer, followed.needs_plan) = (signer, true);
        followed.dataset.note(name, mapping.version, mapping.length, Access { range, is_miss, at });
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
            if self.datasets.values().map(|it| it.dataset.weight()).sum::<usize>() <= WEIGHT_MAX {
                return;
            }
            let heaviest = self.datasets.values_mut().max_by_key(|it| it.dataset.weight());
            let heaviest = heaviest.expect("something has weight");
            heaviest.dataset.forget_oldest_file();
            // Planning now could load the same footer again, without end.
            heaviest.needs_plan = false;
        }
    }
}

async fn carry_out(
    tables: Tables,
    id: DatasetId,
    load: Load,
    signer: Signer,
) -> (DatasetId, Loaded) {
    let loaded = match (load, &id) {
        (Load::Footer(name), _) => {
            let footer = load::footer(&tables.scans, &name, signer).await;
            Loaded::Footer(name, footer)
        }
        (Load::FilesAfter(name), DatasetId::Folder { .. }) => {
            let files = load::folder_files_after(&tables.scans, &name, signer).await;
            Loaded::Files(name, files)
        }
        (Load::FilesAfter(name), &DatasetId::Table(table)) => {
            let search = move || {
                let files = load::table_files_after(&tables, table, &name);
                Loaded::Files(name, Ok(files.unwrap_or_default()))
            };
            blocking(search).await
        }
    };
    (id, loaded)
}
