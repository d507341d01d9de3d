//! One run of a database's Postgres server, from its start to its stop.
//!
//! `instance` launches the supervisor and talks to it. `start` gets the data directory and the claim, through `host`.
//! [`Server::open`] then makes a new archive the current one, and only after that may clients connect.

mod host;
mod instance;
mod start;

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use nilas_service::access::{Mode, PrefixGrant};
use tokio::net::TcpStream;
use tokio::sync::{Mutex, Semaphore};

use self::host::Machine;
use self::instance::Instance;
pub(super) use self::start::coverage;
pub(crate) use self::start::{CopySource, Source};
use super::archives::{self, Location};
use super::backups::{self, InUse};
use super::claim::Claim;
use super::ledger::{self, Ledger, Position};
use super::stream::{self, Stream};
use crate::databases::Databases;
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::logs::Kind;
use crate::shared::record::Record;
use crate::shared::supervisor::protocol::{Backup, Order, Stopped};

/// How often a running server checks its claim, and attaches its stream again.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// After this the server is killed, and recovers from its WAL at the next start.
const STOP_TIME_MAX: Duration = Duration::from_secs(120);
/// Running and waiting.
const BACKUPS_MAX: usize = 2;
const ARCHIVING_TIME_MAX: Duration = Duration::from_secs(60);
const ARCHIVING_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Dropping it kills the server.
pub(crate) struct Server {
    databases: Arc<Databases>,
    record: Record,
    instance: Instance,
    claim: Claim,
    /// Held during a backup.
    backing_up: Mutex<()>,
    backup_places: Semaphore,
    _in_use: InUse,
}

