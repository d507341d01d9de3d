//! Cursors: JSON in URL-safe Base64, which names a table, a snapshot, a schema and a place.
//! A cursor needs no signature. It grants nothing, since every page is authorised on its own, and
//! its file name is only compared with those in the snapshot.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use iceberg::spec::{Schema, SchemaRef, Snapshot, SnapshotRef, TableMetadata};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::{ErrorKind, Result};

/// What a commit did to a row. The rows of a snapshot count as inserted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Change {
    Delete,
    Insert,
}

/// A row of a snapshot or a commit. Pages return rows in the order of this type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Place {
    pub change: Change,
    pub file: String,
    /// Tells apart the entries of a file that was added to the table more than once.
    pub copy: u32,
    pub position: u64,
}

/// Where the next page starts.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Cursor<T> {
    table_uuid: String,
    snapshot_id: i64,
    schema_id: i32,
    pub state: T,
}

impl<T: Serialize + DeserializeOwned> Cursor<T> {
    pub(crate) fn new(
        metadata: &TableMetadata,
        snapshot: &Snapshot,
        schema: &Schema,
        state: T,
    ) -> Self {
        Self {
            table_uuid: metadata.uuid().to_string(),
            snapshot_id: snapshot.snapshot_id(),
            schema_id: schema.schema_id(),
            state,
        }
    }

    pub(crate) fn encode(&self) -> Result<String> {
        let json = serde_json::to_vec(self).map_err(|error| {
            ErrorKind::Internal.error(format!("cannot write a cursor: {error}"))
        })?;
        Ok(BASE64_URL_SAFE_NO_PAD.encode(json))
    }

    pub(crate) fn decode(text: &str) -> Result<Self> {
        let json = BASE64_URL_SAFE_NO_PAD.decode(text).ok();
        json.and_then(|json| serde_json::from_slice(&json).ok()).ok_or_else(|| {
            ErrorKind::InvalidInput
                .error("the cursor is not valid; pass the next_cursor of the same route unchanged")
        })
    }

    /// The snapshot and schema that the first page used.
    pub(crate) fn resolve(&self, metadata: &TableMetadata) -> Result<(SnapshotRef, SchemaRef)> {
        let gone = |reason: &str| {
            ErrorKind::Gone.error(format!("{reason}; start again without the cursor"))
        };
        if metadata.uuid().to_string() != self.table_uuid {
            return Err(gone("the cursor belongs to another table, or to one that was dropped"));
        }
        let id = self.snapshot_id;
        let snapshot = metadata
            .snapshot_by_id(id)
            .ok_or_else(|| gone(&format!("the cursor's snapshot {id} has expired")))?;
        let schema = metadata
            .schema_by_id(self.schema_id)
            .ok_or_else(|| gone("the cursor's schema was removed from the table"))?;
        Ok((snapshot.clone(), schema.clone()))
    }
}

/// A cursor holds the parameters of the first page. Later pages may omit them, but not change them.
pub(crate) fn check_repeated<T: PartialEq>(
    name: &str,
    given: &Option<T>,
    first: &Option<T>,
) -> Result<()> {
    if given.is_none() || given == first {
        return Ok(());
    }
    Err(ErrorKind::InvalidInput.error(format!(
        "`{name}` differs from the request that returned the cursor; omit it, or omit the cursor"
    )))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_a_whole_cursor_decodes(file: String, snapshot_id: i64, position: u64, cut: usize) {
            let state = Place { change: Change::Delete, file, copy: 1, position };
            let cursor = Cursor { table_uuid: "t".into(), snapshot_id, schema_id: 2, state };
            let text = cursor.encode().unwrap();
            prop_assert!(text.bytes().all(|c| c.is_ascii_alphanumeric() || b"-_".contains(&c)));
            prop_assert_eq!(Cursor::decode(&text).unwrap(), cursor);
            prop_assert!(Cursor::<Place>::decode(&text[..cut % text.len()]).is_err());
        }

        #[test]
        fn other_text_is_invalid_input(text: String) {
            for text in [BASE64_URL_SAFE_NO_PAD.encode(&text), text] {
                let error = Cursor::<Place>::decode(&text).unwrap_err();
                prop_assert_eq!(error.kind, ErrorKind::InvalidInput);
            }
        }
    }
}
