//! Launches a supervisor, and gives it a data directory from a [`Source`].
//! Only a new database ever gets an empty directory. For one that exists, `claim` decides.

use std::sync::Arc;

use futures::future::join;
use jiff::Timestamp;
use tokio::sync::{Mutex, Semaphore};

use super::host::Machine;
use super::instance::Instance;
use super::{BACKUPS_MAX, Server};
use crate::databases::archives::{self, Location};
use crate::databases::backups::InUse;
use crate::databases::claim::{self, Claim, Coverage, Host};
use crate::databases::inventory::Inventory;
use crate::databases::ledger::{self, Archive, Ledger, Status};
use crate::databases::{Databases, stream};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::Record;
use crate::shared::supervisor::protocol::{Order, Preparation, Replay};

/// Where the data directory comes from.
#[derive(Clone, Default)]
pub(crate) enum Source {
    #[default]
    Existing,
    New,
    /// Another database's archive.
    Copy(Box<CopySource>),
    /// The database's own archive. This begins a generation.
    Recovery,
    /// The newest directory in its volume, even if the bucket disagrees. This also begins a generation.
    Directory,
}

/// An archive, and how much of it to replay.
#[derive(Clone)]
pub(crate) struct CopySource {
    pub(super) location: Location,
    pub(super) replay: Replay,
}

impl CopySource {
    /// Fails if the archive has lost its newest segments, which a replay would take for the end of the WAL.
    pub(in crate::databases) async fn new(
        databases: &Databases,
        id: &str,
        archive: &Archive,
        to: Option<Timestamp>,
    ) -> Result<CopySource> {
        let location = Location::new(databases, id, archive.number);
        let newest = archives::inventory(databases, id, archive).await?.newest_segment;
        if newest.is_none() && to.is_none() {
            return Err(ErrorKind::Conflict.error(format!(
                "{} has lost its WAL up to the segment {}; put that back, or restore to an earlier \
                 time",
                location.url(),
                archive.newest_segment
            )));
        }
        let replay = Replay {
            location: location.url(),
            to,
            is_complete: archive.is_complete && newest.is_some(),
            newest_segment: newest.map(|it| it.to_string()).unwrap_or_default(),
            predecessor: None,
        };
        Ok(CopySource { location, replay })
    }
}

impl Server {
    /// Returns once Postgres accepts writes. After an error, no process is left.
    pub(crate) async fn start(
        databases: &Arc<Databases>,
        record: &Record,
        source: Source,
    ) -> Result<Server> {
        let id = &record.database().id;
        let mut claim = Claim::new(stream::method(databases, record)?);
        let in_use = InUse::new(databases, id);
        if matches!(source, Source::New | Source::Copy(_)) {
            // It comes first, since what a kill leaves behind is found through it.
            ledger::create(databases, record, &claim.id).await?;
        }
        let (instance, read) =
            join(Instance::launch(databases, record), read_bucket(databases, id)).await;
        let instance = instance?;
        let starting = async {
            let (ledger, early_inventory) = read?;
            let host = Machine { databases, record, instance: &instance, early_inventory };
            match source {
                Source::Existing => return claim.wake(&host, &ledger).await,
                Source::Recovery => return claim.recover(&host, &ledger).await,
                Source::Directory => return claim.keep_directory(&host, &ledger).await,
                Source::New => host.prepare(claim.generation, Preparation::Initialise).await?,
                Source::Copy(copy) => host.build(claim.generation, *copy).await?,
            }
            host.start_postgres(&claim).await
        };
        let started: Result<()> = starting.await;
        if let Err(error) = started {
            instance.kill(&error.message).await;
            return Err(error);
        }
        Ok(Server {
            databases: Arc::clone(databases),
            record: record.clone(),
            instance,
            claim,
            backing_up: Mutex::new(()),
            backup_places: Semaphore::new(BACKUPS_MAX),
            _in_use: in_use,
        })
    }
}

/// After a clean stop no server adds to the archive, so its inventory need not wait for the volume's lock.
async fn read_bucket(databases: &Databases, id: &str) -> Result<(Ledger, Option<Inventory>)> {
    let ledger = ledger::read(databases, id).await?;
    if ledger.status != Status::Stopped {
        return Ok((ledger, None));
    }
    let inventory = archives::inventory(databases, id, ledger.current()?).await?;
    Ok((ledger, Some(inventory)))
}

/// Looks at the volume of a sleeping database. Postgres is not started, so this needs no room in the allocation.
pub(in crate::databases) async fn coverage(
    databases: &Arc<Databases>,
    record: &Record,
    ledger: &Ledger,
) -> Result<Coverage> {
    let instance = Instance::launch(databases, record).await?;
    let host = Machine { databases, record, instance: &instance, early_inventory: None };
    let coverage = claim::coverage(&host, ledger).await;
    if let Err(error) = instance.order::<()>(Order::Exit).await {
        instance.kill(&error.message).await;
    }
    instance.exited().await;
    coverage
}
