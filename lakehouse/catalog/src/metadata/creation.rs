//! A request to create a table, as the commit that has the same effect.

use nilas_iceberg::catalog::Properties;
use serde::Deserialize;

use super::changes::{Changes, FORMAT_VERSION_PROPERTY, LAST_ADDED, Update};
use super::layout::{PartitionSpec, SortOrder};
use super::or_default;
use super::requirement::Requirement;
use super::schema::{Schema, translate};

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Creation {
    pub(crate) name: String,
    #[serde(default, deserialize_with = "or_default")]
    pub(crate) stage_create: bool,
    location: Option<String>,
    schema: Schema,
    partition_spec: Option<PartitionSpec>,
    write_order: Option<SortOrder>,
    properties: Option<Properties>,
}

impl Creation {
    /// The request's IDs only link its parts. The table gets fresh ones.
    pub(crate) fn into_changes(self) -> Result<Changes, String> {
        let mut schema = self.schema;
        let new_ids = schema.renumber()?;
        let mut spec = PartitionSpec { spec_id: 0, ..self.partition_spec.unwrap_or_default() };
        let mut sort_order = SortOrder { order_id: 1, ..self.write_order.unwrap_or_default() };
        for field in &mut spec.fields {
            field.field_id = None;
            field.term.sources_mut().try_for_each(|id| translate(id, &new_ids))?;
        }
        for field in &mut sort_order.fields {
            field.term.sources_mut().try_for_each(|id| translate(id, &new_ids))?;
        }
        let mut properties = self.properties.unwrap_or_default();
        let mut updates = Vec::new();
        if let Some(text) = properties.remove(FORMAT_VERSION_PROPERTY) {
            let format_version = text.parse().map_err(|_| "format-version must be 1, 2 or 3")?;
            updates.push(Update::UpgradeFormatVersion { format_version });
        }
        updates.extend(self.location.map(|location| Update::SetLocation { location }));
        updates.extend([
            Update::AddSchema { schema, last_column_id: None },
            Update::SetCurrentSchema { schema_id: LAST_ADDED },
            Update::AddSpec { spec },
            Update::SetDefaultSpec { spec_id: LAST_ADDED },
            Update::AddSortOrder { sort_order },
            Update::SetDefaultSortOrder { sort_order_id: LAST_ADDED },
            Update::SetProperties { updates: properties },
        ]);
        Ok(Changes { identifier: None, requirements: vec![Requirement::Create], updates })
    }
}
