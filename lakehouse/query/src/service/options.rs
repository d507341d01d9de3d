//! What a request chooses for its query, apart from the statement.

use http::HeaderMap;
use http::header::CACHE_CONTROL;

use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Freshness, NameDefaults};

/// The key is stored in a snapshot's summary, which every reader of the table downloads.
const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;

/// The options of one query.
#[derive(Clone, Default)]
pub(crate) struct QueryOptions {
    /// Whether cached tables are revalidated.
    pub freshness: Freshness,
    /// The catalog and schema of names that lack them.
    pub defaults: NameDefaults,
    /// Makes a repeated write return the first result.
    pub idempotency_key: Option<String>,
    /// The digest of all rows of parameters, if the request runs its statement for several.
    pub rows_digest: Option<[u8; 32]>,
    /// Whether a statement that changes anything is refused.
    pub is_read_only: bool,
    /// Whether the caller's token has been verified for this request, which may cost a request to the catalog.
    pub is_verified: bool,
}

impl QueryOptions {
    /// Reads `Cache-Control` and `Idempotency-Key`.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Result<Self> {
        let values = headers.get_all(CACHE_CONTROL).iter().filter_map(|it| it.to_str().ok());
        let must_revalidate = values.flat_map(|value| value.split(',')).any(|directive| {
            let is = |name: &str| directive.trim().eq_ignore_ascii_case(name);
            is("no-cache") || is("no-store") || is("max-age=0")
        });
        Ok(Self {
            freshness: if must_revalidate { Freshness::Revalidate } else { Freshness::Cached },
            defaults: NameDefaults::default(),
            idempotency_key: idempotency_key(headers)?,
            rows_digest: None,
            is_read_only: false,
            is_verified: false,
        })
    }
}

fn idempotency_key(headers: &HeaderMap) -> Result<Option<String>> {
    let mut values = headers.get_all("idempotency-key").iter();
    let Some(value) = values.next() else { return Ok(None) };
    match (value.to_str(), values.next()) {
        (Ok(key), None) if (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len()) => {
            Ok(Some(key.to_owned()))
        }
        _ => Err(ErrorKind::InvalidInput.error(format!(
            "send one Idempotency-Key of 1 to {IDEMPOTENCY_KEY_BYTES_MAX} ASCII characters, such as a UUID"
        ))),
    }
}
