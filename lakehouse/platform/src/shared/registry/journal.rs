//! Makes revisions durable, first in the Iceberg table `nilas_sys.deployments` and then in Postgres.
//!
//! A revision exists once Iceberg has it. A change holds a lock in Postgres, copies the revisions that Postgres lacks,
//! appends its own to Iceberg, and copies that in the transaction of the lock.
//!
//! - A process that stops after its append leaves a revision that only Iceberg has. The next change, start or
//!   reconnect of any process copies it.
//! - An append can arrive after its sender has lost the lock. Its idempotency key is its sequence number, so only one
//!   append for each number succeeds. A holder of the lock that loses this race starts again.
//! - Each row names the database that held the lock. Rows of another database mean that Postgres was lost, with the
//!   record of which jobs have run, so their workers are paused. Containers and databases have no jobs, and continue.
//!   Only the lake's owner may do that, or append at all.
//! - If the Iceberg table was dropped or rolled back, it gets its rows again from Postgres.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use deadpool_postgres::{Client, Transaction};
use futures::future::BoxFuture;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::Value;
use tokio::sync::{Mutex, MutexGuard};

use super::change::Change;
use super::freshness::{self, Freshness};
use super::placement;
use super::revision::{self, Action, Revision, State};
use super::system_table::{self, PAGE_ROWS, Row};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::lake::owner::{self, Occasion};
use crate::shared::record::Kind;
use crate::shared::{Context, postgres};

/// Notified when Iceberg may have a revision that Postgres lacks.
const TOPIC: &str = "registry";
/// How often a change takes the lock. A lost race uses two: one to lose, and one to copy the winner.
const ROUNDS_MAX: usize = 6;
const TURN_WAIT_MAX: Duration = Duration::from_secs(60);

/// Puts a revision into effect, in the transaction that stores it. The flag says that its earlier jobs were lost.
pub(crate) type Activate =
    for<'a> fn(&'a Transaction<'a>, &'a Revision, bool) -> BoxFuture<'a, Result<()>>;

/// What one process knows about the registry.
pub(crate) struct Journal {
    activate: Activate,
    /// Changes take turns, so that those that wait hold no connection.
    turn: Mutex<()>,
    /// Whether Postgres has been compared with Iceberg since the last reconnect.
    is_compared: AtomicBool,
    pub freshness: Freshness,
}

impl Journal {
    pub(crate) fn new(activate: Activate) -> Journal {
        Journal {
            activate,
            turn: Mutex::default(),
            is_compared: AtomicBool::default(),
            freshness: Freshness::default(),
        }
    }

    async fn take_turn(&self) -> Result<MutexGuard<'_, ()>> {
        tokio::time::timeout(TURN_WAIT_MAX, self.turn.lock()).await.map_err(|_| {
            ErrorKind::Unavailable
                .error("earlier changes of deployments are still in progress; try again")
        })
    }
}

/// The response to a change.
#[derive(Serialize)]
pub(super) struct Applied {
    #[serde(flatten)]
    pub revision: Revision,
    /// False if the deployment was in this state already, and so has no new revision.
    changed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    url: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The numbers of `waiting` and `running` runs that undeploying a worker has cancelled.
    #[serde(skip_serializing_if = "Option::is_none")]
    cancelled: Option<Value>,
}

impl Applied {
    /// `earlier` was the latest revision before the change.
    fn new(context: &Context, revision: Revision, earlier: Option<&Revision>) -> Applied {
        let warnings = match revision.state {
            State::Undeployed => Vec::new(),
            _ => placement::warnings(context, &revision.record, earlier.map(|it| &it.record)),
        };
        Applied {
            changed: earlier.is_none_or(|earlier| earlier.sequence != revision.sequence),
            url: revision.url(&context.platform),
            warnings: warnings.into_iter().map(str::to_owned).collect(),
            cancelled: None,
            revision,
        }
    }
}

/// Brings Postgres up to date at the start, after each reconnect and after a change with an unknown outcome.
pub(crate) async fn recover(context: Arc<Context>) {
    let step = || async {
        context.journal.is_compared.store(false, Ordering::Relaxed);
        let compared = compare(&context).await;
        if compared.is_err() && !context.journal.freshness.is_confirmed(context.database.epoch()) {
            tracing::warn!("no run starts until Postgres is known to have all revisions");
        }
        compared.map(|()| None)
    };
    tokio::join!(
        context.repeat("reading nilas_sys.deployments", TOPIC, step),
        context.repeat("counting revisions", TOPIC, || freshness::ask_catalog(&context)),
    );
}

