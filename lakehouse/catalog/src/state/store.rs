//! Reads the state. Requests other than polls revalidate it at the node, and those that arrive together share that read.
//! The catalog refuses to serve rather than forget tables: a state that is damaged, missing, or older than one
//! that this process has seen gives 503.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::Error as StorageError;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt, PutMode};
use tokio::sync::{Mutex, OnceCell, watch};
use tokio::time::Instant;

use super::writer::Queue;
use super::{State, format, probe};
use crate::error::{Error, Kind, Result, storage_failure};
use crate::location::Location;
use crate::storage::Storage;

pub(crate) const STATE_OBJECT: &str = "_nilas/catalog.json";
/// Shows that there was a state, even if all its tables lie outside `tables/`.
const MARKER_OBJECT: &str = "_nilas/catalog.created";

/// A state and the ETag under which it is stored.
#[derive(Clone)]
pub(super) struct Stored {
    pub(super) state: Arc<State>,
    pub(super) etag: Option<String>,
}

pub(crate) struct StateStore {
    pub(super) storage: Storage,
    pub(super) object: Location,
    pub(super) queue: Queue,
    /// The write ID of the last state that this process has copied. It is locked during a copy.
    pub(super) copied: Mutex<Option<String>>,
    /// The newest state that this process has read or written.
    newest: watch::Sender<Option<Stored>>,
    /// The state that this process is writing, and its JSON. A read can find it before the write has ended.
    pub(super) in_flight: watch::Sender<Option<(Bytes, Arc<State>)>>,
    /// Whether commits overlap, and the last write of the state has succeeded moments ago.
    pub(super) is_busy: AtomicBool,
    reads_started: AtomicU64,
    /// The number of the last read that finished, and its error. It is locked during a read.
    last_read: Mutex<(u64, Option<Error>)>,
    /// When that read began, if it succeeded.
    confirmed_at: watch::Sender<Option<Instant>>,
    origin_checked: OnceCell<()>,
}

impl StateStore {
    pub(crate) fn new(storage: Storage) -> Self {
        Self {
            object: storage.root.join(STATE_OBJECT),
            storage,
            queue: Queue::default(),
            copied: Mutex::new(None),
            newest: watch::Sender::new(None),
            in_flight: watch::Sender::new(None),
            is_busy: AtomicBool::new(false),
            reads_started: AtomicU64::new(0),
            last_read: Mutex::new((0, None)),
            confirmed_at: watch::Sender::new(None),
            origin_checked: OnceCell::new(),
        }
    }

    /// Does at startup what the first requests would otherwise wait for. They repeat whatever fails here.
    pub(crate) async fn prepare(&self) {
        if self.current().await.is_ok()
            && let Err(error) = self.check_origin().await
        {
            tracing::error!("the catalog cannot commit: {}", error.message);
        }
        self.save_first_copy().await;
    }

    /// A state that has every change which was acknowledged before this call.
    pub(crate) async fn current(&self) -> Result<Arc<State>> {
        Ok(self.revalidated().await?.state)
    }

    /// A state that has all changes of this process, and those that others acknowledged more than `age_max` ago.
    pub(crate) async fn recent(&self, age_max: Duration) -> Result<Arc<State>> {
        let is_recent = self.confirmed_at.borrow().is_some_and(|at| at.elapsed() < age_max);
        match self.newest() {
            Some(newest) if is_recent => Ok(newest.state),
            _ => self.current().await,
        }
    }

    /// A state that is probably current, for a change that the writer will check against the stored one.
    pub(crate) fn while_busy(&self) -> Option<Arc<State>> {
        self.newest().filter(|_| self.is_busy.load(SeqCst)).map(|it| it.state)
    }

    pub(super) async fn revalidated(&self) -> Result<Stored> {
        let started_before = self.reads_started.load(SeqCst);
        let mut last_read = self.last_read.lock().await;
        // A read that was already under way may have missed a change.
        if last_read.0 <= started_before {
            let number = self.reads_started.fetch_add(1, SeqCst) + 1;
            let started = Instant::now();
            let error = self.read_or_create().await.err();
            self.confirmed_at.send_replace(error.is_none().then_some(started));
            match (&last_read.1, &error) {
                (None, Some(it)) => tracing::error!("the catalog is unavailable: {}", it.message),
                (Some(_), None) => tracing::info!("the catalog is available"),
                _ => {}
            }
            *last_read = (number, error);
        }
        match &last_read.1 {
            Some(error) => Err(error.clone()),
            None => Ok(self.newest().expect("a read has succeeded")),
        }
    }

