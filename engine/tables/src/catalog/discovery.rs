//! Finds the tables to watch. Many catalogs let a client load tables that it may not list, so whatever `include` spells
//! out is requested directly.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use nilas_catalog_client::CatalogSettings;
use nilas_iceberg::catalog::{
    CatalogError, Listed, Listing, ListingLimits, Namespace, Routes, TableName,
};

use super::client::Client;
use super::trouble::Trouble;

/// Namespaces that one listing visits.
const NAMESPACES_MAX: usize = 10_000;
/// How often a listing waits for a busy catalog, and for how long if the catalog does not say.
const BUSY_WAITS_MAX: u32 = 8;
const BUSY_WAIT: Duration = Duration::from_secs(1);
/// Some catalogs forbid listing with 401. More of these in one listing mean that the credentials are bad.
const UNAUTHORISED_MAX: u32 = 8;

/// The tables that `include` names without a wildcard. Every dot is taken to separate two levels.
pub(super) fn named_tables(settings: &CatalogSettings) -> BTreeSet<TableName> {
    let names = settings.include.iter().filter_map(|glob| TableName::from_dotted(&glob.literal()?));
    names.filter(|name| settings.wants(name)).collect()
}

/// The namespaces that must be listed to find the other tables: `sales` for `sales.*`, and the root for `*.orders`.
pub(super) fn scopes(settings: &CatalogSettings) -> BTreeSet<Namespace> {
    if settings.include.is_empty() {
        return BTreeSet::from([Namespace::default()]);
    }
    let scopes = settings.include.iter().filter_map(|glob| {
        let pattern = glob.to_string();
        let fixed = &pattern[..pattern.find(['*', '?'])?];
        let any_table = TableName::from_dotted(&format!("{fixed}*"));
        Some(any_table.map(|name| name.namespace).unwrap_or_default())
    });
    scopes.collect()
}

/// Lists the tables. A catalog that becomes busy is waited for, so that a long listing does not restart forever.
pub(super) async fn list(
    client: &Client,
    settings: &Arc<CatalogSettings>,
    routes: &Routes,
) -> Result<Listed, Trouble> {
    let limits = ListingLimits { tables_max: settings.tables_max, namespaces_max: NAMESPACES_MAX };
    let wants = Arc::clone(settings);
    let mut listing = Listing::new(routes.clone(), limits, Box::new(move |name| wants.wants(name)))
        .with_scopes(scopes(settings))
        .also_visiting(named_tables(settings).into_iter().map(|table| table.namespace).collect());
    let mut waits_left = BUSY_WAITS_MAX;
    let mut unauthorised_left =
        if named_tables(settings).is_empty() { 0 } else { UNAUTHORISED_MAX };
    while let Some(request) = listing.question() {
        let response = client.poll(&request, settings.poll_age_max()).await;
        let response = response.and_then(|answer| match answer.error().map(Trouble::from) {
            Some(trouble) if trouble.is_of_catalog() => Err(trouble),
            _ => Ok(answer),
        });
        match response {
            Ok(answer) => listing.take(&answer),
            Err(Trouble::Answered(CatalogError::Busy { retry_after, .. })) if waits_left > 0 => {
                waits_left -= 1;
                tokio::time::sleep(retry_after.unwrap_or(BUSY_WAIT)).await;
            }
            Err(Trouble::Answered(error @ CatalogError::Unauthorised { .. }))
                if unauthorised_left > 0 =>
            {
                unauthorised_left -= 1;
                listing.fail(&error.to_string());
            }
            Err(trouble) if trouble.is_of_catalog() => return Err(trouble),
            Err(trouble) => listing.fail(&trouble.to_string()),
        }
    }
    Ok(listing.finish())
}
