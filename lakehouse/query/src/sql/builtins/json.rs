//! Functions on JSON, which is text since Iceberg has no type for it. Documents are read as slices of their text,
//! so a number keeps all its digits. Names and results follow DuckDB, or else the engine that has the function.

mod path;
mod scan;

use std::borrow::Cow;
use std::sync::Arc;

use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, Int64Array, ListBuilder, StringArray, StringBuilder,
};
use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::arrow::json::writer::{EncoderOptions, make_encoder};
use datafusion::common::{DFSchema, exec_datafusion_err};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::expr_fn::binary_expr;
use datafusion::logical_expr::{Expr, Operator, cast, lit};
use serde_json::value::RawValue;

use self::path::{Path, elements, members};
use super::conversions::type_of;
use super::kernel::{Kernel, LastParsed};

/// The functions that [`expand`] plans.
pub(crate) const FUNCTIONS: [&str; 10] = [
    "json",
    "json_extract",
    "json_extract_string",
    "json_extract_scalar",
    "get_json_object",
    "json_valid",
    "json_array_length",
    "json_keys",
    "json_object_keys",
    "to_json",
];

const fn text_kernel(name: &'static str, compute: fn(&[ArrayRef]) -> Result<ArrayRef>) -> Kernel {
    Kernel { name, returns: |_| DataType::Utf8, compute }
}

const EXTRACT: Kernel = text_kernel("json_extract", |args| {
    texts(args, Malformed::Fails, |value| Ok(Some(compact(value))))
});
const EXTRACT_STRING: Kernel =
    text_kernel("json_extract_string", |args| texts(args, Malformed::Fails, unquoted));
const GET_OBJECT: Kernel =
    text_kernel("get_json_object", |args| texts(args, Malformed::IsNull, unquoted));
const EXTRACT_SCALAR: Kernel = text_kernel("json_extract_scalar", |args| {
    texts(args, Malformed::IsNull, |value| match value.starts_with(['[', '{']) {
        true => Ok(None),
        false => unquoted(value),
    })
});
const ENCODE: Kernel = text_kernel("to_json", encode);
const IS_VALID: Kernel =
    Kernel { name: "json_valid", returns: |_| DataType::Boolean, compute: is_valid };
const ARRAY_LENGTH: Kernel =
    Kernel { name: "json_array_length", returns: |_| DataType::Int64, compute: array_length };
const KEYS: Kernel = Kernel {
    name: "json_keys",
    returns: |_| DataType::new_list(DataType::Utf8, true),
    compute: keys,
};

const ELEMENTS: Kernel = Kernel {
    name: "json_elements",
    returns: |_| DataType::new_list(DataType::Utf8, true),
    compute: |args| element_lists(&args[0], Malformed::Fails),
};
const TRY_ELEMENTS: Kernel = Kernel {
    name: "try_json_elements",
    compute: |args| element_lists(&args[0], Malformed::IsNull),
    ..ELEMENTS
};

/// The elements of a JSON array as a list of texts. With `is_try`, other text gives null.
pub(crate) fn array_elements(text: Expr, is_try: bool) -> Expr {
    if is_try { TRY_ELEMENTS } else { ELEMENTS }.call([cast(text, DataType::Utf8View)])
}

/// The expression for a call, or `None` if the function has no such form.
pub(crate) fn expand(name: &str, args: &[Expr], schema: &DFSchema) -> Option<Expr> {
    let text = |value: Expr| cast(value, DataType::Utf8View);
    let kernel = match (name, args) {
        ("json", [value]) if type_of(value, schema).is_string() => EXTRACT,
        ("json" | "to_json", [value]) => return Some(ENCODE.call([value.clone()])),
        ("json_valid", [value]) => return Some(IS_VALID.call([text(value.clone())])),
        ("json_extract", [_, _]) => EXTRACT,
        ("json_extract_string", [_, _]) => EXTRACT_STRING,
        ("json_extract_scalar", [_, _]) => EXTRACT_SCALAR,
        ("get_json_object", [_, _]) => GET_OBJECT,
        ("json_array_length", [_] | [_, _]) => ARRAY_LENGTH,
        ("json_keys" | "json_object_keys", [_] | [_, _]) => KEYS,
        _ => return None,
    };
    let path = match args.get(1) {
        None => lit("$"),
        Some(index) if type_of(index, schema).is_integer() => {
            let opened = binary_expr(lit("$["), Operator::StringConcat, text(index.clone()));
            binary_expr(opened, Operator::StringConcat, lit("]"))
        }
        Some(path) => path.clone(),
    };
    Some(kernel.call([text(args[0].clone()), text(path)]))
}

/// What a function does with text that is not JSON.
#[derive(Clone, Copy, PartialEq)]
enum Malformed {
    Fails,
    IsNull,
}

fn malformed(error: serde_json::Error) -> DataFusionError {
    exec_datafusion_err!("a value is not valid JSON ({error}); json_valid finds such rows")
}

