//! Unites the columns of Parquet files by name, at every depth, in types that hold the values of all.
//! Values are still cast exactly, so a `bigint` that a `double` would change is refused when it is read.

use std::sync::Arc;

use datafusion::arrow::datatypes::{
    DECIMAL128_MAX_PRECISION, DataType, Field, FieldRef, Fields, TimeUnit,
};

use super::columns::{LONG_DIGITS, map_of};
use crate::ingest::names::Names;
use crate::ingest::shown;
use crate::ingest::source::Goal;
use crate::type_names::type_name;

/// The columns of both. The error names a column whose types have no common one.
pub(crate) fn fields(known: &Fields, later: &Fields, path: &str) -> Result<Fields, String> {
    let (names, mut united) = (Names::new(known), known.to_vec());
    for field in later {
        match names.get(field.name()) {
            Some(index) => {
                united[index] = one(&united[index], field, &format!("{path}{}", field.name()))?;
            }
            None => united.push(field.clone()),
        }
    }
    Ok(united.into())
}

fn one(known: &FieldRef, later: &FieldRef, path: &str) -> Result<FieldRef, String> {
    use DataType::{List, Map, Null, Struct};
    let data_type = match (known.data_type(), later.data_type()) {
        (_, Null) => return Ok(known.clone()),
        (Null, _) => return Ok(Arc::new(Field::clone(later).with_name(known.name()))),
        (Struct(known), Struct(later)) => Struct(fields(known, later, &format!("{path}."))?),
        (List(known), List(later)) => List(one(known, later, path)?),
        (Map(known, _), Map(later, _)) => Map(one(known, later, path)?, false),
        (known, later) => primitive(known, later).ok_or_else(|| {
            format!(
                "the column {} has the type {}, but {} in the files before it; read them separately",
                shown(path),
                type_name(later),
                type_name(known)
            )
        })?,
    };
    Ok(Arc::new(Field::clone(known).with_data_type(data_type)))
}

fn primitive(known: &DataType, later: &DataType) -> Option<DataType> {
    use DataType::{Decimal128, Float32, Float64, Int32, Int64, Time64, Timestamp};
    Some(match (known, later) {
        _ if known == later => known.clone(),
        (Int32 | Int64, Int32 | Int64) => Int64,
        (Int32 | Int64 | Float32 | Float64, Int32 | Int64 | Float32 | Float64) => Float64,
        (Time64(_), Time64(_)) => Time64(TimeUnit::Nanosecond),
        (Timestamp(_, zone), Timestamp(_, other)) if zone == other => {
            Timestamp(TimeUnit::Nanosecond, zone.clone())
        }
        _ => {
            let (known, later) = (digits(known)?, digits(later)?);
            let (whole, scale) = (known.0.max(later.0), known.1.max(later.1));
            let precision = Some(whole + scale).filter(|it| *it <= DECIMAL128_MAX_PRECISION)?;
            Decimal128(precision, scale.cast_signed())
        }
    })
}

/// The digits before and after the point of an exact number.
fn digits(data_type: &DataType) -> Option<(u8, u8)> {
    match *data_type {
        DataType::Int32 => Some((10, 0)),
        DataType::Int64 => Some((LONG_DIGITS - 1, 0)),
        DataType::Decimal128(precision, scale) => {
            let scale = u8::try_from(scale).ok()?;
            Some((precision.checked_sub(scale)?, scale))
        }
        _ => None,
    }
}

/// The field with text in place of what `goal` has no type for.
pub(crate) fn storable(
    field: &FieldRef,
    path: &str,
    goal: &Goal,
    notes: &mut Vec<String>,
) -> FieldRef {
    use DataType::{Decimal256, List, Map, Null, Struct, Time64, Timestamp, Utf8};
    let is_for_table = matches!(goal, Goal::NewTable);
    let mut text = |reason: &str| {
        notes.push(format!("column {} stays text: {reason}", shown(path)));
        Utf8
    };
    let data_type = match field.data_type() {
        Null => text("it has only nulls and no type"),
        Decimal256(..) if is_for_table => text("a decimal has at most 38 digits"),
        Timestamp(TimeUnit::Nanosecond, _) | Time64(TimeUnit::Nanosecond) if is_for_table => {
            text("it is more precise than a microsecond")
        }
        Struct(members) => {
            let member =
                |it: &FieldRef| storable(it, &format!("{path}.{}", it.name()), goal, notes);
            Struct(members.iter().map(member).collect())
        }
        List(item) => List(storable(item, path, goal, notes)),
        Map(entries, _) if let Struct(pair) = entries.data_type() => {
            let key = storable(&pair[0], path, goal, notes);
            map_of(&key, storable(&pair[1], path, goal, notes))
        }
        _ => return field.clone(),
    };
    Arc::new(Field::clone(field).with_data_type(data_type))
}
