//! Finds the commits by which anyone but a worker has deleted or changed rows of an output.
//! They mark a subscriber (`subscribers::edits`), and make the intervals of a schedule stale (`schedule::tables`).

use std::collections::BTreeSet;

use crate::shared::error::Result;
use crate::shared::tables::{Removal, TableName, shell_word};
use crate::workers::Workers;

/// Leaves out the commits of all workers. Those that share a table would otherwise make each other run without end.
pub(super) async fn by_hand<'a>(
    workers: &Workers,
    mut removals: Vec<Removal<'a>>,
) -> Result<Vec<Removal<'a>>> {
    let authors = Vec::from_iter(BTreeSet::from_iter(removals.iter().filter_map(Removal::author)));
    if !authors.is_empty() {
        let select = "SELECT DISTINCT position_name FROM revisions WHERE position_name = ANY ($1)";
        let rows = workers.database.client().await?.query(select, &[&authors]).await?;
        let known = BTreeSet::from_iter(rows.iter().map(|row| row.get::<_, &str>(0)));
        removals.retain(|it| it.author().is_none_or(|author| !known.contains(author)));
    }
    Ok(removals)
}

/// The commands that let a worker start again with empty tables.
pub(super) fn rebuild_commands<'a>(
    worker: &str,
    tables: impl IntoIterator<Item = &'a TableName>,
) -> String {
    let drop = |table: &TableName| {
        format!("`nilas sql {}`", shell_word(&format!("DROP TABLE {}", table.sql())))
    };
    let drops = Vec::from_iter(BTreeSet::from_iter(tables).into_iter().map(drop)).join(", ");
    format!("`nilas undeploy {worker}`, {drops} and `nilas rollback {worker}`")
}
