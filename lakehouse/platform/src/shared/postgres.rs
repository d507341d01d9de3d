//! The connections to Postgres: a pool for statements, and one that listens for notifications.
//!
//! The listening connection decides whether the database counts as available. Each time it connects, it checks the
//! schema and wakes all subscribers, because notifications are lost while nobody listens.

mod connection;
mod managed;
mod migrate;
mod wakeups;

use std::convert::Infallible;
use std::error::Error;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use deadpool_postgres::{Client, GenericClient, Manager, Pool, PoolError};
use nilas_http::Failure;
use nilas_launcher::postgres::Directory;
use serde::Serialize;
use tokio::sync::watch;
use tokio_postgres::AsyncMessage;
use tokio_postgres::error::SqlState;

use crate::shared::error::{ApiError, ErrorKind, Result};
use connection::Target;
pub(crate) use wakeups::Wakeup;
use wakeups::Wakeups;

const MANAGED: &str = "managed";
const CONNECTIONS_MAX: usize = 8;
/// Further connections for claims and renewals, so that a flood of requests costs no lease.
const RESERVED_CONNECTIONS_MAX: usize = 2;
/// How long a caller waits for the first start, or for a connection.
const WAIT_MAX: Duration = Duration::from_secs(30);
const RECONNECT_MIN: Duration = Duration::from_millis(20);
const RECONNECT_MAX: Duration = Duration::from_secs(1);

/// Whether the database can be used.
#[derive(Clone, PartialEq, Serialize)]
#[serde(tag = "state", content = "message", rename_all = "lowercase")]
pub(crate) enum Status {
    Starting,
    Ready,
    Unavailable(String),
}

pub(crate) struct Database {
    target: Target,
    managed: Option<Directory>,
    pool: Pool,
    reserved: Pool,
    status: watch::Sender<Status>,
    epoch: AtomicU64,
    wakeups: Wakeups,
}

impl Database {
    /// Checks the value of `platform.postgres` and the files that it names, without connecting.
    pub(crate) fn check(postgres: &str) -> Result<(), String> {
        if postgres == MANAGED { Ok(()) } else { Target::parse(postgres).map(drop) }
    }

    /// Takes `platform.postgres` and `platform.path`. Nothing connects before `stay_connected`.
    pub(crate) fn new(postgres: &str, path: Option<&Path>) -> Result<Database, Failure> {
        let (target, managed) = if postgres == MANAGED {
            let path = path.ok_or("a managed Postgres needs platform.path")?.join("postgres");
            let directory = Directory::open(&path)
                .map_err(|it| format!("cannot use {} (platform.path): {it}", path.display()))?;
            let (host, user) = (directory.host(), nilas_launcher::postgres::USER);
            (Target::parse(&format!("host={host} user={user}"))?, Some(directory))
        } else {
            (Target::parse(postgres)?, None)
        };
        let pool = |size| {
            let manager = Manager::new(target.config.clone(), target.tls.clone());
            Pool::builder(manager).max_size(size).build()
        };
        let database = Database {
            pool: pool(CONNECTIONS_MAX)?,
            reserved: pool(RESERVED_CONNECTIONS_MAX)?,
            status: watch::Sender::new(Status::Starting),
            epoch: AtomicU64::new(0),
            wakeups: Wakeups::default(),
            target,
            managed,
        };
        if postgres == MANAGED
            && let Err(error) = nilas_launcher::postgres::check_installed()
        {
            database.report(managed::cannot_start(&error));
        }
        Ok(database)
    }

    /// Whether processes with another `platform.path` may use it too.
    pub(crate) fn is_shared(&self) -> bool {
        self.managed.is_none()
    }

    pub(crate) fn status(&self) -> Status {
        self.status.borrow().clone()
    }

