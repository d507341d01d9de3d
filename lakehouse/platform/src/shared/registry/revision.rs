//! A revision, and the queries on the revisions in Postgres.
//! Workers, containers and databases share one set of names, and a name keeps its history when its kind changes.

use std::net::IpAddr;

use deadpool_postgres::GenericClient;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio_postgres::types::{Json, ToSql};

use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::platform::Platform;
use crate::shared::record::{Container, Kind, Record};

/// The revisions that the history shows. `nilas_sys.deployments` has all.
const HISTORY_MAX: i64 = 1000;

/// The whole state of a deployment after one change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Revision {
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

/// What a job needs of its deployment.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Deployed {
    pub record: Record,
    /// The SHA-256 of the archive.
    pub code: String,
}

impl Revision {
    /// A digest of all that is fixed when a container's instance starts. An instance or a snapshot can serve every
    /// revision with the same key. Snapshots are stored under it, so it must not change between releases.
    pub(crate) fn instance_key(&self) -> String {
        let Record { main, placement, network, secrets, env, grants, .. } = &self.record;
        let container = self.record.container.as_ref().map(|container| {
            let Container { image, files, command, port, shape, writable, volume, .. } = container;
            let digest = image.as_ref().map(|image| &image.digest);
            json!([digest, files, command, port, shape, writable, volume])
        });
        let hosts: Vec<_> = grants.hosts.iter().map(|host| (&host.name, host.port)).collect();
        // The grants of queues are looked up with each request.
        let files = [&grants.read_files, &grants.write_files];
        let mut grants = json!([grants.read, grants.write, grants.databases, hosts]);
        if files.iter().any(|it| !it.is_empty()) {
            grants = json!([grants, files]);
        }
        let fixed = json!([container, main, placement, network, secrets, env, grants]);
        hex::encode(Sha256::digest(fixed.to_string()))
    }

    /// Where the gateway serves it, if it is a container.
    pub(super) fn url(&self, platform: &Platform) -> Option<String> {
        self.record.container.as_ref()?;
        Some(format!("{}://{}/", platform.scheme(), self.host(platform)))
    }

    /// The host name and port in a container's URL.
    pub(crate) fn host(&self, platform: &Platform) -> String {
        let (host, port) = platform.advertised(platform.settings.gateway_listen);
        let is_address = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        let domain = if is_address { "localhost" } else { &host };
        format!("{}.{domain}:{port}", self.name)
    }

    /// Databases share the names and the history of deployments, but have their own commands.
    pub(super) fn refuse_database(&self) -> Result<()> {
        if self.record.kind == Kind::Database {
            let message = format!("{} is a database; see `nilas db --help`", self.name);
            return Err(ErrorKind::Conflict.error(message));
        }
        Ok(())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    Deploy,
    Pause,
    Resume,
    Rollback,
    Undeploy,
    /// The platform paused the deployment, because Postgres was lost. Or a database was rebuilt from the bucket.
    Recover,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum State {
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
pub(crate) async fn live(client: &impl GenericClient, name: &str) -> Result<Revision> {
    let latest = latest(client, name).await?;
    latest.filter(|it| it.state != State::Undeployed).ok_or_else(|| not_deployed(name))
}

/// The same for all names, in their order.
pub(crate) async fn all_live(client: &impl GenericClient) -> Result<Vec<Revision>> {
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

/// Whether a container of this name is deployed.
pub(crate) async fn is_container(client: &impl GenericClient, name: &str) -> Result<bool> {
    let latest = latest(client, name).await?;
    Ok(latest.is_some_and(|it| it.state != State::Undeployed && it.record.kind == Kind::Container))
}

/// Counts the runs that this transaction has cancelled, if it undeploys a worker.
pub(super) async fn cancelled_runs(
    transaction: &impl GenericClient,
    revision: &Revision,
) -> Result<Option<Value>> {
    if revision.state != State::Undeployed || revision.record.kind != Kind::Worker {
        return Ok(None);
    }
    let sql = "SELECT json_build_object(
        'waiting', (SELECT count(*) FROM jobs WHERE deployment = $1 AND state = 'cancelled' AND finished_at = now()),
        'running', (SELECT count(*) FROM jobs WHERE deployment = $1 AND state = 'running'))";
    Ok(transaction.query_one(sql, &[&revision.name]).await?.get(0))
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

/// The revision with this number. Without one, it is the newest of the same kind whose code or image is not deployed now.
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
    current.refuse_database()?;
    if current.state == State::Undeployed {
        return Ok(current);
    }
    let sql = "SELECT document FROM revisions WHERE name = $1 AND document#>>'{record,kind}' = $2
        AND (document->>'code' <> $3 OR document#>>'{record,container,image,digest}' <> $4)
        ORDER BY sequence DESC LIMIT 1";
    let kind = current.record.kind.to_string();
    let digest = current.record.image().map(|image| &image.digest);
    let message = format!("{name} has never had other code; pause it, or deploy a correction");
    let found = select(client, sql, &[&name, &kind, &current.code, &digest]).await?.pop();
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
    crate::shared::postgres::notify(client, crate::shared::services::TOPIC).await
}

pub(super) async fn select(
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
