//! The main loop for one catalog: it lists the tables, polls each of them, and emits an event for
//! every change. Requests run concurrently, up to a limit, and this loop handles their results one
//! at a time.
//!
//! `request` sends the requests, `tables` decides which tables are watched, and `loads` handles a
//! table's new metadata and credentials.

mod loads;
mod request;
mod tables;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use nilas_base::{Clock, HashMap, Monotonic, Rng};
use nilas_cache::cluster::Cluster;
use nilas_catalog_client::CatalogSettings;
use nilas_iceberg::catalog::{Routes, StorageCredentials, TableAnswer, TableName};
use tokio::sync::{Notify, mpsc};
use tokio::task::{Id, JoinError, JoinSet};

use super::client::Client;
use super::discovery;
use super::event::CatalogEvent;
use super::hint::HintQueue;
use super::peers;
use super::probe::login_cure;
use super::quick::{Reason, TableUse};
use super::schedule::{Ended, Intervals, Schedule, Task};
use super::status::{CatalogCount, CatalogStatus};
use super::trouble::{Trouble, is_login_failure};
use request::{Found, Outcome, list, load, renew};

/// How long the watcher sleeps when nothing is scheduled, and its shortest sleep.
const SLEEP_MAX: Duration = Duration::from_secs(60);
const SLEEP_MIN: Duration = Duration::from_millis(1);

/// The last known state of a table.
#[derive(Default)]
struct Known {
    etag: Option<String>,
    /// Identifies the version of the metadata. `None` until the table has been loaded.
    state: Option<State>,
    credentials: StorageCredentials,
}

#[derive(PartialEq, Eq)]
enum State {
    At(String),
    /// The hash of metadata that has no location yet.
    Hash(u64),
}

/// The arguments of [`Watcher::new`].
pub(super) struct WatcherParts {
    pub(super) settings: Arc<CatalogSettings>,
    pub(super) client: Client,
    pub(super) status: Arc<CatalogStatus>,
    pub(super) hints: HintQueue,
    pub(super) uses: mpsc::Receiver<Vec<TableUse>>,
    pub(super) cluster: Arc<OnceLock<Cluster>>,
    pub(super) events: mpsc::Sender<CatalogEvent>,
    pub(super) completed: Arc<Notify>,
    pub(super) clock: Clock,
    pub(super) rng: Rng,
}

/// Watches one catalog.
pub(super) struct Watcher {
    name: Arc<str>,
    settings: Arc<CatalogSettings>,
    client: Arc<Client>,
    status: Arc<CatalogStatus>,
    hints: HintQueue,
    uses: mpsc::Receiver<Vec<TableUse>>,
    cluster: Arc<OnceLock<Cluster>>,
    events: mpsc::Sender<CatalogEvent>,
    /// See `Catalogs::may_be_complete`.
    completed: Arc<Notify>,
    clock: Clock,
    schedule: Schedule,
    routes: Option<Arc<Routes>>,
    known: HashMap<TableName, Known>,
    /// The tables that `include` names. They are polled whatever listings say, even while they do not exist.
    named: BTreeSet<TableName>,
    /// The named tables whose last poll was a 404.
    absent: BTreeSet<TableName>,
    /// The watched tables that hints have named so recently that the last listing may lack them, and when.
    hinted: HashMap<TableName, Monotonic>,
    running: JoinSet<Outcome>,
    tasks: HashMap<Id, Task>,
}

/// The event receiver or all hint senders have been dropped, so the watcher must stop.
struct ChannelClosed;

impl Watcher {
    pub(super) fn new(parts: WatcherParts) -> Watcher {
        let WatcherParts {
            settings,
            client,
            status,
            hints,
            uses,
            cluster,
            events,
            completed,
            clock,
            rng,
        } = parts;
        let intervals = Intervals {
            poll: settings.poll_interval,
            listing: settings.listing_interval,
            in_flight_max: settings.requests_in_flight_max,
        };
        Watcher {
            name: settings.name.as_str().into(),
            schedule: Schedule::new(intervals, rng, clock.now()),
            named: discovery::named_tables(&settings),
            absent: BTreeSet::new(),
            hinted: HashMap::default(),
            settings,
            client: Arc::new(client),
            status,
            hints,
            uses,
            cluster,
            events,
            completed,
            clock,
            routes: None,
            known: HashMap::default(),
            running: JoinSet::new(),
            tasks: HashMap::default(),
        }
    }

    /// Runs until the event receiver or all hint senders are dropped.
    pub(super) async fn run(mut self) {
        loop {
            while let Some(task) = self.schedule.next(self.clock.now()) {
                self.begin(task);
            }
            let wake = self.schedule.wake_at().map(|at| at.since(self.clock.now()));
            let sleep = wake.unwrap_or(SLEEP_MAX).max(SLEEP_MIN);
            let handled = tokio::select! {
                Some(ended) = self.running.join_next_with_id() => self.end(ended).await,
                hint = self.hints.next() => match hint {
                    Some(table) => { self.hint(table); Ok(()) }
                    None => Err(ChannelClosed),
                },
                Some(uses) = self.uses.recv() => { self.note_uses(&uses); Ok(()) }
                () = tokio::time::sleep(sleep) => Ok(()),
            };
            if handled.is_err() {
                return;
            }
        }
    }

