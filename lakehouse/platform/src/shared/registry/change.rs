//! The changes that a client can ask for, and the state to which each leads.
//! This runs under the registry's lock, so neither the revisions nor the stored code change meanwhile.

use deadpool_postgres::Transaction;

use super::prepare::{self, Prepared};
use super::revision::{self, Action, Revision, State};
use super::{adoption, code, cycles, databases};
use crate::shared::Context;
use crate::shared::error::{ApiError, Result};
use crate::shared::record::{Kind, Record};

/// A request. Each string is a deployment's name.
pub(super) enum Change {
    Deploy(Box<Prepared>),
    Pause(String),
    Resume(String),
    Rollback { name: String, revision: Option<i64> },
    Undeploy(String),
    Database(Action, Box<Record>),
    AlterDatabase(Box<Record>),
}

/// A deployment as it shall be.
pub(super) struct Target {
    pub action: Action,
    pub state: State,
    pub record: Record,
    pub code: String,
    pub warnings: Vec<String>,
}

impl Target {
    pub(super) fn is_met_by(&self, revision: &Revision) -> bool {
        self.state == revision.state && self.code == revision.code && self.record == revision.record
    }
}

impl Change {
    /// Checks the change against the current revisions, and creates the output tables that it needs.
    pub(super) async fn target(
        &self,
        context: &Context,
        transaction: &Transaction<'_>,
    ) -> Result<Target> {
        let (name, action, state) = match self {
            Change::Deploy(prepared) => {
                code::require(&context.platform, &prepared.code).await?;
                return with_code(context, transaction, prepared, Action::Deploy).await;
            }
            Change::Rollback { name, revision } => {
                let earlier = revision::rollback_target(transaction, name, *revision).await?;
                return rollback(context, transaction, &earlier).await.map_err(|error| ApiError {
                    message: format!("cannot roll back to revision {}: {error}", earlier.revision),
                    ..error
                });
            }
            Change::Database(action, record) => {
                return databases::target(transaction, *action, record).await;
            }
            Change::AlterDatabase(record) => return databases::altered(transaction, record).await,
            Change::Pause(name) => (name, Action::Pause, State::Paused),
            Change::Resume(name) => (name, Action::Resume, State::Active),
            Change::Undeploy(name) => (name, Action::Undeploy, State::Undeployed),
        };
        let current = revision::live(transaction, name).await?;
        current.refuse_database()?;
        Ok(Target {
            action,
            state,
            record: current.record,
            code: current.code,
            warnings: Vec::new(),
        })
    }
}

/// Secrets, tables and other workers may have changed, so the old code is checked like new code.
async fn rollback(
    context: &Context,
    transaction: &Transaction<'_>,
    earlier: &Revision,
) -> Result<Target> {
    earlier.refuse_database()?;
    code::require(&context.platform, &earlier.code).await?;
    let archive = code::fetch(&context.platform, &earlier.code).await?;
    let (mut record, lines) = prepare::check(context, &archive).await?;
    if let Some(container) = &mut record.container {
        // The tag may name another image by now.
        container.image = earlier.record.image().cloned();
    }
    // A recent archive is not deleted, even if this revision's append outlasts the lock.
    code::store(&context.platform, archive).await?;
    let prepared = Prepared { record, code: earlier.code.clone(), lines };
    with_code(context, transaction, &prepared, Action::Rollback).await
}

async fn with_code(
    context: &Context,
    transaction: &Transaction<'_>,
    prepared: &Prepared,
    action: Action,
) -> Result<Target> {
    let latest = revision::latest(transaction, &prepared.record.name).await?;
    if let Some(latest) = &latest {
        check_kind(prepared, latest)?;
    }
    check_databases(transaction, prepared).await?;
    check_cycles(context, transaction, prepared).await?;
    prepared.create_outputs(&context.tables).await?;
    let (mut record, mut warnings) = (prepared.record.clone(), Vec::new());
    if record.kind == Kind::Worker {
        warnings =
            adoption::decide(&context.tables, transaction, &mut record, latest.as_ref()).await?;
    }
    // Only `resume` ends a pause, so that an automated deploy cannot undo an operator's decision.
    let is_paused = latest.is_some_and(|latest| latest.state == State::Paused);
    let state = if is_paused { State::Paused } else { State::Active };
    Ok(Target { action, state, record, code: prepared.code.clone(), warnings })
}

/// A copied record with a forgotten name must not replace something else.
fn check_kind(prepared: &Prepared, latest: &Revision) -> Result<()> {
    let Record { name, kind, .. } = &latest.record;
    if latest.state == State::Undeployed || *kind == prepared.record.kind {
        return Ok(());
    }
    let mut message = format!("{name} is the name of a {kind}; choose another");
    if *kind != Kind::Database {
        message += &format!(", or first run `nilas undeploy {name}`");
    }
    Err(prepared.lines.error("name", message).into())
}

async fn check_databases(transaction: &Transaction<'_>, prepared: &Prepared) -> Result<()> {
    for (index, name) in prepared.record.grants.databases.iter().enumerate() {
        let latest = revision::latest(transaction, name).await?;
        if latest.is_none_or(|it| it.state == State::Undeployed || it.record.kind != Kind::Database)
        {
            let message = format!("no database is named {name}; run `nilas db create {name}`");
            return Err(prepared.lines.error(&format!("grants.databases.{index}"), message).into());
        }
    }
    Ok(())
}

/// Paused deployments count, so that `resume` cannot close a cycle.
async fn check_cycles(
    context: &Context,
    transaction: &Transaction<'_>,
    prepared: &Prepared,
) -> Result<()> {
    let Prepared { record, lines, .. } = prepared;
    if !cycles::is_possible(record) {
        return Ok(());
    }
    let records = revision::all_live(transaction).await?.into_iter().map(|it| it.record);
    let others: Vec<Record> = records.filter(|other| other.name != record.name).collect();
    let Some(cycle) = cycles::find(record, &others, context.tables.default_catalog()) else {
        return Ok(());
    };
    let message = format!(
        "this trigger closes a cycle: {}; remove one of its triggers, outputs or grants",
        cycle.path
    );
    Err(lines.error(&format!("trigger.{}", cycle.trigger), message).into())
}
