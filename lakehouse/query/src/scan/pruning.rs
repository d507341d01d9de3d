//! Rules out manifests by their partition summaries, and files by partition and column bounds.
//! A predicate on rows is projected through each partition spec's transforms. Anything that the
//! metadata does not state is assumed to match.

use chrono::{Datelike, NaiveDate};
use iceberg::spec::{
    DataFile, Datum, Literal, ManifestFile, PartitionSpec, PrimitiveType, Transform,
};
use iceberg::transform::create_transform_function;

use super::predicate::{Predicate, Summary, Test, Value};
use crate::lakehouse::may_have_false_nulls;

const HOUR_MICROSECONDS: i128 = 3_600_000_000;
/// Chrono's number of the day 1970-01-01.
const EPOCH_DAY: i128 = 719_163;

/// A predicate on the partition tuples of one spec.
pub(super) struct PartitionFilter {
    predicate: Predicate,
    /// For each field of the spec, whether a null says nothing about the rows.
    doubts_null: Vec<bool>,
}

impl PartitionFilter {
    /// Holds for the partition of every row for which `predicate` holds.
    pub(crate) fn new(predicate: &Predicate, spec: &PartitionSpec) -> Self {
        let predicate = predicate.map(&|id, source, test| {
            let fields = (0..).zip(spec.fields()).filter(|(_, field)| field.source_id == id);
            let parts =
                fields.filter_map(|(index, field)| project(index, field.transform, source, test));
            Predicate::And(parts.collect())
        });
        Self { predicate, doubts_null: spec.fields().iter().map(may_have_false_nulls).collect() }
    }

    pub(crate) fn may_match_manifest(&self, manifest: &ManifestFile) -> bool {
        let summaries = manifest.partitions.as_deref().unwrap_or_default();
        if summaries.len() != self.doubts_null.len() {
            return true;
        }
        self.predicate.may_match(&|index, field_type, test| {
            let summary = &summaries[index as usize];
            if summary.contains_null && self.doubts_null[index as usize] {
                return true;
            }
            let [lower, upper] = [&summary.lower_bound, &summary.upper_bound]
                .map(|bytes| Datum::try_from_bytes(bytes.as_ref()?, field_type.clone()).ok());
            let (lower, upper) = values(lower.as_ref(), upper.as_ref());
            test.may_match(&Summary {
                lower,
                upper,
                may_have_null: summary.contains_null,
                may_have_value: true,
                may_have_nan: summary.contains_nan != Some(false),
            })
        })
    }

    pub(crate) fn may_match_file(&self, file: &DataFile) -> bool {
        self.predicate.may_match(&|index, _, test| {
            let literal = match file.partition().fields().get(index as usize) {
                Some(Some(Literal::Primitive(literal))) => Some(literal),
                Some(None) if !self.doubts_null[index as usize] => None,
                _ => return true,
            };
            test.may_match(&Summary {
                lower: literal.and_then(Value::of),
                upper: literal.and_then(Value::of),
                may_have_null: literal.is_none(),
                may_have_value: literal.is_some(),
                may_have_nan: false,
            })
        })
    }
}

/// Whether the column bounds and counts of `file` allow a row for which `predicate` holds.
pub(super) fn may_match_bounds(predicate: &Predicate, file: &DataFile) -> bool {
    predicate.may_match(&|id, field_type, test| {
        let (lower, upper) = bounds(file, id, field_type);
        let (lower, upper) = values(lower, upper);
        let nulls = file.null_value_counts().get(&id);
        test.may_match(&Summary {
            lower,
            upper,
            may_have_null: nulls != Some(&0),
            may_have_value: nulls != Some(&file.record_count()),
            may_have_nan: file.nan_value_counts().get(&id) != Some(&0),
        })
    })
}

/// The bounds of a field, unless they were written before its promotion to another unit.
pub(super) fn bounds<'a>(
    file: &'a DataFile,
    id: i32,
    field_type: &PrimitiveType,
) -> (Option<&'a Datum>, Option<&'a Datum>) {
    use PrimitiveType::{Decimal, Double, Float, Int, Long};
    let is_comparable = |bound: &&Datum| match (bound.data_type(), field_type) {
        (Int, Long) | (Long, Int) | (Float, Double) | (Double, Float) => true,
        (Decimal { scale: written, .. }, Decimal { scale, .. }) => written == scale,
        (written, _) => written == field_type,
    };
    (
        file.lower_bounds().get(&id).filter(is_comparable),
        file.upper_bounds().get(&id).filter(is_comparable),
    )
}

/// Writers that put NaN into one bound may have got the other wrong too.
fn values<'a>(
    lower: Option<&'a Datum>,
    upper: Option<&'a Datum>,
) -> (Option<Value<'a>>, Option<Value<'a>>) {
    if lower.is_some_and(Datum::is_nan) || upper.is_some_and(Datum::is_nan) {
        return (None, None);
    }
    let value = |bound: Option<&'a Datum>| Value::of(bound?.literal());
    (value(lower), value(upper))
}

