//! The feed's requests to a catalog.

use std::fmt::Display;
use std::time::Duration;

use nilas_catalog_client::{CatalogSession, Trouble};
use nilas_iceberg::catalog::{
    Answer, Listed, Listing, ListingLimits, Question, TableAnswer, TableName,
};
use nilas_iceberg::metadata::TableMetadata;

use crate::shared::error::{ApiError, ErrorKind, Result};

const NAMESPACES_MAX: usize = 10_000;
const RETRY_AFTER_MAX: Duration = Duration::from_secs(10);

/// Tells the states of a table apart, also in a catalog that sends no ETags.
#[derive(Clone, PartialEq)]
pub(super) enum Version {
    Missing,
    Present { etag: Option<String>, updated_ms: i64, snapshot_id: Option<i64>, schema_id: i64 },
}

impl Version {
    /// Tables begin with the schema 0.
    pub(crate) fn schema_id(&self) -> i64 {
        if let Version::Present { schema_id, .. } = self { *schema_id } else { 0 }
    }
}

pub(super) struct Loaded {
    pub version: Version,
    /// `None` if the table does not exist.
    pub metadata: Option<TableMetadata>,
}

/// `None` if the table still has the version `known`, or had it `age_max` ago.
pub(super) async fn load_if_changed(
    session: &CatalogSession,
    name: &TableName,
    known: Option<&Version>,
    age_max: Duration,
) -> Result<Option<Loaded>> {
    let failure = |cause: &dyn Display| {
        let catalog = &session.settings().name;
        ErrorKind::Unavailable
            .error(format!("cannot load {name} from the catalog {catalog}: {cause}"))
    };
    let etag = match known {
        Some(Version::Present { etag, .. }) => etag.as_deref(),
        _ => None,
    };
    let routes = session.routes().await.map_err(|trouble| failure(&trouble))?;
    let response = get(session, &routes.table(name, etag), age_max)
        .await
        .map_err(|trouble| failure(&trouble))?;
    let loaded = match TableAnswer::read(&response, etag.is_some()).map_err(Trouble::from) {
        Ok(TableAnswer::Unchanged) => return Ok(None),
        Ok(TableAnswer::Loaded(table)) => {
            let path = table.metadata_location.as_deref().unwrap_or_default();
            let metadata =
                TableMetadata::parse(path, &table.metadata).map_err(|fault| failure(&fault))?;
            let snapshot_id = metadata.current_snapshot_id;
            if snapshot_id.is_some() && metadata.current().is_none() {
                return Err(failure(&"its metadata lacks the current snapshot"));
            }
            let version = Version::Present {
                etag: table.etag,
                updated_ms: metadata.last_updated_ms,
                snapshot_id,
                schema_id: metadata.current_schema_id,
            };
            Loaded { version, metadata: Some(metadata) }
        }
        Err(trouble) if trouble.is_missing() => {
            Loaded { version: Version::Missing, metadata: None }
        }
        Err(trouble) => return Err(failure(&trouble)),
    };
    Ok(Some(loaded).filter(|loaded| Some(&loaded.version) != known))
}

/// The tables that the catalog's settings include.
pub(super) async fn list(session: &CatalogSession, age_max: Duration) -> Result<Listed> {
    let failure = |trouble| listing_failure(session, trouble);
    let settings = session.settings().clone();
    let limits = ListingLimits { tables_max: settings.tables_max, namespaces_max: NAMESPACES_MAX };
    let routes = session.routes().await.map_err(failure)?;
    let mut listing = Listing::new(routes, limits, Box::new(move |name| settings.wants(name)));
    while let Some(request) = listing.question() {
        let response = get(session, &request, age_max).await.map_err(failure)?;
        listing.take(&response);
    }
    Ok(listing.finish())
}

pub(super) fn listing_failure(session: &CatalogSession, cause: impl Display) -> ApiError {
    ErrorKind::Unavailable.error(format!(
        "cannot list the catalog {}, so new tables are found only by name: {cause}",
        session.settings().name
    ))
}

/// Waits and repeats once if the catalog asks for that.
async fn get(
    session: &CatalogSession,
    request: &Question,
    age_max: Duration,
) -> Result<Answer, Trouble> {
    let response = session.poll(request, age_max).await?;
    let Some(wait) = response.retry_after.filter(|_| matches!(response.status, 429 | 503)) else {
        return Ok(response);
    };
    tokio::time::sleep(wait.min(RETRY_AFTER_MAX)).await;
    session.poll(request, age_max).await
}
