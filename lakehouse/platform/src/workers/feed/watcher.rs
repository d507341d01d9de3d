//! Finds the tables of one catalog that have changed, by hints, polling and listing.
//! It remembers which version of each table is recorded, so a poll that finds no change sends Postgres nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::{StreamExt, stream};
use nilas_base::Backoff;
use nilas_catalog_client::{CatalogSession, CatalogSettings};
use nilas_iceberg::catalog::TableName as Name;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::catalog::{self, Version};
use super::store;
use crate::shared::cloud_event::{CATALOG_SOURCE, COMMIT_TYPE};
use crate::shared::error::Result;
use crate::shared::postgres::in_time;
use crate::shared::registry;
use crate::shared::tables::{TableName, Tables};
use crate::workers::Workers;
use crate::workers::schedule::checks;
use crate::workers::subscribers::catch_up;

/// With more hints waiting, all tables are polled instead.
const HINTS_MAX: usize = 1024;
/// For polls, and again for hints. Each look can take a connection to Postgres.
const LOOKS_AT_ONCE_MAX: usize = 2;
/// The transactions of one look. A table that needs more gets back in line.
const ROUNDS_MAX: usize = 16;
const RETRY_MIN: Duration = Duration::from_millis(250);
/// Failures are logged once the pause has grown to this, because the node and the catalog may still be starting.
const RETRY_QUIET_MAX: Duration = Duration::from_secs(4);

pub(super) struct Watcher {
    tables: Tables,
    catalog_index: usize,
    state: Mutex<State>,
    hinted: Notify,
    poll_now: Notify,
    list_now: Notify,
}

#[derive(Default)]
struct State {
    /// The tables to poll, each with the version that Postgres is known to have.
    watched: BTreeMap<Name, Option<Version>>,
    /// The subjects of triggers, and the tables that schedules follow. They are polled even while they do not exist.
    subjects: BTreeSet<Name>,
    hints: BTreeSet<Name>,
    /// When a hint was last left to the next poll, which then accepts no older response.
    hinted_at: Option<Instant>,
    /// Whether the last poll failed. Its backoff then decides when to try again.
    is_failing: bool,
}

impl Watcher {
    pub(crate) fn new(tables: &Tables, catalog_index: usize) -> Watcher {
        Watcher {
            tables: tables.clone(),
            catalog_index,
            state: Mutex::default(),
            hinted: Notify::new(),
            poll_now: Notify::new(),
            list_now: Notify::new(),
        }
    }

    pub(crate) fn session(&self) -> &CatalogSession {
        &self.tables.catalogs()[self.catalog_index]
    }