/// Fails while Postgres may be a new database whose deployments have not returned. An event would find no
/// subscriber there, and be lost.
pub(crate) async fn require_restored(context: &Context) -> Result<()> {
    if context.journal.is_compared.load(Ordering::Relaxed) {
        return Ok(());
    }
    let sql = "SELECT FROM deployments UNION ALL SELECT FROM revisions LIMIT 1";
    let has_any = context.database.client().await?.query_opt(sql, &[]).await?.is_some();
    if has_any { Ok(()) } else { compare(context).await }
}

async fn compare(context: &Context) -> Result<()> {
    let _turn = context.journal.take_turn().await?;
    let epoch = context.database.epoch();
    let mut client = context.database.client().await?;
    let mut locked = Locked::new(context, &mut client).await?;
    if !locked.catch_up().await? && locked.has_own_revisions().await? {
        // An earlier release wrote no claim.
        owner::check(context, Occasion::OwnRevisions).await?;
    }
    locked.transaction.commit().await?;
    context.journal.is_compared.store(true, Ordering::Relaxed);
    context.journal.freshness.confirm(epoch);
    Ok(())
}

/// A transaction that has all revisions, and in which no other is made.
pub(super) async fn lock<'a>(
    context: &'a Context,
    client: &'a mut Client,
) -> Result<Transaction<'a>> {
    owner::check(context, Occasion::Poll).await?;
    let mut locked = Locked::new(context, client).await?;
    locked.catch_up().await?;
    Ok(locked.transaction)
}

/// Makes a change. It runs to its end even if the client disconnects.
pub(super) async fn apply(
    context: Arc<Context>,
    change: Change,
    author: String,
) -> Result<Applied> {
    let task = tokio::spawn(async move {
        let turn = context.journal.take_turn().await?;
        let result = apply_in_rounds(&context, &change, &author).await;
        drop(turn);
        if result.is_ok() {
            // The client's next request must find the change. After a failure here, the notification brings it.
            if context.services.refresh(&context).await.is_ok() {
                context.services.await_term().await;
            }
        }
        // If Postgres is down, the reconnect takes the place of this notification.
        if result.as_ref().is_err_and(|error| error.kind == ErrorKind::Unavailable)
            && let Ok(client) = context.database.client().await
        {
            let _ = postgres::notify(&client, TOPIC).await;
        }
        result
    });
    task.await.map_err(|error| ErrorKind::Internal.error(format!("the change failed: {error}")))?
}

async fn apply_in_rounds(context: &Context, change: &Change, author: &str) -> Result<Applied> {
    for _ in 0..ROUNDS_MAX {
        let mut client = context.database.client().await?;
        let mut locked = Locked::new(context, &mut client).await?;
        if locked.catch_up().await? {
            // The copy must stay even if the change is refused.
            locked.transaction.commit().await?;
            continue;
        }
        let target = change.target(context, &locked.transaction).await?;
        let latest = revision::latest(&locked.transaction, &target.record.name).await?;
        let number = latest.as_ref().map_or(1, |latest| latest.revision + 1);
        if let Some(latest) = latest.as_ref().filter(|latest| target.is_met_by(latest)) {
            return Ok(Applied::new(context, latest.clone(), Some(latest)));
        }
        let revision = Revision {
            sequence: locked.last_sequence + 1,
            name: target.record.name.clone(),
            revision: number,
            action: target.action,
            state: target.state,
            record: target.record,
            code: target.code,
            author: author.to_owned(),
            created_at: locked.now,
        };
        owner::check(context, Occasion::OwnRevisions).await?;
        match locked.commit(&revision).await {
            Ok(cancelled) => {
                let mut applied = Applied::new(context, revision, latest.as_ref());
                applied.warnings.extend(target.warnings);
                return Ok(Applied { cancelled, ..applied });
            }
            Err(error) if error.kind == ErrorKind::Conflict => {}
            Err(error) => {
                let message = format!(
                    "{error}; the change may still take effect, so check `nilas history {}`",
                    revision.name
                );
                return Err(ErrorKind::Unavailable.error(message));
            }
        }
    }
    Err(ErrorKind::Conflict.error(
        "another writer keeps changing nilas_sys.deployments; check that all platforms of this \
         catalog have the same platform.postgres, and try again",
    ))
}

/// A transaction that holds the registry's lock.
struct Locked<'a> {
    context: &'a Context,
    transaction: Transaction<'a>,
    database_id: String,
    /// The highest sequence number in Postgres, including this transaction's.
    last_sequence: i64,
    now: Timestamp,
}

