//! Gives a running server its database and the roles of its logins.
//!
//! The role `owner` owns everything and cannot log in. Each login switches to it when it connects and can only connect
//! by itself, so tables outlive the login that created them. A revoked role is disabled and not dropped, because a policy
//! or privilege that names it would make the drop fail.
//!
//! Nothing is written unless it differs, so a wake commits nothing. The superuser's session is in the database
//! `postgres`, whose settings the owner cannot change.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use postgres_protocol::escape::escape_identifier;
use postgres_protocol::password::scram_sha_256;
use sha2::{Digest, Sha256};
use tokio_postgres::Client;

use crate::databases::Databases;
use crate::shared::error::{ApiError, ErrorKind, Result};
use crate::shared::logins;
use crate::shared::record::Record;

/// A session belongs to its login, so without these roles the owner could neither see nor cancel its own queries.
const CREATE_OWNER: &str = "CREATE ROLE owner IN ROLE pg_read_all_stats, pg_signal_backend";
const DATABASE: &str = "
    SELECT datname, datconnlimit,
        ARRAY(SELECT unnest(setconfig) FROM pg_db_role_setting WHERE setdatabase = 0 AND setrole = 0)
    FROM pg_database WHERE datdba = 'owner'::regrole";
const LOGINS: &str = "
    SELECT rolname, rolpassword, shobj_description(oid, 'pg_authid'), rolcanlogin,
        oid IN (SELECT grantee FROM pg_database, aclexplode(datacl)
            WHERE datdba = 'owner'::regrole AND privilege_type = 'CONNECT') AS may_connect
    FROM pg_authid
    WHERE oid IN (SELECT member FROM pg_auth_members WHERE roleid = 'owner'::regrole)";
const END_SESSIONS: &str =
    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = ANY($1)";

/// What the roles were last updated for. Passwords and the database's name do not change while this process runs.
#[derive(PartialEq, Eq)]
pub(super) struct Checked {
    /// The run that has admitted no client since.
    pub run: String,
    pub users: BTreeSet<String>,
    pub idle: Duration,
}

/// Creates the owner and the database in a new server.
pub(crate) async fn create_database(client: &Client, name: &str) -> Result<()> {
    execute(client, CREATE_OWNER).await?;
    execute(client, &format!("CREATE DATABASE {} OWNER owner", escape_identifier(name))).await
}

/// A restored copy still has the name of its source. An owner who has set a limit of no connections cannot undo that.
pub(crate) async fn update_database(client: &Client, record: &Record) -> Result<()> {
    let rows = client.query_typed(DATABASE, &[]).await.map_err(failed)?;
    let [row] = rows.as_slice() else {
        let message = format!("its server has {} databases of the role owner, not one", rows.len());
        return Err(ErrorKind::Conflict.error(message));
    };
    let (current, wanted) = (escape_identifier(row.get(0)), escape_identifier(&record.name));
    if current != wanted {
        execute(client, &format!("ALTER DATABASE {current} RENAME TO {wanted}")).await?;
    }
    if row.get::<_, i32>(1) == 0 {
        execute(client, &format!("ALTER DATABASE {wanted} CONNECTION LIMIT -1")).await?;
    }
    // As a setting of all roles, the timeout spares replication, which pauses while the node uses the bucket.
    let timeout =
        format!("idle_session_timeout={}", record.database().idle_ms.min(i32::MAX as u64));
    if !row.get::<_, Vec<String>>(2).contains(&timeout) {
        execute(client, &format!("ALTER ROLE ALL SET {timeout}")).await?;
    }
    Ok(())
}

/// Lets exactly `users` log in, and ends the sessions of the others.
pub(crate) async fn update_logins(
    client: &Client,
    databases: &Databases,
    record: &Record,
    users: &BTreeSet<String>,
) -> Result<()> {
    let rows = client.query_typed(LOGINS, &[]).await.map_err(failed)?;
    let mut others: BTreeMap<&str, _> = rows.iter().map(|row| (row.get(0), row)).collect();
    let mut statements = Vec::new();
    for user in users {
        let (role, password) =
            (escape_identifier(user), logins::password(databases, record, user)?);
        if let Some(row) = others.remove(user.as_str()) {
            let (verifier, comment): (Option<&str>, Option<String>) = (row.get(1), row.get(2));
            let has_password =
                verifier.is_some_and(|it| comment == Some(fingerprint(&password, it)));
            if has_password && row.get::<_, bool>("may_connect") {
                continue;
            }
        } else {
            statements.push(format!("CREATE ROLE {role} NOINHERIT IN ROLE owner"));
        }
        let verifier = scram_sha_256(password.as_bytes());
        statements.extend([
            format!("ALTER ROLE {role} LOGIN PASSWORD '{verifier}'"),
            format!("ALTER ROLE {role} SET role = owner"),
            // Postgres checks this before the switch to the owner, who may have revoked it from PUBLIC.
            format!("GRANT CONNECT ON DATABASE {} TO {role}", escape_identifier(&record.name)),
            format!("COMMENT ON ROLE {role} IS '{}'", fingerprint(&password, &verifier)),
        ]);
    }
    others.retain(|_, row| row.get("rolcanlogin"));
    let revoked: Vec<&str> = others.into_keys().collect();
    if !revoked.is_empty() {
        // This comes first, because a session can hold a lock on its role. The port admits no new one.
        client.execute(END_SESSIONS, &[&revoked]).await.map_err(failed)?;
    }
    for user in revoked {
        statements.push(format!("ALTER ROLE {} NOLOGIN PASSWORD NULL", escape_identifier(user)));
    }
    if statements.is_empty() {
        return Ok(());
    }
    execute(client, &statements.join(";")).await
}

/// Shows that a SCRAM verifier belongs to a password, without the milliseconds that deriving it again would take.
fn fingerprint(password: &str, verifier: &str) -> String {
    hex::encode(Sha256::digest(format!("{password}{verifier}")))
}

async fn execute(client: &Client, statements: &str) -> Result<()> {
    client.batch_execute(statements).await.map_err(failed)
}

fn failed(error: tokio_postgres::Error) -> ApiError {
    let cause = error.as_db_error().map_or_else(|| error.to_string(), ToString::to_string);
    ErrorKind::Unavailable.error(format!("its logins cannot be set up: {cause}"))
}
