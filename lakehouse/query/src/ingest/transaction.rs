//! Loads uploaded files into several tables as one unit, which is how a worker's outputs are committed.
//! This reads the request and produces each table's rows for its mode. `write::transaction` commits them.

mod body;
mod changes;
mod files;
mod interval;
mod merge;
mod new_columns;

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::execution::SendableRecordBatchStream;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use self::body::Parts;
use self::changes::Selection;
use self::files::{Files, Listed};
use self::interval::{Bounds, Interval};
use self::merge::Keys;
use super::source::Batches;
use super::{Body, invalid};
use crate::error::Result;
use crate::lakehouse::{Access, NameDefaults, Table, TableName};
use crate::scan::{Reads, TableScan, Version};
use crate::service::Query;
use crate::write::Target;
use crate::write::transaction::{self, Action, Intervals, Position, Rows, TableWrite};

/// The built-in catalog takes no more in one transaction.
const WRITES_MAX: usize = 100;
/// Of all writes. Each is an open temporary file.
const FILES_MAX: usize = 1000;
/// As for the header `Idempotency-Key`.
const KEY_BYTES_MAX: usize = 255;

/// The first line of the body.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    writes: Vec<Write>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Write {
    table: String,
    files: Vec<Listed>,
    /// Removes all rows that the table had.
    replace: bool,
    interval: Option<Bounds>,
    merge_key: Vec<String>,
    new_columns: bool,
    idempotency_keys: Vec<String>,
    position: Option<Position>,
    intervals: Option<Intervals>,
}

/// The result of a write.
#[derive(Serialize)]
pub(crate) struct Written {
    table: String,
    rows: u64,
    snapshot_id: Option<String>,
    replayed: bool,
    discarded: bool,
    /// Those of the files, if they were read.
    columns: BTreeSet<String>,
}

/// A write whose files have arrived.
struct Load {
    query: Arc<Query>,
    name: TableName,
    branch: Option<String>,
    write: Write,
    files: Files,
}

/// Runs the transaction in `body`.
pub(crate) async fn run(query: &Arc<Query>, body: Body) -> Result<Vec<Written>> {
    query.permit(Access::Write)?;
    let mut loads = receive(query, Parts::new(body.chunks)).await?;
    for Load { name, write, files, .. } in &mut loads {
        if write.new_columns {
            let reserved: &[&str] = if write.merge_key.is_empty() { &[] } else { &merge::MARKS };
            new_columns::add(query, name, files, reserved).boxed().await?;
        }
    }
    let writes = Vec::from_iter(loads.iter().map(Load::table_write));
    let outcomes = transaction::commit(query, &writes).boxed().await?;
    let written = loads.iter().zip(outcomes).map(|(load, outcome)| Written {
        table: load.name.to_string(),
        rows: outcome.result.rows,
        snapshot_id: outcome.result.snapshot_id.map(|id| id.to_string()),
        replayed: outcome.result.replayed,
        discarded: outcome.is_discarded,
        columns: load.files.columns(),
    });
    Ok(written.collect())
}

async fn receive(query: &Arc<Query>, mut body: Parts) -> Result<Vec<Load>> {
    let request: Request = serde_json::from_slice(&body.line().await?).map_err(|error| {
        invalid(format!("the first line must be JSON such as {{\"writes\": [...]}}: {error}"))
    })?;
    request.check(query.options.idempotency_key.is_some())?;
    let mut loads = Vec::new();
    for write in request.writes {
        let name =
            query.service.lakehouse.parse_table_name(&write.table, &NameDefaults::default())?;
        let (name, branch) = query.service.lakehouse.split_branch(&query.caller, &name).await?;
        let files = Files::receive(query, &mut body, &write.files).await?;
        loads.push(Load { query: Arc::clone(query), name, branch, write, files });
    }
    if body.has_more().await? {
        return Err(invalid(
            "the body is longer than the files that it lists; correct their bytes",
        ));
    }
    Ok(loads)
}

