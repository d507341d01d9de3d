//! Finds table patterns that match nothing in a catalog's listing, for the log, `--check` and `nilas doctor`.
//! `lake.sales.*` in the catalog `lake` is never read as `sales.*`, because a namespace can be called `lake` too.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use nilas_base::{Backoff, Clock, Glob};
use nilas_catalog_client::CatalogSettings;
use nilas_iceberg::catalog::TableName;
use nilas_service::settings::WarmRule;
use nilas_shards::{Finding, Severity};

use super::client::Client;
use super::discovery;
use super::registry::Catalogs;
use super::trouble::Trouble;
use crate::TableId;

/// How often the node looks for a catalog's first complete listing; the wait doubles each time.
const WAIT_MIN: Duration = Duration::from_millis(50);
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Lists the catalogs and returns a warning for each pattern that matches no table. A catalog that cannot be listed
/// completely within `timeout` proves nothing, and is left out.
pub async fn find_unmatched(
    catalogs: &[CatalogSettings],
    rules: &[WarmRule],
    timeout: Duration,
) -> Vec<Finding> {
    let mut survey = Survey::default();
    for settings in catalogs {
        if settings.include.is_empty() && settings.exclude.is_empty() && rules.is_empty() {
            continue;
        }
        if let Ok(Some(tables)) = tokio::time::timeout(timeout, list(settings)).await {
            survey.add(settings, &tables);
        }
    }
    if survey.catalogs == catalogs.len() {
        survey.add_rules(rules);
    }
    survey.findings
}

/// Logs the same warnings once, from the watchers' own listings.
pub async fn log_unmatched(
    watched: Catalogs,
    catalogs: Vec<CatalogSettings>,
    rules: Vec<WarmRule>,
) {
    let (mut survey, mut pending) = (Survey::default(), catalogs);
    let mut backoff = Backoff::new(WAIT_MIN, WAIT_MAX);
    while !pending.is_empty() {
        tokio::time::sleep(backoff.advance()).await;
        for snapshot in watched.snapshots() {
            let position = pending.iter().position(|settings| *settings.name == *snapshot.name);
            let Some(position) = position.filter(|_| snapshot.is_listed()) else { continue };
            let settings = pending.remove(position);
            // The watcher itself reports a missing table that `include` names exactly.
            let mut tables = discovery::named_tables(&settings);
            tables.extend(snapshot.tables.into_keys());
            survey.add(&settings, &tables);
        }
        if pending.is_empty() {
            survey.add_rules(&rules);
        }
        for finding in survey.findings.drain(..) {
            tracing::warn!("{finding}");
        }
    }
}

/// The tables that a watcher would find, or `None` if the listing is incomplete.
async fn list(settings: &CatalogSettings) -> Option<BTreeSet<TableName>> {
    let client = Client::new(settings, Arc::default(), Clock::system()).ok()?;
    let routes = client.routes(settings).await.ok()?;
    let listed = discovery::list(&client, &Arc::new(settings.clone()), &routes).await.ok()?;
    let mut tables = listed.troubles.is_empty().then_some(listed.tables)?;
    // A catalog may hide a table from listings and still load it.
    for table in &discovery::named_tables(settings) - &tables {
        let response = client.ask(&routes.table(&table, None)).await.ok()?;
        if !response.error().is_some_and(|error| Trouble::from(error).is_missing()) {
            tables.insert(table);
        }
    }
    Some(tables)
}

#[derive(Default)]
struct Survey {
    catalogs: usize,
    /// As `catalog.namespace.table`.
    tables: Vec<String>,
    findings: Vec<Finding>,
}

impl Survey {
    fn add(&mut self, settings: &CatalogSettings, tables: &BTreeSet<TableName>) {
        let names: Vec<String> = tables.iter().map(ToString::to_string).collect();
        let matches = |glob: &Glob| names.iter().any(|name| glob.matches(name));
        let catalog = &settings.name;
        let without_catalog = |glob: &Glob| {
            Some(glob.to_string().strip_prefix(catalog)?.strip_prefix('.')?.to_owned())
        };
        let cure = |glob: &Glob| match without_catalog(glob) {
            Some(rest) => format!(
                "Write {rest:?}: this setting takes namespace.table, without the catalog name."
            ),
            None => "Write it as namespace.table, such as sales.*, and check catalog.exclude."
                .to_owned(),
        };
        for glob in settings.include.iter().filter(|glob| !matches(glob)) {
            let cause =
                format!("catalog.include {glob:?} matches no table of catalog {catalog:?}.");
            self.warn(cause, "No tables are watched because of this pattern.", cure(glob));
        }
        // An exclusion that matches nothing is normal, unless it was plainly meant for a watched table.
        let is_misspelt =
            |glob: &&Glob| without_catalog(glob).is_some_and(|it| matches(&Glob::new(&it)));
        for glob in settings.exclude.iter().filter(is_misspelt) {
            let cause = format!("catalog.exclude {glob:?} starts with the name of its catalog.");
            self.warn(cause, "The tables that it seems to mean are still watched.", cure(glob));
        }
        let catalog: Arc<str> = catalog.as_str().into();
        self.tables.extend(tables.iter().map(|table| TableId::of(&catalog, table).to_string()));
        self.catalogs += 1;
    }

    fn add_rules(&mut self, rules: &[WarmRule]) {
        for glob in rules.iter().flat_map(|rule| &rule.tables) {
            if !self.tables.iter().any(|table| glob.matches(table)) {
                let cause = format!("warm.tables {glob:?} matches no watched table.");
                let cure = "Write it as catalog.namespace.table, and check catalog.include.";
                self.warn(cause, "It warms nothing until such a table exists.", cure.to_owned());
            }
        }
    }

    fn warn(&mut self, cause: String, consequence: &str, cure: String) {
        let consequence = consequence.to_owned();
        self.findings.push(Finding { cause, consequence, cure, severity: Severity::Warning });
    }
}
