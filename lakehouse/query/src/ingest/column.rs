//! Builds an Arrow array from the text of values, for any type that a table can have.
//! A value is stored exactly or refused. Nothing is rounded or cut, except a fraction to the nearest float.

mod nested;

use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayData, ArrayRef, BooleanBufferBuilder, NullBufferBuilder, RecordBatch, RecordBatchOptions,
    make_array,
};
use datafusion::arrow::buffer::{Buffer, MutableBuffer};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Fields, TimeUnit};

pub(crate) use self::nested::{Budget, Record};
use super::date::{self, DateFormat, Moment, Order};
use super::number::{self, Mark, Number};
use super::{schema_of, shown};
use crate::error::Result;

/// How a column's numbers and dates are written. What is `None` must be clear from each value.
#[derive(Clone, Default)]
pub(crate) struct Notation {
    pub mark: Option<Mark>,
    pub order: Option<Order>,
    pub format: Option<Arc<DateFormat>>,
}

/// The values of one column so far. After an error it must not be used again.
pub(crate) struct Column {
    field: FieldRef,
    notation: Notation,
    nulls: NullBufferBuilder,
    /// Fixed-width values, or the bytes of variable ones.
    values: MutableBuffer,
    booleans: BooleanBufferBuilder,
    /// Into `values`, or into the elements of a list or map.
    offsets: Vec<i32>,
    /// A struct's fields, a list's element, or a map's key and value.
    children: Option<Box<Record>>,
}

/// The field as it is built: text, bytes and lists have 32-bit offsets.
pub(crate) fn built_field(field: &Field) -> FieldRef {
    let data_type = match field.data_type() {
        DataType::Utf8View | DataType::LargeUtf8 => DataType::Utf8,
        DataType::BinaryView | DataType::LargeBinary => DataType::Binary,
        DataType::List(element) | DataType::LargeList(element) => {
            DataType::List(built_field(element))
        }
        DataType::Map(entries, sorted) => DataType::Map(built_field(entries), *sorted),
        DataType::Struct(fields) => {
            DataType::Struct(fields.iter().map(|f| built_field(f)).collect())
        }
        other => other.clone(),
    };
    Arc::new(field.clone().with_data_type(data_type))
}

/// Makes a batch of `rows` rows from finished columns.
pub(crate) fn batch(columns: Vec<Column>, rows: usize) -> Result<RecordBatch> {
    let schema = schema_of(columns.iter().map(|column| column.field.clone()));
    let arrays = columns.into_iter().map(|column| column.finish().map(make_array));
    let arrays = arrays.collect::<Result<Vec<ArrayRef>>>()?;
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    Ok(RecordBatch::try_new_with_options(schema, arrays, &options)?)
}

impl Column {
    /// `field` comes from [`built_field`].
    pub(crate) fn new(field: FieldRef, notation: Notation) -> Self {
        let children =
            child_fields(field.data_type()).map(|f| Box::new(Record::new(&f, &notation.format)));
        Self {
            field,
            notation,
            nulls: NullBufferBuilder::new(0),
            values: MutableBuffer::new(0),
            booleans: BooleanBufferBuilder::new(0),
            offsets: vec![0],
            children,
        }
    }

    pub(crate) fn is_text(&self) -> bool {
        matches!(self.field.data_type(), DataType::Utf8)
    }

    pub(crate) fn name(&self) -> &str {
        self.field.name()
    }

    /// Adds a null, if the column may have one.
    pub(crate) fn push_null(&mut self) -> Result<(), String> {
        if !self.field.is_nullable() {
            return Err("the value is missing, but the table requires one".to_owned());
        }
        self.push_placeholder();
        Ok(())
    }

    /// Adds a null even if the column is required, as it is needed below a null struct.
    fn push_placeholder(&mut self) {
        self.nulls.append_null();
        match self.field.data_type() {
            DataType::Boolean => self.booleans.append(false),
            DataType::Utf8 | DataType::Binary | DataType::List(_) | DataType::Map(..) => {
                self.offsets.push(self.offsets[self.offsets.len() - 1]);
            }
            DataType::FixedSizeBinary(width) => self.values.extend_zeros(*width as usize),
            DataType::Struct(_) => {
                let fields = self.children.iter_mut().flat_map(|record| &mut record.columns);
                fields.for_each(Self::push_placeholder);
            }
            other => self.values.extend_zeros(other.primitive_width().unwrap_or(0)),
        }
    }

