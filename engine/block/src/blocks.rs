//! A node's block devices, as any thread sees them. Work on a device runs on its home shard, which follows from its
//! name and is also the shard of its log.

use std::cell::Cell;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::{StreamExt, stream};
use nilas_durable::{Local, LogUser, Mailboxes, Node, Objects};
use nilas_ec::Durability;
use serde::Serialize;
use tokio::runtime;
use tokio::sync::oneshot;

use crate::clones::Source;
use crate::devices::{Creation, Operation};
use crate::format::{Hold, Writers, check_name, split_export};
use crate::store::{LOG_KIND, Shared, Store};
use crate::{Counters, Devices, Error, ErrorKind, Settings};

const HEADS_IN_FLIGHT_MAX: usize = 8;

/// All devices, by name.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Listing {
    /// Those whose heads can be read.
    pub devices: Vec<DeviceInfo>,
    /// What is wrong with each of the others.
    pub damaged: Vec<String>,
}

/// A device in a listing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DeviceInfo {
    /// Its name.
    pub name: String,
    /// Its size.
    pub size_bytes: u64,
    /// The size of its allocated chunks in the bucket.
    pub allocated_bytes: u64,
    /// About how much it takes in the bucket, with its snapshots and garbage.
    pub stored_bytes: u64,
    /// What its flushed writes survive.
    pub durability: Durability,
    /// The node that has its log, if any.
    pub owner: Option<String>,
    /// Its clients, if this node is the owner.
    pub clients: usize,
    /// Its writes that are not in the bucket, if this node is the owner.
    pub dirty_bytes: u64,
    /// Its snapshots, oldest first.
    pub snapshots: Vec<SnapshotInfo>,
    /// How many clients may have it open.
    pub writers: Writers,
    /// The `device@snapshot` that it is a clone of.
    pub source: Option<String>,
}

/// A snapshot in a listing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SnapshotInfo {
    /// Its name, without the device's.
    pub name: String,
    /// Its size.
    pub size_bytes: u64,
    /// When it was taken.
    pub created_unix_seconds: u64,
}

impl DeviceInfo {
    /// The size of the device or of one of its snapshots; `None` if there is no such snapshot.
    pub fn export_size(&self, snapshot: Option<&str>) -> Option<u64> {
        let Some(name) = snapshot else { return Some(self.size_bytes) };
        self.snapshots.iter().find(|it| it.name == name).map(|it| it.size_bytes)
    }
}

/// See the module. Clones share everything.
#[derive(Clone)]
pub struct Blocks {
    shared: Arc<Shared>,
    node: Arc<Node>,
    mailboxes: Arc<Mailboxes<Devices>>,
    digest_runtime: Option<runtime::Handle>,
    reads_ahead: bool,
}

impl Blocks {
    /// For the durable log of a node with so many shards.
    pub fn new(settings: Settings, node: &Arc<Node>, shards: u16) -> Blocks {
        let (shared, mailboxes) = (Shared::new(settings), Mailboxes::new(shards));
        Blocks {
            shared: Arc::new(shared),
            node: Arc::clone(node),
            mailboxes: Arc::new(mailboxes),
            digest_runtime: None,
            reads_ahead: true,
        }
    }

    /// Computes the digests of packs on a runtime instead of the shards. Call it before [`Blocks::start`].
    pub fn with_digests_on(self, runtime: runtime::Handle) -> Blocks {
        Blocks { digest_runtime: Some(runtime), ..self }
    }

    /// Sets whether data is loaded ahead of sequential readers, as it is by default. Call it before [`Blocks::start`].
    pub fn with_read_ahead(self, reads_ahead: bool) -> Blocks {
        Blocks { reads_ahead, ..self }
    }

    /// Starts a shard's part, before the shard's tasks run.
    pub fn start(&self, local: &Rc<Local>) {
        let mut objects = Objects::new(local, &self.shared.settings.bucket);
        if let Some(runtime) = &self.digest_runtime {
            objects = objects.with_digests_on(runtime.clone());
        }
        let store = Store {
            shared: Arc::clone(&self.shared),
            local: Rc::clone(local),
            objects,
            reads_ahead: self.reads_ahead,
            lookups: Cell::new(0),
        };
        let devices = Rc::new(Devices::new(store));
        local.add_user(LOG_KIND, Rc::downgrade(&devices) as Weak<dyn LogUser>);
        self.mailboxes.serve(&local.shard, devices);
    }

