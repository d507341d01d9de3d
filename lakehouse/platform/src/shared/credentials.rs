//! The credentials of replicas, and `GET /v1/credentials`, which renews them.
//!
//! A replica can be suspended for longer than its credentials last, so expired ones still identify it here. In return,
//! only a replica that the leader has registered as live gets new ones. Those of any other expire within an hour.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use axum::extract::State;
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Json, Router};
use deadpool_postgres::GenericClient;
use futures::future::try_join_all;
use http::header::{AUTHORIZATION, CACHE_CONTROL};
use http::{HeaderMap, Uri};
use jiff::Timestamp;
use nilas_base::UnixMillis;
use nilas_origin::SigningKey;
use nilas_service::access::bearer_string;
use serde_json::json;

use crate::shared::error::{ErrorKind, Result};
use crate::shared::registry::Revision;
use crate::shared::runner::{self, Access, Code};
use crate::shared::{Context, services};

/// How the session token and the bearer string of scoped credentials begin.
pub(crate) const TOKEN_PREFIX: &str = "nilas2.";
/// boto3 renews credentials before every request once they have less than 15 minutes left.
const LIFETIME: Duration = Duration::from_secs(3600);

/// One attempt at a job. As text, it is the subject of the attempt's credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RunId {
    pub deployment: String,
    pub job: i64,
    pub generation: i64,
}

impl RunId {
    pub(crate) fn parse(subject: &str) -> Option<RunId> {
        let (deployment, numbers) = subject.strip_prefix("run:")?.split_once(':')?;
        let (job, generation) = numbers.split_once(':')?;
        let (job, generation) = (job.parse().ok()?, generation.parse().ok()?);
        Some(RunId { deployment: deployment.to_owned(), job, generation })
    }
}

impl fmt::Display for RunId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "run:{}:{}:{}", self.deployment, self.job, self.generation)
    }
}

/// Whether this is the job's current attempt. In a transaction, it then stays so until the commit.
pub(crate) async fn is_live(client: &impl GenericClient, run: &RunId) -> Result<bool> {
    let select = "SELECT state = 'running' AND generation = $2 AND deployment = $3
        FROM jobs WHERE id = $1 FOR SHARE";
    let select = client.prepare_cached(select).await?;
    let row = client.query_opt(&select, &[&run.job, &run.generation, &run.deployment]).await?;
    Ok(row.is_some_and(|row| row.get(0)))
}

/// One instance of a container. As text, it is the subject of the instance's credentials.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReplicaId {
    pub deployment: String,
    pub instance: String,
}

impl ReplicaId {
    pub(crate) fn parse(subject: &str) -> Option<ReplicaId> {
        let (deployment, instance) = subject.strip_prefix("replica:")?.split_once(':')?;
        Some(ReplicaId { deployment: deployment.to_owned(), instance: instance.to_owned() })
    }
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "replica:{}:{}", self.deployment, self.instance)
    }
}

/// A replica that can renew its credentials until this is dropped.
pub(crate) struct Holder {
    id: ReplicaId,
    /// The revision that it was started with. An old replica needs its tables until a new one has taken over.
    revision: Arc<Revision>,
}

impl Holder {
    /// A table that has been dropped is left out, so that it does not take the rest of the service with it.
    pub(crate) async fn issue(&self, context: &Context) -> Result<SigningKey> {
        let modes = runner::table_modes(&self.revision.record);
        let tables =
            try_join_all(modes.keys().map(|name| context.tables.load_granted(name))).await?;
        let found = tables.into_iter().zip(modes.into_values());
        let found = found.filter_map(|(table, mode)| Some((table?, mode)));
        let files = runner::file_grants(context, &self.revision.record)?;
        runner::credentials_for(context, found.collect(), files, &self.id.to_string(), LIFETIME)
    }
}

/// The live replicas of this process.
#[derive(Default)]
pub(crate) struct Holders(Mutex<BTreeMap<ReplicaId, Weak<Holder>>>);

impl Holders {
    pub(crate) fn register(&self, revision: &Arc<Revision>, instance: &str) -> Arc<Holder> {
        let id = ReplicaId { deployment: revision.name.clone(), instance: instance.to_owned() };
        let holder = Arc::new(Holder { id: id.clone(), revision: Arc::clone(revision) });
        let mut holders = self.lock();
        holders.retain(|_, other| other.strong_count() > 0);
        holders.insert(id, Arc::downgrade(&holder));
        holder
    }

    fn find(&self, id: &ReplicaId) -> Option<Arc<Holder>> {
        self.lock().get(id)?.upgrade()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ReplicaId, Weak<Holder>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Sets the variables from which AWS SDKs get a replica's credentials.
pub(crate) fn offer_to_aws_sdks(access: &mut Access, key: &SigningKey, code: Option<&Code>) {
    if can_aws_sdks_renew_at(&access.platform_url) {
        let url = format!("{}/v1/credentials", access.platform_url);
        access.set("AWS_CONTAINER_CREDENTIALS_FULL_URI", url);
        access.set("AWS_CONTAINER_AUTHORIZATION_TOKEN", format!("Bearer {}", bearer_string(key)));
    } else if let Some(code) = code {
        access.variables.entry("AWS_CONFIG_FILE".to_owned()).or_insert_with(|| code.aws_config());
    } else {
        access.set_aws_key(key);
    }
}

/// They use plain HTTP only on loopback, and boto3 ignores `AWS_CA_BUNDLE` for this request.
pub(crate) fn can_aws_sdks_renew_at(platform_url: &str) -> bool {
    let url: Uri = platform_url.parse().unwrap_or_default();
    match url.scheme_str() {
        Some("https") => std::env::var_os("AWS_CA_BUNDLE").is_none(),
        _ => matches!(url.host(), Some("127.0.0.1" | "[::1]" | "localhost")),
    }
}

pub(crate) fn routes(context: &Arc<Context>) -> Router<Arc<Context>> {
    services::on_leader(context, Router::new().route("/v1/credentials", get(renew)))
}

/// The response has the format that AWS SDKs expect at `AWS_CONTAINER_CREDENTIALS_FULL_URI`.
async fn renew(
    State(context): State<Arc<Context>>,
    headers: HeaderMap,
) -> Result<impl IntoResponse> {
    let id = identify(&context, &headers).ok_or_else(|| {
        ErrorKind::Unauthenticated.error(
            "only a container's replica can renew its credentials; send its NILAS_TOKEN as a bearer token",
        )
    })?;
    let holder = context.holders.find(&id).ok_or_else(|| {
        ErrorKind::Forbidden.error("this token's replica has ended, so it gets no new credentials")
    })?;
    // Taken first, so that it is not later than the real end.
    let expiration = Timestamp::now() + LIFETIME;
    let key = holder.issue(&context).await?;
    let body = json!({
        "AccessKeyId": key.access_key,
        "SecretAccessKey": key.secret_key,
        "Token": key.session_token,
        "Expiration": format!("{expiration:.0}"),
    });
    Ok(([(CACHE_CONTROL, "no-store")], Json(body)))
}

/// The replica whose bearer string a request has, however old that is.
fn identify(context: &Context, headers: &HeaderMap) -> Option<ReplicaId> {
    let (scheme, bearer) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let key = context.platform.keys.check_bearer_string(bearer.trim(), UnixMillis(0)).ok()?;
    ReplicaId::parse(key.subject()?).filter(|_| scheme.eq_ignore_ascii_case("bearer"))
}
