//! Who may log in to a database: its administrator, and each deployment with a grant.
//!
//! Names and passwords are derived, so every process knows them and none is stored. A name depends on the database's
//! random ID, so that it cannot be guessed to wake the server. A password also depends on `auth.session_secret`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hmac::{Hmac, Mac};
use sha2::{Digest, Sha256};
use tokio_util::sync::CancellationToken;

use crate::shared::Context;
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::record::{Kind, Record, database_variable};
use crate::shared::registry::{Revision, State};

const DEPLOYMENT_PREFIX: &str = "deployment_";
/// How long the leader may take to hear of a grant that another process has made.
const GRANT_DELAY_MAX: Duration = Duration::from_secs(1);

/// How to connect to a database.
pub(crate) struct Login {
    /// The variable in which a deployment gets `url`.
    pub variable: String,
    pub url: String,
    pub password: String,
    /// The host and port in `url`.
    pub destination: (String, u16),
}

/// Lets the containers end the sessions that the databases' port relays.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<BTreeMap<String, CancellationToken>>);

impl Sessions {
    /// The result is cancelled when a session that the user begins now must end.
    pub(crate) fn begin(&self, user: &str) -> CancellationToken {
        let mut tokens = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        tokens.entry(user.to_owned()).or_default().child_token()
    }
}

/// Closes a deployment's connections to its databases, which rolls back their transactions. It can connect again.
pub(crate) fn end_sessions(context: &Context, deployment: &Record) {
    let mut tokens = context.services.sessions.0.lock().unwrap_or_else(PoisonError::into_inner);
    for database in deployment.grants.databases.iter().flat_map(|name| find(context, name)) {
        if let Some(token) = tokens.remove(&deployment_user(&database.record, &deployment.name)) {
            token.cancel();
        }
    }
}

/// The logins of a deployment. Each works while the deployment's latest revision has the grant.
pub(crate) fn grants(context: &Context, deployment: &Record) -> Result<Vec<Login>> {
    let mut logins = Vec::new();
    for name in &deployment.grants.databases {
        // A granted database cannot be deleted, but this process may not have read its revision yet.
        let found = find(context, name);
        let record = &found.map_err(|it| ErrorKind::Unavailable.error(it.message))?.record;
        logins.push(login(context, record, &deployment_user(record, &deployment.name))?);
    }
    Ok(logins)
}

pub(crate) fn admin(context: &Context, record: &Record) -> Result<Login> {
    login(context, record, &user(record, "admin"))
}

fn login(context: &Context, record: &Record, user: &str) -> Result<Login> {
    let (platform, name) = (&context.platform, &record.name);
    let (host, port) = platform.advertised(platform.settings.postgres_listen);
    let password = password(context, record, user)?;
    // Drivers differ in their default.
    let mode = if platform.acceptor.is_some() { "require" } else { "disable" };
    let url = format!("postgresql://{user}:{password}@{host}:{port}/{name}?sslmode={mode}");
    Ok(Login { variable: database_variable(name), url, password, destination: (host, port) })
}

/// It has at most the 63 bytes that Postgres keeps.
fn user(record: &Record, label: &str) -> String {
    let hash = Sha256::digest(format!("{}/{label}", record.database().id));
    format!("{label:.50}_{}", hex::encode(&hash[..6]))
}

fn deployment_user(record: &Record, deployment: &str) -> String {
    user(record, &format!("{DEPLOYMENT_PREFIX}{deployment}"))
}

pub(crate) fn password(context: &Context, record: &Record, user: &str) -> Result<String> {
    let secret = context.platform.config.auth.session_secret.as_ref().ok_or_else(|| {
        ErrorKind::Unavailable
            .error("databases need a secret for passwords; set auth.session_secret")
    })?;
    let mut mac = Hmac::<Sha256>::new_from_slice(secret.expose().as_bytes())
        .expect("HMAC takes keys of any length");
    mac.update(format!("database-login:1:{}:{user}", record.database().id).as_bytes());
    Ok(hex::encode(&mac.finalize().into_bytes()[..20]))
}

/// The deployments with a grant, including paused ones.
pub(crate) fn grantees(context: &Context, record: &Record) -> Vec<String> {
    let revisions = context.services.revisions().borrow().clone();
    let live = revisions.values().filter(|it| it.state != State::Undeployed);
    let granted = live.filter(|it| it.record.grants.databases.contains(&record.name));
    granted.map(|it| it.name.clone()).collect()
}

pub(crate) fn users(context: &Context, record: &Record) -> BTreeSet<String> {
    let grantees = grantees(context, record);
    let granted = grantees.iter().map(|deployment| deployment_user(record, deployment));
    granted.chain([user(record, "admin")]).collect()
}

pub(crate) fn exists(context: &Context, record: &Record, user: &str) -> bool {
    users(context, record).contains(user)
}

/// Like [`exists`], but it waits briefly for a deployment's grant.
pub(crate) async fn exists_soon(context: &Context, record: &Record, user: &str) -> bool {
    let mut revisions = context.services.revisions();
    let deadline = tokio::time::Instant::now() + GRANT_DELAY_MAX;
    while !exists(context, record, user) {
        let changed = tokio::time::timeout_at(deadline, revisions.changed());
        if !user.starts_with(DEPLOYMENT_PREFIX) || changed.await.is_err() {
            return false;
        }
    }
    true
}

pub(crate) fn is_live(revision: &Revision) -> bool {
    revision.record.kind == Kind::Database && revision.state != State::Undeployed
}

/// The latest revision of a database that has not been deleted.
pub(crate) fn find(context: &Context, name: &str) -> Result<Arc<Revision>> {
    context.services.revision(name).filter(|it| is_live(it)).ok_or_else(|| unknown(name))
}

/// Tools look for the wording of Postgres.
pub(crate) fn unknown(name: &str) -> ApiError {
    ErrorKind::NotFound.error(format!("database {name:?} does not exist; see `nilas db list`"))
}
