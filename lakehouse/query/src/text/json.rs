//! Rows as JSON. Arrow's encoder writes the values, except where it would change one: it writes decimals as
//! numbers that parsers round, NaN and the infinities as null, and errors as if they were dates.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, MapArray, RecordBatch};
use datafusion::arrow::compute::{CastOptions, cast, cast_with_options};
use datafusion::arrow::datatypes::{DataType, FieldRef, Float64Type, Schema};
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::json::writer::{
    Encoder, EncoderFactory, EncoderOptions, NullableEncoder, make_encoder,
};
use datafusion::arrow::util::display::FormatOptions;
use nilas_base::{HashMap, HashSet};
use serde_json::Value;

use crate::error::{ErrorKind, Result};

/// Options under which no value is lost.
pub(crate) fn options() -> EncoderOptions {
    EncoderOptions::default().with_explicit_nulls(true).with_encoder_factory(Arc::new(Exact))
}

/// The encoder of one column.
pub(crate) fn encoder<'a>(
    field: &'a FieldRef,
    column: &'a ArrayRef,
    options: &'a EncoderOptions,
) -> Result<NullableEncoder<'a>> {
    make_encoder(field, column, options).map_err(|error| {
        ErrorKind::Unsupported.error(format!(
            "the column {:?} cannot be written as text ({error}); cast it, or ask for Arrow",
            field.name()
        ))
    })
}

/// Appends each row as an array, after a comma unless it is the first of the result.
pub(crate) fn write_arrays(batch: &RecordBatch, is_first: bool, out: &mut Vec<u8>) -> Result<()> {
    let options = options();
    let mut columns = encoders(batch, &options)?;
    for row in 0..batch.num_rows() {
        out.extend_from_slice(if is_first && row == 0 { b"[" } else { b",[" });
        for (index, column) in columns.iter_mut().enumerate() {
            out.extend_from_slice(if index == 0 { b"" } else { b"," });
            write_value(column, row, out);
        }
        out.push(b']');
    }
    Ok(())
}

/// Appends each row as an object on a line of its own.
pub(crate) fn write_lines(batch: &RecordBatch, out: &mut Vec<u8>) -> Result<()> {
    let options = options();
    let mut columns = encoders(batch, &options)?;
    let names = distinct_names(batch.schema_ref()).into_iter().map(Value::from);
    let keys: Vec<String> = names.map(|name| format!("{name}:")).collect();
    for row in 0..batch.num_rows() {
        out.push(b'{');
        for (index, column) in columns.iter_mut().enumerate() {
            out.extend_from_slice(if index == 0 { b"" } else { b"," });
            out.extend_from_slice(keys[index].as_bytes());
            write_value(column, row, out);
        }
        out.extend_from_slice(b"}\n");
    }
    Ok(())
}

/// Parsers keep only one value of a repeated key, so a second `id` becomes `id_2`, or the next such name that is free.
pub(crate) fn distinct_names(schema: &Schema) -> Vec<String> {
    let names = || schema.fields().iter().map(|field| field.name());
    let mut taken: HashSet<String> = names().cloned().collect();
    let mut numbers: HashMap<&String, usize> = HashMap::default();
    let mut distinct = Vec::new();
    for name in names() {
        let number = numbers.entry(name).or_default();
        distinct.push(loop {
            *number += 1;
            if *number == 1 {
                break name.clone();
            }
            let numbered = format!("{name}_{number}");
            if taken.insert(numbered.clone()) {
                break numbered;
            }
        });
    }
    distinct
}

fn encoders<'a>(
    batch: &'a RecordBatch,
    options: &'a EncoderOptions,
) -> Result<Vec<NullableEncoder<'a>>> {
    let columns = batch.schema_ref().fields().iter().zip(batch.columns());
    columns.map(|(field, column)| encoder(field, column, options)).collect()
}

fn write_value(column: &mut NullableEncoder<'_>, row: usize, out: &mut Vec<u8>) {
    match column.is_null(row) {
        true => out.extend_from_slice(b"null"),
        false => column.encode(row, out),
    }
}

#[derive(Debug)]
struct Exact;

/// Writes the value at an index.
struct WriteWith<F>(F);

impl<F: FnMut(usize, &mut Vec<u8>)> Encoder for WriteWith<F> {
    fn encode(&mut self, index: usize, out: &mut Vec<u8>) {
        (self.0)(index, out);
    }
}

type Made<'a> = Result<Box<dyn Encoder + 'a>, ArrowError>;

impl EncoderFactory for Exact {
    fn make_default_encoder<'a>(
        &self,
        field: &'a FieldRef,
        array: &'a dyn Array,
        options: &'a EncoderOptions,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        let encoder = match array.data_type() {
            kind if kind.is_floating() => floats(array)?,
            kind if kind.is_decimal() || kind.is_temporal() => quoted(array)?,
            DataType::Map(..) => maps(field, array.as_map(), options)?,
            _ => return Ok(None),
        };
        Ok(Some(NullableEncoder::new(encoder, array.logical_nulls())))
    }
}

fn floats(array: &dyn Array) -> Made<'static> {
    let is_double = array.data_type() == &DataType::Float64;
    let values = cast(array, &DataType::Float64)?.as_primitive::<Float64Type>().clone();
    Ok(Box::new(WriteWith(move |index: usize, out: &mut Vec<u8>| {
        let written = match values.value(index) {
            value if value.is_nan() => serde_json::to_writer(out, "NaN"),
            f64::INFINITY => serde_json::to_writer(out, "Infinity"),
            f64::NEG_INFINITY => serde_json::to_writer(out, "-Infinity"),
            value if is_double => serde_json::to_writer(out, &value),
            value => serde_json::to_writer(out, &(value as f32)),
        };
        written.expect("a vector takes any number of bytes");
    })))
}

fn quoted(array: &dyn Array) -> Made<'static> {
    let format_options = FormatOptions::new().with_display_error(false);
    let strict = CastOptions { safe: false, format_options };
    let texts = cast_with_options(array, &DataType::Utf8, &strict)?.as_string::<i32>().clone();
    Ok(Box::new(WriteWith(move |index: usize, out: &mut Vec<u8>| {
        // The text of a number or a time needs no escapes.
        out.push(b'"');
        out.extend_from_slice(texts.value(index).as_bytes());
        out.push(b'"');
    })))
}

/// An object. A key that is not a string becomes the string of its JSON text.
fn maps<'a>(field: &'a FieldRef, array: &'a MapArray, options: &'a EncoderOptions) -> Made<'a> {
    let mut keys = make_encoder(field, array.keys(), options)?;
    let mut values = make_encoder(field, array.values(), options)?;
    let offsets = array.value_offsets();
    Ok(Box::new(WriteWith(move |index: usize, out: &mut Vec<u8>| {
        let entries = offsets[index] as usize..offsets[index + 1] as usize;
        out.push(b'{');
        for entry in entries.clone() {
            out.extend_from_slice(if entry == entries.start { b"" } else { b"," });
            let start = out.len();
            write_value(&mut keys, entry, out);
            if out[start] != b'"' {
                let key = Value::from(String::from_utf8_lossy(&out.split_off(start)));
                out.extend_from_slice(key.to_string().as_bytes());
            }
            out.push(b':');
            write_value(&mut values, entry, out);
        }
        out.push(b'}');
    })))
}
