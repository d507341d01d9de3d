//! Matches the fields of a table's schema with those of one Parquet file, by field ID at every depth.
//! A field whose ID the file lacks has its identity partition value, or else is found by the table's
//! name mapping, or else has its initial default, or else is null.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, Fields, Schema, SchemaRef, TimeUnit};
use datafusion::parquet::arrow::{PARQUET_FIELD_ID_META_KEY, parquet_to_arrow_schema};
use datafusion::parquet::basic::Type as PhysicalType;
use datafusion::parquet::file::metadata::ParquetMetaData;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::{CastExpr, Column, lit};
use iceberg::spec::{Literal, MappedField, NameMapping, NestedField, Transform, Type};

use super::conversion::{Conversion, Converted, Member};
use super::plan::{LiveFile, damaged};
use super::schema::{column, literal_value};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::Table;

/// The table property that gives field IDs to the columns of files without them.
pub(crate) const NAME_MAPPING_PROPERTY: &str = "schema.name-mapping.default";

/// One level of a name mapping.
type Names = [Arc<MappedField>];

/// The top level of the table's name mapping, which is empty if the table has none.
pub(super) fn name_mapping(table: &Table) -> Result<Vec<Arc<MappedField>>> {
    let Some(text) = table.metadata.properties().get(NAME_MAPPING_PROPERTY) else {
        return Ok(Vec::new());
    };
    let mapping: NameMapping = serde_json::from_str(text).map_err(|error| {
        damaged(&table.metadata_location, format_args!("{NAME_MAPPING_PROPERTY}: {error}"))
    })?;
    Ok(mapping.fields().iter().cloned().map(Arc::new).collect())
}

/// The fields of one data or delete file.
pub(super) struct FileMapping<'a> {
    /// The types in which the file is decoded.
    pub schema: SchemaRef,
    file: &'a LiveFile,
    names: &'a Names,
    /// Identity partition values, by the ID of their source field.
    constants: Vec<(i32, Option<&'a Literal>)>,
}

impl<'a> FileMapping<'a> {
    pub(crate) fn new(
        table: &Table,
        names: &'a Names,
        file: &'a LiveFile,
        footer: &ParquetMetaData,
    ) -> Result<Self> {
        let schema =
            decoded_schema(footer).map_err(|error| damaged(file.entry.file_path(), error))?;
        let spec = table.metadata.partition_spec_by_id(file.spec_id);
        let fields = spec.map(|spec| spec.fields()).unwrap_or_default();
        let constants = (fields.iter().zip(file.entry.data_file().partition().iter()))
            .filter(|(field, _)| field.transform == Transform::Identity)
            .map(|(field, value)| (field.source_id, value));
        Ok(Self { schema, file, names, constants: constants.collect() })
    }

    /// Where the values of a top-level field come from.
    pub(crate) fn member(&self, field: &NestedField) -> Result<Member> {
        self.find(field, column(field)?.data_type(), self.schema.fields(), self.names)
    }

    /// Computes a top-level field from the columns of [`Self::schema`].
    /// DataFusion prunes by the statistics of a plain or widened column, but not of a converted one.
    pub(crate) fn expression(&self, field: &NestedField) -> Result<Arc<dyn PhysicalExpr>> {
        let (index, conversion) = match self.member(field)? {
            Member::Constant(value) => return Ok(lit(value)),
            Member::Stored(index, conversion) => (index, conversion),
        };
        let stored = self.schema.field(index);
        let column = Arc::new(Column::new(stored.name(), index));
        if let Conversion::Primitive(wanted) = &conversion {
            // Parquet's minimum and maximum leave out NaN, which DataFusion does not allow for.
            let nans = self.file.entry.data_file().nan_value_counts().get(&field.id);
            match (stored.data_type(), wanted) {
                _ if wanted.is_floating() && nans != Some(&0) => {}
                (stored, wanted) if stored == wanted => return Ok(column),
                (DataType::Int32, DataType::Int64)
                | (DataType::Decimal128(..), DataType::Decimal128(..)) => {
                    return Ok(Arc::new(CastExpr::new(column, wanted.clone(), None)));
                }
                _ => {}
            }
        }
        Ok(Arc::new(Converted { column, conversion }))
    }

    fn find(
        &self,
        field: &NestedField,
        wanted: &DataType,
        siblings: &Fields,
        names: &Names,
    ) -> Result<Member> {
        let constant = self.constants.iter().find(|(id, _)| *id == field.id);
        let mut has_ids = false;
        for (index, stored) in siblings.iter().enumerate() {
            let own_id = stored.metadata().get(PARQUET_FIELD_ID_META_KEY);
            let own_id = own_id.and_then(|id| id.parse().ok());
            has_ids |= own_id.is_some();
            let mapped_id =
                || mapped(names, stored.name()).filter(|_| constant.is_none())?.field_id();
            if own_id.or_else(mapped_id) == Some(field.id) {
                let names = inner_names(names, stored.name());
                let conversion = self.convert(field, wanted, stored.data_type(), names)?;
                return Ok(Member::Stored(index, conversion));
            }
        }
        if !has_ids && self.names.is_empty() {
            return Err(ErrorKind::Unsupported.error(format!(
                "{} has no field IDs and the table has no name mapping; set the table property \
                 {NAME_MAPPING_PROPERTY}",
                self.file.entry.file_path()
            )));
        }
        let literal = constant.map_or(field.initial_default.as_ref(), |(_, value)| *value);
        if literal.is_none() && field.required {
            let reason = format_args!("it lacks the required field {:?}", field.name);
            return Err(damaged(self.file.entry.file_path(), reason));
        }
        let value = literal_value(literal, &field.field_type)?;
        let is_wanted = value.data_type() == *wanted;
        Ok(Member::Constant(if is_wanted { value } else { value.cast_to(wanted)? }))
    }

