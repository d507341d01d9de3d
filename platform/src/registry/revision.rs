//! A revision, and the queries on the revisions in Postgres.

use deadpool_postgres::GenericClient;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use tokio_postgres::types::{Json, ToSql};

use crate::error::{ApiError, ErrorKind, Result};
use crate::record::Record;

/// The revisions that the history shows. `nilas_sys.deployments` has all.
const HISTORY_MAX: i64 = 1000;

/// The whole state of a deployment after one change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Revision {
    /// Counts the changes of all deployments, from 1.
    pub sequence: i64,
    pub name: String,
    /// Counts the changes of this name, from 1.
    pub revision: i64,
    pub action: Action,
    pub state: State,
    pub record: Record,
    /// The SHA-256 of the archive, which includes `deployment.toml`.
    pub code: String,
    /// The access key that made the change.
    pub author: String,
    pub created_at: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Deploy,
    Pause,
    Resume,
    Rollback,
    Undeploy,
    /// The platform paused the deployment, because Postgres was lost.
    Recover,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    Active,
    Paused,
    Undeployed,
}

/// The newest revision of a name, which may have undeployed it.
pub(super) async fn latest(client: &impl GenericClient, name: &str) -> Result<Option<Revision>> {
    let sql = "SELECT document FROM revisions WHERE name = $1 ORDER BY sequence DESC LIMIT 1";
    Ok(select(client, sql, &[&name]).await?.pop())
}

/// The newest revision of a name that is deployed.
pub(super) async fn live(client: &impl GenericClient, name: &str) -> Result<Revision> {
    let latest = latest(client, name).await?;
    latest.filter(|it| it.state != State::Undeployed).ok_or_else(|| not_deployed(name))
}

/// The same for all names, in their order.
pub(super) async fn all_live(client: &impl GenericClient) -> Result<Vec<Revision>> {
    let sql = "SELECT document FROM latest_revisions WHERE document->>'state' <> 'undeployed' ORDER BY name";
    select(client, sql, &[]).await
}

/// The newest revision of each name that has changed after a sequence number.
pub(super) async fn latest_after(
    client: &impl GenericClient,
    sequence: i64,
) -> Result<Vec<Revision>> {
    let sql = "SELECT DISTINCT ON (name) document FROM revisions WHERE sequence > $1
        ORDER BY name, sequence DESC";
    select(client, sql, &[&sequence]).await
}

/// Newest first.
pub(super) async fn history(client: &impl GenericClient, name: &str) -> Result<Vec<Revision>> {
    let sql = "SELECT document FROM revisions WHERE name = $1 ORDER BY sequence DESC LIMIT $2";
    let revisions = select(client, sql, &[&name, &HISTORY_MAX]).await?;
    if revisions.is_empty() {
        return Err(not_deployed(name));
    }
    Ok(revisions)
}

/// The revision with this number. Without one, it is the newest whose code is not deployed now.
pub(super) async fn rollback_target(
    client: &impl GenericClient,
    name: &str,
    number: Option<i64>,
) -> Result<Revision> {
    let current = latest(client, name).await?.ok_or_else(|| not_deployed(name))?;
    if let Some(number) = number {
        let sql = "SELECT document FROM revisions WHERE name = $1 AND revision = $2";
        let message = format!("{name} has no revision {number}; see `nilas history {name}`");
        let found = select(client, sql, &[&name, &number]).await?.pop();
        return found.ok_or_else(|| ErrorKind::NotFound.error(message));
    }
    if current.state == State::Undeployed {
        return Ok(current);
    }
    let sql = "SELECT document FROM revisions WHERE name = $1 AND document->>'code' <> $2
        ORDER BY sequence DESC LIMIT 1";
    let message = format!("{name} has never had other code; pause it, or deploy a correction");
    let found = select(client, sql, &[&name, &current.code]).await?.pop();
    found.ok_or_else(|| ErrorKind::Conflict.error(message))
}

/// Up to `count` revisions of all names that follow a sequence number, oldest first.
pub(super) async fn after(
    client: &impl GenericClient,
    sequence: i64,
    count: i64,
) -> Result<Vec<Revision>> {
    let sql = "SELECT document FROM revisions WHERE sequence > $1 ORDER BY sequence LIMIT $2";
    select(client, sql, &[&sequence, &count]).await
}

/// Skips revisions that are stored already.
pub(super) async fn insert(client: &impl GenericClient, revisions: &[Revision]) -> Result<()> {
    let sql = "INSERT INTO revisions
        SELECT (value->>'sequence')::bigint, value->>'name', (value->>'revision')::bigint, value
        FROM jsonb_array_elements($1) ON CONFLICT DO NOTHING";
    client.execute(sql, &[&Json(revisions)]).await?;
    crate::database::notify(client, crate::services::TOPIC).await
}

async fn select(
    client: &impl GenericClient,
    sql: &str,
    parameters: &[&(dyn ToSql + Sync)],
) -> Result<Vec<Revision>> {
    let rows = client.query(sql, parameters).await?;
    rows.iter().map(|row| Ok(row.try_get::<_, Json<Revision>>(0)?.0)).collect()
}

pub(super) fn not_deployed(name: &str) -> ApiError {
    ErrorKind::NotFound.error(format!("no deployment is named {name:?}; see `nilas deployments`"))
}
