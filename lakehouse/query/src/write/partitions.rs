//! Computes the partition of each row under the table's current spec, and numbers the partitions.
//! Compaction computes the transforms of a sort order with the same functions.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, Date32Array, RecordBatch};
use datafusion::arrow::compute::{cast, min};
use datafusion::arrow::datatypes::{DataType, Int64Type, TimeUnit};

use iceberg::arrow::arrow_primitive_to_literal;
use iceberg::spec::{
    Literal, PartitionField, PrimitiveLiteral, Struct, StructType, TableMetadataRef, Transform,
    Type,
};
use iceberg::transform::create_transform_function;
use nilas_base::HashMap;

use super::arrow58;
use super::memory::Allowance;
use crate::error::{ErrorKind, QueryError, Result};

/// The partitions that one statement may write to. Each gets at least one file.
pub(crate) const PARTITIONS_MAX: usize = 1 << 20;
const MICROSECONDS_PER_DAY: i64 = 86_400_000_000;

/// The partitions that a statement has produced rows for, numbered in order of appearance.
pub(crate) struct Partitions {
    metadata: TableMetadataRef,
    numbers: HashMap<Arc<Struct>, usize>,
    values: Vec<Arc<Struct>>,
    memory: Allowance,
}

impl Partitions {
    /// Starts with no partition.
    pub(crate) fn new(metadata: TableMetadataRef, memory: Allowance) -> Self {
        Self { metadata, numbers: HashMap::default(), values: Vec::new(), memory }
    }

    /// The partition with a number that [`Self::assign`] returned.
    pub(crate) fn value(&self, number: usize) -> Struct {
        Struct::clone(&self.values[number])
    }

    /// The partition number of each row. The batch has the table's columns and types.
    pub(crate) fn assign(&mut self, batch: &RecordBatch) -> Result<Vec<usize>> {
        let metadata = self.metadata.clone();
        let schema = metadata.current_schema().as_struct();
        let fields = metadata.default_partition_spec().fields().iter();
        let mut columns = Vec::new();
        for (field, result) in fields.zip(metadata.default_partition_type().fields()) {
            let values = match source(schema, batch.columns(), field.source_id) {
                _ if field.transform == Transform::Void => vec![None; batch.num_rows()],
                Some(source) => transform(field, source, &result.field_type)?,
                None => return Err(unsupported(field, "its source column is missing")),
            };
            columns.push(values.into_iter());
        }
        let mut next = || columns.iter_mut().map(|column| column.next().flatten()).collect();
        (0..batch.num_rows()).map(|_| self.number(next())).collect()
    }

    fn number(&mut self, partition: Struct) -> Result<usize> {
        if let Some(&number) = self.numbers.get(&partition) {
            return Ok(number);
        }
        if self.values.len() == PARTITIONS_MAX {
            return Err(ErrorKind::LimitExceeded.error(format!(
                "a statement can write to at most {PARTITIONS_MAX} partitions; \
                 split it, or partition the table more coarsely"
            )));
        }
        self.memory.grow(partition_bytes(&partition))?;
        let partition = Arc::new(partition);
        self.numbers.insert(partition.clone(), self.values.len());
        self.values.push(partition);
        Ok(self.values.len() - 1)
    }
}

/// An estimate of the memory that a partition value takes in a map.
pub(crate) fn partition_bytes(partition: &Struct) -> usize {
    let text = partition.iter().map(|value| match value {
        Some(Literal::Primitive(PrimitiveLiteral::String(text))) => text.len(),
        Some(Literal::Primitive(PrimitiveLiteral::Binary(bytes))) => bytes.len(),
        _ => 0,
    });
    96 + size_of_val(partition.fields()) + text.sum::<usize>()
}

/// Finds a column through structs. `Columns::fit` has made it null wherever a parent is.
pub(super) fn source<'a>(
    schema: &StructType,
    columns: &'a [ArrayRef],
    id: i32,
) -> Option<&'a ArrayRef> {
    schema.fields().iter().zip(columns).find_map(|(field, column)| match &*field.field_type {
        _ if field.id == id => Some(column),
        Type::Struct(inner) => source(inner, column.as_struct_opt()?.columns(), id),
        _ => None,
    })
}

/// The field's value in each row.
pub(super) fn transform(
    field: &PartitionField,
    source: &ArrayRef,
    result: &Type,
) -> Result<Vec<Option<Literal>>> {
    let prepared = match (field.transform, source.data_type()) {
        (Transform::Unknown | Transform::Bucket(0) | Transform::Truncate(0), _) => {
            return Err(unsupported(field, "its transform is not known"));
        }
        // `iceberg` puts the last second of a day before 1970 into the next day.
        (Transform::Day, DataType::Timestamp(unit, _)) => {
            let day = MICROSECONDS_PER_DAY * if *unit == TimeUnit::Nanosecond { 1000 } else { 1 };
            let ticks = cast(source, &DataType::Int64)?;
            let ticks = ticks.as_primitive::<Int64Type>();
            let days: Date32Array = ticks.unary(|ticks| ticks.div_euclid(day) as i32);
            Arc::new(days)
        }
        (Transform::Truncate(_), DataType::LargeBinary) => cast(source, &DataType::Binary)?,
        (Transform::Truncate(width), integer @ (DataType::Int32 | DataType::Int64)) => {
            let floor = if *integer == DataType::Int32 { i32::MIN.into() } else { i64::MIN };
            let least = min(cast(source, &DataType::Int64)?.as_primitive::<Int64Type>());
            if least.is_some_and(|least| least < floor + least.rem_euclid(width.into())) {
                return Err(out_of_range(field));
            }
            source.clone()
        }
        _ => source.clone(),
    };
    let prepared = arrow58::convert(&RecordBatch::try_from_iter([("source", prepared)])?)?;
    let values =
        create_transform_function(&field.transform)?.transform(prepared.column(0).clone())?;
    // Dates beyond the calendar's range have a null year and month.
    if arrow_array_58::Array::null_count(&values) != source.null_count() {
        return Err(out_of_range(field));
    }
    Ok(arrow_primitive_to_literal(&values, result)?)
}

fn out_of_range(field: &PartitionField) -> QueryError {
    let PartitionField { name, transform, .. } = field;
    let message =
        format!("a value is out of range for the partition field \"{name}\" ({transform})");
    ErrorKind::InvalidInput.error(message)
}

fn unsupported(field: &PartitionField, reason: &str) -> QueryError {
    let message = format!("cannot compute the partition field \"{}\": {reason}", field.name);
    ErrorKind::Unsupported.error(message)
}
