//! One shard's access to the bucket of the devices, and what all shards share.
//! Heads and maps are read from the origin, and packs through the cache. Nothing here retries.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use nilas_base::ByteRange;
use nilas_cache::call::{Brought, Stage, WriteId};
use nilas_cache::home::invalidate::{self, Touched, Write};
use nilas_cache::home::written;
use nilas_cache::object::identity::NameRef;
use nilas_durable::{Condition, Counter, Local, Objects};
use nilas_ec::{Durability, LogName};
use nilas_origin::Signer;
use nilas_service::settings::WriteAllocate;
use nilas_shards::Reactor;
use tokio::sync::Semaphore;

use crate::format::{Extension, Head, Lineage, Writers, head_key};
use crate::{Counters, Error, ErrorKind, Settings};

/// The kind of the devices' logs.
pub(crate) const LOG_KIND: &str = "block";
/// More than any head or map part.
const OBJECT_BYTES_MAX: usize = 64 << 20;
const DELETES_IN_FLIGHT_MAX: usize = 16;
/// How long a client that has just exited may take to be noticed.
pub(crate) const DISCONNECT_TIME_MAX: Duration = Duration::from_secs(2);
pub(crate) const DISCONNECT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What the shards of a node share.
pub(crate) struct Shared {
    pub(crate) settings: Settings,
    pub(crate) counters: Counters,
    /// The devices with writes in memory, among which it is divided.
    pub(crate) dirty_devices: Counter,
    /// The readers among which the memory for read-ahead is divided.
    pub(crate) sequential_readers: Counter,
    /// A permit for each pack in memory.
    pub(crate) uploads: Semaphore,
    /// Set by the last checkpoint, after which no write is accepted.
    pub(crate) is_stopping: AtomicBool,
    /// Set when the node begins to close its connections.
    pub(crate) is_draining: AtomicBool,
}

impl Shared {
    pub(crate) fn new(settings: Settings) -> Shared {
        let uploads = Semaphore::new(settings.uploads());
        Shared {
            settings,
            counters: Counters::default(),
            dirty_devices: Counter::default(),
            sequential_readers: Counter::default(),
            uploads,
            is_stopping: AtomicBool::new(false),
            is_draining: AtomicBool::new(false),
        }
    }

    /// It includes the location, so that a node with another one leaves the log alone.
    pub(crate) fn log_name(&self, device: &str) -> LogName {
        let Settings { bucket, prefix, .. } = &self.settings;
        LogName::new(LOG_KIND, format!("{bucket}/{prefix}{device}"))
    }

    /// The device of a log, if it is at this location.
    pub(crate) fn device_of<'a>(&self, log: &'a LogName) -> Option<&'a str> {
        let key = log.name.strip_prefix(&self.settings.bucket)?.strip_prefix('/')?;
        key.strip_prefix(&self.settings.prefix).filter(|name| !name.contains('/'))
    }
}

/// A head as the origin has it.
#[derive(Clone, Debug)]
pub(crate) struct StoredHead {
    pub(crate) head: Head,
    /// `None` in version 1.
    pub(crate) extension: Option<Extension>,
    pub(crate) etag: String,
}

impl StoredHead {
    pub(crate) fn writers(&self) -> Writers {
        self.extension.as_ref().map_or(Writers::Many, |extension| extension.writers)
    }

    /// Its extension, or one for this layout that changes nothing else.
    pub(crate) fn extended(&self, layout: u64) -> Extension {
        self.extension.clone().unwrap_or_else(|| Extension::new(layout, self.writers()))
    }
}

/// See the module.
pub(crate) struct Store {
    pub(crate) shared: Arc<Shared>,
    pub(crate) local: Rc<Local>,
    pub(crate) objects: Objects,
    pub(crate) reads_ahead: bool,
    /// The tasks of read-ahead that wait for the version of a pack.
    pub(crate) lookups: Cell<usize>,
}

impl Store {
    pub(crate) fn settings(&self) -> &Settings {
        &self.shared.settings
    }

    pub(crate) fn counters(&self) -> &Counters {
        &self.shared.counters
    }

    pub(crate) fn reactor(&self) -> &Reactor {
        &self.local.shard.reactor
    }

    /// The ID of this node's layout, which has one as soon as it has a log.
    pub(crate) fn layout_id(&self) -> u64 {
        self.local.view().layout.id
    }

    /// Fails if the head names another layout. That layout's log may have flushed writes that this one knows nothing of.
    pub(crate) fn check_layout(&self, name: &str, stored: &StoredHead) -> Result<(), Error> {
        match &stored.extension {
            Some(extension) if extension.layout != self.layout_id() => Err(Error::foreign(name)),
            _ => Ok(()),
        }
    }

    pub(crate) fn lineage(&self, name: &str, stored: &StoredHead) -> Lineage {
        Lineage::new(&self.settings().prefix, name, &stored.head, stored.extension.as_ref())
    }

    /// See [`Local::rebalance_lane`].
    pub(crate) fn rebalance_lane(&self, name: &str) {
        self.local.rebalance_lane(&self.shared.log_name(name));
    }

    /// Gives a device's log the durability of its head, unless the log follows the cluster, which no head can say.
    pub(crate) async fn match_log(&self, name: &str, durability: Durability) -> Result<(), Error> {
        if self.local.node.follows_cluster(&self.shared.log_name(name)) {
            return Ok(());
        }
        self.create_log(name, Some(durability)).await
    }