impl<'a> Locked<'a> {
    async fn new(context: &'a Context, client: &'a mut Client) -> Result<Locked<'a>> {
        let transaction = client.transaction().await?;
        let registry =
            transaction.query_one("SELECT database_id FROM registry FOR UPDATE", &[]).await?;
        // Only a statement that starts after the wait for the lock sees the previous holder's revisions.
        let sql = "SELECT coalesce(max(sequence), 0), clock_timestamp() FROM revisions";
        let state = transaction.query_one(sql, &[]).await?;
        Ok(Locked {
            context,
            transaction,
            database_id: registry.get(0),
            last_sequence: state.get(0),
            now: state.get(1),
        })
    }

    /// Returns what the revision has cancelled.
    async fn commit(mut self, revision: &Revision) -> Result<Option<Value>> {
        self.append(std::slice::from_ref(revision)).await?;
        (self.context.journal.activate)(&self.transaction, revision, false).await?;
        let cancelled = revision::cancelled_runs(&self.transaction, revision).await?;
        self.transaction.commit().await?;
        Ok(cancelled)
    }

    async fn append(&mut self, revisions: &[Revision]) -> Result<()> {
        let Some(first) = revisions.first() else { return Ok(()) };
        assert_eq!(first.sequence, self.last_sequence + 1, "revisions are numbered without gaps");
        let key = format!("revision-{}", first.sequence);
        system_table::append(&self.context.tables, &key, &self.database_id, revisions).await?;
        self.last_sequence += revisions.len() as i64;
        revision::insert(&self.transaction, revisions).await
    }

    /// Gives both stores the same revisions. Returns whether Postgres has changed.
    async fn catch_up(&mut self) -> Result<bool> {
        let last_in_iceberg = system_table::last_sequence(&self.context.tables).await?;
        if last_in_iceberg <= self.last_sequence {
            self.refill_iceberg(last_in_iceberg).await?;
            return Ok(false);
        }
        let rows = self.copy_from_iceberg().await?;
        let is_own = rows.iter().all(|row| row.database_id == self.database_id)
            || self.has_own_revisions().await?;
        let occasion = if is_own { Occasion::OwnRevisions } else { Occasion::ForeignRevisions };
        owner::check(self.context, occasion).await?;
        let mut pauses = Vec::new();
        for Row { mut revision, database_id } in rows {
            let is_restored = database_id != self.database_id || revision.action == Action::Recover;
            if is_restored
                && revision.state == State::Active
                && revision.record.kind == Kind::Worker
            {
                revision = Revision {
                    sequence: self.last_sequence + 1 + pauses.len() as i64,
                    revision: revision.revision + 1,
                    action: Action::Recover,
                    state: State::Paused,
                    author: self.context.platform.own_key()?.access_key,
                    created_at: self.now,
                    ..revision
                };
                pauses.push(revision.clone());
            }
            (self.context.journal.activate)(&self.transaction, &revision, is_restored).await?;
        }
        self.append(&pauses).await?;
        if !pauses.is_empty() {
            tracing::warn!(
                "this Postgres database is new; restored {} from nilas_sys.deployments, paused; \
                 continue each with `nilas resume`",
                nilas_base::counted(pauses.len() as u64, "deployment")
            );
        }
        Ok(true)
    }

    /// Each directory of `nilas up` has a key of its own.
    async fn has_own_revisions(&self) -> Result<bool> {
        let sql = "SELECT FROM revisions
            WHERE document->>'author' = $1 AND document->>'action' <> 'recover' LIMIT 1";
        let key = &self.context.platform.settings.access_key;
        Ok(self.transaction.query_opt(sql, &[key]).await?.is_some())
    }

    /// Returns the newest of the copied rows for each name.
    async fn copy_from_iceberg(&mut self) -> Result<Vec<Row>> {
        let mut newest = BTreeMap::new();
        loop {
            let rows = system_table::read_after(&self.context.tables, self.last_sequence).await?;
            let Some(last) = rows.last() else { return Ok(newest.into_values().collect()) };
            self.last_sequence = last.revision.sequence;
            let revisions: Vec<Revision> = rows.iter().map(|row| row.revision.clone()).collect();
            revision::insert(&self.transaction, &revisions).await?;
            newest.extend(rows.into_iter().map(|row| (row.revision.name.clone(), row)));
        }
    }

    async fn refill_iceberg(&self, mut last_in_iceberg: i64) -> Result<()> {
        while last_in_iceberg < self.last_sequence {
            tracing::warn!("nilas_sys.deployments has lost rows; copying them from Postgres");
            let page = revision::after(&self.transaction, last_in_iceberg, PAGE_ROWS).await?;
            // DELETE does not free the keys with which the rows were first appended.
            let key = format!("refill-{last_in_iceberg}-{}", self.now);
            system_table::append(&self.context.tables, &key, &self.database_id, &page).await?;
            last_in_iceberg = page.last().map_or(self.last_sequence, |last| last.sequence);
        }
        Ok(())
    }
}
