//! Renames a table within its catalog. Its location and files stay as they are.
//! No requirement can guard the request, so it is sent once, and the two names show what became of it.

use std::sync::Arc;

use iceberg::TableCreation;
use iceberg::spec::{NestedField, PrimitiveType, Schema};
use serde_json::json;

use super::change::{encode, identifier, succeeded};
use super::grant::{check_mode, is_confined};
use super::table_cache::CatalogEntry;
use super::{Access, Freshness, Lakehouse, TableName};
use crate::caller::Caller;
use crate::error::{ErrorKind, Result};

impl Lakehouse {
    /// Renames a table. A missing table or namespace is `NotFound`, and a name that is taken a `Conflict`.
    pub(crate) async fn rename_table(
        &self,
        caller: &Caller,
        from: &TableName,
        to: &TableName,
    ) -> Result<()> {
        check_mode(caller, Access::Admin)?;
        if from.catalog != to.catalog {
            return Err(ErrorKind::InvalidInput
                .error("a table cannot move to another catalog; copy it with CREATE TABLE AS"));
        }
        let entry = self.entry(caller, from, Freshness::Revalidate).await?;
        self.authoriser.check_location(caller, from, &entry.location)?;
        if from == to {
            return Err(ErrorKind::Conflict.error(format!("the table {to} already exists")));
        }
        if is_confined(caller) {
            self.check_may_create(caller, to).await?;
        }
        let catalog = self.catalogs.open(caller, &from.catalog).await?;
        let body = encode(&json!({"source": identifier(from), "destination": identifier(to)}));
        let names = vec![from.clone(), to.clone()];
        let sent = self.change_tables(&catalog, names, "tables/rename", body).await?;
        let action = format!("rename the table {from} to {to}");
        let Err(error) = succeeded(&catalog, &action, sent) else { return Ok(()) };
        if self.is_named(caller, to, &entry).await && !self.is_named(caller, from, &entry).await {
            return Ok(());
        }
        Err(match error.kind {
            ErrorKind::Unavailable => error.kind.error(format!(
                "{error}; the table may still be renamed, so look for it under both names"
            )),
            _ => error,
        })
    }

    /// A name has no location that a key could cover. A key may take it if it could create a table of that name.
    pub(super) async fn check_may_create(&self, caller: &Caller, name: &TableName) -> Result<()> {
        let column = NestedField::optional(1, "id", PrimitiveType::Long.into());
        let schema = Schema::builder().with_fields([Arc::new(column)]).build()?;
        let creation = TableCreation::builder().name(name.table.clone()).schema(schema).build();
        self.stage_table(caller, name, &creation).await.map(drop)
    }

    async fn is_named(&self, caller: &Caller, name: &TableName, table: &CatalogEntry) -> bool {
        let uuid = |entry: &CatalogEntry| entry.metadata.as_ref().ok().map(|it| it.metadata.uuid());
        let found = self.entry(caller, name, Freshness::Revalidate).await;
        found.is_ok_and(|found| found.location == table.location && uuid(&found) == uuid(table))
    }
}