    fn convert(
        &self,
        field: &NestedField,
        wanted: &DataType,
        stored: &DataType,
        names: &Names,
    ) -> Result<Conversion> {
        Ok(match (&*field.field_type, wanted, stored) {
            (Type::Struct(members), DataType::Struct(fields), DataType::Struct(stored)) => {
                let members = (members.fields().iter().zip(fields))
                    .map(|(member, wanted)| self.find(member, wanted.data_type(), stored, names));
                Conversion::Struct(fields.clone(), members.collect::<Result<_>>()?)
            }
            (Type::List(list), DataType::List(item), DataType::List(stored)) => {
                let (element, names) = (&list.element_field, inner_names(names, "element"));
                let inner = self.convert(element, item.data_type(), stored.data_type(), names)?;
                Conversion::List(item.clone(), Box::new(inner))
            }
            (Type::Map(map), DataType::Map(entries, _), DataType::Map(stored_entries, _)) => {
                let (DataType::Struct(fields), DataType::Struct(stored)) =
                    (entries.data_type(), stored_entries.data_type())
                else {
                    return Err(self.mismatch(field, stored));
                };
                let member = |index: usize, part: &NestedField| {
                    let names = inner_names(names, fields[index].name());
                    self.convert(part, fields[index].data_type(), stored[index].data_type(), names)
                        .map(|conversion| Member::Stored(index, conversion))
                };
                let members = vec![member(0, &map.key_field)?, member(1, &map.value_field)?];
                Conversion::Map(
                    entries.clone(),
                    Box::new(Conversion::Struct(fields.clone(), members)),
                )
            }
            (Type::Primitive(_), ..) if is_readable(stored, wanted) => {
                Conversion::Primitive(wanted.clone())
            }
            _ => return Err(self.mismatch(field, stored)),
        })
    }

    fn mismatch(&self, field: &NestedField, stored: &DataType) -> QueryError {
        ErrorKind::Unsupported.error(format!(
            "{} stores the field {:?} as {stored}, and a type promotion from that to {} is not \
             supported; rewrite the file",
            self.file.entry.file_path(),
            field.name,
            field.field_type
        ))
    }
}

fn mapped<'a>(names: &'a Names, name: &str) -> Option<&'a MappedField> {
    names.iter().find(|field| field.names().iter().any(|own| own == name)).map(AsRef::as_ref)
}

fn inner_names<'a>(names: &'a Names, name: &str) -> &'a Names {
    mapped(names, name).map(MappedField::fields).unwrap_or_default()
}

/// Iceberg's type promotions, and the other ways in which imported files store the same values.
fn is_readable(stored: &DataType, wanted: &DataType) -> bool {
    use DataType::{
        Binary, Date32, Decimal128, FixedSizeBinary, Float32, Float64, Int32, Int64, Null, Time32,
        Time64, Timestamp, Utf8, Utf8View,
    };
    match (stored, wanted) {
        (_, Int32 | Int64) if stored.is_integer() => true,
        (Decimal128(_, stored), Decimal128(_, wanted)) => stored == wanted,
        (Null, _)
        | (Float32, Float64)
        | (Time32(_) | Time64(_), Time64(_))
        | (Timestamp(..), Timestamp(..))
        | (Date32, Timestamp(_, None))
        | (Utf8 | Utf8View | Binary, Utf8 | Utf8View | Binary)
        | (FixedSizeBinary(_), Binary)
        | (Binary, FixedSizeBinary(_)) => true,
        _ => stored == wanted,
    }
}

/// The file's schema by its Parquet types alone: an embedded Arrow schema may lack the field IDs.
fn decoded_schema(footer: &ParquetMetaData) -> datafusion::parquet::errors::Result<SchemaRef> {
    let parquet = footer.file_metadata().schema_descr();
    let schema = parquet_to_arrow_schema(parquet, None)?;
    let mut leaves = parquet.columns().iter().map(|leaf| leaf.physical_type());
    let fields = schema.fields().iter().map(|field| match decoded_field(field, &mut leaves) {
        field if *field.data_type() == DataType::Utf8 => field.with_data_type(DataType::Utf8View),
        field => field,
    });
    Ok(Arc::new(Schema::new(fields.collect::<Fields>())))
}

/// Decodes INT96 timestamps as microseconds, because nanoseconds overflow after the year 2262.
fn decoded_field(field: &Field, leaves: &mut impl Iterator<Item = PhysicalType>) -> Field {
    let mut inner = |field: &Field| Arc::new(decoded_field(field, leaves));
    let data_type = match field.data_type() {
        DataType::Struct(members) => {
            DataType::Struct(members.iter().map(|member| inner(member)).collect())
        }
        DataType::List(item) => DataType::List(inner(item)),
        DataType::Map(entries, sorted) => DataType::Map(inner(entries), *sorted),
        leaf => match leaves.next() {
            Some(PhysicalType::INT96) => DataType::Timestamp(TimeUnit::Microsecond, None),
            _ => leaf.clone(),
        },
    };
    field.clone().with_data_type(data_type)
}
