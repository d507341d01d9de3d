//! A [`Host`] in memory. WAL is a list of unique numbers, each of which fills a segment, and a backup is a prefix of it.
//! The ledger is a real document. Any call can fail, before or after it has taken effect.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;
use futures::channel::oneshot;
use jiff::Timestamp;
use nilas_base::Rng;

use crate::databases::claim::{Change, Claim, Host};
use crate::databases::inventory::Inventory;
use crate::databases::ledger::{Archive, Ledger};
use crate::databases::stream::Method;
use crate::shared::document::{Document, Documents};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::supervisor::protocol::{
    Directory, KEEP_OR_MOVE, LastRun, Predecessor, Preparation, Runs, Segment, Volume, WalRelation,
};

#[derive(Clone, Default, PartialEq)]
pub(super) struct Data {
    pub wal: Vec<u64>,
    /// How much of the WAL has been archived or streamed. The directory cannot supply that again.
    pub sent: usize,
    pub checkpoint: usize,
    pub runs: Option<Vec<String>>,
    /// Whether the end of the last run is not recorded.
    pub is_open: bool,
    pub last: LastRun,
}

#[derive(Clone, Default, PartialEq)]
pub(super) struct Objects {
    pub backups: BTreeMap<Timestamp, Vec<u64>>,
    pub wal: BTreeMap<usize, u64>,
    /// What the node has yet to upload.
    pub log: BTreeMap<usize, u64>,
}

impl Objects {
    pub(super) fn flush(&mut self) {
        for (position, record) in std::mem::take(&mut self.log) {
            assert_eq!(*self.wal.entry(position).or_insert(record), record, "two histories");
        }
    }

    /// `None` without a backup, or with a gap.
    pub(super) fn replay(&self) -> Option<Vec<u64>> {
        let mut wal = self.backups.values().next_back()?.clone();
        while let Some(record) = self.wal.get(&wal.len()) {
            wal.push(*record);
        }
        self.wal.keys().all(|position| *position < wal.len()).then_some(wal)
    }
}

#[derive(Default)]
pub(super) struct State {
    pub archives: BTreeMap<u64, Objects>,
    /// The directories of each machine, by generation.
    pub volumes: [BTreeMap<u64, Data>; 2],
    /// The server that has clients, and its machine.
    pub running: Option<(usize, Claim)>,
    /// The source of records and times.
    pub clock: u64,
    pub faults: Option<Rng>,
    /// How often a stream of this lake was detached.
    pub detachments: u64,
    pub warnings: Vec<String>,
    /// The next writes of the ledger, last first. Each waits until its sender is dropped.
    pub delays: Vec<oneshot::Receiver<()>>,
}

impl State {
    pub(super) fn data(&mut self, machine: usize, generation: u64) -> &mut Data {
        self.volumes[machine].get_mut(&generation).expect("the directory exists")
    }

    pub(super) fn append(&mut self, machine: usize, generation: u64) -> &mut Data {
        self.clock += 1;
        let record = self.clock;
        let data = self.data(machine, generation);
        data.wal.push(record);
        data
    }
}

pub(super) struct World {
    pub documents: Documents,
    pub state: Mutex<State>,
    /// The lake that this is a copy of, and the archive that was current then.
    pub original: Option<(Arc<World>, Archive)>,
}

impl World {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub(super) fn ledger(&self) -> Document<'_, Ledger> {
        self.documents.at("state.json".into())
    }
}

pub(super) struct Machine<'a>(pub &'a World, pub usize);

impl Machine<'_> {
    /// A copied ledger has the name and password of the original's stream. The model assumes that they reach it.
    fn stream_owner(&self, archive: &Archive) -> Machine<'_> {
        match &self.0.original {
            Some((world, copied)) if copied.password == archive.password => Machine(world, self.1),
            _ => Machine(self.0, self.1),
        }
    }

    fn may_fail(&self) -> Result<()> {
        if self.0.state().faults.as_mut().is_some_and(|rng| rng.chance(1, 16)) {
            return Err(ErrorKind::Unavailable.error("no response"));
        }
        Ok(())
    }

    fn call<T>(&self, work: impl FnOnce(&mut State) -> T) -> Result<T> {
        self.may_fail()?;
        let result = work(&mut self.0.state());
        self.may_fail().map(|()| result)
    }
}

fn segment(position: usize) -> Segment {
    Segment { timeline: 1, number: position as u64 }
}