    /// Creates a device's log, or sets its durability. Without a choice, it has the cluster's tolerance.
    pub(crate) async fn create_log(
        &self,
        name: &str,
        choice: Option<Durability>,
    ) -> Result<(), Error> {
        let (Settings { bucket, prefix, .. }, log) = (self.settings(), self.shared.log_name(name));
        let created = self.local.create_log(&log, choice, bucket, prefix).await;
        created.map(drop).map_err(|error| Error::of_log(name, error))
    }

    /// Gives clients that are leaving a moment, and fails if `is_free` stays false.
    pub(crate) async fn wait_for_disconnect(
        &self,
        name: &str,
        is_free: impl Fn() -> bool,
    ) -> Result<(), Error> {
        let deadline = self.local.now().after(DISCONNECT_TIME_MAX);
        while !is_free() {
            if self.local.now() >= deadline {
                let message = format!("device {name} is in use; disconnect its clients first");
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            self.reactor().sleep(DISCONNECT_POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(crate) async fn get(
        &self,
        key: String,
        range: Option<ByteRange>,
    ) -> Result<Option<Bytes>, Error> {
        Ok(self.objects.get(&key, range, OBJECT_BYTES_MAX).await?.map(|object| object.bytes))
    }

    /// Gets as much of a range as the object has, which is nothing if it is missing or ends earlier.
    pub(crate) async fn get_available(&self, key: &str, range: ByteRange) -> Result<Bytes, Error> {
        match self.objects.head(key).await? {
            Some((length, _)) if length <= range.start => Ok(Bytes::new()),
            // Unlike the HEAD, a GET tells a missing key from a missing bucket.
            _ => Ok(self.get(key.to_owned(), Some(range)).await?.unwrap_or_default()),
        }
    }

    /// A device's head, which may be that of a deleted one.
    pub(crate) async fn head(&self, name: &str) -> Result<Option<StoredHead>, Error> {
        let key = head_key(&self.settings().prefix, name);
        let Some(object) = self.objects.get(&key, None, OBJECT_BYTES_MAX).await? else {
            return Ok(None);
        };
        let (head, extension) = Head::decode(&key, &object.bytes)?;
        Ok(Some(StoredHead { head, extension, etag: object.etag }))
    }

    /// The head of a device that exists.
    pub(crate) async fn live_head(&self, name: &str) -> Result<StoredHead, Error> {
        let stored = self.head(name).await?;
        stored.filter(|it| !it.head.is_deleted).ok_or_else(|| Error::no_device(name))
    }

    /// Writes the successor of `old`. `None` if another writer has replaced that. After an error the write may still
    /// take effect, and the same call can be repeated.
    pub(crate) async fn swap_head(
        &self,
        name: &str,
        old: Option<&StoredHead>,
        head: &Head,
        extension: Option<&Extension>,
    ) -> Result<Option<StoredHead>, Error> {
        let revision = old.map_or(0, |old| old.head.revision.wrapping_add(1));
        let (head, etag) = (Head { revision, ..head.clone() }, old.map(|old| old.etag.as_str()));
        let key = head_key(&self.settings().prefix, name);
        let condition = etag.map_or(Condition::Absent, Condition::Matches);
        let error = match self.objects.put(&key, head.encode_with(extension), condition).await {
            Ok(etag) => return Ok(Some(StoredHead { head, extension: extension.cloned(), etag })),
            Err(error) => error,
        };
        match self.head(name).await? {
            Some(found) if found.head == head && found.extension.as_ref() == extension => {
                Ok(Some(found))
            }
            found if found.as_ref().map(|it| it.etag.as_str()) == etag => Err(error.into()),
            _ => Ok(None),
        }
    }

    /// Writes a pack or map part, and returns its ETag. No key is ever used for other content.
    pub(crate) async fn upload(&self, key: &str, bytes: &Bytes) -> Result<String, Error> {
        let etag = self.objects.put(key, bytes.clone(), Condition::None).await?;
        self.counters().uploaded_bytes.add(bytes.len() as u64);
        Ok(etag)
    }

    /// Hands an uploaded pack to the cache as a client's PUT would, so that reads and later merges need not fetch it.
    pub(crate) async fn write_allocate(&self, key: &str, etag: String, bytes: Bytes) {
        let shard = &self.local.shard;
        if shard.settings.write_allocate == WriteAllocate::Off {
            return;
        }
        let name = NameRef { bucket: &self.settings().bucket, key };
        let write = Write { id: WriteId(shard.next_request_id()), touched: Touched::Key(name) };
        match invalidate::begin(shard, &write).await {
            Ok(Some(began)) => {
                let brought = (Brought { etag: etag.into(), bytes, headers: None }, began);
                written::settle(shard, name, (write.id, Stage::Settled), brought, &Signer::Node)
                    .await;
            }
            Ok(None) => invalidate::announce(shard, &write, Stage::Settled).await,
            Err(_) => {}
        }
    }

    pub(crate) async fn delete(&self, keys: impl Iterator<Item = &String>) -> Result<(), Error> {
        let deleting = stream::iter(keys.map(Ok::<_, Error>));
        let deleting = deleting.try_for_each_concurrent(DELETES_IN_FLIGHT_MAX, |key| async move {
            self.objects.delete(key).await?;
            self.counters().deleted_objects.add(1);
            Ok(())
        });
        deleting.await
    }
}
