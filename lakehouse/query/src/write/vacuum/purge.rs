//! `DROP TABLE ... PURGE`. The built-in catalog deletes the files itself. Other catalogs may ignore that request, or
//! delete the whole location with whatever else is in it, so there the table is dropped and its files are deleted here.

use std::sync::Arc;

use futures::FutureExt;

use super::folders::Folders;
use super::lists::{Cause, Deleted, File, Files, registered};
use super::reach::Reach;
use super::require_gc;
use super::survey::{Criteria, Survey};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Access, Freshness, Table, TableName};
use crate::service::Query;
use crate::write::reload;

/// Drops a table, and deletes its files within its location.
pub(crate) async fn purge_table(query: &Query, name: &TableName) -> Result<()> {
    let (lakehouse, caller) = (&query.service.lakehouse, &query.caller);
    let table = lakehouse.load(caller, name, Access::Admin, Freshness::Revalidate).await?;
    check_purgeable(&table)?;
    if table.is_in_built_in_catalog() {
        return lakehouse.drop_and_purge_table(caller, name).await;
    }
    let files = own_files(query, &table).boxed().await?;
    lakehouse.drop_table(caller, name).await?;
    Deleted::default().delete(query, &table, files.all, Cause::Purge).await.map_err(|error| {
        let location = table.metadata.location();
        ErrorKind::Internal.error(format!(
            "{name} is dropped, but some of its files remain in {location}: {error}"
        ))
    })
}

fn check_purgeable(table: &Table) -> Result<()> {
    require_gc(table).map_err(|error| {
        error.kind.error(format!("gc.enabled is false for {}; drop it without PURGE", table.name))
    })
}

async fn own_files(query: &Query, table: &Arc<Table>) -> Result<Files> {
    let (folders, mut reach) = (Folders::of(table)?, Reach::new(query));
    let criteria =
        Criteria { files_before_ms: i64::MAX, metadata_before_ms: i64::MAX, is_automatic: true };
    let mut unused = Vec::new();
    match Survey::take(query, Arc::clone(table), criteria).boxed().await {
        Ok(survey) => {
            unused.extend(survey.orphans.all);
            unused.extend(survey.old_metadata);
        }
        Err(error) => tracing::warn!("the purge of {} leaves its orphans: {error}", table.name),
    }
    let mut files = Files::new(query);
    let mut found =
        |file: File| if folders.is_in_location(&file.path) { files.push(file) } else { Ok(()) };
    unused.into_iter().try_for_each(&mut found)?;
    for list in registered(table) {
        list.read(table, &folders).await?.into_iter().try_for_each(&mut found)?;
    }
    reach.skips_damage = true;
    let snapshots = table.metadata.snapshots().cloned().collect();
    reach.add_snapshots(table, snapshots, &mut found).await?;
    // A drop cannot assert the table's UUID, so this check that the name still means this table comes last.
    let current = reload(query, table).await?;
    check_purgeable(&current)?;
    let snapshots = current.metadata.snapshots().cloned().collect();
    reach.add_snapshots(&current, snapshots, &mut found).await?;
    reach.add_named(&current, &mut found)?;
    Ok(files)
}
