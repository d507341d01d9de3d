//! The main loop for one catalog: it lists the tables, polls each of them, and emits an event for
//! every change. Requests run concurrently, up to a limit, and this loop handles their results one
//! at a time.
//!
//! Incomplete information removes nothing: a table is dropped only after a 404, or after a complete
//! listing that lacks it.

mod request;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use nilas_base::{Clock, HashMap, Monotonic, Rng};
use nilas_cache::cluster::Cluster;
use nilas_catalog_client::CatalogSettings;
use nilas_iceberg::catalog::{
    Listed, LoadedTable, Routes, StorageCredentials, TableAnswer, TableName,
};
use nilas_iceberg::change::{is_numbered_metadata, table_version};
use tokio::sync::{Notify, mpsc};
use tokio::task::{Id, JoinError, JoinSet};
use xxhash_rust::xxh3::xxh3_64;

use super::client::Client;
use super::discovery;
use super::event::{CatalogEvent, TableSeen};
use super::hint::HintQueue;
use super::peers;
use super::probe::login_cure;
use super::quick::{Place, Reason, TableUse};
use super::schedule::{Ended, Intervals, Schedule, Task};
use super::status::{CatalogCount, CatalogStatus, TableStatus};
use super::trouble::{Trouble, is_login_failure};
use request::{Found, Outcome, list, load, renew};

