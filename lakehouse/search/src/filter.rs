//! The metadata filters of the S3 Vectors API: JSON conditions on the top-level keys of a JSON object.
//! A filter is checked completely when it is parsed, so no part of it is ever ignored.

#[cfg(test)]
mod tests;

use std::cmp::Ordering;

use serde_json::{Map, Number, Value};

/// The longest filter. Its depth is bounded by the JSON parser.
pub(crate) const FILTER_BYTES_MAX: usize = 256 << 10;

/// A parsed filter.
#[derive(Debug)]
pub struct Filter(Condition);

#[derive(Debug)]
enum Condition {
    All(Vec<Condition>),
    Any(Vec<Condition>),
    Not(Box<Condition>),
    Exists(String),
    /// The key's value passes the test, or it is a list and one of its elements does.
    Element(String, Test),
}

#[derive(Debug)]
enum Test {
    OneOf(Vec<Value>),
    Compare(Number, fn(Ordering) -> bool),
    StartsWith(String),
}

impl Filter {
    /// Parses a filter that uses none of the keys in `non_filterable`. The error says what to change.
    pub fn parse(text: &str, non_filterable: &[String]) -> Result<Filter, String> {
        if text.len() > FILTER_BYTES_MAX {
            return Err(format!("it has more than {FILTER_BYTES_MAX} bytes"));
        }
        let json = serde_json::from_str(text).map_err(|error| error.to_string())?;
        conditions(&json, non_filterable).map(Filter)
    }

    /// Whether metadata passes. Text that is not a JSON object counts as metadata without keys.
    pub fn matches(&self, metadata: &str) -> bool {
        self.0.holds(&serde_json::from_str(metadata).unwrap_or_default())
    }
}

fn conditions(json: &Value, non_filterable: &[String]) -> Result<Condition, String> {
    let members = json.as_object().filter(|members| !members.is_empty());
    let members = members.ok_or("a filter must be an object with at least one condition")?;
    let parsed = members.iter().map(|(name, operand)| match name.as_str() {
        "$and" | "$or" => {
            let filters = operand.as_array().filter(|filters| !filters.is_empty());
            let filters = filters.ok_or(format!("{name} needs a list of at least one filter"))?;
            let parts = filters.iter().map(|filter| conditions(filter, non_filterable));
            let join = if name == "$and" { Condition::All } else { Condition::Any };
            parts.collect::<Result<_, _>>().map(join)
        }
        _ if name.starts_with('$') => {
            Err(format!("{name} cannot take the place of a key; only $and and $or can"))
        }
        _ if non_filterable.contains(name) => {
            Err(format!("{name:?} is one of the index's nonFilterableMetadataKeys"))
        }
        _ => match operand {
            Value::Object(tests) if tests.is_empty() => Err(format!("{name:?} has no operator")),
            Value::Object(tests) => {
                let parts = tests.iter().map(|(operator, operand)| test(name, operator, operand));
                parts.collect::<Result<_, _>>().map(Condition::All)
            }
            value => test(name, "$eq", value),
        },
    });
    parsed.collect::<Result<_, _>>().map(Condition::All)
}

fn test(key: &str, operator: &str, operand: &Value) -> Result<Condition, String> {
    let needs = |what: &str| format!("{operator} on {key:?} needs {what}");
    let is_scalar = |value: &Value| value.is_string() || value.is_number() || value.is_boolean();
    let element = |test| Condition::Element(key.to_owned(), test);
    let compare = |accepts| {
        let bound = operand.as_number().ok_or_else(|| needs("a number"));
        bound.map(|bound| element(Test::Compare(bound.clone(), accepts)))
    };
    let positive = match (operator, operand) {
        ("$eq" | "$ne", value) if is_scalar(value) => element(Test::OneOf(vec![value.clone()])),
        ("$eq" | "$ne", _) => return Err(needs("a string, a number or a Boolean")),
        ("$in" | "$nin", Value::Array(values))
            if !values.is_empty() && values.iter().all(is_scalar) =>
        {
            element(Test::OneOf(values.clone()))
        }
        ("$in" | "$nin", _) => {
            return Err(needs("a list of at least one string, number or Boolean"));
        }
        ("$gt", _) => compare(Ordering::is_gt)?,
        ("$gte", _) => compare(Ordering::is_ge)?,
        ("$lt", _) => compare(Ordering::is_lt)?,
        ("$lte", _) => compare(Ordering::is_le)?,
        ("$exists", Value::Bool(_)) => Condition::Exists(key.to_owned()),
        ("$exists", _) => return Err(needs("a Boolean")),
        ("$startsWith", Value::String(prefix)) => element(Test::StartsWith(prefix.clone())),
        ("$startsWith", _) => return Err(needs("a string")),
        _ => {
            return Err(format!(
                "{operator} on {key:?} is not an operator; use $eq, $ne, $gt, $gte, $lt, $lte, \
                 $in, $nin, $exists or $startsWith"
            ));
        }
    };
    let is_negated =
        matches!((operator, operand), ("$ne" | "$nin", _) | ("$exists", Value::Bool(false)));
    Ok(if is_negated { Condition::Not(Box::new(positive)) } else { positive })
}

impl Condition {
    fn holds(&self, metadata: &Map<String, Value>) -> bool {
        match self {
            Self::All(parts) => parts.iter().all(|part| part.holds(metadata)),
            Self::Any(parts) => parts.iter().any(|part| part.holds(metadata)),
            Self::Not(condition) => !condition.holds(metadata),
            Self::Exists(key) => metadata.contains_key(key),
            Self::Element(key, test) => match metadata.get(key) {
                Some(Value::Array(elements)) => elements.iter().any(|element| test.passes(element)),
                value => value.is_some_and(|value| test.passes(value)),
            },
        }
    }
}

impl Test {
    fn passes(&self, value: &Value) -> bool {
        match (self, value) {
            (Self::OneOf(values), Value::Number(number)) => {
                let mut numbers = values.iter().filter_map(Value::as_number);
                numbers.any(|other| order(number, other).is_some_and(Ordering::is_eq))
            }
            (Self::OneOf(values), value) => values.contains(value),
            (Self::Compare(bound, accepts), Value::Number(number)) => {
                order(number, bound).is_some_and(accepts)
            }
            (Self::StartsWith(prefix), Value::String(text)) => text.starts_with(prefix),
            _ => false,
        }
    }
}

/// 1 equals 1.0, and 64-bit IDs that round to the same double stay different.
fn order(left: &Number, right: &Number) -> Option<Ordering> {
    match (left.as_i128(), right.as_i128()) {
        (Some(left), Some(right)) => Some(left.cmp(&right)),
        _ => left.as_f64()?.partial_cmp(&right.as_f64()?),
    }
}
