//! The scheduler's copy of each deployment, which the registry keeps up to date.

use deadpool_postgres::GenericClient;
use serde_json::json;

use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::postgres::notify;
use crate::shared::record::Trigger;
use crate::shared::registry::{Deployed, Revision, State};
use crate::workers::{schedule, subscribers};

/// Adds or replaces a deployment. Running jobs keep their revision, and waiting ones get the new one.
/// `is_restored` says that it returns after Postgres was lost, so that nobody knows which intervals have run.
pub(crate) async fn put(
    transaction: &impl GenericClient,
    revision: &Revision,
    is_restored: bool,
) -> Result<()> {
    let Revision { name, record, code, .. } = revision;
    let is_paused = revision.state == State::Paused;
    let concurrency = if record.overwrites_rows() { 1 } else { record.concurrency.cast_signed() };
    let attempts = record.attempts.cast_signed();
    let secret = record.triggers.iter().find_map(|trigger| match trigger {
        Trigger::Webhook { secret } => Some(secret),
        _ => None,
    });
    let deployed = json!(Deployed { record: record.clone(), code: code.clone() });
    let upsert = "INSERT INTO deployments VALUES ($1, $2, $3, $4, $5, $6, $7)
        ON CONFLICT (name) DO UPDATE SET
            revision = $2, paused = $3, concurrency = $4, attempts = $5, webhook_secret = $6, record = $7";
    transaction
        .execute(
            upsert,
            &[name, &revision.revision, &is_paused, &concurrency, &attempts, &secret, &deployed],
        )
        .await?;
    transaction.execute("DELETE FROM subscriptions WHERE deployment = $1", &[name]).await?;
    for trigger in &record.triggers {
        if let Trigger::Event { event_type, source, subject, .. } = trigger {
            let insert = "INSERT INTO subscriptions VALUES ($1, $2, $3, $4)";
            transaction.execute(insert, &[name, event_type, source, subject]).await?;
        }
    }
    subscribers::store::put(transaction, name, is_restored).await?;
    schedule::store::put(transaction, revision, is_restored).await?;
    schedule::checks::request(transaction, name).await?;
    announce(transaction).await
}

/// Removes a deployment and cancels its jobs. Its finished jobs stay.
pub(crate) async fn remove(transaction: &impl GenericClient, name: &str) -> Result<()> {
    transaction.execute("DELETE FROM deployments WHERE name = $1", &[&name]).await?;
    schedule::store::remove(transaction, name).await?;
    subscribers::store::remove(transaction, name).await?;
    super::runs::cancel_where(transaction, "deployment = $1", &name).await?;
    announce(transaction).await
}

async fn announce(transaction: &impl GenericClient) -> Result<()> {
    notify(transaction, "deployments").await?;
    notify(transaction, super::TOPIC).await
}

pub(super) fn unknown(name: &str) -> ApiError {
    ErrorKind::NotFound
        .error(format!("{name:?} is not deployed; `nilas deployments` lists what is"))
}