    pub(crate) fn settings(&self) -> &CatalogSettings {
        self.session().settings()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn full_name(&self, name: &Name) -> TableName {
        let catalog = Some(self.settings().name.clone());
        TableName { catalog, namespace: name.namespace.0.clone(), table: name.name.clone() }
    }

    fn is_included(&self, name: &Name) -> bool {
        self.settings().wants(name) && !self.full_name(name).is_system()
    }

    /// Watches a table, whether or not the catalog's settings include it.
    pub(crate) fn watch(&self, name: Name) {
        if !self.full_name(&name).is_system() && !self.state().watched.contains_key(&name) {
            self.state().watched.insert(name.clone(), None);
            self.hint(name);
        }
    }

    pub(crate) fn hint(&self, name: Name) {
        let mut state = self.state();
        if self.is_included(&name) && state.watched.len() < self.settings().tables_max {
            state.watched.entry(name.clone()).or_default();
        }
        if state.hints.len() >= HINTS_MAX {
            state.hinted_at = Some(Instant::now());
            self.poll_now.notify_one();
        } else if state.watched.contains_key(&name) {
            state.hints.insert(name);
            self.hinted.notify_one();
        }
    }

    pub(crate) fn hint_all(&self) {
        self.state().hinted_at = Some(Instant::now());
        self.list_now.notify_one();
        self.poll_now.notify_one();
    }

    /// How old a response to a poll or listing may be.
    fn age_max(&self) -> Duration {
        let since_hint = self.state().hinted_at.map_or(Duration::MAX, |at| at.elapsed());
        self.settings().poll_age_max().min(since_hint)
    }

    /// Never returns.
    pub(crate) async fn run(&self, workers: &Workers) {
        let settings = self.settings();
        let poll = || async {
            let names = self.state().watched.keys().cloned().collect();
            let outcome = self.look_at_all(workers, names, self.age_max()).await;
            self.state().is_failing = outcome.is_err();
            outcome
        };
        tokio::join!(
            workers
                .repeat("reading the feed's tables", "reconnect", || self.read_positions(workers)),
            workers
                .repeat("reading commit triggers", "deployments", || self.read_subjects(workers)),
            periodically(settings.listing_interval, &self.list_now, || self.list()),
            periodically(settings.poll_interval, &self.poll_now, poll),
            self.follow_hints(workers),
        );
    }

    async fn follow_hints(&self, workers: &Workers) {
        loop {
            self.hinted.notified().await;
            let names = std::mem::take(&mut self.state().hints);
            let outcome = self.look_at_all(workers, names, Duration::ZERO).await;
            if outcome.is_err() {
                let mut state = self.state();
                state.hinted_at = Some(Instant::now());
                if !state.is_failing {
                    self.poll_now.notify_one();
                }
            }
        }
    }

    /// After a reconnect the database may be another, so every table is compared with it again.
    async fn read_positions(&self, workers: &Workers) -> Result<Option<Duration>> {
        let select =
            "SELECT table_name FROM feed_positions WHERE catalog = $1 AND dropped_at IS NULL";
        let rows = workers.database.client().await?.query(select, &[&self.settings().name]).await?;
        let mut state = self.state();
        state.watched.values_mut().for_each(|version| *version = None);
        state
            .watched
            .extend(names(&rows).filter(|name| self.is_included(name)).map(|name| (name, None)));
        self.poll_now.notify_one();
        Ok(None)
    }

    async fn read_subjects(&self, workers: &Workers) -> Result<Option<Duration>> {
        let select = "SELECT DISTINCT subject FROM subscriptions WHERE type = $1 AND source = $2 AND subject IS NOT NULL";
        let source = format!("{CATALOG_SOURCE}{}", self.settings().name);
        let rows = workers.database.client().await?.query(select, &[&COMMIT_TYPE, &source]).await?;
        let followed = checks::followed_tables(workers, &self.settings().name).await?;
        let all = || names(&rows).chain(followed.iter().map(TableName::in_catalog));
        self.state().subjects = all().collect();
        all().for_each(|name| self.watch(name));
        Ok(None)
    }

    async fn list(&self) -> Result<()> {
        let listed = catalog::list(self.session(), self.age_max()).await?;
        let State { watched, subjects, hints, .. } = &mut *self.state();
        watched.retain(|name, version| {
            *version != Some(Version::Missing) || subjects.contains(name) || hints.contains(name)
        });
        for name in listed.tables.into_iter().filter(|name| self.is_included(name)) {
            watched.entry(name).or_insert_with(|| {
                self.poll_now.notify_one();
                None
            });
        }
        listed
            .troubles
            .first()
            .map_or(Ok(()), |cause| Err(catalog::listing_failure(self.session(), cause)))
    }

    /// Returns the first failure, after trying all.
    async fn look_at_all(
        &self,
        workers: &Workers,
        names: BTreeSet<Name>,
        age_max: Duration,
    ) -> Result<()> {
        let at_once = self.settings().requests_in_flight_max.min(LOOKS_AT_ONCE_MAX);
        let mut looks = stream::iter(names)
            .map(|name| self.look(workers, name, age_max))
            .buffer_unordered(at_once);
        let mut outcome = Ok(());
        while let Some(looked) = looks.next().await {
            outcome = outcome.and(looked);
        }
        outcome
    }

    async fn look(&self, workers: &Workers, name: Name, age_max: Duration) -> Result<()> {
        let full_name = self.full_name(&name);
        let recorded = self.state().watched.get(&name).cloned().flatten();
        let Some(mut table) =
            catalog::load_if_changed(self.session(), &name, recorded.as_ref(), age_max).await?
        else {
            return Ok(());
        };
        for _ in 0..ROUNDS_MAX {
            let position =
                in_time(store::position(&workers.database.client().await?, &full_name)).await?;
            let mut has_arrived = store::is_current(position.as_ref(), table.metadata.as_ref());
            if !has_arrived {
                registry::require_restored(workers).await?;
                // `advance` needs a load that began after the position was read.
                let newer = catalog::load_if_changed(
                    self.session(),
                    &name,
                    Some(&table.version),
                    Duration::ZERO,
                )
                .await?;
                table = newer.unwrap_or(table);
                let mut client = workers.database.client().await?;
                let advance = store::advance(
                    &mut client,
                    &full_name,
                    position.as_ref(),
                    table.metadata.as_ref(),
                );
                has_arrived = in_time(advance).await?;
            }
            if has_arrived {
                let has_new_schema =
                    table.version.schema_id() != recorded.as_ref().map_or(0, Version::schema_id);
                if has_new_schema
                    || recorded.as_ref().is_none_or(|it| *it == Version::Missing)
                    || table.metadata.is_none()
                {
                    in_time(catch_up::request(&workers.database.client().await?, &full_name))
                        .await?;
                }
                in_time(checks::request_for_table(workers, &full_name)).await?;
                // The feed has no entry for a table that is created again and stays empty, or whose column is replaced.
                if table.metadata.as_ref().is_some_and(|it| it.current().is_none())
                    || has_new_schema
                {
                    let client = workers.database.client().await?;
                    in_time(catch_up::request_for_writers(&client, &full_name)).await?;
                }
                self.state().watched.insert(name, Some(table.version));
                return Ok(());
            }
        }
        self.hint(name);
        Ok(())
    }
}

fn names(rows: &[tokio_postgres::Row]) -> impl Iterator<Item = Name> {
    rows.iter()
        .filter_map(|row| Some(row.get::<_, &str>(0).parse::<TableName>().ok()?.in_catalog()))
}

/// Runs `step` at once, after each `interval`, when `now` is notified, and sooner after a failure.
async fn periodically<F>(interval: Duration, now: &Notify, step: impl Fn() -> F)
where
    F: Future<Output = Result<()>>,
{
    let (mut backoff, mut is_logged) = (Backoff::new(RETRY_MIN, Duration::MAX), false);
    loop {
        let mut pause = interval;
        match step().await {
            Ok(()) => {
                backoff.reset();
                is_logged = false;
            }
            Err(error) => {
                if backoff.pause() >= RETRY_QUIET_MAX && !is_logged {
                    tracing::warn!("the change feed is delayed, and keeps trying: {error}");
                    is_logged = true;
                }
                pause = backoff.advance().min(interval);
            }
        }
        let _ = tokio::time::timeout(pause, now.notified()).await;
    }
}
