//! The partitions that `INSERT OVERWRITE` replaces, and the files that hold their rows.
//! Partitions are those of the current spec. A file of an earlier spec may mix their rows with others.

use chrono::{Months, NaiveDate};
use datafusion::common::{Column, ScalarValue};
use datafusion::logical_expr::{Expr, lit};
use iceberg::spec::{PartitionSpec, Struct, Transform, Type};
use nilas_base::{HashMap, HashSet};

use super::repair::has_false_null;
use crate::error::Result;
use crate::lakehouse::Table;
use crate::scan::{FileTask, are_same_rows, arrow_schema, current_files, literal_value};

const HOUR_MICROSECONDS: i64 = 3_600_000_000;

/// The values of some partition fields, in the types that the current schema gives them.
type Tuple = Vec<ScalarValue>;

/// The partitions whose fields have certain values.
pub(crate) struct ReplacedPartitions {
    fields: Vec<Field>,
    tuples: HashSet<Tuple>,
    /// The files of earlier specs that the statement has searched for rows of these partitions.
    pub mixed: Vec<FileTask>,
}

/// A field of the current partition spec.
struct Field {
    index: usize,
    source_id: i32,
    transform: Transform,
    value_type: Type,
}

/// The data files that may have rows of the partitions.
#[derive(Default)]
pub(crate) struct Found {
    /// Those that have no other rows.
    pub whole: Vec<FileTask>,
    /// Those whose spec lacks one of the fields, or whose partition is in doubt.
    pub mixed: Vec<FileTask>,
}

/// What the partitions look like under one spec.
struct Projection {
    /// Each of the fields that the spec has, as an index into the fields and one into the spec.
    shared: Vec<(usize, usize)>,
    tuples: HashSet<Tuple>,
}

impl ReplacedPartitions {
    /// No partition yet. They will be told apart by the fields at these `indexes` of the current spec.
    pub(crate) fn new(table: &Table, indexes: impl Iterator<Item = usize>) -> Self {
        let (spec, types) =
            (table.metadata.default_partition_spec(), table.metadata.default_partition_type());
        let fields = indexes.map(|index| Field {
            index,
            source_id: spec.fields()[index].source_id,
            transform: spec.fields()[index].transform,
            value_type: Type::clone(&types.fields()[index].field_type),
        });
        Self { fields: fields.collect(), tuples: HashSet::default(), mixed: Vec::new() }
    }

    /// Adds the partitions in which the fields have these values.
    pub(crate) fn insert_values(&mut self, values: &[ScalarValue]) -> Result<()> {
        let mut tuple = Vec::new();
        for (field, value) in self.fields.iter().zip(values) {
            tuple.push(value.cast_to(&literal_value(None, &field.value_type)?.data_type())?);
        }
        self.tuples.insert(tuple);
        Ok(())
    }

    /// Adds a partition of the current spec.
    pub(crate) fn insert(&mut self, partition: &Struct) -> Result<()> {
        let tuple = self.tuple(partition)?;
        self.tuples.insert(tuple);
        Ok(())
    }

    /// Whether a partition of the current spec is one of them.
    pub(crate) fn contains(&self, partition: &Struct) -> Result<bool> {
        Ok(self.tuples.contains(&self.tuple(partition)?))
    }

    /// Searches the table's current snapshot.
    pub(crate) async fn find(&self, table: &Table) -> Result<Found> {
        let mut found = Found::default();
        if self.tuples.is_empty() {
            return Ok(found);
        }
        let specs = table.metadata.partition_specs_iter();
        let projections: HashMap<i32, Projection> =
            specs.map(|spec| (spec.spec_id(), self.project(spec))).collect();
        for task in current_files(table, &self.filters(table)?).await? {
            if has_false_null(table, &task.data) {
                found.mixed.push(task);
                continue;
            }
            let Projection { shared, tuples } = &projections[&task.data.spec_id];
            let partition = task.data.entry.data_file().partition();
            let values = shared.iter().map(|&(own, at)| self.fields[own].value(partition, at));
            if !tuples.contains(&values.collect::<Result<Tuple>>()?) {
                continue;
            }
            if shared.len() == self.fields.len() {
                found.whole.push(task);
            } else {
                found.mixed.push(task);
            }
        }
        Ok(found)
    }