    /// What the devices count.
    pub fn counters(&self) -> &Counters {
        &self.shared.counters
    }

    /// Starts `work` on the home shard of `device` or `device@snapshot`. It goes on if the result is dropped, and may
    /// read through the cache. `None` if the shard has stopped.
    pub(crate) fn run_at_home<R, F, W>(
        &self,
        export: &str,
        work: W,
    ) -> impl Future<Output = Option<R>> + use<R, F, W>
    where
        R: Send + 'static,
        F: Future<Output = R> + 'static,
        W: FnOnce(Rc<Devices>) -> F + Send + 'static,
    {
        self.run(self.node.home_shard(&self.shared.log_name(split_export(export).0)), work)
    }

    fn run<R, F, W>(&self, shard: usize, work: W) -> impl Future<Output = Option<R>> + use<R, F, W>
    where
        R: Send + 'static,
        F: Future<Output = R> + 'static,
        W: FnOnce(Rc<Devices>) -> F + Send + 'static,
    {
        let (reply, result) = oneshot::channel();
        drop(self.mailboxes.run(shard, move |devices| {
            let task = work(Rc::clone(&devices));
            devices.store.local.shard.spawn_caller(async move { drop(reply.send(task.await)) });
            async {}
        }));
        async { result.await.ok() }
    }

    /// All devices. None is taken over.
    pub async fn list(&self) -> Result<Listing, Error> {
        let listing = self.run(0, |devices| async move {
            let store = &devices.store;
            store.objects.list_directories(&store.settings().prefix).await
        });
        let folders = listing.await.ok_or_else(Error::stopping)??;
        let prefix = &self.shared.settings.prefix;
        let name =
            |folder: &String| Some(folder.strip_prefix(prefix)?.strip_suffix('/')?.to_owned());
        let mut names: Vec<String> = folders.iter().filter_map(name).collect();
        names.sort();
        let described = stream::iter(names).map(|name| async move { self.describe(&name).await });
        let (mut described, mut all) =
            (described.buffered(HEADS_IN_FLIGHT_MAX), Listing::default());
        while let Some(result) = described.next().await {
            match result {
                Ok(device) => all.devices.push(device),
                Err(error) if error.kind == ErrorKind::NotFound => {}
                Err(error) if error.kind == ErrorKind::Damaged => all.damaged.push(error.message),
                Err(error) => return Err(error),
            }
        }
        Ok(all)
    }

    /// One device. It is not taken over.
    pub async fn describe(&self, name: &str) -> Result<DeviceInfo, Error> {
        check_name(name).map_err(|error| Error { kind: ErrorKind::NotFound, ..error })?;
        let own = name.to_owned();
        let described = self.run_at_home(name, |devices| describe(devices, own));
        described.await.ok_or_else(Error::stopping)?
    }

    /// Creates an empty device. Without a `choice`, it has the cluster's tolerance.
    pub async fn create(
        &self,
        name: &str,
        size_bytes: u64,
        choice: Option<Durability>,
        writers: Writers,
    ) -> Result<(), Error> {
        self.manage(name, Operation::Create(Creation::empty(size_bytes, choice, writers))).await
    }

    /// Creates a device that starts with the content of `source`, a `device@snapshot`, and shares its objects. That
    /// snapshot cannot be deleted before the clone is. Without a `choice`, the clone has the cluster's tolerance.
    pub async fn clone_snapshot(
        &self,
        source: &str,
        name: &str,
        choice: Option<Durability>,
        writers: Writers,
    ) -> Result<(), Error> {
        let (device, Some(snapshot)) = split_export(source) else {
            let message = format!("{source} is no snapshot; take one, and clone DEVICE@SNAPSHOT");
            return Err(Error::new(ErrorKind::Invalid, message));
        };
        check_name(name)?;
        let own = name.to_owned();
        let old = self.run_at_home(name, |devices| async move { devices.store.head(&own).await });
        let old = old.await.ok_or_else(Error::stopping)??.map(|old| old.head);
        if old.as_ref().is_some_and(|old| !old.is_deleted) {
            return Err(Error::exists(name));
        }
        let hold = Hold { snapshot: snapshot.to_owned(), clone: name.to_owned() };
        self.manage(device, Operation::Hold(hold)).await?;
        let revision = old.map(|old| old.revision);
        let source = Source { device: device.to_owned(), snapshot: snapshot.to_owned(), revision };
        self.manage(name, Operation::Create(Creation::clone_of(source, choice, writers))).await
    }

