//! Creates or updates an extension for an administrator. Most extensions need a superuser, which no login is.
//!
//! The result is that of a trusted extension: its objects belong to the superuser, and the extension itself to `owner`,
//! who can therefore drop it, or comment on it as `pg_restore` does.

use postgres_protocol::escape::escape_identifier;
use serde::Deserialize;
use tokio_postgres::Client;

use super::server::Server;
use crate::shared::error::{ErrorKind, Result};

/// Overrides what the owner may have set for the database. The commit must be as durable as a client's.
const BEGIN: &str = "BEGIN READ WRITE; SET statement_timeout = '10min'; SET ROLE NONE;
    SET synchronous_commit = on; SET lock_timeout = '30s'";
const INSTALLED: &str = "SELECT default_version FROM pg_available_extensions WHERE name::text = $1";
/// Postgres has no `ALTER EXTENSION ... OWNER TO`.
const HAND_OVER: &str = "UPDATE pg_extension SET extowner = 'owner'::regrole
    WHERE extname <> 'plpgsql' AND extowner <> 'owner'::regrole";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Extension {
    pub name: String,
    schema: Option<String>,
}

impl Extension {
    /// Returns the version that the database has afterwards.
    pub(super) async fn enable(&self, server: &Server) -> Result<Option<String>> {
        if self.schema.iter().chain([&self.name]).any(|it| it.is_empty() || it.contains('\0')) {
            return Err(ErrorKind::InvalidInput.error("a name is empty, or has a null character"));
        }
        let (name, client) = (&self.name, server.superuser_in_database().await?);
        client.batch_execute(BEGIN).await?;
        let Some(installed) = client.query_opt(INSTALLED, &[name]).await? else {
            return Err(ErrorKind::NotFound.error(format!(
                "the extension {name:?} is not installed for this database's Postgres; install its \
                 package, or look up its name in pg_available_extensions"
            )));
        };
        self.create(&client).await.map_err(|error| match error.as_db_error() {
            Some(cause) => ErrorKind::Conflict
                .error(format!("the extension {name} was not enabled: {}", cause.message())),
            None => ErrorKind::Unavailable
                .error(format!("the database's server did not respond ({error}); try again")),
        })?;
        Ok(installed.try_get(0)?)
    }

    async fn create(&self, client: &Client) -> Result<(), tokio_postgres::Error> {
        let name = escape_identifier(&self.name);
        let schema = escape_identifier(self.schema.as_deref().unwrap_or("public"));
        // With CASCADE, an extension that needs a certain schema ignores this one.
        let statements = format!(
            "CREATE EXTENSION IF NOT EXISTS {name} SCHEMA {schema} CASCADE;
            ALTER EXTENSION {name} UPDATE; {HAND_OVER}; COMMIT"
        );
        client.batch_execute(&statements).await
    }
}