    /// Whether [`Self::mixed`] is still what the table has.
    pub(crate) async fn has_same_mixed_files(&self, table: &Table) -> Result<bool> {
        Ok(are_same_rows(&self.find(table).await?.mixed, &self.mixed))
    }

    fn tuple(&self, partition: &Struct) -> Result<Tuple> {
        self.fields.iter().map(|field| field.value(partition, field.index)).collect()
    }

    fn project(&self, spec: &PartitionSpec) -> Projection {
        let shared = self.fields.iter().enumerate().filter_map(|(own, field)| {
            let at = spec.fields().iter().position(|other| {
                other.source_id == field.source_id && other.transform == field.transform
            });
            Some((own, at?))
        });
        let shared: Vec<_> = shared.collect();
        let narrow =
            |tuple: &Tuple| shared.iter().map(|&(own, _)| tuple[own].clone()).collect::<Tuple>();
        let tuples = self.tuples.iter().map(narrow).collect();
        Projection { shared, tuples }
    }

    /// Conditions that every row of the partitions meets. They only save reading manifests and files.
    fn filters(&self, table: &Table) -> Result<Vec<Expr>> {
        let schema = table.metadata.current_schema();
        let (columns, mut filters) = (arrow_schema(schema)?, Vec::new());
        for (own, field) in self.fields.iter().enumerate() {
            let values: HashSet<&ScalarValue> = self.tuples.iter().map(|it| &it[own]).collect();
            let source = schema.as_struct().field_by_id(field.source_id);
            let Some(source) = source.filter(|_| !values.iter().any(|it| it.is_null())) else {
                continue;
            };
            let column = Expr::Column(Column::new_unqualified(&source.name));
            if field.transform == Transform::Identity {
                filters.push(column.in_list(values.into_iter().cloned().map(lit).collect(), false));
                continue;
            }
            let periods = || {
                values.iter().filter_map(|value| match value {
                    ScalarValue::Int32(period) | ScalarValue::Date32(period) => *period,
                    _ => None,
                })
            };
            let data_type = columns.field_with_name(&source.name)?.data_type();
            let start = |period: Option<i32>| {
                let time = Some(start_microseconds(field.transform, period?)?);
                ScalarValue::TimestampMicrosecond(time, None).cast_to(data_type).ok().map(lit)
            };
            let after_last = periods().max().and_then(|last| last.checked_add(1));
            filters.extend(start(periods().min()).map(|from| column.clone().gt_eq(from)));
            filters.extend(start(after_last).map(|to| column.lt(to)));
        }
        Ok(filters)
    }
}

impl Field {
    fn value(&self, partition: &Struct, index: usize) -> Result<ScalarValue> {
        literal_value(partition.fields().get(index).and_then(Option::as_ref), &self.value_type)
    }
}

/// When a year, month, day or hour since 1970 begins. Writers disagree about earlier ones.
fn start_microseconds(transform: Transform, period: i32) -> Option<i64> {
    let period = u32::try_from(period).ok()?;
    let months = match transform {
        Transform::Hour => return HOUR_MICROSECONDS.checked_mul(period.into()),
        Transform::Day => return (24 * HOUR_MICROSECONDS).checked_mul(period.into()),
        Transform::Month => period,
        Transform::Year => period.checked_mul(12)?,
        _ => return None,
    };
    let day = NaiveDate::from_ymd_opt(1970, 1, 1)?.checked_add_months(Months::new(months))?;
    Some(day.and_hms_opt(0, 0, 0)?.and_utc().timestamp_micros())
}
