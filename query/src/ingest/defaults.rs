//! A table's columns for the readers of files, with their defaults.
//! The writer fills in a column that a whole file lacks. Only the reader of JSON knows that a single object lacks a key.

use std::sync::Arc;

use datafusion::arrow::datatypes::{Field, SchemaRef};
use iceberg::spec::Schema;

use super::schema_of;
use crate::error::Result;
use crate::scan::{arrow_schema, literal_value};
use crate::text::json;

/// In the metadata of a field: its default, as JSON.
pub(super) const DEFAULT_KEY: &str = "nilas.write-default";

/// The columns that files can fill.
pub fn table_columns(schema: &Schema) -> Result<SchemaRef> {
    let mut columns = arrow_schema(schema)?.fields().to_vec();
    for (column, field) in columns.iter_mut().zip(schema.as_struct().fields()) {
        let Some(default) = &field.write_default else { continue };
        let value = literal_value(Some(default), &field.field_type)?.to_array()?;
        let (options, mut text) = (json::options(), Vec::new());
        json::encoder(column, &value, &options)?.encode(0, &mut text);
        let mut marked = Field::clone(column);
        let text = String::from_utf8_lossy(&text).into_owned();
        marked.metadata_mut().insert(DEFAULT_KEY.to_owned(), text);
        *column = Arc::new(marked);
    }
    Ok(schema_of(columns))
}
