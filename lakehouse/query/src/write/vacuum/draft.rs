//! A commit of maintenance that has not been sent: changes of properties, and the new files that they name.
//! Nothing is written before it is staged, so a dry run makes the same plan and drops it.

use iceberg::TableUpdate;
use object_store::ObjectStoreExt;

use super::folders::maintenance_file;
use crate::error::Result;
use crate::lakehouse::Table;
use crate::write::random_uuid;
use crate::write::uncommitted::Uncommitted;

#[derive(Default)]
pub(crate) struct Draft {
    files: Vec<(String, Vec<u8>)>,
    pub(super) set: Vec<(String, String)>,
    removed: Vec<String>,
}

impl Draft {
    /// Returns the location that the file will have.
    pub(crate) fn add_file(
        &mut self,
        table: &Table,
        extension: &str,
        content: Vec<u8>,
    ) -> Result<String> {
        let location = maintenance_file(table, &format!("{}.{extension}", random_uuid()?));
        self.files.push((location.clone(), content));
        Ok(location)
    }

    pub(crate) fn set_property(&mut self, name: String, value: String) {
        self.set.push((name, value));
    }

    pub(crate) fn remove_property(&mut self, name: String) {
        self.removed.push(name);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.set.is_empty() && self.removed.is_empty()
    }

    /// Writes the files. The result removes them again, unless it is protected.
    pub(super) async fn stage(&mut self, table: &Table) -> Result<Uncommitted> {
        let mut uncommitted = Uncommitted::default();
        for (location, content) in std::mem::take(&mut self.files) {
            let path = uncommitted.add(table, &location)?;
            table.store().put(&path, content.into()).await?;
        }
        Ok(uncommitted)
    }

    pub(super) fn updates(&self) -> Vec<TableUpdate> {
        let mut updates = Vec::new();
        if !self.set.is_empty() {
            updates
                .push(TableUpdate::SetProperties { updates: self.set.iter().cloned().collect() });
        }
        if !self.removed.is_empty() {
            updates.push(TableUpdate::RemoveProperties { removals: self.removed.clone() });
        }
        updates
    }

    pub(super) fn is_applied(&self, table: &Table) -> bool {
        let properties = table.metadata.properties();
        self.set.iter().all(|(name, _)| properties.contains_key(name))
            && !self.removed.iter().any(|name| properties.contains_key(name))
    }
}
