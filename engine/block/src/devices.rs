//! The devices whose home is one shard. The durable log hands it their logs, after a request or by itself, and each
//! device is then loaded so that its writes reach the bucket. Snapshots are immutable, so they need no log or owner.

mod adopt;
mod operation;

pub(crate) use operation::{Creation, Operation};

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;
use nilas_base::{Backoff, Monotonic};
use nilas_durable::{Log, LogUser};
use nilas_ec::placement::Urgency;
use nilas_ec::{LogName, StreamId, wire};
use tokio::sync::Mutex;

use crate::content::Content;
use crate::device::{Device, RETRY_INTERVAL_MIN, Writer};
use crate::format::{ChunkMap, Snapshot, check_name, split_export};
use crate::store::{DISCONNECT_POLL_INTERVAL, DISCONNECT_TIME_MAX, Store};
use crate::{Error, ErrorKind, Handle};

/// The longest pause before a device that failed to load is tried again without a request.
const LOAD_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// How long a new client waits after another node was told that it may take the device. That node's request lapses
/// after half of it.
const OFFER_TIME: Duration = Duration::from_secs(2);

/// See the module.
pub(crate) struct Devices {
    pub(crate) store: Rc<Store>,
    /// Those with a claim or an open log.
    entries: RefCell<BTreeMap<String, Rc<Entry>>>,
    /// The snapshots with clients, by `device@snapshot`.
    snapshots: RefCell<BTreeMap<String, (Snapshot, Weak<Content>)>>,
    /// Those whose clients wait for the map to be loaded.
    opening_snapshots: RefCell<Vec<Weak<str>>>,
}

#[derive(Default)]
struct Entry {
    claims: Cell<usize>,
    /// Until when another node may be taking the log over.
    offered_until: Cell<Option<Monotonic>>,
    log: RefCell<Option<Rc<Log>>>,
    /// The log's records, until the device is loaded.
    records: RefCell<Vec<Bytes>>,
    device: RefCell<Option<Rc<Device>>>,
    /// Held while the device is loaded, created or deleted.
    lock: Mutex<()>,
}

/// A client or an operation, for whose sake other nodes leave the device here.
pub(crate) struct Claim {
    devices: Rc<Devices>,
    name: String,
    entry: Rc<Entry>,
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.entry.claims.update(|claims| claims - 1);
        self.devices.forget_if_unused(&self.name);
        if self.entry.claims.get() == 0 {
            self.devices.store.rebalance_lane(&self.name);
        }
    }
}

impl Entry {
    fn open_log(&self) -> Option<Rc<Log>> {
        self.log.borrow().clone().filter(|log| !log.is_closed())
    }

    fn open_device(&self) -> Option<Rc<Device>> {
        self.device.borrow().clone().filter(|device| device.check_open().is_ok())
    }
}

impl Devices {
    pub(crate) fn new(store: Store) -> Devices {
        Devices {
            store: Rc::new(store),
            entries: RefCell::default(),
            snapshots: RefCell::default(),
            opening_snapshots: RefCell::default(),
        }
    }

