//! The requests that a watcher sends to its catalog, and their results.

use std::sync::Arc;
use std::time::Duration;

use nilas_catalog_client::CatalogSettings;
use nilas_iceberg::catalog::{
    CatalogError, Listed, Routes, StorageCredentials, TableAnswer, TableName, credentials_answer,
};

use crate::catalog::client::Client;
use crate::catalog::discovery;
use crate::catalog::schedule::Ended;
use crate::catalog::trouble::Trouble;

/// The result of a successful task.
pub(super) enum Found {
    /// The first `/v1/config` alone, so that named tables need not wait for a listing.
    Routes(Routes),
    Listed {
        routes: Routes,
        listed: Listed,
    },
    Table(TableAnswer),
    Credentials(StorageCredentials),
}

impl Found {
    /// A partial listing counts as refused, so that it is repeated sooner.
    pub(super) fn ended(&self) -> Ended {
        match self {
            Found::Listed { listed, .. } if !listed.troubles.is_empty() => Ended::Refused,
            _ => Ended::Succeeded,
        }
    }
}

pub(super) type Outcome = Result<Found, Trouble>;

pub(super) async fn list(client: &Client, settings: &Arc<CatalogSettings>) -> Outcome {
    let routes = client.routes(settings).await?;
    let listed = discovery::list(client, settings, &routes).await?;
    Ok(Found::Listed { routes, listed })
}

pub(super) async fn load(
    client: &Client,
    routes: &Routes,
    table: &TableName,
    etag: Option<String>,
    age_max: Duration,
) -> Outcome {
    let response = client.poll(&routes.table(table, etag.as_deref()), age_max).await?;
    Ok(Found::Table(TableAnswer::read(&response, etag.is_some())?))
}

/// Fetches new credentials from the credentials endpoint, or else by loading the table unconditionally.
pub(super) async fn renew(client: &Client, routes: &Routes, table: &TableName) -> Outcome {
    if let Some(request) = routes.credentials(table) {
        match credentials_answer(&client.ask(&request).await?) {
            Ok(credentials) if !credentials.is_empty() => {
                return Ok(Found::Credentials(credentials));
            }
            // The catalog advertises the endpoint but does not serve credentials there.
            Ok(_)
            | Err(
                CatalogError::Missing { .. }
                | CatalogError::Refused { .. }
                | CatalogError::Failed { status: 501, .. },
            ) => {}
            Err(error) => return Err(error.into()),
        }
    }
    load(client, routes, table, None, Duration::ZERO).await
}
