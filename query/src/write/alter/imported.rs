//! Data files without field IDs, which are read by column name.
//! One name mapping serves all of them. Before a name passes to another field, the files that use it are therefore
//! rewritten with field IDs; otherwise the old field's values would appear in the new one.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use iceberg::spec::{DataFileFormat, Snapshot};
use nilas_base::HashSet;

use crate::error::{ErrorKind, Result};
use crate::lakehouse::Table;
use crate::scan::{FileTask, plan_files};
use crate::service::Query;
use crate::write::{Compaction, Target, compact, reload};

const FOOTERS_IN_FLIGHT_MAX: usize = 16;

/// The locations of the current files without field IDs that have a field with one of these names.
async fn with_names(table: &Table, names: &[String]) -> Result<HashSet<String>> {
    matching(table, tasks(table).await?, &|name| names.iter().any(|wanted| wanted == name)).await
}

/// Whether a snapshot has a file without field IDs that has a field with this name.
pub(super) async fn use_name(table: &Table, snapshot: &Snapshot, name: &str) -> Result<bool> {
    let tasks = plan_files(table, snapshot, &[]).await?;
    Ok(!matching(table, tasks, &|stored| stored == name).await?.is_empty())
}

/// Whether any current file has no field IDs.
pub(super) async fn exist(table: &Table) -> Result<bool> {
    Ok(!matching(table, tasks(table).await?, &|_| true).await?.is_empty())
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
    let target = Target { query, name: &table.name, digest: [0; 32] };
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

async fn matching(
    table: &Table,
    tasks: Vec<FileTask>,
    is_wanted: &(dyn Fn(&str) -> bool + Sync),
) -> Result<HashSet<String>> {
    let mut files: Vec<_> = tasks.into_iter().map(|task| task.data.entry).collect();
    files.retain(|file| file.file_format() == DataFileFormat::Parquet);
    let mut footers = stream::iter(0..files.len())
        .map(|index| table.footer(files[index].file_path(), files[index].file_size_in_bytes()))
        .buffered(FOOTERS_IN_FLIGHT_MAX)
        .enumerate();
    let mut found = HashSet::default();
    while let Some((index, footer)) = footers.next().await {
        let footer = footer?;
        let mut leaves = footer.file_metadata().schema_descr().columns().iter();
        if leaves.any(|leaf| {
            let has_id = leaf.self_type().get_basic_info().has_id();
            !has_id && leaf.path().parts().iter().any(|name| is_wanted(name))
        }) {
            found.insert(files[index].file_path().to_owned());
        }
    }
    Ok(found)
}
