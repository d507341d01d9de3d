//! The idempotency keys of an update with several rows of parameters. Each row is a commit with a key of its own, so a
//! repeated call continues where the first one ended. The first row has the client's key and a digest of all rows, so
//! that key cannot be used for another call. The others' keys have a character that no client can send.

use datafusion::arrow::array::RecordBatch;
use sha2::{Digest, Sha256};

use super::{Call, messages, parameters};
use crate::error::Result;
use crate::service::QueryOptions;
use crate::sql;

/// Between the key and the number of a row. A client's key is ASCII.
const SEPARATOR: char = '§';
const PLAIN_SEPARATOR: char = '#';

/// How the rows of one call are identified.
pub(crate) enum RowKeys {
    /// With this digest of all rows.
    Bound([u8; 32]),
    /// Each by itself. That suffices for a single row, and earlier releases stored all rows so.
    Plain,
}

impl RowKeys {
    /// Plain keys are used for several rows only to repeat or finish a call that has stored such keys.
    pub(crate) async fn choose(call: &Call, text: &str, values: &RecordBatch) -> Result<Self> {
        if call.options.idempotency_key.is_none() || values.num_rows() < 2 {
            return Ok(Self::Plain);
        }
        // The first row alone would look the same as a call with only that row.
        for index in 0..2 {
            let options = Self::Plain.options(&call.options, index);
            let query = call.service.begin(call.caller.clone(), text.to_owned(), options).await?;
            let row = parameters::row(values, index)?;
            if !query.run(Box::pin(sql::is_committed(&query, text, &row))).await? {
                return Ok(Self::Bound(digest(values)?));
            }
        }
        Ok(Self::Plain)
    }

    /// The options of the row number `index`.
    pub(crate) fn options(&self, of_call: &QueryOptions, index: usize) -> QueryOptions {
        let (separator, rows_digest) = match self {
            Self::Bound(digest) => (SEPARATOR, Some(*digest)),
            Self::Plain => (PLAIN_SEPARATOR, None),
        };
        let mut options = QueryOptions { rows_digest, ..of_call.clone() };
        if let Some(key) = options.idempotency_key.as_mut().filter(|_| index > 0) {
            key.push_str(&format!("{separator}{index}"));
        }
        options
    }
}

/// It is made of single values, since a batch also has names, and arbitrary bytes under its nulls.
fn digest(values: &RecordBatch) -> Result<[u8; 32]> {
    let mut digest = Sha256::new_with_prefix((values.num_rows() as u64).to_le_bytes());
    for index in 0..values.num_rows() {
        for value in parameters::row(values, index)? {
            let batch = RecordBatch::try_from_iter([("value", value.to_array()?)])?;
            digest.update(messages::to_ipc(&batch)?);
        }
    }
    Ok(digest.finalize().into())
}