    fn begin(&mut self, task: Task) {
        let client = Arc::clone(&self.client);
        let handle = match (&task, &self.routes) {
            (_, None) if !self.named.is_empty() => {
                let settings = Arc::clone(&self.settings);
                self.running.spawn(async move { client.routes(&settings).await.map(Found::Routes) })
            }
            (Task::List, _) | (_, None) => {
                let (now, age_max) = (self.clock.now(), self.settings.poll_age_max());
                self.hinted.retain(|_, at| now.since(*at) < age_max);
                let settings = Arc::clone(&self.settings);
                self.running.spawn(async move { list(&client, &settings).await })
            }
            (Task::Load(table), Some(routes)) => {
                self.status.count(CatalogCount::Polls);
                let etag = self.known.get(table).and_then(|known| known.etag.clone());
                // The response must be newer than the last hint.
                let since_hint = self.hinted.get(table).map(|at| self.clock.now().since(*at));
                let reason = self.schedule.quick.reason(table);
                // A busy table accepts an old response too: only the built-in catalog gives one, and it sends hints.
                let age_max = match reason {
                    Some(Reason::Suspect) => Duration::ZERO,
                    _ => self.settings.poll_age_max().min(since_hint.unwrap_or(Duration::MAX)),
                };
                let (table, routes) = (table.clone(), Arc::clone(routes));
                self.running
                    .spawn(async move { load(&client, &routes, &table, etag, age_max).await })
            }
            (Task::Renew(table), Some(routes)) => {
                let (table, routes) = (table.clone(), Arc::clone(routes));
                self.running.spawn(async move { renew(&client, &routes, &table).await })
            }
        };
        self.tasks.insert(handle.id(), task);
    }

    async fn end(&mut self, ended: Result<(Id, Outcome), JoinError>) -> Result<(), ChannelClosed> {
        let (id, outcome) = match ended {
            Ok((id, outcome)) => (id, outcome),
            // The panic hook has already reported this bug. A retry may succeed.
            Err(error) => {
                let cause = "its task panicked; please report this bug".to_owned();
                (error.id(), Err(Trouble::Broken { cause }))
            }
        };
        let task = self.tasks.remove(&id).expect("each that runs is known");
        let now = self.clock.now();
        match outcome {
            Ok(found) => {
                self.update_place();
                self.schedule.done(&task, found.ended(), now);
                self.found(task, found).await
            }
            Err(trouble) => self.failed(task, trouble, now).await,
        }
    }

    async fn found(&mut self, task: Task, found: Found) -> Result<(), ChannelClosed> {
        if matches!(found, Found::Routes(_) | Found::Listed { .. }) {
            let routes_root = self.status.proxy.routes_root.lock();
            *routes_root.unwrap_or_else(std::sync::PoisonError::into_inner) =
                Some(self.client.routes_root());
        }
        match (task, found) {
            (_, Found::Routes(routes)) => self.start_named(routes).await,
            (_, Found::Listed { routes, listed }) => self.listed(routes, listed).await,
            (Task::Load(table) | Task::Renew(table), found) => {
                if matches!(found, Found::Table(_)) && self.absent.remove(&table) {
                    self.track(table.clone());
                }
                self.status.succeeded(Some(&table), self.clock.wall());
                match found {
                    Found::Table(TableAnswer::Loaded(loaded)) => self.loaded(table, *loaded).await,
                    Found::Credentials(credentials) => {
                        self.update_credentials(table, credentials).await
                    }
                    Found::Table(TableAnswer::Unchanged) => {
                        self.status.count(CatalogCount::PollsUnchanged);
                        self.schedule.quick.found_nothing(&table, 0);
                        Ok(())
                    }
                    Found::Routes(_) | Found::Listed { .. } => unreachable!("matched before"),
                }
            }
            (Task::List, _) => unreachable!("a listing finds a list"),
        }
    }

    fn note_uses(&mut self, uses: &[TableUse]) {
        self.update_place();
        for used in uses.iter().filter(|used| self.known.contains_key(&used.table)) {
            self.schedule.note_use(used, self.clock.now());
        }
    }

    fn update_place(&mut self) {
        let place = peers::place(&self.cluster);
        self.schedule.quick.set_place(place, self.clock.now(), self.clock.wall());
    }

    async fn failed(
        &mut self,
        task: Task,
        trouble: Trouble,
        now: Monotonic,
    ) -> Result<(), ChannelClosed> {
        let table = match &task {
            Task::Load(table) | Task::Renew(table) => Some(table.clone()),
            Task::List => None,
        };
        if let (true, Some(table)) = (trouble.is_missing(), &table) {
            // The table was dropped after it was listed, or is not a table. The next listing adds it again if it
            // exists.
            self.schedule.done(&task, Ended::Succeeded, now);
            return self.drop_table(table.clone()).await;
        }
        let ended = if trouble.is_of_catalog() {
            Ended::CatalogFailed(trouble.retry_after())
        } else if trouble.may_pass() {
            Ended::Failed
        } else {
            Ended::Refused
        };
        self.schedule.done(&task, ended, now);
        self.report_error(table, trouble.to_string()).await
    }

    async fn report_error(
        &self,
        table: Option<TableName>,
        cause: String,
    ) -> Result<(), ChannelClosed> {
        let is_first = self.status.failed(table.as_ref(), &cause, self.clock.wall());
        let (catalog, of) = (&*self.name, table.as_ref().map(ToString::to_string));
        if is_first {
            let effect = "the node keeps the last known state of its tables and retries";
            let cure = match is_login_failure(&cause) {
                true => format!(". {}", login_cure(&self.settings.proof)),
                false => String::new(),
            };
            tracing::warn!(catalog, table = of, "catalog error: {cause}; {effect}{cure}");
        } else {
            tracing::debug!(catalog, table = of, "catalog error: {cause}");
        }
        let catalog = Arc::clone(&self.name);
        self.emit(CatalogEvent::CatalogTrouble { catalog, table, cause }).await
    }

    /// Sends an event, and waits while the queue is full. That delays updates but loses none.
    async fn emit(&self, event: CatalogEvent) -> Result<(), ChannelClosed> {
        self.events.send(event).await.map_err(|_| ChannelClosed)
    }
}
