//! Management operations. Each runs on the device's owner: this node takes the device over, or sends the operation to
//! an owner that has clients. That includes creating and deleting, so the log's fencing orders them all.

use std::rc::Rc;
use std::time::Duration;

use nilas_durable::{Log, Patience};
use nilas_ec::{Durability, wire};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use super::{Claim, Devices, Entry};
use crate::clones::Source;
use crate::device::confirm;
use crate::format::{Extension, Folder, Head, Hold, SECTOR_BYTES, Writers, check_name, check_size};
use crate::store::{DISCONNECT_POLL_INTERVAL, DISCONNECT_TIME_MAX, StoredHead};
use crate::{Error, ErrorKind};

/// How much longer than the owner itself a node waits for a forwarded operation.
const FORWARD_TIME_MAX: Duration = Duration::from_secs(5);

/// See the module. It travels between nodes, so variants are only added at the end.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Operation {
    /// Retired, and refused. It keeps its place, because variants are sent by number.
    CreateEmpty(u64, Durability),
    Grow(u64),
    Delete,
    Snapshot(String),
    DeleteSnapshot(String),
    Rollback(String),
    Create(Creation),
    Hold(Hold),
    SetWriters(Writers),
    Bind,
}

/// A device to create.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Creation {
    /// A clone gets that of its source instead.
    pub(crate) size_bytes: u64,
    pub(crate) durability: Durability,
    /// Whether the user has chosen none. Only the node that creates the log needs that, so it does not travel.
    #[serde(skip)]
    follows_cluster: bool,
    pub(crate) writers: Writers,
    pub(crate) source: Option<Source>,
}

impl Creation {
    pub(crate) fn empty(size_bytes: u64, choice: Option<Durability>, writers: Writers) -> Creation {
        let (durability, follows_cluster) = (choice.unwrap_or_default(), choice.is_none());
        Creation { size_bytes, durability, follows_cluster, writers, source: None }
    }

    pub(crate) fn clone_of(
        source: Source,
        choice: Option<Durability>,
        writers: Writers,
    ) -> Creation {
        Creation { source: Some(source), ..Creation::empty(SECTOR_BYTES, choice, writers) }
    }
}

impl Devices {
    pub(crate) async fn manage(
        self: &Rc<Self>,
        name: &str,
        operation: Operation,
    ) -> Result<(), Error> {
        check_name(name)?;
        match &operation {
            Operation::Create(Creation { size_bytes, durability, follows_cluster, .. }) => {
                check_size(*size_bytes)?;
                // Checked first, since creating the log would change the durability of an existing one.
                if self.store.head(name).await?.is_some_and(|it| !it.head.is_deleted) {
                    return Err(Error::exists(name));
                }
                self.store.create_log(name, (!follows_cluster).then_some(*durability)).await?;
            }
            Operation::Grow(size_bytes) => check_size(*size_bytes)?,
            Operation::Snapshot(snapshot) => check_name(snapshot)?,
            _ => {}
        }
        self.ensure_log(name).await?;
        self.check_snapshot_clients(name, &operation).await?;
        let claim = self.claim(name);
        match self.acquire(name, &claim.entry).await {
            Ok(()) => self.execute(claim, operation).await,
            Err(error) if error.kind == ErrorKind::Conflict => self.forward(name, operation).await,
            Err(error) => Err(error),
        }
    }

    /// Only the layout changes, and the owner follows it, so the device may have clients.
    pub(crate) async fn set_durability(&self, name: &str, choice: Durability) -> Result<(), Error> {
        check_name(name)?;
        self.store.check_layout(name, &self.store.live_head(name).await?)?;
        self.ensure_log(name).await?;
        self.store.create_log(name, Some(choice)).await
    }

    async fn forward(&self, name: &str, operation: Operation) -> Result<(), Error> {
        let (local, log) = (&self.store.local, self.store.shared.log_name(name));
        let stream = local.find_log(&log).await.map_err(|error| Error::of_log(name, error))?;
        let for_reply = self.store.settings().request_time_max + FORWARD_TIME_MAX;
        let patience = Patience { for_writer: FORWARD_TIME_MAX, for_reply, is_repeatable: false };
        let reply = local.call(stream, wire::encode(&(name, operation)), patience).await;
        let result: Option<Result<(), Error>> = reply.ok().and_then(|reply| wire::decode(&reply));
        result.unwrap_or_else(|| {
            Err(unfinished(name, "its owner does not respond, or runs a release without it"))
        })
    }

    /// Runs an operation in a task of its own, which goes on if it takes too long.
    pub(super) async fn execute(
        self: &Rc<Self>,
        claim: Claim,
        operation: Operation,
    ) -> Result<(), Error> {
        let ((reply, result), name) = (oneshot::channel(), claim.name.clone());
        self.store.local.shard.spawn_caller(async move {
            drop(reply.send(claim.devices.run(&claim.name, &claim.entry, operation).await));
        });
        match self.store.reactor().timeout(self.store.settings().request_time_max, result).await {
            Ok(result) => result.unwrap_or_else(|_| Err(Error::stopping())),
            Err(_) => Err(unfinished(&name, "the origin is slow or unavailable")),
        }
    }