/// What `test` on a field of type `source` implies for the partition field at `index`.
fn project(
    index: i32,
    transform: Transform,
    source: &PrimitiveType,
    test: &Test,
) -> Option<Predicate> {
    let field_type = match transform {
        Transform::Void | Transform::Unknown => return None,
        Transform::Identity | Transform::Truncate(_) => source.clone(),
        _ => PrimitiveType::Int,
    };
    let on_partition = |test| Predicate::Field { id: index, field_type: field_type.clone(), test };
    let point =
        |value| on_partition(Test::Range(Some(Value::Integer(value)), Some(Value::Integer(value))));
    let Test::Range(from, to) = test else { return Some(on_partition(test.clone())) };
    Some(match transform {
        Transform::Identity => on_partition(test.clone()),
        Transform::Bucket(count) if from == to && i32::try_from(count).is_ok_and(|n| n > 0) => {
            point(bucket(transform, source, from.as_ref()?)?)
        }
        Transform::Truncate(width @ 1..) => {
            let end = |end: &Option<Value<'_>>| truncate(end.as_ref()?, width, source);
            let mut parts = vec![on_partition(Test::Range(end(from), end(to)))];
            if matches!(source, PrimitiveType::Int | PrimitiveType::Long) {
                // Truncating the lowest integers wraps around in the writer.
                for bits in [32, 64] {
                    let lowest: i128 = -(1 << (bits - 1));
                    let excess = lowest.rem_euclid(width.into());
                    parts.extend((excess > 0).then(|| point(lowest - excess + (1 << bits))));
                }
            }
            Predicate::Or(parts)
        }
        Transform::Year | Transform::Month | Transform::Day | Transform::Hour => {
            let end = |end: &Option<Value<'_>>| match end {
                Some(Value::Integer(value)) => period(transform, source, *value),
                _ => None,
            };
            // Some writers round times before 1970 towards zero.
            let to = end(to).map(|period| if period < 0 { period + 1 } else { period });
            on_partition(Test::Range(end(from).map(Value::Integer), to.map(Value::Integer)))
        }
        _ => on_partition(Test::NotNull),
    })
}

fn bucket(transform: Transform, source: &PrimitiveType, value: &Value<'_>) -> Option<i128> {
    let datum = match (source, value) {
        (PrimitiveType::Decimal { .. }, Value::Integer(value)) => {
            Datum::try_from_bytes(&value.to_be_bytes(), source.clone()).ok()?
        }
        (PrimitiveType::TimestampNs | PrimitiveType::TimestamptzNs, Value::Integer(value)) => {
            Datum::timestamp_nanos(i64::try_from(*value).ok()?)
        }
        // Every other integer type is hashed as a long, and strings and UUIDs as their bytes.
        (_, Value::Integer(value)) => Datum::long(i64::try_from(*value).ok()?),
        (_, Value::Bytes(bytes)) => Datum::binary(bytes.iter().copied()),
        (_, Value::Float(_)) => return None,
    };
    let bucket = create_transform_function(&transform).ok()?.transform_literal(&datum).ok()??;
    match Value::of(bucket.literal())? {
        Value::Integer(bucket) => Some(bucket),
        _ => None,
    }
}

