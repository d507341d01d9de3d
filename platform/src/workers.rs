//! The state that all modules for workers share, their routes, and their background tasks.
//! The tasks start once the database is ready. The rest of the process does not wait for that.

pub(crate) mod caller;
pub(crate) mod request;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::routing::get;
use axum::{Json, Router};
use futures::future::{FutureExt, try_join3};
use nilas_dashboard::{Dashboard, Page};
use nilas_http::{AdminToken, Failure};
use tokio::io::AsyncReadExt;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::database::{Database, Status};
use crate::error::{ErrorKind, Result};
use crate::platform::Platform;
use caller::Admin;

/// The pause after a background step has failed. It doubles with each further failure.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Timers stand still while a machine is suspended, so a long sleep looks at the wall clock this often.
const SLEEP_STEP_MAX: Duration = Duration::from_secs(60);
/// How long the background tasks may take to end.
const SHUTDOWN_MAX: Duration = Duration::from_secs(5);
/// Secrets become environment variables, which Linux limits to 128 KiB each.
const SECRET_BYTES_MAX: usize = 64 << 10;

/// It exists if `platform.postgres` is set.
pub(crate) struct Workers {
    pub platform: Arc<Platform>,
    pub runner: crate::runner::Runner,
    pub pods: crate::pods::Pods,
    pub exporter: crate::logs::Exporter,
    pub backlog: crate::logs::Backlog,
    pub holders: crate::credentials::Holders,
    pub database: Database,
    pub databases: crate::databases::Databases,
    pub streams: crate::databases::stream::Streams,
    pub containers: crate::containers::Containers,
    pub sockets: crate::gateway::Sockets,
    pub feed: crate::feed::Feed,
    pub tables: crate::tables::Tables,
    pub journal: crate::registry::Journal,
    pub services: crate::services::Services,
    pub capacity: crate::services::capacity::Capacity,
    /// Cancelled when the process stops, once its containers have ended.
    pub shutdown: CancellationToken,
    pub metrics: crate::jobs::metrics::Metrics,
}

impl Workers {
    /// It does not wait for Postgres.
    pub async fn new(
        platform: &Arc<Platform>,
        admin_token: AdminToken,
    ) -> Result<Option<Arc<Workers>>, Failure> {
        let Some(postgres) = &platform.settings.postgres else { return Ok(None) };
        let tables = crate::tables::Tables::new(platform)?;
        Ok(Some(Arc::new(Workers {
            platform: Arc::clone(platform),
            runner: crate::runner::Runner::new(platform).await?,
            pods: Default::default(),
            exporter: Default::default(),
            backlog: Default::default(),
            holders: Default::default(),
            database: Database::new(postgres.expose(), platform.settings.path.as_deref())?,
            databases: Default::default(),
            streams: crate::databases::stream::Streams::new(platform, admin_token),
            containers: Default::default(),
            feed: crate::feed::Feed::new(&tables),
            sockets: Default::default(),
            tables,
            journal: Default::default(),
            services: Default::default(),
            capacity: crate::services::capacity::Capacity::new(&platform.settings),
            shutdown: CancellationToken::new(),
            metrics: Default::default(),
        })))
    }

    /// Runs `step` until shutdown: at once, after the time that it returns, when `topic` is notified, and after each
    /// reconnect. `what` names the work in the log.
    pub async fn repeat<F>(&self, what: &str, topic: &str, mut step: impl FnMut() -> F)
    where
        F: Future<Output = Result<Option<Duration>>>,
    {
        let mut wakeup = self.database.subscribe(topic);
        let mut retry = RETRY_MIN;
        let steps = async {
            loop {
                self.database.ready().await;
                let pause = match step().await {
                    Ok(pause) => {
                        retry = RETRY_MIN;
                        pause
                    }
                    Err(error) => {
                        tracing::warn!("{what} failed, and is tried again in {retry:?}: {error}");
                        let pause = retry;
                        retry = (retry * 2).min(RETRY_MAX);
                        Some(pause)
                    }
                };
                tokio::select! {
                    () = wakeup.changed() => {}
                    () = self.sleep(pause) => {}
                }
            }
        };
        self.shutdown.run_until_cancelled(steps).await;
    }