impl Server {
    fn host(&self) -> Machine<'_> {
        let Server { databases, record, instance, .. } = self;
        Machine { databases, record, instance, early_inventory: None }
    }

    /// The record from which it was started.
    pub(super) fn record(&self) -> &Record {
        &self.record
    }

    pub(crate) fn generation(&self) -> u64 {
        self.claim.generation
    }

    pub(super) fn run_id(&self) -> &str {
        &self.claim.id
    }

    /// The run from whose clean stop it has started.
    pub(super) fn resumed_run(&self) -> Option<&str> {
        self.claim.resumed_run.as_deref()
    }

    /// What its recovery may have lost.
    pub(crate) fn warning(&self) -> Option<&'static str> {
        self.claim.warning
    }

    /// A connection to Postgres's port.
    pub(crate) async fn connect(&self) -> io::Result<TcpStream> {
        self.instance.connect().await
    }

    /// A session in the database `postgres`, whose commits do not wait for the stream.
    pub(crate) async fn superuser(&self) -> Result<tokio_postgres::Client> {
        self.instance.superuser(nilas_launcher::postgres::USER).await
    }

    /// The same in the clients' database, whose settings its owner controls.
    pub(super) async fn superuser_in_database(&self) -> Result<tokio_postgres::Client> {
        self.instance.superuser(&self.record.name).await
    }

    /// Waits until it is gone, and returns the cause. It is cancel safe.
    pub(crate) async fn exited(&self) -> String {
        self.instance.exited().await
    }

    /// Takes the first backup of a new archive, and enters that into the ledger. The node must be able to connect.
    pub(crate) async fn open(&self) -> Result<()> {
        if !self.claim.archive.backups.is_empty() {
            return Ok(());
        }
        self.superuser().await?.batch_execute(&self.setup_statements()).await?;
        // A backup needs an archive that exists.
        match self.stream() {
            Some(stream) => stream::streaming(&self.databases, &stream).await?,
            None => self.archive_wal().await?,
        }
        let (began_at, backed_up) = self.store_backup().await?;
        self.claim.enter_archive(&self.host(), began_at, backed_up).await
    }

    /// Replaces the logins of earlier streams. The transaction gets an ID even without one, so there is WAL to archive.
    fn setup_statements(&self) -> String {
        let mut statements = String::from(
            "SELECT pg_current_xact_id();
            DO $$ DECLARE old name; BEGIN
                FOR old IN SELECT rolname FROM pg_roles WHERE rolreplication AND NOT rolsuper LOOP
                    EXECUTE format('ALTER ROLE %I NOLOGIN NOREPLICATION PASSWORD NULL', old);
                END LOOP;
            END $$;",
        );
        if let Some(Stream { name, password, .. }) = self.stream() {
            statements += &format!("CREATE ROLE {name} LOGIN REPLICATION PASSWORD '{password}'");
        }
        statements
    }

    /// Returns once the backup and its WAL are in the archive.
    pub(super) async fn back_up(&self) -> Result<()> {
        // A request that wakes the database can meet its daily backup.
        let Ok(_place) = self.backup_places.try_acquire() else {
            return Err(
                ErrorKind::Conflict.error("one backup runs and another waits; try again later")
            );
        };
        let _only_one = self.backing_up.lock().await;
        let (time, position) = self.store_backup().await?;
        self.update(|ledger| {
            let archive = ledger.current_mut()?;
            archive.backups.push(time);
            archive.backed_up = position;
            Ok(())
        })
        .await
    }

    async fn store_backup(&self) -> Result<(Timestamp, Position)> {
        let backup = self.instance.order_with::<Backup>(&self.grant(), Order::Backup).await;
        let Backup { consistent_at } = backup.map_err(|error| {
            let message = format!("the backup failed: {error}");
            self.instance.log.write(Kind::Error, &message);
            ErrorKind::Unavailable.error(message)
        })?;
        self.instance.log.line(&format!("stored a backup that recovers from {consistent_at} on"));
        Ok((consistent_at, self.position().await?))
    }

    pub(super) async fn position(&self) -> Result<Position> {
        let select = "SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint,
            (pg_current_wal_lsn() - '0/0')::bigint";
        let row = self.superuser().await?.query_one(select, &[]).await?;
        Ok(Position { next_transaction: row.try_get(0)?, wal_bytes: row.try_get(1)? })
    }

    /// Returns once the bucket has all acknowledged commits. With streaming, [`Self::watch`] must be running.
    pub(super) async fn archive_wal(&self) -> Result<()> {
        if let Some(stream) = self.stream() {
            // A node that has lost its store must first receive them again.
            let pending = "SELECT WHERE NOT EXISTS
                (SELECT FROM pg_stat_replication WHERE flush_lsn >= $1::text::pg_lsn)";
            self.wait_for_wal("SELECT pg_current_wal_flush_lsn()::text", pending).await?;
            return stream::flush(&self.databases, &stream).await;
        }
        self.instance.renew(&self.grant()).await?;
        // The reload wakes an archiver that pauses after failures.
        let switch = "SELECT pg_walfile_name(pg_switch_wal()) || '.ready', pg_reload_conf()";
        let pending = "SELECT FROM pg_ls_archive_statusdir()
            WHERE name LIKE '%.ready' AND name <= $1 LIMIT 1";
        self.wait_for_wal(switch, pending).await
    }

    /// Waits until the query `pending` has no row for the end of the WAL, which `select_end` gives as text.
    async fn wait_for_wal(&self, select_end: &str, pending: &str) -> Result<()> {
        let client = self.superuser().await?;
        let end: String = client.query_one(select_end, &[]).await?.try_get(0)?;
        let waiting = async {
            while client.query_opt(pending, &[&end]).await?.is_some() {
                tokio::time::sleep(ARCHIVING_POLL_INTERVAL).await;
            }
            Ok(())
        };
        tokio::time::timeout(ARCHIVING_TIME_MAX, waiting).await.map_err(|_| {
            let name = &self.record.name;
            ErrorKind::Unavailable
                .error(format!("its WAL is not archived; see `nilas logs {name}`"))
        })?
    }

    /// Keeps the credentials fresh and the stream attached. Ends the server if it must not take further commits.
    pub(super) async fn watch(&self) -> Infallible {
        let checking = async {
            loop {
                // A recovery detaches the stream to cut this server off. `admit_stream` covers one after this check.
                if let Ok(ledger) = ledger::read(&self.databases, self.id()).await {
                    match self.claim.confirm(&self.host(), &ledger).await {
                        Ok(()) => self.attach().await,
                        Err(error) => self.instance.kill(&error.message).await,
                    }
                }
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        let grant = self.grant();
        tokio::select! {
            never = checking => never,
            never = self.instance.keep_renewing(&grant) => never,
        }
    }

    /// Decides on a connection of the node, whose stream is therefore attached. If the claim still holds now, a recovery
    /// has yet to make its own, and its detach will end this connection. So no delay lets a replaced server commit.
    pub(super) async fn admit_stream(&self, name: &str) -> Result<()> {
        if self.stream().is_none_or(|stream| stream.name != name) {
            return Err(ErrorKind::Conflict.error("the database has another archive"));
        }
        ledger::read(&self.databases, self.id()).await?.check_claim(&self.claim.id)
    }

    /// Commits wait through other failures. A gap would make them wait for ever, so it closes the archive.
    async fn attach(&self) {
        let Some(stream) = self.stream() else { return };
        if let Err(ApiError { kind: ErrorKind::Conflict, message }) =
            stream::attach(&self.databases, &stream).await
            && self
                .update(|ledger| ledger.current_mut().map(|it| it.is_closed = true))
                .await
                .is_ok()
        {
            let cause = format!("its next start begins a new archive, because {message}");
            self.instance.kill(&cause).await;
        }
    }

    /// Stops it cleanly if it still runs, and records what the archive has. It is gone afterwards, also after an error.
    pub(crate) async fn stop(&self) -> Result<()> {
        let grant = self.grant();
        let stopping = async {
            // This fails on a full disk, where Postgres may still stop cleanly with the credentials that it has.
            let _ = self.instance.renew(&grant).await;
            let stopped: Stopped = self.instance.order(Order::Stop).await?;
            self.instance.exited().await;
            Ok(stopped)
        };
        let too_slow = |_| Err(ErrorKind::Unavailable.error("its shutdown took too long"));
        let stopped = tokio::time::timeout(STOP_TIME_MAX, stopping).await.unwrap_or_else(too_slow);
        if let Err(error) = &stopped {
            self.instance.kill(&error.message).await;
        }
        self.claim.release(&self.host(), stopped.as_ref().ok()).await?;
        stopped.map(drop)
    }

    /// Changes the ledger, unless another server has claimed it.
    async fn update(&self, change: impl Fn(&mut Ledger) -> Result<()> + Sync) -> Result<()> {
        self.claim.update(&self.host(), change).await.map(drop)
    }

    fn id(&self) -> &str {
        &self.record.database().id
    }

    fn stream(&self) -> Option<Stream> {
        archives::stream_of(&self.databases, &self.record, &self.claim.archive)
    }

    fn grant(&self) -> PrefixGrant {
        Location::new(&self.databases, self.id(), self.claim.archive.number).grant(Mode::ReadWrite)
    }
}

/// Deletes the data directories of a database that has been deleted, or was not created. Its backups expire later.
pub(crate) async fn remove(databases: &Arc<Databases>, record: &Record) -> Result<()> {
    let _in_use = InUse::new(databases, &record.database().id);
    instance::remove_volume(databases, record).await?;
    let marking = ledger::update(databases, &record.database().id, |ledger| {
        ledger.server.clear();
        ledger.removed_at.get_or_insert_with(Timestamp::now);
        Ok(())
    });
    match marking.await {
        Ok(ledger) if ledger.archives.is_empty() => backups::purge(databases, &ledger).await,
        Err(error) if error.kind != ErrorKind::Gone => Err(error),
        _ => Ok(()),
    }
}
