//! Fits batches to a table's schema: fields are matched by name at every depth, absent ones get
//! their write default or null, and values are cast without loss.

use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, ListArray, MapArray, RecordBatch, StructArray,
    new_null_array,
};
use datafusion::arrow::buffer::{NullBuffer, OffsetBuffer};
use datafusion::arrow::compute::{self, nullif};
use datafusion::arrow::datatypes::{DataType, Field, Fields, SchemaRef};
use datafusion::arrow::util::display::array_value_to_string;

use iceberg::spec::{Literal, NestedField, NestedFieldRef, Schema, Type};
use nilas_base::HashMap;

use super::cast::{Misfit, cast_exactly};
use super::rounding::cast_rounding;
use super::{arrow58, schema};
use crate::error::{ErrorKind, QueryError, Result};
use crate::scan::{arrow_type, literal_value};

/// How much of a refused value an error message quotes.
const QUOTED_CHARACTERS_MAX: usize = 100;

/// Casts values for the column named `column` without loss, as a write does.
pub(crate) fn cast(array: &ArrayRef, to: &DataType, column: &str) -> Result<ArrayRef> {
    convert(array, to, column, cast_exactly)
}

/// The same for values that SQL assigns, whose numbers are rounded.
pub(crate) fn assign(array: &ArrayRef, to: &DataType, column: &str) -> Result<ArrayRef> {
    convert(array, to, column, cast_rounding)
}

/// [`assign`] for a table's column. The members that its structs lack get their defaults.
pub(crate) fn assign_to(array: &ArrayRef, column: &NestedFieldRef) -> Result<ArrayRef> {
    let to = arrow_type(&column.field_type)?;
    if *array.data_type() == to {
        return Ok(array.clone());
    }
    let table = Arc::new(Schema::builder().with_fields([Arc::clone(column)]).build()?);
    Columns { table, rows_before: None, cast: cast_rounding, takes_rows: true }
        .values(array, column, &to)
}

/// The one value that a column gets if a write leaves it out.
pub(crate) fn default_value(column: &NestedFieldRef) -> Result<ArrayRef> {
    assign_to(&default(column, 1)?, column)
}

/// Converts values that are not nested.
type Cast = fn(&ArrayRef, &DataType) -> Result<ArrayRef, Misfit>;

fn convert(array: &ArrayRef, to: &DataType, column: &str, cast: Cast) -> Result<ArrayRef> {
    if array.data_type() == to {
        return Ok(array.clone());
    }
    let fields = schema::struct_fields(&[Arc::new(Field::new(column, to.clone(), true))], &mut 0)?;
    let table = Arc::new(Schema::builder().with_fields(fields.clone()).build()?);
    Columns { table, rows_before: None, cast, takes_rows: false }.values(array, &fields[0], to)
}

/// Fits the consecutive batches of one statement.
pub(crate) struct Columns {
    table: iceberg::spec::SchemaRef,
    /// The rows of earlier batches, unless rows have no order that the caller knows.
    rows_before: Option<usize>,
    cast: Cast,
    /// Whether `ROW(...)` fills a struct by position. In an upload, the names of its members could be real ones.
    takes_rows: bool,
}

/// Whether these are the members of `ROW(...)`, which DataFusion names `c0`, `c1`...
pub(crate) fn is_row(members: &Fields) -> bool {
    members.iter().enumerate().all(|(at, member)| *member.name() == format!("c{at}"))
}

impl Columns {
    /// Fits batches to `table`.
    pub(crate) fn new(table: iceberg::spec::SchemaRef) -> Self {
        Self { table, rows_before: Some(0), cast: cast_exactly, takes_rows: false }
    }

    /// The schema of the table's data files.
    pub(crate) fn file_schema(&self) -> Result<SchemaRef> {
        if self.table.field_id_to_fields().values().any(|field| field.field_type.is_variant()) {
            let message = "writing to a table with a column of type variant is not supported";
            return Err(ErrorKind::Unsupported.error(message));
        }
        arrow58::file_schema(&self.table)
    }

    /// The batch in `schema`, which is [`Self::file_schema`].
    pub(crate) fn fit(&mut self, batch: RecordBatch, schema: &SchemaRef) -> Result<RecordBatch> {
        let source = StructArray::from(batch);
        let columns = self.fields(&source, self.table.as_struct().fields(), schema.fields())?;
        self.rows_before = self.rows_before.map(|rows| rows + source.len());
        Ok(RecordBatch::try_new(schema.clone(), columns)?)
    }

    fn fields(
        &self,
        source: &StructArray,
        fields: &[NestedFieldRef],
        targets: &Fields,
    ) -> Result<Vec<ArrayRef>> {
        let mut found = vec![None; fields.len()];
        let indexes: HashMap<&String, usize> =
            targets.iter().map(|it| it.name()).zip(0..).collect();
        let is_positional = self.takes_rows
            && is_row(source.fields())
            && source.fields().len() == targets.len()
            && !source.fields().iter().any(|given| indexes.contains_key(given.name()));
        let names = if is_positional { targets } else { source.fields() };
        for (given, array) in names.iter().zip(source.columns()) {
            let name = given.name();
            let Some(&index) = indexes.get(name) else {
                let known: Vec<&str> = fields.iter().map(|field| self.name(field)).collect();
                let known = known.join(", ");
                return Err(invalid(format!("there is no column \"{name}\"; choose from {known}")));
            };
            if found[index].replace(array).is_some() {
                return Err(invalid(format!("the column \"{name}\" is given twice")));
            }
        }
        // The values under a null struct are arbitrary, and must not be checked or counted.
        let hidden = source.nulls().map(|nulls| BooleanArray::new(!nulls.inner(), None));
        let fitted = fields.iter().zip(targets).zip(found).map(|((field, target), array)| {
            let mut array = match array {
                Some(array) => array.clone(),
                None => default(field, source.len())?,
            };
            if let Some(hidden) = hidden.as_ref().filter(|_| !array.data_type().is_null()) {
                array = nullif(&array, hidden)?;
            }
            self.field(&array, field, target, source.nulls())
        });
        fitted.collect()
    }