/// Applies `read` to the value at the path `args[1]` of each document in `args[0]`.
fn at_paths<'a, T>(
    args: &'a [ArrayRef],
    on_malformed: Malformed,
    read: impl Fn(&'a str) -> serde_json::Result<Option<T>>,
) -> Result<Vec<Option<T>>> {
    let mut last_path = LastParsed::new();
    let rows = args[0].as_string_view().iter().zip(args[1].as_string_view());
    let mut values = Vec::with_capacity(args[0].len());
    for row in rows {
        let (Some(document), Some(path)) = row else {
            values.push(None);
            continue;
        };
        let found = last_path.get(path, Path::parse)?.find(document);
        match found.and_then(|value| value.map_or(Ok(None), &read)) {
            Err(error) if on_malformed == Malformed::Fails => return Err(malformed(error)),
            value => values.push(value.unwrap_or(None)),
        }
    }
    Ok(values)
}

fn texts(
    args: &[ArrayRef],
    on_malformed: Malformed,
    read: impl Fn(&str) -> serde_json::Result<Option<Cow<'_, str>>>,
) -> Result<ArrayRef> {
    Ok(Arc::new(StringArray::from_iter(at_paths(args, on_malformed, read)?)))
}

/// The text without the spaces between its tokens.
fn compact(value: &str) -> Cow<'_, str> {
    if !value.starts_with(['[', '{']) || value.bytes().all(|byte| byte > b' ') {
        return Cow::Borrowed(value);
    }
    let (mut is_in_string, mut is_escaped) = (false, false);
    let is_kept = |character: &char| {
        is_in_string ^= *character == '"' && !is_escaped;
        is_escaped = *character == '\\' && !is_escaped;
        is_in_string || !character.is_ascii_whitespace()
    };
    value.chars().filter(is_kept).collect()
}

fn unquoted(value: &str) -> serde_json::Result<Option<Cow<'_, str>>> {
    Ok(match value.as_bytes() {
        b"null" => None,
        [b'"', text @ .., _] if !text.contains(&b'\\') => {
            Some(Cow::Borrowed(&value[1..=text.len()]))
        }
        [b'"', ..] => Some(Cow::Owned(serde_json::from_str::<String>(value)?)),
        _ => Some(compact(value)),
    })
}

fn is_valid(args: &[ArrayRef]) -> Result<ArrayRef> {
    let parses = |text| serde_json::from_str::<&RawValue>(text).is_ok();
    Ok(Arc::new(BooleanArray::from_unary(args[0].as_string_view(), parses)))
}

fn array_length(args: &[ArrayRef]) -> Result<ArrayRef> {
    let lengths =
        at_paths(args, Malformed::Fails, |value| Ok(Some(elements(value)?.len() as i64)))?;
    Ok(Arc::new(Int64Array::from(lengths)))
}

fn keys(args: &[ArrayRef]) -> Result<ArrayRef> {
    let names = |value: &str| {
        Ok(Some(members(value)?.into_iter().map(|(name, _)| Some(name)).collect::<Vec<_>>()))
    };
    let mut lists = ListBuilder::new(StringBuilder::new());
    lists.extend(at_paths(args, Malformed::Fails, names)?);
    Ok(Arc::new(lists.finish()))
}

fn element_lists(texts: &ArrayRef, on_malformed: Malformed) -> Result<ArrayRef> {
    let parse = |text: &str| -> serde_json::Result<Option<Vec<Option<String>>>> {
        let elements: Option<Vec<&RawValue>> = serde_json::from_str(text)?;
        let owned = |value: &RawValue| unquoted(value.get()).map(|text| text.map(Cow::into_owned));
        elements.map(|elements| elements.into_iter().map(owned).collect()).transpose()
    };
    let mut lists = ListBuilder::new(StringBuilder::new());
    for text in texts.as_string_view() {
        match text.map_or(Ok(None), parse) {
            Err(error) if on_malformed == Malformed::Fails => {
                return Err(exec_datafusion_err!(
                    "text that is cast to a list must be a JSON array ({error}); \
                     use TRY_CAST, or string_split for other text"
                ));
            }
            list => lists.append_option(list.unwrap_or(None)),
        }
    }
    Ok(Arc::new(lists.finish()))
}

fn encode(args: &[ArrayRef]) -> Result<ArrayRef> {
    let field = Arc::new(Field::new("", args[0].data_type().clone(), true));
    let options = EncoderOptions::default().with_explicit_nulls(true);
    let mut encoder = make_encoder(&field, &args[0], &options)
        .map_err(|error| exec_datafusion_err!("to_json cannot write this type: {error}"))?;
    let nulls = args[0].logical_nulls();
    let (mut texts, mut text) = (StringBuilder::new(), Vec::new());
    for row in 0..args[0].len() {
        if nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
            texts.append_null();
            continue;
        }
        text.clear();
        encoder.encode(row, &mut text);
        texts.append_value(String::from_utf8_lossy(&text));
    }
    Ok(Arc::new(texts.finish()))
}
