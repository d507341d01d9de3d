//! Scalar functions of other engines that DataFusion lacks, and that are planned as other expressions.
//! Those for dates are in `calendar`, and those for JSON in `json`.

use std::sync::Arc;

use datafusion::arrow::array::{
    ArrayRef, AsArray, BinaryArray, ListBuilder, StringArray, StringBuilder,
};
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{DFSchema, ScalarValue, exec_datafusion_err, plan_err};
use datafusion::error::Result;
use datafusion::functions::expr_fn::{decode, digest, encode, nanvl, signum, to_hex, upper};
use datafusion::logical_expr::{Case, Expr, cast, lit};
use regex::Regex;
use sha1::{Digest, Sha1};

use super::conversions::{type_of, unify_operands};
use super::functions::Function;
use super::kernel::{Kernel, LastParsed};
use super::{buckets, calendar, format, json, json_building, nested, ordered_sets};

/// DataFusion has some of these hashes, but returns them as bytes.
const FUNCTIONS: [&str; 18] = [
    ordered_sets::PICK,
    "format",
    "width_bucket",
    "if",
    "sign",
    "mod",
    "sha1",
    "sha224",
    "sha256",
    "sha384",
    "sha512",
    "sha2",
    "hex",
    "from_hex",
    "unhex",
    "regexp_extract",
    "split",
    "string_split",
];
const SHA1: Kernel = Kernel { name: "sha1_digest", returns: |_| DataType::Binary, compute: sha1 };
/// `(text, pattern, group)`. DataFusion's `regexp_match` leaves out groups that did not take part.
const REGEXP_EXTRACT: Kernel =
    Kernel { name: "regexp_extract", returns: |_| DataType::Utf8, compute: regexp_extract };
/// `(text, separator)`. DataFusion's `string_to_array` differs for empty and null arguments.
const SPLIT: Kernel = Kernel {
    name: "string_split",
    returns: |_| DataType::new_list(DataType::Utf8, true),
    compute: split,
};

/// The names of all shorthands.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    let parts = calendar::PARTS.into_iter().map(|(function, _)| function);
    FUNCTIONS
        .into_iter()
        .chain(parts)
        .chain(calendar::FUNCTIONS)
        .chain(json::FUNCTIONS)
        .chain(json_building::FUNCTIONS)
}

pub(crate) fn contains(name: &str) -> bool {
    names().any(|shorthand| shorthand == name)
}