    /// Sleeps for `pause`, or for ever.
    pub async fn sleep(&self, pause: Option<Duration>) {
        let Some(pause) = pause else { return std::future::pending().await };
        let began = self.platform.clock.wall();
        let mut left = pause;
        while !left.is_zero() {
            let step = left.min(SLEEP_STEP_MAX);
            tokio::time::sleep(step).await;
            let passed_ms = self.platform.clock.wall().0.saturating_sub(began.0);
            left = (left - step).min(pause.saturating_sub(Duration::from_millis(passed_ms)));
        }
    }

    /// The current value of a secret, without a byte order mark and final line breaks.
    pub async fn secret(&self, name: &str) -> Result<String> {
        let refuse = |why: &str| ErrorKind::InvalidInput.error(format!("the secret {name} {why}"));
        let Some(directory) = &self.platform.settings.secrets_path else {
            return Err(refuse("needs a directory; set platform.secrets_path"));
        };
        if name.contains('/') || name.starts_with('.') {
            return Err(refuse("has an invalid name; use letters, digits and underscores"));
        }
        let path = directory.join(name);
        let mut text = String::new();
        let read = async {
            let file = tokio::fs::File::open(&path).await?;
            file.take(SECRET_BYTES_MAX as u64 + 1).read_to_string(&mut text).await
        };
        let cure = format!("write its value to {} as UTF-8 text", path.display());
        read.await.map_err(|error| refuse(&format!("cannot be read ({error}); {cure}")))?;
        let value = text.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
        if value.is_empty() || value.contains('\0') || text.len() > SECRET_BYTES_MAX {
            return Err(refuse(&format!("is empty, binary or larger than 64 KiB; {cure}")));
        }
        Ok(value.to_owned())
    }
}

/// Everything under `/v1`.
pub(crate) fn routes(workers: &Arc<Workers>) -> Router {
    Router::new()
        .route("/v1/workers", get(status))
        .merge(crate::check::routes())
        .merge(crate::credentials::routes(workers))
        .merge(crate::logs::routes())
        .merge(crate::runner::routes())
        .merge(Dashboard::new(Page::Workers, &workers.platform.config).routes())
        .merge(crate::events::routes())
        .merge(crate::services::on_leader(workers, crate::databases::routes()))
        .merge(crate::containers::routes(workers))
        .merge(crate::feed::routes())
        .merge(crate::gateway::routes(workers))
        .merge(crate::queues::routes())
        .merge(crate::state::routes())
        .merge(crate::jobs::routes())
        .merge(crate::registry::routes())
        .merge(crate::schedule::routes())
        .with_state(Arc::clone(workers))
}

async fn status(_: Admin, State(workers): State<Arc<Workers>>) -> Json<Status> {
    Json(workers.database.status())
}

/// Runs the background tasks until shutdown, and keeps the database until `serving` has ended too. Fails if a task panics.
pub(crate) async fn run(
    workers: Arc<Workers>,
    serving: impl Future<Output = ()>,
) -> Result<(), tokio::task::JoinError> {
    let work = async {
        if workers.shutdown.run_until_cancelled(workers.database.ready()).await.is_none() {
            return Ok(());
        }
        let mut tasks = JoinSet::new();
        tasks.spawn(crate::feed::run(workers.clone()));
        tasks.spawn(crate::queues::run(workers.clone()));
        tasks.spawn(crate::jobs::dispatch::run(workers.clone()));
        tasks.spawn(crate::logs::run(workers.clone()));
        tasks.spawn(crate::pods::leftovers::run(workers.clone()));
        tasks.spawn(crate::upkeep::run(workers.clone()));
        tasks.spawn(crate::jobs::retention::run(workers.clone()));
        tasks.spawn(crate::registry::recover(workers.clone()));
        tasks.spawn(crate::schedule::ticker::run(workers.clone()));
        while let Some(Some(ended)) = workers.shutdown.run_until_cancelled(tasks.join_next()).await
        {
            ended?;
        }
        if tokio::time::timeout(SHUTDOWN_MAX, tasks.join_all()).await.is_err() {
            tracing::warn!(
                "runs did not stop in time; their jobs continue when their leases expire"
            );
        }
        Ok(())
    };
    let services = crate::services::run(Arc::clone(&workers));
    let services = tokio::spawn(crate::logs::store_during(Arc::clone(&workers), services));
    workers.database.maintain_during(try_join3(work, services, serving.map(Ok))).await.map(drop)
}