    /// Opens `device` or `device@snapshot` for a client, whose description must be unique. A device
    /// is taken over unless a live owner has clients.
    pub(crate) async fn open(self: &Rc<Self>, export: &str, client: &str) -> Result<Handle, Error> {
        let (name, snapshot) = split_export(export);
        check_name(name).map_err(|error| Error { kind: ErrorKind::NotFound, ..error })?;
        if let Some(snapshot) = snapshot {
            return self.open_snapshot(export, name, snapshot).await;
        }
        self.ensure_log(name).await?;
        self.wait_for_offer(name).await;
        let (claim, local) = (self.claim(name), &self.store.local);
        let (deadline, mut was_fenced) = (local.now().after(DISCONNECT_TIME_MAX), false);
        let (device, writer) = loop {
            let error = match self.own(name, &claim.entry, client).await {
                Ok(owned) => break owned,
                Err(error) => error,
            };
            let is_passing = match error.kind {
                ErrorKind::Conflict => local.now() < deadline,
                ErrorKind::Fenced => !std::mem::replace(&mut was_fenced, true),
                _ => false,
            };
            if !is_passing {
                return Err(error);
            }
            self.store.reactor().sleep(DISCONNECT_POLL_INTERVAL).await;
        };
        if device.is_exclusive.get() {
            let message = format!("a command is changing or deleting device {name}; connect later");
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        self.store.rebalance_lane(name);
        Ok(Handle::of_device(device, claim, writer))
    }

    /// Lets a takeover finish that this node has agreed to. Otherwise the new client would soon get errors.
    async fn wait_for_offer(&self, name: &str) {
        let Some(entry) = self.entries.borrow().get(name).cloned() else { return };
        let local = &self.store.local;
        // A node that keeps asking, but cannot take the log, must not keep clients out.
        let deadline = local.now().after(2 * OFFER_TIME);
        while entry.open_log().is_some()
            && Some(local.now()) < entry.offered_until.get().min(Some(deadline))
        {
            self.store.reactor().sleep(DISCONNECT_POLL_INTERVAL).await;
        }
    }

    /// A node that was paused or cut off may not know that it has lost the device, and would serve old data.
    async fn own(
        &self,
        name: &str,
        entry: &Entry,
        client: &str,
    ) -> Result<(Rc<Device>, Writer), Error> {
        self.acquire(name, entry).await?;
        let device = self.load(name, entry).await?;
        if device.clients.get() == 0 {
            device.close_if_adopted().await;
        }
        device.confirm().await?;
        let writer = device.join(client)?;
        Ok((device, writer))
    }

    async fn open_snapshot(&self, export: &str, device: &str, name: &str) -> Result<Handle, Error> {
        let opening: Rc<str> = export.into();
        self.opening_snapshots.borrow_mut().retain(|other| other.strong_count() > 0);
        self.opening_snapshots.borrow_mut().push(Rc::downgrade(&opening));
        let stored = self.store.live_head(device).await?;
        let (snapshot, lineage) =
            (stored.head.snapshot(name)?, self.store.lineage(device, &stored));
        let shared = || {
            let snapshots = self.snapshots.borrow();
            let (_, content) = snapshots.get(export).filter(|(known, _)| known == snapshot)?;
            content.upgrade().filter(|content| content.lineage == lineage)
        };
        if let Some(content) = shared() {
            return Ok(Handle::of_snapshot(content, snapshot.size_bytes));
        }
        let get = async |key, range| self.store.get(key, range).await;
        let map = ChunkMap::load(&lineage, &snapshot.map, &[], &get).await?;
        // Another connection may have loaded it meanwhile.
        let content =
            shared().unwrap_or_else(|| Rc::new(Content::new(&self.store, lineage.clone(), map)));
        let mut snapshots = self.snapshots.borrow_mut();
        snapshots.retain(|_, (_, content)| content.strong_count() > 0);
        snapshots.insert(export.to_owned(), (snapshot.clone(), Rc::downgrade(&content)));
        Ok(Handle::of_snapshot(content, snapshot.size_bytes))
    }

    fn entry(&self, name: &str) -> Rc<Entry> {
        Rc::clone(self.entries.borrow_mut().entry(name.to_owned()).or_default())
    }

    fn claim(self: &Rc<Self>, name: &str) -> Claim {
        let entry = self.entry(name);
        entry.claims.update(|claims| claims + 1);
        Claim { devices: Rc::clone(self), name: name.to_owned(), entry }
    }

    fn forget_if_unused(&self, name: &str) {
        let mut entries = self.entries.borrow_mut();
        if entries.get(name).is_some_and(|it| it.claims.get() == 0 && it.open_log().is_none()) {
            entries.remove(name);
        }
    }

    pub(crate) fn open_device(&self, name: &str) -> Option<Rc<Device>> {
        self.entries.borrow().get(name)?.open_device()
    }

    /// Makes this node the owner of the log. [`ErrorKind::Conflict`] if the owner is busy.
    async fn acquire(&self, name: &str, entry: &Entry) -> Result<(), Error> {
        if entry.open_log().is_some() {
            return Ok(());
        }
        let acquired = self.store.local.acquire_log(&self.store.shared.log_name(name)).await;
        acquired.map(drop).map_err(|error| Error::of_log(name, error))
    }

    /// The device of a log that this node owns.
    async fn load(&self, name: &str, entry: &Entry) -> Result<Rc<Device>, Error> {
        if let Some(device) = entry.open_device() {
            return Ok(device);
        }
        let _lock = entry.lock.lock().await;
        let log = entry.open_log().ok_or_else(|| Error::fenced(name))?;
        // The records are gone once a device has been loaded, so each log gets only one.
        if let Some(device) = entry.device.borrow().clone() {
            return device.check_open().map(|()| device);
        }
        let records = entry.records.borrow().clone();
        let device = Device::open(&self.store, name, log, &records).await?;
        device.check_open()?;
        entry.records.take();
        entry.device.replace(Some(Rc::clone(&device)));
        Ok(device)
    }

    /// Loads the device of a log that was just opened, and forgets it when the log closes.
    async fn watch(self: Rc<Self>, name: String, entry: Rc<Entry>, log: Rc<Log>) {
        let mut backoff = Backoff::new(RETRY_INTERVAL_MIN, LOAD_INTERVAL_MAX);
        while !log.is_closed()
            && let Err(error) = self.load(&name, &entry).await
            && !matches!(error.kind, ErrorKind::NotFound | ErrorKind::Fenced)
        {
            if error.kind == ErrorKind::Conflict && self.discard_adopted(&name, &entry).await {
                break;
            }
            if backoff.pause() >= Duration::from_secs(1) {
                tracing::warn!(
                    device = name,
                    "cannot open a block device, and will try again: {error}"
                );
            }
            self.store.reactor().sleep(backoff.advance()).await;
        }
        self.store.rebalance_lane(&name);
        log.closed().await;
        self.forget_if_unused(&name);
    }

    /// Succeeds once the bucket has all writes of a device so far.
    async fn upload(&self, name: &str, entry: &Entry) -> Result<(), Error> {
        // A deletion keeps the entry's lock while it waits for a sealed log, which in turn waits for this upload.
        let loaded = entry.device.borrow().clone();
        match loaded {
            Some(device) => device.upload_all().await,
            None if entry.records.borrow().is_empty() => Ok(()),
            None => self.load(name, entry).await?.upload_all().await,
        }
    }

    /// Uploads the writes of all devices.
    pub(crate) async fn upload_all(&self) {
        let entries = self.entries.borrow().clone();
        let uploads = entries.iter().map(|(name, entry)| async move {
            // A device that has moved is its new owner's to upload.
            if let Err(error) = self.upload(name, entry).await
                && error.kind != ErrorKind::Fenced
            {
                tracing::warn!(device = name, "the last writes stay in the device's log: {error}");
            }
        });
        futures_util::future::join_all(uploads).await;
    }
}

impl LogUser for Devices {
    fn is_busy(&self, log: &LogName) -> bool {
        let entries = self.entries.borrow();
        let entry = self.store.shared.device_of(log).and_then(|name| entries.get(name));
        entry.is_some_and(|entry| entry.claims.get() > 0)
    }