/// The expression for a call.
pub(crate) fn expand(name: &str, args: &[Expr], schema: &DFSchema) -> Result<Expr> {
    let hex = |bytes| encode(bytes, lit("hex"));
    let text = |value: &Expr| cast(value.clone(), DataType::Utf8View);
    if json_building::FUNCTIONS.contains(&name) {
        return json_building::expand(name, args, schema);
    }
    if !matches!(name, ordered_sets::PICK | "if" | "json" | "to_json")
        && args.iter().any(|arg| type_of(arg, schema).is_nested())
    {
        return nested::refuse(name);
    }
    Ok(match (name, args) {
        (ordered_sets::PICK, _) => ordered_sets::expand(args, schema)?,
        ("to_json", [value]) if json_building::is_document(value, schema) => {
            expand("json", args, schema)?
        }
        ("to_json", [list]) if json_building::collects_documents(list, schema) => {
            expand("$json_agg", args, schema)?
        }
        ("format", [_, ..]) => format::FORMAT.call(args.iter().map(text).collect::<Vec<_>>()),
        ("width_bucket", [value, first, last, count]) => {
            buckets::expand([value, first, last], count, schema)?
        }
        ("split" | "string_split", [value, separator]) => {
            SPLIT.call([text(value), text(separator)])
        }
        ("if", [condition, then, otherwise]) => {
            let branch = (Box::new(condition.clone()), Box::new(then.clone()));
            let case = Expr::Case(Case::new(None, vec![branch], Some(Box::new(otherwise.clone()))));
            unify_operands(case, schema)?.data
        }
        ("sign", [number]) => {
            let sign = signum(Function::Inexact.call(vec![number.clone()]));
            cast(nanvl(sign, lit(0.0)), DataType::Int32)
        }
        ("mod", [dividend, divisor]) => dividend.clone() % divisor.clone(),
        ("sha1", [value]) => hex(SHA1.call([bytes(name, value, schema)?])),
        ("sha224" | "sha256" | "sha384" | "sha512", [value]) => {
            hex(digest(bytes(name, value, schema)?, lit(name)))
        }
        ("sha2", [value, bits]) => {
            let bits = match bits.as_literal() {
                Some(ScalarValue::Int64(Some(0))) => 256,
                Some(ScalarValue::Int64(Some(bits @ (224 | 256 | 384 | 512)))) => *bits,
                _ => return plan_err!("the length of sha2 must be 224, 256, 384 or 512"),
            };
            hex(digest(bytes(name, value, schema)?, lit(format!("sha{bits}"))))
        }
        ("hex", [number]) if type_of(number, schema).is_integer() => upper(to_hex(number.clone())),
        ("hex", [value]) => upper(hex(bytes(name, value, schema)?)),
        ("from_hex" | "unhex", [digits]) => {
            decode(cast(digits.clone(), DataType::Utf8), lit("hex"))
        }
        ("regexp_extract", [value, pattern, group @ ..]) if group.len() <= 1 => {
            let group = group.first().cloned().unwrap_or_else(|| lit(0));
            REGEXP_EXTRACT.call([text(value), text(pattern), cast(group, DataType::Int64)])
        }
        _ => match calendar::expand(name, args, schema)? {
            Some(expanded) => expanded,
            None if let Some(expanded) = json::expand(name, args, schema) => expanded,
            None => return plan_err!("{name} does not take {} arguments", args.len()),
        },
    })
}

fn bytes(function: &str, value: &Expr, schema: &DFSchema) -> Result<Expr> {
    match type_of(value, schema) {
        found if found.is_string() || found.is_binary() || found.is_null() => {
            Ok(cast(value.clone(), DataType::Binary))
        }
        _ => plan_err!("{function} takes text or bytes; cast its argument to VARCHAR"),
    }
}

fn sha1(args: &[ArrayRef]) -> Result<ArrayRef> {
    let digests = args[0].as_binary::<i32>().iter().map(|bytes| bytes.map(Sha1::digest));
    Ok(Arc::new(digests.collect::<BinaryArray>()))
}

fn split(args: &[ArrayRef]) -> Result<ArrayRef> {
    let mut lists = ListBuilder::new(StringBuilder::new());
    for row in args[0].as_string_view().iter().zip(args[1].as_string_view()) {
        match row {
            (None, _) => lists.append_null(),
            (Some(text @ ""), _) | (Some(text), None) => lists.append_value([Some(text)]),
            (Some(text), Some("")) => {
                lists.append_value(text.split_inclusive(|_: char| true).map(Some))
            }
            (Some(text), Some(separator)) => lists.append_value(text.split(separator).map(Some)),
        }
    }
    Ok(Arc::new(lists.finish()))
}

fn regexp_extract(args: &[ArrayRef]) -> Result<ArrayRef> {
    let compile = |pattern: &str| {
        Regex::new(pattern).map_err(|error| exec_datafusion_err!("in regexp_extract: {error}"))
    };
    let mut last_pattern = LastParsed::new();
    let patterns = args[1].as_string_view().iter().zip(args[2].as_primitive::<Int64Type>());
    let extracts = args[0].as_string_view().iter().zip(patterns).map(|row| {
        let (Some(text), (Some(pattern), Some(group))) = row else { return Ok(None) };
        let groups = last_pattern.get(pattern, compile)?.captures(text);
        let found = groups.and_then(|groups| groups.get(usize::try_from(group).ok()?));
        Ok(Some(found.map_or("", |found| found.as_str())))
    });
    Ok(Arc::new(extracts.collect::<Result<StringArray>>()?))
}
