//! What workers, containers and databases have in common: the registry, Postgres, the runner, logs and the election.
//! [`Context`] holds its state. Nothing here imports one of the products.

pub(crate) mod caller;
pub(crate) mod cloud_event;
pub(crate) mod credentials;
pub(crate) mod document;
pub(crate) mod error;
pub(crate) mod harness;
pub(crate) mod holds;
pub(crate) mod id;
pub(crate) mod lake;
pub(crate) mod logins;
pub(crate) mod logs;
pub(crate) mod mutation;
pub(crate) mod platform;
pub(crate) mod pods;
pub(crate) mod postgres;
pub(crate) mod record;
pub(crate) mod registry;
pub(crate) mod request;
pub(crate) mod runner;
pub(crate) mod schedule;
pub(crate) mod sdk;
pub(crate) mod semaphores;
pub(crate) mod services;
pub(crate) mod supervisor;
pub(crate) mod tables;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::routing::get;
use axum::{Json, Router};
use nilas_base::Backoff;
use nilas_http::Failure;
use tokio::io::AsyncReadExt;
use tokio_util::sync::CancellationToken;

use self::caller::Admin;
use self::error::{ErrorKind, Result};
use self::platform::Platform;
use self::postgres::{Database, Status};

/// The pause after a background step has failed. It doubles with each further failure.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Timers stand still while a machine is suspended, so a long sleep looks at the wall clock this often.
const SLEEP_STEP_MAX: Duration = Duration::from_secs(60);
/// Secrets become environment variables, which Linux limits to 128 KiB each.
const SECRET_BYTES_MAX: usize = 64 << 10;

/// Each product dereferences to it. It exists if `platform.postgres` is set.
pub(crate) struct Context {
    pub platform: Arc<Platform>,
    pub runner: runner::Runner,
    pub pods: pods::Pods,
    pub exporter: logs::Exporter,
    pub backlog: logs::Backlog,
    pub holders: credentials::Holders,
    pub database: Database,
    pub tables: tables::Tables,
    pub journal: registry::Journal,
    pub services: services::Services,
    pub capacity: services::capacity::Capacity,
    /// Cancelled when the process stops, once its containers have ended.
    pub shutdown: CancellationToken,
}

/// The state of a router: the context itself, or a product.
pub(crate) trait HasContext: Send + Sync {
    fn context(&self) -> &Context;
}

impl HasContext for Context {
    fn context(&self) -> &Context {
        self
    }
}

impl<T: Deref<Target = Context> + Send + Sync> HasContext for T {
    fn context(&self) -> &Context {
        self
    }
}

impl Context {
    /// It does not wait for Postgres.
    pub(crate) async fn new(
        platform: &Arc<Platform>,
        activate: registry::Activate,
    ) -> Result<Option<Arc<Context>>, Failure> {
        let Some(postgres) = &platform.settings.postgres else { return Ok(None) };
        let tables = tables::Tables::new(platform)?;
        Ok(Some(Arc::new(Context {
            platform: Arc::clone(platform),
            runner: runner::Runner::new(platform).await?,
            pods: Default::default(),
            exporter: Default::default(),
            backlog: Default::default(),
            holders: Default::default(),
            database: Database::new(postgres.expose(), platform.settings.path.as_deref())?,
            tables,
            journal: registry::Journal::new(activate),
            services: Default::default(),
            capacity: services::capacity::Capacity::new(&platform.settings),
            shutdown: CancellationToken::new(),
        })))
    }

    /// Runs `step` until shutdown: at once, after the time that it returns, when `topic` is notified, and after each
    /// reconnect. `what` names the work in the log.
    pub(crate) async fn repeat<F>(&self, what: &str, topic: &str, mut step: impl FnMut() -> F)
    where
        F: Future<Output = Result<Option<Duration>>>,
    {
        let mut wakeup = self.database.subscribe(topic);
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        let steps = async {
            loop {
                self.database.ready().await;
                let pause = match step().await {
                    Ok(pause) => {
                        backoff.reset();
                        pause
                    }
                    Err(error) => {
                        let pause = backoff.advance();
                        tracing::warn!("{what} failed, and is tried again in {pause:?}: {error}");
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
    pub(crate) async fn sleep(&self, pause: Option<Duration>) {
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
    pub(crate) async fn secret(&self, name: &str) -> Result<String> {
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

/// The routes under `/v1` that belong to no single product.
pub(crate) fn routes(context: &Arc<Context>) -> Router {
    Router::new()
        .route("/v1/workers", get(status))
        .merge(credentials::routes(context))
        .merge(logs::routes())
        .merge(runner::routes())
        .merge(registry::routes())
        .with_state(Arc::clone(context))
}

async fn status(_: Admin, State(context): State<Arc<Context>>) -> Json<Status> {
    Json(context.database.status())
}
