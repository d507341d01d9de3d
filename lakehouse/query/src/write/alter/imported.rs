//! Data files without field IDs, which are read by column name.
//! One name mapping serves all of them. Before a name passes to another field, the files that use it are therefore
//! rewritten with field IDs; otherwise the old field's values would appear in the new one.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use iceberg::spec::Snapshot;
use nilas_base::HashSet;

use crate::error::{ErrorKind, Result};
use crate::lakehouse::Table;
use crate::scan::{FileTask, are_alike, imported_files, plan_files};
use crate::service::Query;
use crate::write::{Compaction, Target, compact, reload};

/// The locations of the current files without field IDs that have a field with one of these names.
async fn with_names(table: &Table, names: &[String]) -> Result<HashSet<String>> {
    let is_wanted = |name: &str| names.iter().any(|wanted| are_alike(wanted, name));
    imported_files(table, tasks(table).await?, &is_wanted).await
}

/// Whether any current file has no field IDs.
pub(super) async fn exist(table: &Table) -> Result<bool> {
    Ok(!imported_files(table, tasks(table).await?, &|_| true).await?.is_empty())
}

/// Rewrites the files of [`with_names`] in a commit that changes no row. Returns a state of the table without any.
pub(super) async fn rewrite(
    query: &Arc<Query>,
    table: &Arc<Table>,
    names: &[String],
) -> Result<Arc<Table>> {
    if with_names(table, names).await?.is_empty() {
        return Ok(Arc::clone(table));
    }
    let choose = |table: Arc<Table>| -> BoxFuture<'_, Result<Option<Compaction>>> {
        Box::pin(async move {
            let imported = with_names(&table, names).await?;
            let mut rewritten = tasks(&table).await?;
            // A compaction removes every delete file.
            rewritten.retain(|task| {
                imported.contains(task.data.entry.file_path()) || !task.deletes.is_empty()
            });
            Ok(Some(Compaction { rewritten, deleted: BTreeMap::new() }))
        })
    };
    let target = Target { query, name: &table.name, branch: None, digest: [0; 32] };
    compact(&target, &choose).boxed().await.map_err(|error| {
        error.kind.error(format!(
            "files without field IDs use the name {} for another column, and rewriting them failed: \
             {error}; choose another name",
            names.join(" or ")
        ))
    })?;
    let rewritten = reload(query, table).await?;
    if !with_names(&rewritten, names).await?.is_empty() {
        let message = format!("files were imported into {} meanwhile; try again", table.name);
        return Err(ErrorKind::Conflict.error(message));
    }
    Ok(rewritten)
}

async fn tasks(table: &Table) -> Result<Vec<FileTask>> {
    match table.metadata.current_snapshot() {
        Some(snapshot) => plan_files(table, snapshot, &[]).await,
        None => Ok(Vec::new()),
    }
}

/// Whether a snapshot has files without field IDs that the current one lacks.
pub(super) async fn would_return(table: &Table, snapshot: &Snapshot) -> Result<bool> {
    // A rollback is also the repair of a table whose current snapshot cannot be read.
    let current = tasks(table).await.unwrap_or_default();
    let current: HashSet<_> = current.iter().map(|task| task.data.entry.file_path()).collect();
    let mut returning = plan_files(table, snapshot, &[]).await?;
    returning.retain(|task| !current.contains(task.data.entry.file_path()));
    Ok(!imported_files(table, returning, &|_| true).await?.is_empty())
}
