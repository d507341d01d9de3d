//! A table's columns for the readers of files, with their defaults.
//! The writer fills in a column that a whole file lacks. Only the reader of JSON knows that a single object lacks a key.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef, SchemaRef};
use iceberg::spec::{NestedFieldRef, Schema};

use super::schema_of;
use crate::error::Result;
use crate::scan::{arrow_schema, children};
use crate::text::json;
use crate::write::default_value;

/// In the metadata of a field: its default, as JSON.
pub(super) const DEFAULT_KEY: &str = "nilas.write-default";

/// The columns that files can fill.
pub(crate) fn table_columns(schema: &Schema) -> Result<SchemaRef> {
    let columns = with_defaults(arrow_schema(schema)?.fields(), schema.as_struct().fields())?;
    Ok(schema_of(columns))
}

fn with_defaults(columns: &[FieldRef], fields: &[NestedFieldRef]) -> Result<Vec<FieldRef>> {
    columns.iter().zip(fields).map(|(column, field)| with_default(column, field)).collect()
}

fn with_default(column: &FieldRef, field: &NestedFieldRef) -> Result<FieldRef> {
    let mut marked = with_inner_defaults(column, &children(&field.field_type))?;
    if field.write_default.is_some() {
        let value = default_value(field)?;
        let (options, mut text) = (json::options(), Vec::new());
        json::encoder(column, &value, &options)?.encode(0, &mut text);
        let text = String::from_utf8_lossy(&text).into_owned();
        marked.metadata_mut().insert(DEFAULT_KEY.to_owned(), text);
    }
    Ok(Arc::new(marked))
}

fn with_inner_defaults(column: &Field, inner: &[NestedFieldRef]) -> Result<Field> {
    let data_type = match (column.data_type(), inner) {
        (DataType::Struct(members), [_, ..]) => {
            DataType::Struct(with_defaults(members, inner)?.into())
        }
        (DataType::List(item), [element]) => DataType::List(with_default(item, element)?),
        (DataType::Map(entry, sorted), _) => {
            DataType::Map(Arc::new(with_inner_defaults(entry, inner)?), *sorted)
        }
        (other, _) => other.clone(),
    };
    Ok(column.clone().with_data_type(data_type))
}
