//! Chooses a result format from the `Accept` header and the option `escape_formulas`.

use axum::extract::Query;
use http::header::ACCEPT;
use http::request::Parts;
use http::{HeaderMap, HeaderValue};
use serde::Deserialize;

use crate::error::{ErrorKind, Result};

/// Carries the option from the URL to [`Format::negotiate`], so that it works on every route.
const ESCAPE_FORMULAS: &str = "x-nilas-escape-formulas";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Json,
    JsonLines,
    Csv { escapes_formulas: bool },
    Arrow,
    Parquet,
}

impl Format {
    /// The supported type with the highest quality. A named type wins a tie with a wildcard, and then the first does.
    pub(super) fn negotiate(headers: &HeaderMap) -> Result<Self> {
        let values = headers.get_all(ACCEPT).iter().map(|it| it.to_str().unwrap_or("?"));
        let ranges = values.flat_map(|value| value.split(',')).map(str::trim);
        let ranges: Vec<&str> = ranges.filter(|range| !range.is_empty()).collect();
        if ranges.is_empty() {
            return Ok(Self::Json);
        }
        let escapes_formulas = headers.contains_key(ESCAPE_FORMULAS);
        let offers = ranges.iter().rev().filter_map(|range| {
            let mut parts = range.split(';').map(|part| part.trim().to_ascii_lowercase());
            let name = parts.next()?;
            let quality = parts.find_map(|part| part.strip_prefix("q=")?.parse::<f32>().ok());
            let format = match name.as_str() {
                "application/json" | "application/*" | "*/*" => Self::Json,
                "application/x-ndjson" | "application/jsonl" => Self::JsonLines,
                "text/csv" | "text/*" => Self::Csv { escapes_formulas },
                "application/vnd.apache.arrow.stream" => Self::Arrow,
                "application/vnd.apache.parquet" => Self::Parquet,
                _ => return None,
            };
            let thousandths = (quality.unwrap_or(1.0) * 1000.0) as u16;
            (thousandths > 0).then_some(((thousandths, !name.ends_with('*')), format))
        });
        offers.max_by_key(|(rank, _)| *rank).map(|(_, format)| format).ok_or_else(|| {
            ErrorKind::InvalidInput.error(
                "the Accept header names no available format; use application/json, \
                 application/x-ndjson, text/csv, application/vnd.apache.arrow.stream or \
                 application/vnd.apache.parquet",
            )
        })
    }

    pub(super) fn content_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::JsonLines => "application/x-ndjson",
            Self::Csv { .. } => "text/csv; charset=utf-8",
            Self::Arrow => "application/vnd.apache.arrow.stream",
            Self::Parquet => "application/vnd.apache.parquet",
        }
    }
}

/// Whether `Accept` has the parameter `uuids=text`. It is not the default, because released clients decode bytes.
pub(super) fn wants_uuid_text(headers: &HeaderMap) -> bool {
    let values = headers.get_all(ACCEPT).iter().filter_map(|it| it.to_str().ok());
    values
        .flat_map(|it| it.split([',', ';']))
        .any(|it| it.trim().eq_ignore_ascii_case("uuids=text"))
}

/// Moves the format's options from a request's URL to its headers.
pub(super) fn note_options(request: &mut Parts) -> Result<()> {
    #[derive(Deserialize)]
    struct Options {
        #[serde(default)]
        escape_formulas: bool,
    }
    let Query(options) = Query::<Options>::try_from_uri(&request.uri)
        .map_err(|_| ErrorKind::InvalidInput.error("set escape_formulas once, to true or false"))?;
    if options.escape_formulas {
        request.headers.insert(ESCAPE_FORMULAS, HeaderValue::from_static("true"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn negotiate(accept: &str) -> Option<Format> {
        Format::negotiate(&HeaderMap::from_iter([(ACCEPT, accept.parse().unwrap())])).ok()
    }

    #[test]
    fn quality_decides_and_then_the_order() {
        let csv = Some(Format::Csv { escapes_formulas: false });
        assert_eq!(negotiate(""), Some(Format::Json));
        assert_eq!(negotiate("text/html, */*;q=0.8"), Some(Format::Json));
        assert_eq!(negotiate("*/*, Text/CSV; charset=utf-8"), csv);
        assert_eq!(negotiate("text/csv, application/json"), csv);
        assert_eq!(negotiate("text/csv;q=0.5, application/x-ndjson"), Some(Format::JsonLines));
        assert_eq!(negotiate("text/csv;q=0, text/html"), None);
    }

    proptest! {
        #[test]
        fn unknown_types_do_not_change_the_choice(noise in "[a-z0-9;=,. \"-]{0,30}") {
            let accept = format!("{noise},application/x-ndjson;q=0.1,{noise}");
            prop_assert_eq!(negotiate(&accept), Some(Format::JsonLines));
        }
    }
}
