//! `POST /v1/query`: reads the statement and its parameters, and runs it.
//! A parameter is a JSON value, or an object that gives text a type which JSON lacks.

use std::sync::Arc;

use axum::Extension;
use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use datafusion::arrow::array::{ArrayRef, Float64Array, Int64Array, StringArray};
use datafusion::arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType, TimeUnit};
use datafusion::common::utils::SingleRowListArrayBuilder;
use datafusion::scalar::ScalarValue;
use http::{HeaderMap, HeaderValue};
use nilas_config::size_text;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use super::format::Format;
use super::response::respond;
use crate::caller::Caller;
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::NameDefaults;
use crate::service::{QueryOptions, Service};

/// The same as gRPC's default limit, which bounds statements in Flight SQL.
const BODY_BYTES_MAX: usize = 4 << 20;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Statement {
    sql: String,
    params: Option<Vec<Box<RawValue>>>,
    catalog: Option<String>,
    schema: Option<String>,
    #[serde(default)]
    read_only: bool,
}

pub(super) async fn run(
    State(service): State<Arc<Service>>,
    Extension(caller): Extension<Arc<Caller>>,
    headers: HeaderMap,
    body: Body,
) -> Result<Response> {
    // A write must not commit and then fail over its `Accept` header.
    let format = Format::negotiate(&headers)?;
    let example = r#"{"sql": "SELECT $1", "params": [1]}"#;
    let Statement { sql, params, catalog, schema, read_only } =
        read_json(body, example, "load rows with /v1/ingest").await?;
    let parameters = (1..).zip(params.iter().flatten()).map(|(number, value)| {
        parameter(value.get()).ok_or_else(|| {
            ErrorKind::InvalidInput.error(format!(
                "parameter ${number} must be null, a boolean, a string, a number of at most 38 \
                 digits, a list of numbers or of strings, or a typed value such as {{\"type\": \
                 \"date\", \"value\": \"2026-01-31\"}}; send other values as strings and \
                 cast them in the statement"
            ))
        })
    });
    let parameters = parameters.collect::<Result<Vec<_>>>()?;
    let defaults = NameDefaults { catalog, schema };
    // Parquet cannot hold every result, and a write must not commit before that shows.
    let is_read_only = read_only || format == Format::Parquet;
    let options = QueryOptions { defaults, is_read_only, ..QueryOptions::from_headers(&headers)? };
    let query = service.begin(caller, sql.clone(), options).await?;
    let output = crate::sql::execute(&query, &sql, parameters).await?;
    let only_reads = HeaderValue::from_static(if query.only_reads() { "true" } else { "false" });
    let mut response = respond(query, &headers, output, serde_json::Map::new()).await?;
    response.headers_mut().insert("x-nilas-read-only", only_reads);
    Ok(response)
}

/// A body that resembles `example`. The error for one that is too large ends with `advice`.
pub(super) async fn read_json<T: DeserializeOwned>(
    body: Body,
    example: &str,
    advice: &str,
) -> Result<T> {
    let bytes = axum::body::to_bytes(body, BODY_BYTES_MAX).await.map_err(|error| {
        QueryError::find(&error).unwrap_or_else(|| {
            let limit = size_text(BODY_BYTES_MAX as u64);
            let message = format!("the request exceeds {limit}; {advice}");
            ErrorKind::LimitExceeded.error(message)
        })
    })?;
    // Windows tools start UTF-8 files with a byte order mark.
    let json = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
    serde_json::from_slice(json).map_err(|error| {
        ErrorKind::InvalidInput.error(format!("the body must be JSON such as {example}: {error}"))
    })
}

/// The value of a JSON scalar or list. A number without an exponent is exact, like a literal in SQL.
fn parameter(json: &str) -> Option<ScalarValue> {
    match json.as_bytes().first()? {
        b'n' => Some(ScalarValue::Null),
        b't' | b'f' => Some(ScalarValue::Boolean(Some(json == "true"))),
        b'"' => serde_json::from_str(json).ok().map(|text| ScalarValue::Utf8(Some(text))),
        b'[' => list(json),
        b'{' => typed(json),
        _ if json.contains(['e', 'E']) => {
            json.parse::<f64>().ok().filter(|number| number.is_finite()).map(ScalarValue::from)
        }
        _ => json.parse::<i64>().ok().map(ScalarValue::from).or_else(|| decimal(json)),
    }
}

/// A value of a type that JSON lacks, as text, or a list of them.
fn typed(json: &str) -> Option<ScalarValue> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Typed {
        r#type: String,
        value: serde_json::Value,
    }
    let Typed { r#type, value } = serde_json::from_str(json).ok()?;
    let data_type = match r#type.as_str() {
        "varbinary" => return Some(ScalarValue::Binary(Some(hex::decode(value.as_str()?).ok()?))),
        "double" => DataType::Float64,
        "date" => DataType::Date32,
        "time" => DataType::Time64(TimeUnit::Microsecond),
        "timestamp" => DataType::Timestamp(TimeUnit::Microsecond, None),
        "timestamptz" => DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
        _ => return None,
    };
    let texts = value.as_array().map_or(std::slice::from_ref(&value), Vec::as_slice);
    let texts: Vec<&str> = texts.iter().map(serde_json::Value::as_str).collect::<Option<_>>()?;
    let texts: ArrayRef = Arc::new(StringArray::from(texts));
    let values = crate::write::cast(&texts, &data_type, "parameter").ok()?;
    if value.is_array() {
        return Some(SingleRowListArrayBuilder::new(values).build_list_scalar());
    }
    ScalarValue::try_from_array(&values, 0).ok()
}

/// A list of integers, of doubles or of strings.
fn list(json: &str) -> Option<ScalarValue> {
    let elements: ArrayRef = if let Ok(integers) = serde_json::from_str::<Vec<i64>>(json) {
        Arc::new(Int64Array::from(integers))
    } else if let Ok(numbers) = serde_json::from_str::<Vec<&RawValue>>(json)
        && let Ok(doubles) =
            numbers.iter().map(|it| it.get().parse()).collect::<Result<Vec<f64>, _>>()
    {
        Arc::new(Float64Array::from(doubles.iter().all(|it| it.is_finite()).then_some(doubles)?))
    } else {
        Arc::new(StringArray::from(serde_json::from_str::<Vec<String>>(json).ok()?))
    };
    Some(SingleRowListArrayBuilder::new(elements).build_list_scalar())
}

fn decimal(number: &str) -> Option<ScalarValue> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let unscaled: i128 = format!("{whole}{fraction}").parse().ok()?;
    let digits = whole.trim_start_matches(['-', '0']).len() + fraction.len();
    let precision = u8::try_from(digits).ok().filter(|it| *it <= DECIMAL128_MAX_PRECISION)?;
    Some(ScalarValue::Decimal128(Some(unscaled), precision, i8::try_from(fraction.len()).ok()?))
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::util::display::array_value_to_string;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_number_keeps_every_digit_or_is_refused(
            json in "(-?[1-9][0-9]{0,24}|0)(\\.[0-9]{1,24})?|-0\\.0{0,9}[1-9]",
        ) {
            let digits = json.trim_start_matches(['-', '0']).replace('.', "").len();
            let Some(value) = parameter(&json) else {
                prop_assert!(digits > 38);
                return Ok(());
            };
            prop_assert_eq!(array_value_to_string(&value.to_array().unwrap(), 0).unwrap(), json);
        }
    }
}