    /// Rises when the connection is lost and when it returns, since the server may then have other data.
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::SeqCst)
    }

    /// Waits, without a limit, until the database is connected and has the right schema.
    pub(crate) async fn ready(&self) {
        let _ = self.status.subscribe().wait_for(|status| *status == Status::Ready).await;
    }

    /// A connection from the pool. Holding one while waiting for another can exhaust the pool.
    pub(crate) async fn client(&self) -> Result<Client> {
        self.take(&self.pool).await
    }

    /// A connection for a single statement that a lease depends on.
    pub(crate) async fn reserved_client(&self) -> Result<Client> {
        self.take(&self.reserved).await
    }

    /// A connection outside the pools, and the future that drives it until it closes.
    pub(crate) async fn dedicated_client(
        &self,
    ) -> Result<(tokio_postgres::Client, impl Future<Output = ()> + use<>)> {
        let connecting = async { Ok(self.target.config.connect(self.target.tls.clone()).await?) };
        let (client, connection) = in_time(connecting).await?;
        Ok((client, async { drop(connection.await) }))
    }

    async fn take(&self, pool: &Pool) -> Result<Client> {
        in_time(async {
            let _ = self.status.subscribe().wait_for(|status| *status != Status::Starting).await;
            if let Status::Unavailable(message) = self.status() {
                return Err(ErrorKind::Unavailable.error(message));
            }
            pool.get().await.map_err(|error| match error {
                PoolError::Backend(error) => ErrorKind::Unavailable.error(unreachable(&error)),
                other => ErrorKind::Internal.error(other.to_string()),
            })
        })
        .await
    }

    /// Subscribe before reading what the topic stands for, or a change in between is missed.
    pub(crate) fn subscribe(&self, topic: &str) -> Wakeup {
        self.wakeups.subscribe(topic)
    }

    /// Keeps a managed server alive until `work` is done.
    pub(crate) async fn maintain_during<T>(&self, work: impl Future<Output = T>) -> T {
        let mut server = None;
        let result = tokio::select! {
            result = work => result,
            never = managed::supervise(self, &mut server) => match never {},
        };
        self.drop_idle_connections();
        managed::stop(server).await;
        result
    }

    /// Nothing can use the database unless this runs.
    pub(crate) async fn stay_connected(&self) -> Infallible {
        let mut pause = RECONNECT_MIN;
        loop {
            if let Err(message) = self.listen().await {
                self.report(message);
            }
            self.epoch.fetch_add(1, Ordering::SeqCst);
            let was_connected = self.status() == Status::Ready;
            pause = if was_connected { RECONNECT_MIN } else { (pause * 5 / 4).min(RECONNECT_MAX) };
            tokio::time::sleep(pause).await;
        }
    }

    /// Connects, migrates, and delivers notifications until the connection ends.
    async fn listen(&self) -> Result<(), String> {
        let connecting = async { Ok(self.target.config.connect(self.target.tls.clone()).await) };
        let (mut client, mut connection) =
            match in_time(connecting).await.map_err(|it| it.message)? {
                Ok(connected) => connected,
                // The server is starting, or its supervisor has reported a better reason.
                Err(_) if self.managed.is_some() && self.status() != Status::Ready => return Ok(()),
                Err(error) => return Err(unreachable(&error)),
            };
        let deliver = async {
            while let Some(Ok(message)) =
                std::future::poll_fn(|it| connection.poll_message(it)).await
            {
                if let AsyncMessage::Notification(notification) = message {
                    self.wakeups.wake(notification.payload());
                }
            }
        };
        let mut migrated = self.subscribe(migrate::TOPIC);
        let prepare = async {
            client.batch_execute("LISTEN nilas").await?;
            migrate::run(&mut client).await?;
            // After a failover, these may lead to the old server.
            self.drop_idle_connections();
            self.epoch.fetch_add(1, Ordering::SeqCst);
            if self.status.send_replace(Status::Ready) != Status::Ready {
                tracing::info!("Postgres is connected, and workers can run");
            }
            self.wakeups.wake_all();
            // A newer release may migrate the schema while this one runs.
            loop {
                migrated.changed().await;
                migrate::run(&mut client).await?;
            }
        };
        tokio::select! {
            () = deliver => Ok(()),
            failed = prepare => Result::<()>::map_err(failed, |error| error.message),
        }
    }

    fn drop_idle_connections(&self) {
        for pool in [&self.pool, &self.reserved] {
            pool.retain(|_, _| false);
        }
    }

    /// Marks the database as unavailable. Each reason is logged once.
    pub(crate) fn report(&self, message: String) {
        let status = Status::Unavailable(message.clone());
        if self.status.send_replace(status.clone()) != status {
            tracing::warn!("workers cannot run: {message}");
        }
    }
}

/// Wakes the subscribers of `topic` in all processes, when the transaction commits.
pub(crate) async fn notify(client: &impl GenericClient, topic: &str) -> Result<()> {
    let statement = client.prepare_cached("SELECT pg_notify('nilas', $1)").await?;
    client.execute(&statement, &[&topic]).await?;
    Ok(())
}

/// Bounds the wait for a server that keeps its connections but does not respond.
pub(crate) async fn in_time<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(WAIT_MAX, work).await.unwrap_or_else(|_| {
        let message = format!("Postgres did not respond within {WAIT_MAX:?}; try again");
        Err(ErrorKind::Unavailable.error(message))
    })
}

/// Converts the seconds until a deadline, which may have passed.
pub(crate) fn pause(seconds: Option<f64>) -> Option<Duration> {
    seconds.map(|seconds| Duration::try_from_secs_f64(seconds).unwrap_or_default())
}

/// Omits the server's details, which can quote rows.
fn describe(error: &tokio_postgres::Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(reported), _) => reported.message().to_owned(),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}

fn unreachable(error: &tokio_postgres::Error) -> String {
    format!(
        "cannot connect to Postgres ({}); check the server and platform.postgres",
        describe(error)
    )
}

impl From<tokio_postgres::Error> for ApiError {
    fn from(error: tokio_postgres::Error) -> ApiError {
        // The classes of SQLSTATE: connection, transaction state, rollback, resources, locks, shutdown and I/O.
        const PASSING: [&str; 7] = ["08", "25", "40", "53", "55", "57", "58"];
        let is_passing = match error.code() {
            Some(&SqlState::CHARACTER_NOT_IN_REPERTOIRE) => {
                return ErrorKind::InvalidInput.error("a name contains a zero byte; remove it");
            }
            Some(code) => PASSING.iter().any(|class| code.code().starts_with(class)),
            None => error.is_closed() || error.source().is_some_and(|it| it.is::<std::io::Error>()),
        };
        let cause = describe(&error);
        if is_passing {
            return ErrorKind::Unavailable.error(format!("Postgres failed ({cause}); try again"));
        }
        ErrorKind::Internal.error(format!("Postgres refused a statement: {cause}"))
    }
}
