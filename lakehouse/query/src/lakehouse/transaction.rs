//! Commits to several tables of one catalog in one request, with the REST specification's `transactions/commit`.
//! Only a catalog that lists this endpoint gets it, since many that list no endpoints lack it.

use std::sync::Arc;

use futures::FutureExt;
use iceberg::{TableRequirement, TableUpdate};
use nilas_iceberg::catalog::Routes;
use serde_json::{Value, json};

use super::change::{commit_outcome, encode, identifier};
use super::{CommitOutcome, Lakehouse, Table};
use crate::caller::Caller;
use crate::error::Result;

const ENDPOINT: &str = "POST /v1/{prefix}/transactions/commit";

/// What a transaction asserts of a further table, and changes in it.
pub(crate) struct TableChange {
    pub table: Arc<Table>,
    pub requirements: Vec<TableRequirement>,
    pub updates: Vec<TableUpdate>,
}

impl Lakehouse {
    /// Whether a catalog says that it has transactions.
    pub(crate) async fn has_transactions(&self, caller: &Caller, catalog: &str) -> Result<bool> {
        let catalog = self.catalogs.open(caller, catalog).await?;
        let request = Routes::config(catalog.session.settings().warehouse.as_deref());
        let response = catalog.get(&request, "read the configuration").await?;
        let config: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        Ok(config["endpoints"].as_array().is_some_and(|all| all.iter().any(|it| it == ENDPOINT)))
    }

    /// [`Self::commit`], together with changes to `others`.
    pub(crate) async fn commit_with(
        &self,
        caller: &Caller,
        table: &Table,
        (requirements, updates): (Vec<TableRequirement>, Vec<TableUpdate>),
        others: &[TableChange],
    ) -> Result<CommitOutcome> {
        if others.is_empty() {
            return self.commit(caller, table, requirements, updates).boxed().await;
        }
        let (mut changes, mut names) = (Vec::new(), vec![table.name.clone()]);
        for other in others {
            self.check_writable(caller, &other.table)?;
            changes.push(change(&other.table, other.requirements.clone(), &other.updates));
            names.push(other.table.name.clone());
        }
        self.check_writable(caller, table)?;
        changes.push(change(table, requirements, &updates));
        let body = encode(&json!({ "table-changes": changes }));
        let catalog = self.catalogs.open(caller, &table.name.catalog).await?;
        let sent = self.change_tables(&catalog, names, "transactions/commit", body).await?;
        Ok(commit_outcome(&catalog, "commit the transaction", sent).await)
    }
}

fn change(
    table: &Table,
    mut requirements: Vec<TableRequirement>,
    updates: &[TableUpdate],
) -> Value {
    requirements.push(TableRequirement::UuidMatch { uuid: table.metadata.uuid() });
    json!({
        "identifier": identifier(&table.name),
        "requirements": requirements,
        "updates": updates,
    })
}