    /// Adds a value. For a struct, list or map the text is JSON. The error shows the value.
    #[inline]
    pub(crate) fn push(&mut self, text: &str, budget: &mut Budget) -> Result<(), String> {
        if self.children.is_some() {
            return self.push_json_text(text, budget);
        }
        self.nulls.append_non_null();
        if self.is_text() {
            self.push_bytes(text.as_bytes());
            return Ok(());
        }
        self.push_parsed(text).map_err(|reason| format!("{} {reason}", shown(text)))
    }

    #[inline]
    fn push_bytes(&mut self, bytes: &[u8]) {
        self.values.extend_from_slice(bytes);
        self.offsets.push(self.values.len() as i32);
    }

    fn push_parsed(&mut self, text: &str) -> Result<(), String> {
        let notation = &self.notation;
        match self.field.data_type() {
            DataType::Boolean => self.booleans.append(boolean(text).ok_or("is not true or false")?),
            DataType::Int32 => self.values.push(notation.integer::<i32>(text)?),
            DataType::Int64 => self.values.push(notation.integer::<i64>(text)?),
            DataType::Float32 => self.values.push(notation.float(text, number::float::<f32>)?),
            DataType::Float64 => self.values.push(notation.float(text, number::float::<f64>)?),
            DataType::Decimal128(precision, scale) => {
                let (number, scale) = (notation.number(text)?, i32::from(*scale));
                let fits = number.digits == 0
                    || number.digits - number.scale <= i32::from(*precision) - scale;
                let unscaled = number.rescale(scale).filter(|_| fits);
                let misfit =
                    || format!("does not fit decimal({precision},{scale}) without loss; {RETYPE}");
                self.values.push(unscaled.ok_or_else(misfit)?);
            }
            DataType::Date32 => match notation.moment(text)? {
                Moment { days, nanoseconds: None | Some(0), offset_seconds: None | Some(0) } => {
                    self.values.push(days);
                }
                _ => return Err("has a time of day, but the column holds dates".to_owned()),
            },
            DataType::Time64(unit) => {
                let time = date::time_of_day(text).ok_or("is not a time such as 13:30:00")?;
                self.values.push(in_unit(time.into(), *unit)?);
            }
            DataType::Timestamp(unit, zone) => {
                let moment = notation.moment(text)?;
                if zone.is_none() && moment.offset_seconds.is_some_and(|offset| offset != 0) {
                    return Err(
                        "has a time zone, but the column holds times without one".to_owned()
                    );
                }
                self.values.push(in_unit(moment.instant(), *unit)?);
            }
            DataType::Binary => self.push_bytes(&bytes(text)?),
            DataType::FixedSizeBinary(width) => {
                let uuid = uuid::Uuid::try_parse(text).map(|uuid| uuid.as_bytes().to_vec());
                match uuid.or_else(|_| bytes(text))? {
                    bytes if bytes.len() == *width as usize => {
                        self.values.extend_from_slice(&bytes)
                    }
                    _ => return Err(format!("is not {width} bytes long")),
                }
            }
            other => return Err(format!("cannot be loaded into a column of the type {other}")),
        }
        Ok(())
    }

    fn finish(mut self) -> Result<ArrayData> {
        let data_type = self.field.data_type();
        let data = ArrayData::builder(data_type.clone()).len(self.nulls.len());
        let data = data.nulls(self.nulls.finish());
        let children = self.children.into_iter().flat_map(|record| record.columns);
        let children = children.map(Self::finish).collect::<Result<Vec<_>>>()?;
        let offsets = Buffer::from_vec(self.offsets);
        let data = match data_type {
            DataType::Boolean => data.add_buffer(self.booleans.finish().into_inner()),
            DataType::Utf8 | DataType::Binary => {
                data.add_buffer(offsets).add_buffer(self.values.into())
            }
            DataType::Struct(_) => data.child_data(children),
            DataType::List(_) => data.add_buffer(offsets).child_data(children),
            DataType::Map(entries, _) => {
                let count = children.first().map_or(0, ArrayData::len);
                let entries = ArrayData::builder(entries.data_type().clone()).len(count);
                data.add_buffer(offsets).add_child_data(entries.child_data(children).build()?)
            }
            _ => data.add_buffer(self.values.into()),
        };
        Ok(data.build()?)
    }
}