    fn field(
        &self,
        source: &ArrayRef,
        field: &NestedField,
        target: &Field,
        parent: Option<&NullBuffer>,
    ) -> Result<ArrayRef> {
        let array = self.values(source, field, target.data_type())?;
        if field.required && array.null_count() > parent.map_or(0, NullBuffer::null_count) {
            let index = (0..array.len()).find(|&index| array.is_null(index)).unwrap_or(0);
            let (name, row) = (self.name(field), self.row(field, index));
            return Err(invalid(format!(
                "the column \"{name}\" is NOT NULL, but has no value{row}"
            )));
        }
        Ok(array)
    }

    fn values(&self, source: &ArrayRef, field: &NestedField, to: &DataType) -> Result<ArrayRef> {
        use DataType::{FixedSizeList, LargeList, LargeListView, List, ListView, Map, Struct};
        Ok(match (source.data_type(), &*field.field_type, to) {
            (DataType::Null, ..) => new_null_array(to, source.len()),
            (Struct(_), Type::Struct(inner), Struct(targets)) => {
                let columns = self.fields(source.as_struct(), inner.fields(), targets)?;
                Arc::new(StructArray::try_new(targets.clone(), columns, source.nulls().cloned())?)
            }
            (
                LargeList(item) | FixedSizeList(item, _) | ListView(item) | LargeListView(item),
                ..,
            ) => self.values(&compute::cast(source, &List(item.clone()))?, field, to)?,
            (List(_), Type::List(inner), List(target)) => {
                let list = source.as_list::<i32>();
                let (offsets, items) = visible(list.offsets(), list.values());
                let items = self.field(&items, &inner.element_field, target, None)?;
                Arc::new(ListArray::try_new(target.clone(), offsets, items, list.nulls().cloned())?)
            }
            (Map(..), Type::Map(inner), Map(entry, _)) => {
                let Struct(targets) = entry.data_type() else {
                    return Err(self.misfit(source, field, &Misfit::Type));
                };
                let map = source.as_map();
                let (offsets, keys) = visible(map.offsets(), map.keys());
                let (_, values) = visible(map.offsets(), map.values());
                let keys = self.field(&keys, &inner.key_field, &targets[0], None)?;
                let values = self.field(&values, &inner.value_field, &targets[1], None)?;
                let entries = StructArray::try_new(targets.clone(), vec![keys, values], None)?;
                let nulls = map.nulls().cloned();
                Arc::new(MapArray::try_new(entry.clone(), offsets, entries, nulls, false)?)
            }
            _ => (self.cast)(source, to).map_err(|misfit| self.misfit(source, field, &misfit))?,
        })
    }

    fn misfit(&self, source: &ArrayRef, field: &NestedField, misfit: &Misfit) -> QueryError {
        let column = format!("the column \"{}\" of type {}", self.name(field), field.field_type);
        invalid(match *misfit {
            Misfit::Type => {
                format!("a value of type {} does not fit {column}; cast it", source.data_type())
            }
            Misfit::Value(index) => {
                let value = array_value_to_string(source, index).unwrap_or_default();
                let value: String = value.chars().take(QUOTED_CHARACTERS_MAX).collect();
                format!("the value '{value}'{} does not fit {column}", self.row(field, index))
            }
        })
    }

    fn name<'a>(&'a self, field: &'a NestedField) -> &'a str {
        self.table.name_by_field_id(field.id).unwrap_or(&field.name)
    }

    /// Names the row of a top-level value. An index within a list or a map is not a row.
    fn row(&self, field: &NestedField, index: usize) -> String {
        match self.table.as_struct().field_by_id(field.id).and(self.rows_before) {
            Some(before) => format!(" in row {}", before + index + 1),
            None => String::new(),
        }
    }
}

/// The items that a slice of a list or map refers to, with offsets that start at 0.
fn visible(offsets: &OffsetBuffer<i32>, items: &ArrayRef) -> (OffsetBuffer<i32>, ArrayRef) {
    let (start, end) = (offsets.first() as usize, offsets.last() as usize);
    (OffsetBuffer::from_lengths(offsets.lengths()), items.slice(start, end - start))
}

/// The values of a column that the statement does not mention.
fn default(field: &NestedField, rows: usize) -> Result<ArrayRef> {
    Ok(match &field.write_default {
        None => new_null_array(&DataType::Null, rows),
        // The default of a struct leaves its fields to their own write defaults.
        Some(Literal::Struct(values)) if values.iter().all(|value| value.is_none()) => {
            Arc::new(StructArray::new_empty_fields(rows, None))
        }
        Some(literal) => literal_value(Some(literal), &field.field_type)?.to_array_of_size(rows)?,
    })
}

fn invalid(message: String) -> QueryError {
    ErrorKind::InvalidInput.error(message)
}