fn truncate(value: &Value<'_>, width: u32, source: &PrimitiveType) -> Option<Value<'static>> {
    match value {
        Value::Integer(value) => {
            value.checked_sub(value.rem_euclid(width.into())).map(Value::Integer)
        }
        Value::Bytes(bytes) => {
            let is_text = *source == PrimitiveType::String;
            let mut starts = (0..bytes.len()).filter(|&at| !is_text || bytes[at] & 0xc0 != 0x80);
            let end = starts.nth(width as usize).unwrap_or(bytes.len());
            Some(Value::Bytes(bytes[..end].to_vec().into()))
        }
        Value::Float(_) => None,
    }
}

/// The years, months, days or hours from 1970 to a date or timestamp.
fn period(transform: Transform, source: &PrimitiveType, value: i128) -> Option<i128> {
    let hours = match source {
        PrimitiveType::Date => value * 24,
        PrimitiveType::Timestamp | PrimitiveType::Timestamptz => {
            value.div_euclid(HOUR_MICROSECONDS)
        }
        PrimitiveType::TimestampNs | PrimitiveType::TimestamptzNs => {
            value.div_euclid(HOUR_MICROSECONDS * 1000)
        }
        _ => return None,
    };
    let days = hours.div_euclid(24);
    let months = || {
        let date = NaiveDate::from_num_days_from_ce_opt(i32::try_from(days + EPOCH_DAY).ok()?)?;
        Some(i128::from(date.year() - 1970) * 12 + i128::from(date.month0()))
    };
    match transform {
        Transform::Hour => Some(hours),
        Transform::Day => Some(days),
        Transform::Month => months(),
        _ => months().map(|months| months.div_euclid(12)),
    }
}

#[cfg(test)]
mod tests {
    use datafusion::common::ScalarValue;
    use datafusion::logical_expr::{Operator, binary_expr, col, lit};
    use iceberg::spec::{
        DataContentType, DataFileBuilder, DataFileFormat, NestedField, PrimitiveLiteral, Schema,
    };
    use proptest::prelude::*;

    use super::super::schema::literal_value;
    use super::*;

    const COMPARISONS: [Operator; 6] =
        [Operator::Eq, Operator::NotEq, Operator::Lt, Operator::LtEq, Operator::Gt, Operator::GtEq];

    /// Whether the filter `x operator other` keeps a file whose only row has `value`.
    fn is_kept(value: &Datum, transform: Transform, operator: Operator, other: &Datum) -> bool {
        let field = NestedField::optional(1, "x", value.data_type().clone().into());
        let other = literal_value(Some(&other.clone().into()), &field.field_type).unwrap();
        let schema = Schema::builder().with_fields([field.into()]).build().unwrap();
        let spec = PartitionSpec::builder(schema.clone()).add_partition_field("x", "p", transform);
        let partition = create_transform_function(&transform).unwrap().transform_literal(value);
        let partition = partition.unwrap().unwrap_or(value.clone());
        let file = DataFileBuilder::default()
            .content(DataContentType::Data)
            .file_path(String::new())
            .file_format(DataFileFormat::Parquet)
            .partition([Some(partition.into())].into_iter().collect())
            .record_count(1)
            .file_size_in_bytes(1)
            .lower_bounds([(1, value.clone())].into())
            .upper_bounds([(1, value.clone())].into())
            .build()
            .unwrap();
        let predicate = Predicate::new(&[binary_expr(col("x"), operator, lit(other))], &schema);
        PartitionFilter::new(&predicate, &spec.unwrap().build().unwrap()).may_match_file(&file)
            && may_match_bounds(&predicate, &file)
    }

    /// Two values that are often equal or neighbours, and a transform of their type.
    fn cases() -> impl Strategy<Value = (Datum, Datum, Transform)> {
        use Transform::{Bucket, Day, Hour, Month, Truncate, Year};
        let choose = |transforms: &[Transform]| prop::sample::select(transforms.to_vec());
        let decimal = |value: i128| {
            let kind = PrimitiveType::Decimal { precision: 9, scale: 2 };
            Datum::try_from_bytes(&value.to_be_bytes(), kind).unwrap()
        };
        let time = |day: i64, offset: i64| Datum::timestamp_micros(day * 86_400_000_000 + offset);
        prop_oneof![
            (-20..20, -20..20, choose(&[Bucket(4), Truncate(7)])).prop_map(|(a, b, transform)| (
                Datum::int(a),
                Datum::int(b),
                transform
            )),
            (-200..200_i128, -2..3_i128, choose(&[Bucket(4), Truncate(50)]))
                .prop_map(move |(a, by, transform)| (decimal(a), decimal(a + by), transform)),
            ("[aé𐀀]{0,3}", "[aé𐀀]{0,3}", choose(&[Bucket(4), Truncate(1), Truncate(2)]))
                .prop_map(|(a, b, transform)| (Datum::string(a), Datum::string(b), transform)),
            (-400..400, -2..3, choose(&[Bucket(4), Year, Month, Day]))
                .prop_map(|(a, by, transform)| (Datum::date(a), Datum::date(a + by), transform)),
            (-33..33_i64, -2..3_i64, -2..3_i64, choose(&[Bucket(4), Year, Month, Day, Hour]))
                .prop_map(move |(day, a, b, transform)| (time(day, a), time(day, b), transform)),
        ]
    }

    proptest! {
        #[test]
        fn a_file_with_a_matching_row_is_kept_and_others_mostly_are_not(
            (value, other, transform) in cases(),
            operator in prop::sample::select(COMPARISONS.to_vec()),
        ) {
            let matches = match operator {
                Operator::Eq => value == other,
                Operator::NotEq => value != other,
                Operator::Lt => value < other,
                Operator::LtEq => value <= other,
                Operator::Gt => value > other,
                _ => value >= other,
            };
            // Ranges of strings are inclusive.
            let is_edge = value == other && matches!(value.literal(), PrimitiveLiteral::String(_));
            prop_assert_eq!(is_kept(&value, transform, operator, &other), matches || is_edge);
        }
    }

    #[test]
    fn a_literal_of_another_scale_or_unit_rules_nothing_out() {
        let decimal = PrimitiveType::Decimal { precision: 9, scale: 2 };
        for (field_type, literal) in [
            (decimal, ScalarValue::Decimal128(Some(1), 9, 0)),
            (PrimitiveType::Timestamp, ScalarValue::TimestampNanosecond(Some(1), None)),
            (PrimitiveType::Timestamp, ScalarValue::Date32(Some(1))),
            (PrimitiveType::Double, ScalarValue::Float64(Some(f64::NAN))),
        ] {
            let field = NestedField::optional(1, "x", field_type.into());
            let schema = Schema::builder().with_fields([field.into()]).build().unwrap();
            let predicate = Predicate::new(&[col("x").eq(lit(literal))], &schema);
            assert!(predicate.may_match(&|_, _, _| false));
        }
    }
}
