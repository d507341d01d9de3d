//! The types in which a Parquet file is decoded, and those that its columns then get.
//! The latter are the types of tables wherever one holds every value, with names that a table accepts.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, ListArray, MapArray, StructArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{
    DECIMAL128_MAX_PRECISION, DataType, Decimal128Type, Field, FieldRef, Fields, Int64Type,
    TimeUnit,
};

use super::chunks::damaged;
use super::leaves::{Examiner, Leaf};
use crate::error::Result;
use crate::ingest::names::Namer;
use crate::ingest::shown;
use crate::write;

/// The digits of any 64-bit number.
pub(crate) const LONG_DIGITS: u8 = 20;
/// A duration in seconds, whichever unit it was stored in.
const SECONDS: DataType = DataType::Decimal128(28, 9);
const EXTENSION_KEY: &str = "ARROW:extension:name";
const UUID: &str = "arrow.uuid";

/// Walks the fields of one file, in the order of its primitive columns.
pub(crate) struct Typer<'a> {
    examiner: Examiner<'a>,
    next_leaf: usize,
    pub notes: Vec<String>,
}

impl<'a> Typer<'a> {
    pub(crate) fn new(examiner: Examiner<'a>) -> Self {
        Self { examiner, next_leaf: 0, notes: Vec::new() }
    }

    /// The fields to decode, and the columns that they become. `path` is that of their struct.
    pub(crate) fn fields(&mut self, stored: &Fields, path: &str) -> Result<(Fields, Fields)> {
        let mut namer = Namer::new(stored.iter().map(|field| field.name().as_str()));
        let (mut decoded, mut columns) = (Vec::new(), Vec::new());
        for (position, field) in stored.iter().enumerate() {
            let (name, problem) = namer.name(field.name(), position);
            let path = format!("{path}{name}");
            if let Some(problem) = problem {
                let (number, path) = (position + 1, shown(&path));
                self.notes.push(format!("field {number} has {problem} and is read as {path}"));
            }
            let pair = self.field(field, &name, &path)?;
            decoded.push(pair.0);
            columns.push(pair.1);
        }
        Ok((decoded.into(), columns.into()))
    }

    fn field(&mut self, stored: &Field, name: &str, path: &str) -> Result<(FieldRef, FieldRef)> {
        use DataType::{FixedSizeList, LargeList, LargeListView, List, ListView, Map, Struct};
        let mut is_uuid = stored.extension_type_name() == Some(UUID);
        let (decoded, column) = match stored.data_type() {
            Struct(fields) => {
                let (decoded, columns) = self.fields(fields, &format!("{path}."))?;
                (Struct(decoded), Struct(columns))
            }
            List(item)
            | LargeList(item)
            | FixedSizeList(item, _)
            | ListView(item)
            | LargeListView(item) => {
                let (decoded, column) = self.field(item, "item", path)?;
                (List(decoded), List(column))
            }
            Map(entries, sorted)
                if let Struct(pair) = entries.data_type()
                    && pair.len() == 2 =>
            {
                let key = self.field(&pair[0], "key", path)?;
                let value = self.field(&pair[1], "value", path)?;
                let decoded = Field::clone(entries).with_data_type(Struct([key.0, value.0].into()));
                (Map(Arc::new(decoded), *sorted), map_of(&key.1, value.1))
            }
            other => {
                let decoded = plain(other);
                let leaf = self.leaf(&decoded)?;
                is_uuid |= leaf.is_uuid;
                if matches!(decoded, DataType::Duration(_)) {
                    self.notes.push(format!("column {} holds durations as seconds", shown(path)));
                }
                (with_int96_unit(&decoded, leaf), column_type(&decoded, leaf))
            }
        };
        let mut column = Field::new(name, column, true);
        if is_uuid {
            column = column.with_metadata([(EXTENSION_KEY.to_owned(), UUID.to_owned())]);
        }
        Ok((Arc::new(stored.clone().with_data_type(decoded)), Arc::new(column)))
    }

    fn leaf(&mut self, data_type: &DataType) -> Result<Leaf> {
        let index = self.next_leaf;
        self.next_leaf += 1;
        if index >= self.examiner.footer.file_metadata().schema_descr().num_columns() {
            return Err(damaged("its schema has a field without a column"));
        }
        self.examiner.leaf(index, data_type)
    }
}