    /// Sets how many clients may have a device open. A change requires that it has none.
    pub async fn set_writers(&self, name: &str, writers: Writers) -> Result<(), Error> {
        self.manage(name, Operation::SetWriters(writers)).await
    }

    /// Changes what a device's writes survive. It may have clients.
    pub async fn set_durability(&self, name: &str, durability: Durability) -> Result<(), Error> {
        let own = name.to_owned();
        let set = self.run_at_home(name, move |devices| async move {
            devices.set_durability(&own, durability).await
        });
        set.await.ok_or_else(Error::stopping)?
    }

    /// Takes a device from another write-back layout. The writes that are only in that layout's log are lost.
    pub async fn adopt(&self, name: &str) -> Result<(), Error> {
        let own = name.to_owned();
        let adopted = self.run_at_home(name, |devices| async move { devices.adopt(&own).await });
        adopted.await.ok_or_else(Error::stopping)?
    }

    /// Sets a larger size, which clients see when they connect the next time.
    pub async fn grow(&self, name: &str, size_bytes: u64) -> Result<(), Error> {
        self.manage(name, Operation::Grow(size_bytes)).await
    }

    /// Deletes a device without clients, and its snapshots.
    pub async fn delete(&self, name: &str) -> Result<(), Error> {
        self.manage(name, Operation::Delete).await
    }

    /// Takes a snapshot, which includes every write that has completed before this call.
    pub async fn snapshot(&self, name: &str, snapshot: &str) -> Result<(), Error> {
        self.manage(name, Operation::Snapshot(snapshot.to_owned())).await
    }

    /// Deletes a snapshot.
    pub async fn delete_snapshot(&self, name: &str, snapshot: &str) -> Result<(), Error> {
        self.manage(name, Operation::DeleteSnapshot(snapshot.to_owned())).await
    }

    /// Returns a device without clients to the content and size of a snapshot. All snapshots remain.
    pub async fn rollback(&self, name: &str, snapshot: &str) -> Result<(), Error> {
        self.manage(name, Operation::Rollback(snapshot.to_owned())).await
    }

    async fn manage(&self, name: &str, operation: Operation) -> Result<(), Error> {
        let own = name.to_owned();
        let managed =
            self.run_at_home(name, |devices| async move { devices.manage(&own, operation).await });
        managed.await.ok_or_else(Error::stopping)?
    }

    /// Ends the requests that wait for a sealed log, since this node will not open it again.
    pub(crate) fn drain(&self) {
        self.shared.is_draining.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.shared.is_stopping.load(Ordering::Relaxed)
    }

    /// Refuses further writes, and waits until the bucket holds all earlier ones. In an origin outage that does not end.
    pub async fn shut_down(&self) {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
        self.drain();
        let upload = |shard| self.run(shard, |devices| async move { devices.upload_all().await });
        futures_util::future::join_all((0..self.mailboxes.shards()).map(upload)).await;
    }
}

async fn describe(devices: Rc<Devices>, name: String) -> Result<DeviceInfo, Error> {
    let (store, device) = (&devices.store, devices.open_device(&name));
    let stored = match &device {
        Some(device) => device.stored_head(),
        None => store.live_head(&name).await?,
    };
    let (head, view) = (&stored.head, store.local.view());
    let stream = view.layout.find(&store.shared.log_name(&name));
    let active = stream.and_then(|stream| view.layout.active(stream));
    let log = stream.and_then(|stream| view.layout.logs.get(&stream));
    let snapshots = head.snapshots.iter().map(|snapshot| SnapshotInfo {
        name: snapshot.name.clone(),
        size_bytes: snapshot.size_bytes,
        created_unix_seconds: snapshot.created_unix_seconds,
    });
    let source = stored.extension.as_ref().and_then(|extension| extension.ancestors.last());
    Ok(DeviceInfo {
        name,
        size_bytes: head.size_bytes,
        allocated_bytes: head.allocated_bytes,
        stored_bytes: head.stored_bytes,
        durability: log.map_or(head.durability(), |log| Durability::from_tolerance(log.tolerate)),
        owner: active.map(|active| active.owner.node.clone()),
        clients: device.as_ref().map_or(0, |device| device.clients.get()),
        dirty_bytes: device.as_ref().map_or(0, |device| device.dirty_bytes()),
        snapshots: snapshots.collect(),
        writers: stored.writers(),
        source: source.map(|source| format!("{}@{}", source.device, source.snapshot)),
    })
}