    fn has_readers(&self, log: &LogName, snapshot: Option<&str>) -> bool {
        let is_meant = |export: &str| {
            let (device, read) = split_export(export);
            self.store.shared.device_of(log) == Some(device)
                && (snapshot.is_none() || read == snapshot)
        };
        let (opening, open) = (self.opening_snapshots.borrow(), self.snapshots.borrow());
        opening.iter().filter_map(Weak::upgrade).any(|export| is_meant(&export))
            || open.iter().any(|(export, (_, it))| it.strong_count() > 0 && is_meant(export))
    }

    fn upload_sealed(
        self: Rc<Self>,
        log: Rc<Log>,
    ) -> Pin<Box<dyn Future<Output = Option<Vec<Bytes>>>>> {
        Box::pin(async move {
            let name = self.store.shared.device_of(log.name())?;
            let entry = self.entries.borrow().get(name).cloned()?;
            // The head says where the device continues.
            self.upload(name, &entry).await.ok().map(|()| Vec::new())
        })
    }

    fn offered(&self, log: &LogName) {
        let entries = self.entries.borrow();
        if let Some(entry) = self.store.shared.device_of(log).and_then(|name| entries.get(name)) {
            entry.offered_until.set(Some(self.store.local.now().after(OFFER_TIME)));
        }
    }

    fn standby(&self, log: &LogName) -> Option<Urgency> {
        self.store.shared.device_of(log).map(|_| Urgency::Later)
    }

    fn opened(self: Rc<Self>, log: Rc<Log>, records: Vec<Bytes>) {
        let Some(name) = self.store.shared.device_of(log.name()).map(str::to_owned) else { return };
        let entry = self.entry(&name);
        if let Some(earlier) = entry.log.replace(Some(Rc::clone(&log))) {
            earlier.close();
        }
        entry.records.replace(records);
        entry.device.take();
        entry.offered_until.take();
        self.store.local.shard.spawn_caller(Rc::clone(&self).watch(name, entry, log));
    }

    fn call(
        self: Rc<Self>,
        _: StreamId,
        call: Bytes,
    ) -> Pin<Box<dyn Future<Output = Option<Bytes>>>> {
        Box::pin(async move {
            let (name, operation): (String, Operation) = wire::decode(&call)?;
            let claim = self.claim(&name);
            claim.entry.open_log()?;
            Some(wire::encode(&self.execute(claim, operation).await))
        })
    }
}
