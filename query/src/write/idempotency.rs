//! Idempotency keys, which are stored in snapshot summaries.
//! A key is looked up in the table state that the commit asserts, so two requests cannot both miss it.

use iceberg::spec::TableMetadata;

use super::{Target, WriteResult};
use crate::error::{ErrorKind, Result};

const KEY: &str = "nilas.idempotency-key";
const DIGEST: &str = "nilas.request-digest";
const ROWS: &str = "nilas.rows";

impl Target<'_> {
    /// The request's idempotency key.
    pub(super) fn key(&self) -> Option<&String> {
        self.query.options.idempotency_key.as_ref()
    }

    /// The properties that identify the request. Without a key there are none.
    pub(super) fn identity(&self) -> Vec<(String, String)> {
        let identity = |key: &String| {
            vec![(KEY.into(), key.clone()), (DIGEST.into(), hex::encode(self.digest))]
        };
        self.key().map(identity).unwrap_or_default()
    }

    /// The summary properties from which a repeat of the request gets its result.
    pub(super) fn record(&self, rows: u64) -> Vec<(String, String)> {
        let mut properties = self.identity();
        properties.extend(self.key().map(|_| (ROWS.into(), rows.to_string())));
        properties
    }

    /// The result of an earlier request with this key. It is an error if that request differed.
    pub(super) fn replay(&self, metadata: &TableMetadata) -> Result<Option<WriteResult>> {
        let Some(key) = self.key() else { return Ok(None) };
        let mut snapshots = metadata.snapshots();
        let found = snapshots
            .find(|snapshot| snapshot.summary().additional_properties.get(KEY) == Some(key));
        let Some(snapshot) = found else { return Ok(None) };
        let summary = &snapshot.summary().additional_properties;
        match summary.get(ROWS).and_then(|rows| rows.parse().ok()) {
            Some(rows) if summary.get(DIGEST) == Some(&hex::encode(self.digest)) => {
                Ok(Some(WriteResult {
                    rows,
                    snapshot_id: Some(snapshot.snapshot_id()),
                    replayed: true,
                }))
            }
            _ => Err(ErrorKind::Conflict.error(format!(
                "the Idempotency-Key was used for a different request, in snapshot {} of {}; \
                 use a new key",
                snapshot.snapshot_id(),
                self.name
            ))),
        }
    }
}
