//! The scheduler's copy of each deployment, which the registry keeps up to date.

use deadpool_postgres::GenericClient;

use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::postgres::notify;
use crate::shared::schedule::Schedule;
use crate::workers::events::Subscription;
use crate::workers::{schedule, subscribers};

/// What the scheduler needs of a revision.
pub(crate) struct Deployment {
    pub name: String,
    pub revision: i64,
    /// Events still make jobs, but none starts.
    pub is_paused: bool,
    /// Whether it returns after Postgres was lost, so that nobody knows which intervals have run.
    pub is_restored: bool,
    pub concurrency: i32,
    pub attempts: i32,
    pub schedule: Option<Schedule>,
    pub subscriptions: Vec<Subscription>,
    /// The name of the secret.
    pub webhook_secret: Option<String>,
    /// Handed to the runner with each job.
    pub record: serde_json::Value,
}

/// Adds or replaces a deployment. Running jobs keep their revision, and waiting ones get the new one.
pub(crate) async fn put(transaction: &impl GenericClient, deployment: &Deployment) -> Result<()> {
    let Deployment { name, revision, is_paused, concurrency, attempts, .. } = deployment;
    let (secret, record) = (&deployment.webhook_secret, &deployment.record);
    let upsert = "INSERT INTO deployments VALUES ($1, $2, $3, $4, $5, $6, $7)
        ON CONFLICT (name) DO UPDATE SET
            revision = $2, paused = $3, concurrency = $4, attempts = $5, webhook_secret = $6, record = $7";
    transaction
        .execute(upsert, &[name, revision, is_paused, concurrency, attempts, secret, record])
        .await?;
    transaction.execute("DELETE FROM subscriptions WHERE deployment = $1", &[name]).await?;
    for Subscription { kind, source, subject } in &deployment.subscriptions {
        let insert = "INSERT INTO subscriptions VALUES ($1, $2, $3, $4)";
        transaction.execute(insert, &[name, kind, source, subject]).await?;
    }
    subscribers::store::put(transaction, name, deployment.is_restored).await?;
    schedule::store::put(transaction, deployment).await?;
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
