//! Reads bodies and parameters, with errors in the API's form.

use std::time::Duration;

use axum::body::Body;
use axum::extract::Query;
use bytes::Bytes;
use http::Uri;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde::de::DeserializeOwned;

use crate::error::{ErrorKind, Result};

/// The limit on an event, and on other bodies of JSON.
pub(crate) const BODY_BYTES_MAX: usize = 1 << 20;
const BODY_TIME_MAX: Duration = Duration::from_secs(60);

/// The whole body. `bytes_max` is a whole number of MiB.
pub(crate) async fn bytes(body: Body, bytes_max: usize) -> Result<Bytes> {
    match tokio::time::timeout(BODY_TIME_MAX, Limited::new(body, bytes_max).collect()).await {
        Ok(Ok(collected)) => Ok(collected.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            Err(ErrorKind::TooLarge.error(format!(
                "the body is larger than {} MiB; store the data in a table, and send a reference",
                bytes_max >> 20
            )))
        }
        _ => Err(ErrorKind::InvalidInput.error("the body did not arrive whole; send it again")),
    }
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
