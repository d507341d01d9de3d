//! Who may log in to a database: its administrator, and each deployment with a grant.
//!
//! Names and passwords are derived, so every process knows them and none is stored. A name depends on the database's
//! random ID, so that it cannot be guessed to wake the server. A password also depends on `auth.session_secret`.

use std::collections::BTreeSet;
use std::time::Duration;

use hmac::{Hmac, Mac};
use sha2::{Digest, Sha256};

use crate::error::{ErrorKind, Result};
use crate::record::{Record, database_variable};
use crate::registry::State;
use crate::workers::Workers;

const DEPLOYMENT_PREFIX: &str = "deployment_";
/// How long the leader may take to hear of a grant that another process has made.
const GRANT_DELAY_MAX: Duration = Duration::from_secs(1);

/// How to connect to a database.
pub struct Login {
    /// The variable in which a deployment gets `url`.
    pub variable: String,
    pub url: String,
    pub password: String,
    /// The host and port in `url`.
    pub destination: (String, u16),
}

/// The logins of a deployment. Each works while the deployment's latest revision has the grant.
pub fn grants(workers: &Workers, deployment: &Record) -> Result<Vec<Login>> {
    let mut logins = Vec::new();
    for name in &deployment.grants.databases {
        // A granted database cannot be deleted, but this process may not have read its revision yet.
        let found = super::find(workers, name);
        let record = &found.map_err(|it| ErrorKind::Unavailable.error(it.message))?.record;
        logins.push(login(workers, record, &deployment_user(record, &deployment.name))?);
    }
    Ok(logins)
}

pub(super) fn admin(workers: &Workers, record: &Record) -> Result<Login> {
    login(workers, record, &user(record, "admin"))
}

fn login(workers: &Workers, record: &Record, user: &str) -> Result<Login> {
    let (platform, name) = (&workers.platform, &record.name);
    let (host, port) = platform.advertised(platform.settings.postgres_listen);
    let password = password(workers, record, user)?;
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

pub(super) fn password(workers: &Workers, record: &Record, user: &str) -> Result<String> {
    let secret = workers.platform.config.auth.session_secret.as_ref().ok_or_else(|| {
        ErrorKind::Unavailable
            .error("databases need a secret for passwords; set auth.session_secret")
    })?;
    let mut mac = Hmac::<Sha256>::new_from_slice(secret.expose().as_bytes())
        .expect("HMAC takes keys of any length");
    mac.update(format!("database-login:1:{}:{user}", record.database().id).as_bytes());
    Ok(hex::encode(&mac.finalize().into_bytes()[..20]))
}

/// The deployments with a grant, including paused ones.
pub(super) fn grantees(workers: &Workers, record: &Record) -> Vec<String> {
    let revisions = workers.services.revisions().borrow().clone();
    let live = revisions.values().filter(|it| it.state != State::Undeployed);
    let granted = live.filter(|it| it.record.grants.databases.contains(&record.name));
    granted.map(|it| it.name.clone()).collect()
}

pub(super) fn users(workers: &Workers, record: &Record) -> BTreeSet<String> {
    let grantees = grantees(workers, record);
    let granted = grantees.iter().map(|deployment| deployment_user(record, deployment));
    granted.chain([user(record, "admin")]).collect()
}

pub(super) fn exists(workers: &Workers, record: &Record, user: &str) -> bool {
    users(workers, record).contains(user)
}

/// Like [`exists`], but it waits briefly for a deployment's grant.
pub(super) async fn exists_soon(workers: &Workers, record: &Record, user: &str) -> bool {
    let mut revisions = workers.services.revisions();
    let deadline = tokio::time::Instant::now() + GRANT_DELAY_MAX;
    while !exists(workers, record, user) {
        let changed = tokio::time::timeout_at(deadline, revisions.changed());
        if !user.starts_with(DEPLOYMENT_PREFIX) || changed.await.is_err() {
            return false;
        }
    }
    true
}