impl Request {
    fn check(&self, has_key: bool) -> Result<()> {
        let files: usize = self.writes.iter().map(|write| write.files.len()).sum();
        if !(1..=WRITES_MAX).contains(&self.writes.len()) || files > FILES_MAX {
            return Err(invalid(format!(
                "a transaction takes 1 to {WRITES_MAX} tables and up to {FILES_MAX} files"
            )));
        }
        for Write { interval, merge_key, idempotency_keys: keys, .. } in &self.writes {
            if interval.is_some() && !merge_key.is_empty() {
                return Err(invalid("a write takes either an interval or a merge_key"));
            }
            if keys.iter().any(|key| !(1..=KEY_BYTES_MAX).contains(&key.len()) || !key.is_ascii()) {
                return Err(invalid(format!("a key has 1 to {KEY_BYTES_MAX} ASCII characters")));
            }
            if has_key && keys.is_empty() && self.writes.len() > 1 {
                return Err(invalid("with an Idempotency-Key, each write needs idempotency_keys"));
            }
        }
        Ok(())
    }
}

impl Load {
    fn table_write(&self) -> TableWrite<'_> {
        TableWrite {
            target: Target {
                query: &self.query,
                name: &self.name,
                branch: self.branch.as_deref(),
                digest: self.digest(),
            },
            keys: &self.write.idempotency_keys,
            action: self.action(),
            rows: self,
            position: self.write.position.as_ref(),
            intervals: self.write.intervals.as_ref(),
        }
    }

    fn action(&self) -> Action {
        match &self.write {
            Write { replace: true, .. } => Action::Replace,
            Write { interval: Some(_), .. } => Action::Change,
            Write { files, .. } if files.is_empty() => Action::Nothing,
            Write { merge_key, .. } if merge_key.is_empty() => Action::Append,
            Write { .. } => Action::Change,
        }
    }

    /// The append of one file is the same request as through `/v1/ingest`, by which earlier releases commit outputs.
    fn digest(&self) -> [u8; 32] {
        if let ([file], Action::Append) = (&self.files.all[..], self.action()) {
            return file.digest;
        }
        let Write { replace, interval, merge_key, .. } = &self.write;
        let mode = serde_json::json!([replace, interval, merge_key]);
        let mut digest = Sha256::new_with_prefix(mode.to_string());
        for file in &self.files.all {
            digest.update(file.digest);
        }
        digest.finalize().into()
    }

    async fn batches(&self, scan: TableScan) -> Result<Batches> {
        let Self { query, write, files, .. } = self;
        let schema = &super::table_columns(scan.iceberg_schema())?;
        let (selection, rows): (Arc<dyn Selection>, Batches);
        if let Some(bounds) = &write.interval {
            let interval = Arc::new(Interval::new(schema, bounds)?);
            selection = interval.clone();
            rows = files.rows(schema).map(move |batch| interval.check(batch?)).boxed();
        } else if write.merge_key.is_empty() {
            return Ok(files.rows(schema));
        } else {
            let keys = Arc::new(Keys::read(query, schema, &write.merge_key, files).await?);
            selection = keys.clone();
            rows = keys.surviving_rows(files);
        }
        if write.replace {
            return Ok(rows);
        }
        changes::replace(query, scan, selection, rows).await
    }
}

impl Rows for Load {
    fn stream(
        &self,
        table: Arc<Table>,
        reads: Reads,
    ) -> BoxFuture<'_, Result<SendableRecordBatchStream>> {
        Box::pin(async move {
            let scan = TableScan::new(&self.query, table, &Version::Current)?;
            // The writer goes by the columns of each batch.
            let schema = scan.columns().clone();
            let batches = self.batches(scan.with_reads(Some(reads))).await?.map_err(Into::into);
            Ok(Box::pin(RecordBatchStreamAdapter::new(schema, batches))
                as SendableRecordBatchStream)
        })
    }
}