fn child_fields(data_type: &DataType) -> Option<Fields> {
    match data_type {
        DataType::Struct(fields) => Some(fields.clone()),
        DataType::List(element) => Some([element.clone()].into()),
        DataType::Map(entries, _) => child_fields(entries.data_type()),
        _ => None,
    }
}

/// The arrays that a value of each of these fields adds an entry to.
pub(crate) fn width(fields: &Fields) -> usize {
    let of_field = |field: &FieldRef| match field.data_type() {
        DataType::Struct(fields) => 1 + width(fields),
        _ => 1,
    };
    fields.iter().map(of_field).sum()
}

impl Notation {
    /// Without a known mark, only a point is accepted, and no comma between thousands.
    #[inline]
    fn mark_for(&self, text: &str) -> Option<Mark> {
        self.mark.or_else(|| (!text.contains(',')).then_some(Mark::Point))
    }

    #[inline]
    fn number(&self, text: &str) -> Result<Number, String> {
        self.mark_for(text).and_then(|mark| Number::parse(text, mark)).ok_or_else(|| {
            match self.mark.filter(|mark| Number::parse(text, mark.other()).is_some()) {
                Some(mark) => format!(
                    "is not a number with the decimal mark \"{}\"; see the option decimal",
                    mark.character()
                ),
                None => "is not a number".to_owned(),
            }
        })
    }

    #[inline]
    fn integer<T: TryFrom<i128>>(&self, text: &str) -> Result<T, String> {
        let whole = self.number(text)?.rescale(0).and_then(|whole| T::try_from(whole).ok());
        whole.ok_or_else(|| {
            format!("is not a whole number of {} bits; {RETYPE}", size_of::<T>() * 8)
        })
    }

    fn float<T>(&self, text: &str, parse: fn(&str, Mark) -> Option<T>) -> Result<T, String> {
        self.mark_for(text).and_then(|mark| parse(text, mark)).ok_or_else(|| {
            let misfit = || format!("does not fit a float of {} bits", size_of::<T>() * 8);
            self.number(text).err().unwrap_or_else(misfit)
        })
    }

    #[inline]
    fn moment(&self, text: &str) -> Result<Moment, &'static str> {
        match (date::readings(text, self.format.as_deref()), self.order) {
            ([Some(one), Some(other)], None) if one != other => Err(
                "is ambiguous, as the day or the month may come first; write it as 2024-01-31, or \
                 give the option date_format, such as %d/%m/%Y",
            ),
            ([one, other], None) => one.or(other).ok_or(NOT_A_DATE),
            (readings, Some(order)) => readings[order as usize].ok_or(NOT_A_DATE),
        }
    }
}

/// Iceberg can change neither the scale of a decimal nor an integer to a decimal.
const RETYPE: &str = "correct the value, or give the column another type with CREATE OR REPLACE \
                      TABLE t AS SELECT * REPLACE (CAST(c AS DECIMAL(38,9)) AS c) FROM t";

const NOT_A_DATE: &str = "is not a valid date; write it as 2024-01-31 or 2024-01-31 13:30:00, or \
                          describe it with the option date_format, such as %d/%m/%y";

fn boolean(text: &str) -> Option<bool> {
    let is_any = |words: [&str; 4]| words.iter().any(|word| text.eq_ignore_ascii_case(word));
    let is_true = is_any(["true", "t", "yes", "1"]);
    (is_true || is_any(["false", "f", "no", "0"])).then_some(is_true)
}

fn bytes(text: &str) -> Result<Vec<u8>, &'static str> {
    hex::decode(text).map_err(|_| "is not bytes in hexadecimal")
}

fn in_unit(nanoseconds: i128, unit: TimeUnit) -> Result<i64, &'static str> {
    let unit_nanoseconds = match unit {
        TimeUnit::Second => 1_000_000_000,
        TimeUnit::Millisecond => 1_000_000,
        TimeUnit::Microsecond => 1000,
        TimeUnit::Nanosecond => 1,
    };
    if nanoseconds % unit_nanoseconds != 0 {
        return Err("has more digits after the second than the column holds");
    }
    i64::try_from(nanoseconds / unit_nanoseconds).map_err(|_| "is outside the column's range")
}