/// The lifetime assumed for vended credentials that state no expiry. It is the minimum that AWS issues.
const CREDENTIALS_LIFE_ASSUMED: Duration = Duration::from_secs(15 * 60);
/// How long before their expiry credentials are renewed, capped at a third of their lifetime.
const RENEWAL_BEFORE_END: Duration = Duration::from_secs(5 * 60);
/// The minimum time between two renewals, whatever expiry the catalog states, unless the poll interval is shorter.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_secs(10);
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

    /// Starts to poll the named tables, ahead of the first listing.
    async fn start_named(&mut self, routes: Routes) -> Result<(), ChannelClosed> {
        self.routes = Some(Arc::new(routes));
        let now = self.clock.now();
        self.schedule.set(Task::List, now.after(SLEEP_MIN));
        if self.named.clone().into_iter().all(|table| self.adopt(table, now)) {
            return Ok(());
        }
        let cause = "catalog.include names more tables than catalog.tables_max; raise that limit";
        self.report_error(None, cause.to_owned()).await
    }

    /// Polls the named tables whose existence may have changed: a listing can hide a table that loads.
    fn recheck_named(&mut self, listed: &Listed) {
        // If a level or name contains a dot, the listing shows where the namespace really ends.
        let unlisted = self.named.iter().filter(|name| !listed.tables.contains(name));
        let unlisted: BTreeSet<String> = unlisted.map(ToString::to_string).collect();
        let misread =
            listed.tables.iter().map(ToString::to_string).filter(|it| unlisted.contains(it));
        for guess in misread.filter_map(|text| TableName::from_dotted(&text)) {
            self.named.remove(&guess);
            if self.absent.remove(&guess) {
                self.schedule.forget(&Task::Load(guess));
            }
        }
        for table in &self.named {
            let is_seen = self.known.get(table).is_some_and(|known| known.state.is_some());
            if self.absent.contains(table) || (is_seen && listed.is_gone(table)) {
                self.schedule.expedite(Task::Load(table.clone()), self.clock.now());
            }
        }
    }

    async fn listed(&mut self, routes: Routes, listed: Listed) -> Result<(), ChannelClosed> {
        self.status.count(CatalogCount::Listings);
        self.status.succeeded(None, self.clock.wall());
        self.recheck_named(&listed);
        let is_gone = |name: &&TableName| {
            listed.is_gone(name) && !self.named.contains(name) && !self.hinted.contains_key(*name)
        };
        let gone: Vec<TableName> = self.known.keys().filter(is_gone).cloned().collect();
        for table in gone {
            self.drop_table(table).await?;
        }
        let now = self.clock.now();
        for table in listed.tables {
            self.adopt(table, now);
        }
        for cause in &listed.troubles {
            self.report_error(None, cause.clone()).await?;
        }
        let mut shown = self.status.shown();
        let was_listed = shown.is_listed();
        shown.listed_at = Some(self.clock.wall());
        (shown.namespaces, shown.views) = (listed.namespaces, listed.views);
        shown.listing_troubles = listed.troubles;
        if shown.is_listed() && !was_listed {
            self.completed.notify_one();
        }
        self.routes = Some(Arc::new(routes));
        Ok(())
    }

    /// Starts to watch a table, unless it is already watched. Returns false if `tables_max` does not allow it.
    fn adopt(&mut self, table: TableName, now: Monotonic) -> bool {
        let task = Task::Load(table.clone());
        if self.schedule.has(&task) {
            return true;
        }
        if self.known.len() >= self.settings.tables_max && !self.known.contains_key(&table) {
            return false;
        }
        self.track(table);
        self.schedule.set(task, now);
        true
    }

    fn track(&mut self, table: TableName) {
        self.status.shown().tables.insert(table.clone(), TableStatus::default());
        self.known.insert(table, Known::default());
    }

    fn hint(&mut self, table: TableName) {
        let now = self.clock.now();
        if self.routes.is_none() {
            self.schedule.expedite(Task::List, now);
        } else if self.settings.wants(&table) && self.adopt(table.clone(), now) {
            self.hinted.insert(table.clone(), now);
            self.schedule.expedite(Task::Load(table), now);
        }
    }

    fn note_uses(&mut self, uses: &[TableUse]) {
        self.update_place();
        for used in uses.iter().filter(|used| self.known.contains_key(&used.table)) {
            self.schedule.note_use(used, self.clock.now());
        }
    }

    fn update_place(&mut self) {
        let place = self.cluster.get().map_or(Place::ALONE, peers::place);
        self.schedule.quick.set_place(place, self.clock.now(), self.clock.wall());
    }

    /// Passes a table's new version, or its end, to the proxy and perhaps to the other members.
    fn changed(&mut self, table: &TableName, version: Option<&str>) {
        self.status.proxy.invalidate(table);
        if self.settings.proxy.is_some() {
            self.status.proxy.versions.set_watched(table, version);
        }
        if self.schedule.quick.found_commit(table, self.clock.now())
            && let Some(cluster) = self.cluster.get()
        {
            peers::send(cluster, &self.name, table);
        }
    }

    async fn loaded(&mut self, table: TableName, loaded: LoadedTable) -> Result<(), ChannelClosed> {
        let Some(known) = self.known.get_mut(&table) else { return Ok(()) };
        let LoadedTable { etag, metadata_location, metadata, credentials, .. } = loaded;
        // Some catalogs vend credentials unrequested. Use them only if the operator has enabled that.
        let credentials = match self.settings.vended_credentials {
            true => credentials,
            false => StorageCredentials::default(),
        };
        let version = metadata_location.as_ref().map(|it| table_version(it, &metadata));
        let state = match &version {
            Some(version) => State::At(version.clone()),
            None => State::Hash(xxh3_64(&metadata)),
        };
        // Many catalogs derive the ETag from the location, and would return 304 for a table that was created again.
        known.etag = etag
            .clone()
            .filter(|_| !metadata_location.as_deref().is_some_and(is_numbered_metadata));
        if known.state.as_ref() == Some(&state) {
            self.schedule.quick.found_nothing(&table, metadata.len());
            return self.update_credentials(table, credentials).await;
        }
        known.state = Some(state);
        known.credentials = credentials.clone();
        self.changed(&table, version.as_deref());
        self.status.count(CatalogCount::TablesSeen);
        self.plan_renewal(&table, &credentials);
        let catalog = Arc::clone(&self.name);
        let seen = TableSeen { catalog, table, etag, metadata_location, metadata, credentials };
        self.emit(CatalogEvent::TableSeen(Box::new(seen))).await
    }

    /// Stores the credentials of a table whose metadata is unchanged, and emits an event if they are new.
    async fn update_credentials(
        &mut self,
        table: TableName,
        credentials: StorageCredentials,
    ) -> Result<(), ChannelClosed> {
        let Some(known) = self.known.get_mut(&table) else { return Ok(()) };
        let is_new = known.credentials != credentials;
        known.credentials.clone_from(&credentials);
        self.plan_renewal(&table, &credentials);
        if !is_new {
            return Ok(());
        }
        self.status.count(CatalogCount::CredentialsRenewed);
        let catalog = Arc::clone(&self.name);
        self.emit(CatalogEvent::CredentialsRenewed { catalog, table, credentials }).await
    }

    /// Schedules a renewal before these credentials expire.
    fn plan_renewal(&mut self, table: &TableName, credentials: &StorageCredentials) {
        let task = Task::Renew(table.clone());
        if credentials.is_empty() {
            return self.schedule.forget(&task);
        }
        let now = self.clock.wall();
        let known = credentials.expires_at();
        let known = known.map(|end| Duration::from_millis(end.0.saturating_sub(now.0)));
        let assumed = credentials.has_unknown_end().then_some(CREDENTIALS_LIFE_ASSUMED);
        let life = known.into_iter().chain(assumed).min().unwrap_or(CREDENTIALS_LIFE_ASSUMED);
        let wait = life - RENEWAL_BEFORE_END.min(life / 3);
        let wait = wait.max(RENEWAL_INTERVAL_MIN.min(self.settings.poll_interval));
        self.schedule.set(task, self.clock.now().after(wait));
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

    async fn drop_table(&mut self, table: TableName) -> Result<(), ChannelClosed> {
        let was_seen = self.known.remove(&table).is_some_and(|known| known.state.is_some());
        if was_seen {
            self.changed(&table, None);
        }
        self.schedule.quick.forget(&table);
        if !self.named.contains(&table) {
            self.schedule.forget(&Task::Load(table.clone()));
        } else if self.absent.insert(table.clone()) {
            tracing::warn!(
                catalog = &*self.name,
                table = table.to_string(),
                "catalog.include names a table that does not exist; polling until it is created"
            );
        }
        self.hinted.remove(&table);
        self.schedule.forget(&Task::Renew(table.clone()));
        if self.status.shown().tables.remove(&table).is_some() {
            self.completed.notify_one();
        }
        if !was_seen {
            return Ok(());
        }
        self.status.count(CatalogCount::TablesGone);
        self.emit(CatalogEvent::TableGone { catalog: Arc::clone(&self.name), table }).await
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
