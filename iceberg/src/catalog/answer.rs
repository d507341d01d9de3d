//! A catalog response, independent of the transport, and the parsing of its JSON body.

use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;

use super::CatalogError;

/// The parts of an HTTP response that the catalog protocol uses.
#[derive(Clone, Debug, Default)]
pub struct Answer {
    pub status: u16,
    pub etag: Option<String>,
    pub retry_after: Option<Duration>,
    pub content_type: Option<String>,
    pub body: Bytes,
}

impl Answer {
    /// The error, if the status is 400 or above.
    pub fn error(&self) -> Option<CatalogError> {
        (self.status >= 400).then(|| CatalogError::of(self))
    }

    /// The body if the status is 200, and an error otherwise.
    pub(super) fn success_body(&self) -> Result<&Bytes, CatalogError> {
        if self.status == 200 {
            return Ok(&self.body);
        }
        match self.status {
            status @ 300..400 => Err(CatalogError::unusable(format!(
                "status {status} is a redirect, which is not followed; configure the URL that \
                 it points to"
            ))),
            status @ 0..300 => Err(CatalogError::unusable(format!("unexpected status {status}"))),
            _ => Err(CatalogError::of(self)),
        }
    }

    /// Parses the body of a 200 response.
    pub(super) fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, CatalogError> {
        serde_json::from_slice(self.success_body()?).map_err(|error| self.malformed(&error))
    }

    /// Like [`Self::json`], for a response whose members are all optional: 204, an empty body and
    /// `null` mean `{}`.
    pub(super) fn json_or_default<'a, T>(&'a self) -> Result<T, CatalogError>
    where
        T: Deserialize<'a> + Default,
    {
        if self.status == 204 || self.success_body()?.trim_ascii().is_empty() {
            return Ok(T::default());
        }
        self.json().map(Option::unwrap_or_default)
    }

    fn malformed(&self, error: &serde_json::Error) -> CatalogError {
        let kind = self.content_type.as_deref().unwrap_or("unknown content type");
        // Report only the position and the cause, because the body may contain secrets.
        let text = error.to_string();
        let cause = match error.classify() {
            serde_json::error::Category::Data if text.starts_with("missing field") => text,
            serde_json::error::Category::Data => "unexpected JSON structure".to_owned(),
            _ => "invalid or truncated JSON".to_owned(),
        };
        CatalogError::unusable(format!(
            "cannot parse the body ({}, {kind}) at line {} column {}: {cause}",
            nilas_base::counted(self.body.len() as u64, "byte"),
            error.line(),
            error.column()
        ))
    }
}