pub(crate) fn map_of(key: &Field, value: FieldRef) -> DataType {
    let pair = [Arc::new(key.clone().with_nullable(false)), value];
    DataType::Map(Arc::new(Field::new_struct("entries", pair, false)), false)
}

/// Without the layouts that the writer had in memory. The decoder fails on some dictionaries.
fn plain(stored: &DataType) -> DataType {
    match stored {
        DataType::Dictionary(_, values) => plain(values),
        DataType::LargeUtf8 | DataType::Utf8View => DataType::Utf8,
        DataType::LargeBinary | DataType::BinaryView => DataType::Binary,
        other => other.clone(),
    }
}

fn unit(leaf: Leaf) -> TimeUnit {
    if leaf.has_nanoseconds { TimeUnit::Nanosecond } else { TimeUnit::Microsecond }
}

fn with_int96_unit(decoded: &DataType, leaf: Leaf) -> DataType {
    match decoded {
        DataType::Timestamp(_, zone) if leaf.is_int96 => {
            DataType::Timestamp(unit(leaf), zone.clone())
        }
        other => other.clone(),
    }
}

fn column_type(decoded: &DataType, leaf: Leaf) -> DataType {
    use DataType::*;
    match *decoded {
        Int8 | Int16 | UInt8 | UInt16 => Int32,
        UInt64 if leaf.exceeds_long => Decimal128(LONG_DIGITS, 0),
        UInt32 | UInt64 => Int64,
        Float16 => Float32,
        Decimal32(precision, scale)
        | Decimal64(precision, scale)
        | Decimal256(precision, scale)
            if precision <= DECIMAL128_MAX_PRECISION =>
        {
            Decimal128(precision, scale)
        }
        Date64 => Date32,
        Time32(_) | Time64(_) => Time64(unit(leaf)),
        Timestamp(_, ref zone) => Timestamp(unit(leaf), zone.as_ref().map(|_| "UTC".into())),
        Duration(_) => SECONDS,
        _ => decoded.clone(),
    }
}

/// A decoded array in the type that [`Typer::fields`] gave its column. Fields keep their position.
pub(crate) fn convert(array: &ArrayRef, to: &DataType, name: &str) -> Result<ArrayRef> {
    let nulls = array.nulls().cloned();
    Ok(match (array.data_type(), to) {
        (from, to) if from == to => array.clone(),
        (DataType::Struct(_), DataType::Struct(fields)) => {
            let members = array.as_struct().columns().iter().zip(fields);
            let members = members.map(|(member, field)| convert(member, field.data_type(), name));
            Arc::new(StructArray::try_new(fields.clone(), members.collect::<Result<_>>()?, nulls)?)
        }
        (DataType::List(_), DataType::List(item)) => {
            let list = array.as_list::<i32>();
            let items = convert(list.values(), item.data_type(), name)?;
            Arc::new(ListArray::try_new(item.clone(), list.offsets().clone(), items, nulls)?)
        }
        (DataType::Map(..), DataType::Map(field, _)) => {
            let map = array.as_map();
            let entries: ArrayRef = Arc::new(map.entries().clone());
            let entries = convert(&entries, field.data_type(), name)?.as_struct().clone();
            Arc::new(MapArray::try_new(
                field.clone(),
                map.offsets().clone(),
                entries,
                nulls,
                false,
            )?)
        }
        (DataType::Duration(unit), _) => {
            let unit_nanoseconds: i128 = match unit {
                TimeUnit::Second => 1_000_000_000,
                TimeUnit::Millisecond => 1_000_000,
                TimeUnit::Microsecond => 1000,
                TimeUnit::Nanosecond => 1,
            };
            let counts = cast(array, &DataType::Int64)?;
            let nanoseconds = |count| i128::from(count) * unit_nanoseconds;
            let seconds =
                counts.as_primitive::<Int64Type>().unary::<_, Decimal128Type>(nanoseconds);
            Arc::new(seconds.with_data_type(SECONDS))
        }
        _ => write::cast(array, to, name)?,
    })
}