    async fn run(&self, name: &str, entry: &Entry, operation: Operation) -> Result<(), Error> {
        self.check_snapshot_clients(name, &operation).await?;
        let device = self.load(name, entry);
        match operation {
            Operation::CreateEmpty(..) => Err(Error::new(
                ErrorKind::Invalid,
                "the requesting node is older than 0.3.0; upgrade it",
            )),
            Operation::Create(creation) => self.create(name, entry, creation).await,
            Operation::Hold(hold) => device.await?.hold(hold).await,
            Operation::SetWriters(writers) => device.await?.set_writers(writers).await,
            Operation::Bind => device.await?.bind().await,
            Operation::Delete => self.delete(name, entry).await,
            Operation::Grow(size_bytes) => device.await?.grow(size_bytes).await,
            Operation::Snapshot(snapshot) => device.await?.snapshot(snapshot).await,
            Operation::DeleteSnapshot(snapshot) => device.await?.delete_snapshot(&snapshot).await,
            Operation::Rollback(snapshot) => device.await?.roll_back(&snapshot).await,
        }
    }

    /// Refuses to delete a snapshot that is being read through any member.
    async fn check_snapshot_clients(&self, name: &str, operation: &Operation) -> Result<(), Error> {
        let snapshot = match operation {
            Operation::Delete => None,
            Operation::DeleteSnapshot(snapshot) => Some(snapshot.as_str()),
            _ => return Ok(()),
        };
        let (local, log) = (&self.store.local, self.store.shared.log_name(name));
        let deadline = local.now().after(DISCONNECT_TIME_MAX);
        loop {
            let found = local.find_reader(&log, snapshot).await;
            let Some(node) = found.map_err(|error| Error::of_log(name, error))? else {
                return Ok(());
            };
            if local.now() >= deadline {
                let message = format!(
                    "device {name} is in use; disconnect its clients first (a snapshot is being \
                     read on node {node})"
                );
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            self.store.reactor().sleep(DISCONNECT_POLL_INTERVAL).await;
        }
    }

    async fn create(&self, name: &str, entry: &Entry, creation: Creation) -> Result<(), Error> {
        let Creation { size_bytes, durability, writers, source, .. } = creation;
        let _lock = entry.lock.lock().await;
        let log = entry.open_log().ok_or_else(|| Error::fenced(name))?;
        let old = self.store.head(name).await?;
        confirm(&self.store, name, &log).await?;
        // A concurrent attempt may have given the log another durability.
        if let Some(winner) = old.as_ref().filter(|old| !old.head.is_deleted) {
            self.store.match_log(name, winner.head.durability()).await?;
            return Err(Error::exists(name));
        }
        self.store.match_log(name, durability).await?;
        let epoch = old.as_ref().map_or(0, |old| old.head.epoch);
        let mut head =
            Head { epoch, ..Head::new(self.store.local.random(), size_bytes, durability) };
        let mut extension = Extension::new(self.store.layout_id(), writers);
        if let Some(source) = &source {
            self.store.inherit((name, old.as_ref()), source, (&mut head, &mut extension)).await?;
        }
        let created = self.store.swap_head(name, old.as_ref(), &head, Some(&extension)).await?;
        created.map(drop).ok_or_else(|| Error::interrupted(name))
    }

    /// Fails for a device of another layout, and for one with clones.
    async fn check_deletable(&self, name: &str, stored: &StoredHead) -> Result<(), Error> {
        self.store.check_layout(name, stored)?;
        let Some(extension) = &stored.extension else { return Ok(()) };
        self.store.check_no_clones(name, extension.holds.clone()).await
    }

    /// Needs no map, so it works on a damaged device too. Repeating it finishes a deletion that was interrupted.
    async fn delete(&self, name: &str, entry: &Entry) -> Result<(), Error> {
        let _lock = entry.lock.lock().await;
        let log = entry.open_log().ok_or_else(|| Error::fenced(name))?;
        let device = entry.open_device();
        let _exclusive = match &device {
            Some(device) => Some(device.exclude_clients().await?),
            None => None,
        };
        // If this fails, the device is still open and unchanged.
        if let Some(stored) = self.store.head(name).await? {
            self.check_deletable(name, &stored).await?;
        }
        confirm(&self.store, name, &log).await?;
        if let Some(device) = &device {
            device.stop().await;
        }
        let result = self.delete_stored(name, entry, &log).await;
        log.close();
        result
    }

    /// The head stays as a tombstone: a DELETE has no condition, so a late one could remove a new device's head.
    async fn delete_stored(&self, name: &str, entry: &Entry, log: &Log) -> Result<(), Error> {
        let mut last_epoch = None;
        while let Some(old) = self.store.head(name).await? {
            confirm(&self.store, name, log).await?;
            // A hold may have been added since the first check.
            self.check_deletable(name, &old).await?;
            let Head { incarnation, size_bytes, epoch, .. } = old.head;
            let empty = Head::new(incarnation, size_bytes, Durability::Local);
            let tombstone = Head { is_deleted: true, epoch, ..empty };
            if self.store.swap_head(name, Some(&old), &tombstone, None).await?.is_some() {
                last_epoch = Some(epoch);
                break;
            }
        }
        // Nothing is left to upload, so a log that is sealed from now on can close.
        entry.device.take();
        entry.records.take();
        let folder = Folder::new(&self.store.settings().prefix, name, 0);
        let listed = self.store.objects.list(&folder.path).await?;
        let is_own =
            |key: &&String| folder.parse(key).is_some_and(|(_, id)| Some(id.epoch()) <= last_epoch);
        self.store.delete(listed.iter().map(|object| &object.key).filter(is_own)).await?;
        confirm(&self.store, name, log).await?;
        let deleted = self.store.local.delete_log(log.name()).await;
        deleted.map_err(|error| Error::of_log(name, error))
    }
}

fn unfinished(name: &str, cause: &str) -> Error {
    let message = format!(
        "the operation on device {name} has not finished because {cause}; it may still take effect, \
         so check `nilas block list` before repeating it"
    );
    Error::new(ErrorKind::Unavailable, message)
}
