//! The revisions of databases: one at creation, one for each recovery or change of options, and one at deletion.

use std::sync::Arc;

use deadpool_postgres::{GenericClient, Transaction};

use super::change::{Change, Target};
use super::journal;
use super::revision::{self, Action, Revision, State};
use crate::shared::Context;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::Record;

/// Only the error `Unavailable` leaves it unknown whether the revision exists.
pub(crate) async fn create(context: &Arc<Context>, record: &Record, author: &str) -> Result<()> {
    apply(context, Action::Deploy, record, author).await
}

/// Returns the record with its new generation.
pub(crate) async fn recover(
    context: &Arc<Context>,
    record: &Record,
    generation: u64,
    author: &str,
) -> Result<Record> {
    let database = crate::shared::record::Database { generation, ..record.database().clone() };
    let record = Record { database: Some(database), ..record.clone() };
    apply(context, Action::Recover, &record, author).await?;
    Ok(record)
}

pub(crate) async fn alter(context: &Arc<Context>, record: &Record, author: &str) -> Result<()> {
    let change = Change::AlterDatabase(Box::new(record.clone()));
    journal::apply(Arc::clone(context), change, author.to_owned()).await.map(drop)
}

pub(crate) async fn delete(context: &Arc<Context>, record: &Record, author: &str) -> Result<()> {
    apply(context, Action::Undeploy, record, author).await
}

/// Fails if [`create`] would be refused now.
pub(crate) async fn check_create(context: &Context, record: &Record) -> Result<()> {
    check(&context.database.client().await?, Action::Deploy, record).await
}

/// Fails if [`delete`] would be refused now.
pub(crate) async fn check_delete(context: &Context, record: &Record) -> Result<()> {
    check(&context.database.client().await?, Action::Undeploy, record).await
}

/// Every deletion, also of names that are in use again. The newest is first.
pub(crate) async fn deleted(context: &Context) -> Result<Vec<Revision>> {
    let sql = "SELECT document FROM revisions WHERE document->>'state' = 'undeployed'
        AND document->'record'->>'kind' = 'database' ORDER BY sequence DESC";
    revision::select(&context.database.client().await?, sql, &[]).await
}

async fn apply(
    context: &Arc<Context>,
    action: Action,
    record: &Record,
    author: &str,
) -> Result<()> {
    let change = Change::Database(action, Box::new(record.clone()));
    journal::apply(Arc::clone(context), change, author.to_owned()).await.map(drop)
}

pub(super) async fn target(
    transaction: &Transaction<'_>,
    action: Action,
    record: &Record,
) -> Result<Target> {
    check(transaction, action, record).await?;
    let state = if action == Action::Undeploy { State::Undeployed } else { State::Active };
    let mut record = record.clone();
    if action == Action::Recover {
        // Its options may have changed during the recovery.
        let generation = record.database().generation;
        record = revision::live(transaction, &record.name).await?.record;
        if let Some(database) = &mut record.database {
            database.generation = generation;
        }
    }
    Ok(Target { action, state, record, code: String::new(), warnings: Vec::new() })
}

/// The history shows it as a deploy. But like a recovery, it must not bring back a database that was just deleted.
pub(super) async fn altered(transaction: &Transaction<'_>, record: &Record) -> Result<Target> {
    check(transaction, Action::Recover, record).await?;
    target(transaction, Action::Deploy, record).await
}

async fn check(client: &impl GenericClient, action: Action, record: &Record) -> Result<()> {
    let name = &record.name;
    let live = revision::latest(client, name).await?.filter(|it| it.state != State::Undeployed);
    let current = live.as_ref().and_then(|it| it.record.database.as_ref());
    let is_current = current.is_some_and(|current| {
        current.id == record.database().id && current.generation <= record.database().generation
    });
    let message = match (action, live) {
        (Action::Deploy, None) => return Ok(()),
        (Action::Undeploy, _) if is_current => return check_not_granted(client, name).await,
        _ if is_current => return Ok(()),
        (Action::Deploy, Some(live)) => {
            format!("{name} is the name of a {} already; choose another", live.record.kind)
        }
        _ => format!("the database {name} was changed meanwhile; see `nilas history {name}`"),
    };
    Err(ErrorKind::Conflict.error(message))
}

/// Otherwise a later database of the same name would inherit the grant.
async fn check_not_granted(client: &impl GenericClient, name: &str) -> Result<()> {
    let mut granted = revision::all_live(client).await?;
    granted.retain(|it| it.record.grants.databases.iter().any(|granted| granted == name));
    let names: Vec<String> = granted.into_iter().map(|it| it.name).collect();
    if names.is_empty() {
        return Ok(());
    }
    Err(ErrorKind::Conflict.error(format!(
        "the database {name} is granted to {}; first remove it from grants.databases, or undeploy",
        names.join(", ")
    )))
}