#[async_trait]
impl Host for Machine<'_> {
    async fn read_ledger(&self) -> Result<Ledger> {
        Ok(self.0.ledger().read().await?.unwrap())
    }

    async fn update_ledger(&self, change: Change<'_>) -> Result<Ledger> {
        let delay = self.0.state().delays.pop();
        if let Some(delay) = delay {
            let _ = delay.await;
        }
        self.may_fail()?;
        let old = self.read_ledger().await?;
        let mut new = old.clone();
        change(&mut new)?;
        assert!(new.generation >= old.generation, "the generation has fallen");
        assert!(new.last_number >= old.last_number, "an archive's number can be reused");
        assert!(new.last_backup_at().is_some(), "a live database has no backup");
        self.0.ledger().update(|_| Ok(new.clone())).await?;
        self.may_fail().map(|()| new)
    }

    fn registered_generation(&self) -> u64 {
        1
    }

    async fn inventory(&self, archive: &Archive) -> Result<Inventory> {
        self.call(|state| {
            let objects = &state.archives[&archive.number];
            let first = objects.backups.values().next_back().map(|it| segment(it.len() - 1));
            let segments = objects.wal.keys().map(|it| (segment(*it), true)).collect();
            Inventory::new(archive, first, &segments)
        })
    }

    async fn highest_archive(&self) -> Result<u64> {
        self.call(|state| state.archives.keys().copied().max().unwrap_or(0))
    }

    async fn delete_unlisted(&self, ledger: &Ledger) -> Result<()> {
        self.call(|state| state.archives.retain(|number, _| !ledger.has_dropped(*number)))
    }

    async fn flush_stream(&self, archive: &Archive) -> Result<()> {
        self.stream_owner(archive)
            .call(|state| state.archives.entry(archive.number).or_default().flush())
    }

    async fn detach_stream(&self, archive: &Archive) -> Result<bool> {
        self.stream_owner(archive).0.state().detachments += 1;
        self.flush_stream(archive).await.map(|()| archive.method == Method::Streaming)
    }

    async fn inspect(&self, generation: u64, run: u64) -> Result<Volume> {
        self.call(|state| {
            let volume = &state.volumes[self.1];
            let directory = volume.get(&generation).map(|data| {
                let ids = data.runs.clone().unwrap_or_default();
                let id = run.checked_sub(1).and_then(|it| ids.get(it as usize).cloned());
                Directory {
                    checkpoint: Ok(data.checkpoint as u64),
                    is_shut_down: data.checkpoint == data.wal.len(),
                    has_wal: true,
                    runs: Runs { count: ids.len() as u64, id, last: data.last },
                }
            });
            let last_served = volume.iter().rfind(|it| it.1.runs.is_some()).map(|it| *it.0);
            Volume { highest: volume.keys().copied().max().unwrap_or(0), last_served, directory }
        })
    }

    async fn compare_wal(&self, ledger: &Ledger, newest: Segment) -> Result<WalRelation> {
        let (number, last) = (ledger.current()?.number, newest.number as usize);
        self.call(|state| {
            let archived = state.archives[&number].wal[&last];
            let data = state.data(self.1, ledger.generation);
            if data.checkpoint <= last + 1 && data.wal.get(last) != Some(&archived) {
                return WalRelation::Behind;
            }
            if data.sent > last + 1 { WalRelation::Gap } else { WalRelation::Continues }
        })
    }

    async fn record_run(&self, claim: &Claim) -> Result<u64> {
        self.call(|state| {
            let data = state.data(self.1, claim.generation);
            (data.is_open, data.last) = (true, LastRun::Ended);
            let runs = data.runs.get_or_insert_default();
            runs.push(claim.id.clone());
            runs.len() as u64
        })
    }

    async fn prepare(&self, generation: u64, preparation: Preparation) -> Result<()> {
        self.call(|state| {
            if let Preparation::Rename(old) = preparation {
                let mut data = state.volumes[self.1].remove(&old).unwrap();
                (data.runs, data.is_open, data.last) = (Some(Vec::new()), false, LastRun::Unknown);
                assert!(state.volumes[self.1].insert(generation, data).is_none());
            } else {
                let data = state.append(self.1, generation);
                (data.checkpoint, data.sent) = (data.wal.len(), data.wal.len());
            }
        })
    }

    async fn replay(&self, generation: u64, archive: &Archive, old: Predecessor) -> Result<()> {
        self.call(|state| {
            let mut wal = state.archives[&archive.number].replay().expect("the archive is broken");
            let volume = &mut state.volumes[self.1];
            volume.retain(|it, _| *it == old.generation);
            if let Some(data) = volume.get(&old.generation).filter(|_| old.is_related) {
                // Postgres keeps its WAL since the checkpoint, and all that it has not sent.
                if data.sent.min(data.checkpoint) > wal.len() {
                    return Err(ErrorKind::Conflict.error(KEEP_OR_MOVE));
                }
                if data.wal.starts_with(&wal) {
                    wal.clone_from(&data.wal);
                }
            }
            let (sent, checkpoint) = (wal.len(), wal.len());
            volume.insert(generation, Data { wal, sent, checkpoint, ..Data::default() });
            Ok(())
        })?
    }

    async fn start_postgres(&self, _: &Claim) -> Result<()> {
        self.may_fail()
    }

    async fn wait_for_servers(&self) {
        let running = self.0.state().running.clone();
        let Some((machine, claim)) = running else { return };
        let faults = self.0.state().faults.take();
        let (host, ledger) = (Machine(self.0, machine), self.read_ledger().await.unwrap());
        claim.confirm(&host, &ledger).await.expect("a running server was displaced");
        self.0.state().faults = faults;
    }

    fn warn(&self, message: &str) {
        self.0.state().warnings.push(message.to_owned());
    }
}
