//! An answer as it came over whatever carried it, and its way to JSON.

use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;

use super::CatalogError;

/// The parts of an answer that matter here.
#[derive(Clone, Debug, Default)]
pub struct Answer {
    /// Its status.
    pub status: u16,
    /// Its `ETag`.
    pub etag: Option<String>,
    /// Its `Retry-After`.
    pub retry_after: Option<Duration>,
    /// Its `Content-Type`.
    pub content_type: Option<String>,
    /// Its body, whole.
    pub body: Bytes,
}

impl Answer {
    /// The error that it is, if its status says that it is one.
    pub fn error(&self) -> Option<CatalogError> {
        (self.status >= 400).then(|| CatalogError::of(self))
    }

    /// The body of an answer that is a good one.
    pub(super) fn good(&self) -> Result<&Bytes, CatalogError> {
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

    /// What the body of a good answer says.
    pub(super) fn json<'a, T: Deserialize<'a>>(&'a self) -> Result<T, CatalogError> {
        serde_json::from_slice(self.good()?).map_err(|error| self.malformed(&error))
    }

    /// The same for a response whose members are all optional, where 204, an empty body and `null` mean `{}`.
    pub(super) fn json_or_default<'a, T>(&'a self) -> Result<T, CatalogError>
    where
        T: Deserialize<'a> + Default,
    {
        if self.status == 204 || self.good()?.trim_ascii().is_empty() {
            return Ok(T::default());
        }
        self.json().map(Option::unwrap_or_default)
    }

    fn malformed(&self, error: &serde_json::Error) -> CatalogError {
        let kind = self.content_type.as_deref().unwrap_or("unknown content type");
        // Only where and why: what stands there may be a secret.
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
