//! Reads bodies and parameters, with errors in the API's form.

use axum::body::Body;
use axum::extract::Query;
use bytes::Bytes;
use http::Uri;
use nilas_http::body::{self, BodyError};
use serde::de::DeserializeOwned;

use crate::shared::error::{ErrorKind, Result};

/// The limit on an event, and on other bodies of JSON.
pub(crate) const BODY_BYTES_MAX: usize = 1 << 20;

/// The whole body. `bytes_max` is a whole number of MiB.
pub(crate) async fn bytes(body: Body, bytes_max: usize) -> Result<Bytes> {
    body::read(body, bytes_max).await.map(Bytes::from).map_err(|error| match error {
        BodyError::TooLarge(_) => ErrorKind::TooLarge.error(format!(
            "the body is larger than {} MiB; store the data in a table, and send a reference",
            bytes_max >> 20
        )),
        _ => ErrorKind::InvalidInput.error(format!("{error}; send it again")),
    })
}

/// A body with a JSON object. An empty body stands for `{}`.
pub(crate) async fn json<T: DeserializeOwned>(body: Body) -> Result<T> {
    let body = bytes(body, BODY_BYTES_MAX).await?;
    parse(if body.is_empty() { b"{}" } else { &body })
}

/// JSON, with or without a byte order mark.
pub(crate) fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T> {
    serde_json::from_slice(json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json))
        .map_err(|error| ErrorKind::InvalidInput.error(format!("the JSON is invalid: {error}")))
}

pub(crate) fn query<T: DeserializeOwned>(uri: &Uri) -> Result<T> {
    let query = Query::try_from_uri(uri);
    Ok(query.map_err(|error| ErrorKind::InvalidInput.error(error.body_text()))?.0)
}