    pub(super) async fn check_origin(&self) -> Result<()> {
        let folder = self.storage.path("_nilas");
        let check = || probe::check_conditional_puts(self.storage.store(), &folder);
        let checked = self.origin_checked.get_or_try_init(check).await;
        checked.copied().map_err(|message| Kind::Unavailable.error(message))
    }

    pub(super) fn newest(&self) -> Option<Stored> {
        self.newest.borrow().clone()
    }

    /// A read and a write can finish in either order.
    pub(super) fn remember(&self, stored: Stored) {
        self.newest.send_modify(|newest| {
            if newest.as_ref().is_none_or(|it| it.state.counter <= stored.state.counter) {
                *newest = Some(stored);
            }
        });
    }

    async fn read_or_create(&self) -> Result<()> {
        if self.read().await? {
            return Ok(());
        }
        if self.newest().is_none() && !self.has_traces().await? {
            self.create().await?;
        }
        // The traces may be those of a process that has just created it.
        if self.read().await? {
            return Ok(());
        }
        Err(self.refusal(
            "is missing, but this location has had a catalog; run `nilas catalog restore`",
        ))
    }

    /// Returns whether the object exists.
    async fn read(&self) -> Result<bool> {
        let known = self.newest();
        let if_none_match = known.as_ref().and_then(|known| known.etag.clone());
        let options = GetOptions { if_none_match, ..GetOptions::default() };
        let failure = |error| storage_failure(&format!("read {}", self.object), &error);
        let response = match self.storage.store().get_opts(self.object.path(), options).await {
            Err(StorageError::NotModified { .. }) => return Ok(true),
            Err(StorageError::NotFound { .. }) => return Ok(false),
            response => response.map_err(failure)?,
        };
        let etag = response.meta.e_tag.clone();
        // The read has raced with this process's own write.
        if etag.is_some() && self.newest().is_some_and(|newest| newest.etag == etag) {
            return Ok(true);
        }
        let own = self.in_flight.borrow().clone();
        let json = response.bytes().await.map_err(failure)?;
        let state = match own {
            Some((written, state)) if written == json => state,
            _ => Arc::new(format::decode(&json).map_err(|problem| self.refusal(&problem))?),
        };
        if known.is_some_and(|known| state.descends_from(&known.state) == Some(false)) {
            return Err(self.refusal(
                "lacks commits that this process has seen; if it was restored on purpose, restart \
                 nilas-platform, and otherwise run `nilas catalog restore`",
            ));
        }
        self.remember(Stored { state, etag });
        Ok(true)
    }

    async fn has_traces(&self) -> Result<bool> {
        let store = self.storage.store();
        let failure = |error| storage_failure(&format!("list {}", self.storage.root), &error);
        let mut tables = store.list(Some(&self.storage.path("tables")));
        if tables.try_next().await.map_err(failure)?.is_some() {
            return Ok(true);
        }
        match store.head(&self.storage.path(MARKER_OBJECT)).await {
            Err(StorageError::NotFound { .. }) => Ok(false),
            found => found.map(|_| true).map_err(failure),
        }
    }

    async fn create(&self) -> Result<()> {
        self.check_origin().await?;
        let store = self.storage.store();
        let failure = |error| storage_failure(&format!("create {}", self.object), &error);
        let mut state = State::default();
        state.advance();
        let json = format::encode(&state).into();
        match store.put_opts(self.object.path(), json, PutMode::Create.into()).await {
            Ok(_) | Err(StorageError::AlreadyExists { .. }) => {}
            Err(error) => return Err(failure(error)),
        }
        store.put(&self.storage.path(MARKER_OBJECT), "".into()).await.map(drop).map_err(failure)
    }

    pub(super) fn refusal(&self, problem: &str) -> Error {
        Kind::Unavailable.error(format!("the catalog's state {} {problem}", self.object))
    }
}
