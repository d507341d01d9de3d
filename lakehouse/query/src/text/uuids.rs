//! Tells UUIDs from other values of 16 bytes, and writes them as text.
//!
//! Within a plan both are plain bytes, because Arrow's mark for a UUID is lost in most expressions. So a result's values
//! of this width are UUIDs, unless the statement also reads a `FIXED(16)`. Then the origin of each column decides,
//! and its name where that is unclear.

use std::sync::{Arc, Mutex, PoisonError};

use datafusion::arrow::array::{Array, ArrayRef, AsArray, RecordBatch, StringArray, make_array};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Fields, Schema, SchemaRef};
use datafusion::arrow::error::ArrowError;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::StreamExt;
use iceberg::spec::{PrimitiveType, TableMetadataRef};
use nilas_base::HashMap;
use uuid::Uuid;

/// The type of a UUID within a plan.
pub(crate) const UUID: DataType = DataType::FixedSizeBinary(16);
const EXTENSION_KEY: &str = "ARROW:extension:name";
const EXTENSION: &str = "arrow.uuid";

/// The tables and files that one statement reads.
#[derive(Default)]
pub(crate) struct Sources {
    tables: Mutex<HashMap<Uuid, TableMetadataRef>>,
    files: Mutex<Vec<SchemaRef>>,
    traced: Mutex<Vec<Option<bool>>>,
}

impl Sources {
    pub(crate) fn add_table(&self, table: TableMetadataRef) {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner).insert(table.uuid(), table);
    }

    pub(crate) fn add_file(&self, schema: SchemaRef) {
        self.files.lock().unwrap_or_else(PoisonError::into_inner).push(schema);
    }

    /// Notes for each column of the result whether its values of 16 bytes are UUIDs, if the plan shows that.
    pub(crate) fn set_traced(&self, columns: Vec<Option<bool>>) {
        *self.traced.lock().unwrap_or_else(PoisonError::into_inner) = columns;
    }

    /// The columns of a result, with Arrow's mark on each UUID.
    pub(crate) fn mark(&self, schema: &Schema) -> Schema {
        if schema.flattened_fields().iter().all(|field| *field.data_type() != UUID) {
            return schema.clone();
        }
        let names = self.names();
        let has_only_uuids = names.values().all(|is_uuid| *is_uuid);
        let traced = self.traced.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let columns = schema.fields().iter().enumerate().map(|(index, column)| {
            let known = traced.get(index).copied().flatten();
            edited(column, &|field| {
                let is_likely = has_only_uuids || names.get(field.name()) == Some(&true);
                if *field.data_type() == UUID && known.unwrap_or(is_likely) {
                    field.metadata_mut().insert(EXTENSION_KEY.to_owned(), EXTENSION.to_owned());
                }
            })
        });
        Schema::new(columns.collect::<Fields>())
    }

    /// For each name of fields of 16 bytes, whether they are all UUIDs.
    pub(crate) fn names(&self) -> HashMap<String, bool> {
        let mut names: HashMap<String, bool> = HashMap::default();
        let mut add =
            |name: &str, is_uuid: bool| *names.entry(name.to_owned()).or_insert(true) &= is_uuid;
        for table in self.tables.lock().unwrap_or_else(PoisonError::into_inner).values() {
            for field in table.schemas_iter().flat_map(|it| it.field_id_to_fields().values()) {
                match field.field_type.as_primitive_type() {
                    Some(PrimitiveType::Uuid) => add(&field.name, true),
                    Some(PrimitiveType::Fixed(16)) => add(&field.name, false),
                    _ => {}
                }
            }
        }
        for file in self.files.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            for field in file.flattened_fields().into_iter().filter(|it| *it.data_type() == UUID) {
                add(field.name(), is_marked(field));
            }
        }
        names
    }

    /// The rows with text in place of their UUIDs.
    pub(crate) fn as_text(&self, rows: SendableRecordBatchStream) -> SendableRecordBatchStream {
        let marked = self.mark(&rows.schema());
        if !marked.flattened_fields().into_iter().any(is_marked) {
            return rows;
        }
        let schema = Arc::new(edit_leaves(&marked, &to_text_field));
        let wanted = schema.clone();
        let rows = rows.map(move |batch| -> datafusion::error::Result<RecordBatch> {
            let batch = batch?;
            let columns = batch.columns().iter().zip(wanted.fields());
            let columns = columns.map(|(array, field)| convert(array, field.data_type()));
            Ok(RecordBatch::try_new(wanted.clone(), columns.collect::<Result<_, _>>()?)?)
        });
        Box::pin(RecordBatchStreamAdapter::new(schema, rows))
    }
}

/// Whether a field has Arrow's mark for a UUID.
pub(crate) fn is_marked(field: &Field) -> bool {
    *field.data_type() == UUID && field.extension_type_name() == Some(EXTENSION)
}

/// An array of the type [`UUID`] as text with hyphens.
pub(crate) fn texts(uuids: &ArrayRef) -> ArrayRef {
    let text = |bytes: Option<&[u8]>| Some(Uuid::from_slice(bytes?).ok()?.to_string());
    Arc::new(uuids.as_fixed_size_binary().iter().map(text).collect::<StringArray>())
}

fn to_text_field(field: &mut Field) {
    if is_marked(field) {
        *field = Field::new(field.name(), DataType::Utf8, field.is_nullable());
    }
}

fn edit_leaves(schema: &Schema, edit: &dyn Fn(&mut Field)) -> Schema {
    Schema::new(schema.fields().iter().map(|field| edited(field, edit)).collect::<Fields>())
}

fn edited(original: &FieldRef, edit: &dyn Fn(&mut Field)) -> FieldRef {
    let mut field = Field::clone(original);
    match original.data_type() {
        DataType::List(item) => field.set_data_type(DataType::List(edited(item, edit))),
        DataType::Map(entry, sorted) => {
            field.set_data_type(DataType::Map(edited(entry, edit), *sorted))
        }
        DataType::Struct(members) => {
            field.set_data_type(DataType::Struct(
                members.iter().map(|it| edited(it, edit)).collect(),
            ));
        }
        _ => edit(&mut field),
    }
    Arc::new(field)
}

/// `to` differs from the array's type only where that has UUIDs.
fn convert(array: &ArrayRef, to: &DataType) -> Result<ArrayRef, ArrowError> {
    let fields: &[FieldRef] = match to {
        _ if array.data_type() == to => return Ok(array.clone()),
        DataType::List(child) | DataType::Map(child, _) => std::slice::from_ref(child),
        DataType::Struct(members) => members,
        _ => return Ok(texts(array)),
    };
    let (data, mut children) = (array.to_data(), Vec::new());
    for (child, field) in data.child_data().iter().zip(fields) {
        children.push(convert(&make_array(child.clone()), field.data_type())?.to_data());
    }
    Ok(make_array(data.into_builder().data_type(to.clone()).child_data(children).build()?))
}
