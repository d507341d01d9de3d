//! Streams a result in the format that the client accepts. The status is sent only after the first batch, so most
//! failures are ordinary error responses; a later one aborts the response.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use axum::body::{Body, Bytes};
use axum::response::{IntoResponse, Response};
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::ipc::writer::StreamWriter;
use futures::{StreamExt, TryStreamExt, stream};
use http::HeaderMap;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use serde_json::{Map, Value, json};

use super::format::{Format, wants_uuid_text};
use crate::error::{ErrorKind, Result};
use crate::service::Query;
use crate::sql::{Output, type_name};
use crate::text::{csv, json};
use crate::write::export::ParquetStream;

/// The response for `output`. In the format JSON, the members of `extra` join the result's object.
pub(crate) async fn respond(
    query: Arc<Query>,
    headers: &HeaderMap,
    output: Output,
    extra: Map<String, Value>,
) -> Result<Response> {
    let format = Format::negotiate(headers)?;
    // Every client knows the plain types, and unlike views they carry no bytes of other rows.
    let mut rows = crate::flight::plain(output.rows);
    if wants_uuid_text(headers) {
        rows = query.uuids.as_text(rows);
    }
    let output = Output { rows, ..output };
    let mut writer =
        Writer { query, format, output, extra, encoder: None, rows: 0, is_done: false };
    let mut first = writer.opening()?;
    writer.write_next(&mut first).await?;
    let rest = stream::try_unfold(writer, |mut writer| async move {
        if writer.is_done {
            return Ok(None);
        }
        let mut chunk = Vec::new();
        writer.write_next(&mut chunk).await.map(|()| Some((Bytes::from(chunk), writer)))
    });
    let rest = rest.inspect_err(|error| match error.kind {
        ErrorKind::Internal => tracing::error!("a response was aborted: {error}"),
        _ => tracing::info!("a response was aborted: {error}"),
    });
    let body = Body::from_stream(stream::iter([Ok(Bytes::from(first))]).chain(rest));
    Ok(([(CONTENT_TYPE, format.content_type()), (CACHE_CONTROL, "no-store")], body).into_response())
}

struct Writer {
    query: Arc<Query>,
    format: Format,
    output: Output,
    extra: Map<String, Value>,
    encoder: Option<Encoder>,
    rows: u64,
    is_done: bool,
}

/// The state of a binary format.
enum Encoder {
    Arrow(Box<StreamWriter<Vec<u8>>>),
    Parquet(Box<ParquetStream>),
}

impl Writer {
    /// What precedes the rows.
    fn opening(&mut self) -> Result<Vec<u8>> {
        let schema = self.output.rows.schema();
        let mut out = Vec::new();
        match self.format {
            Format::Json => {
                let columns = schema.fields().iter().map(
                    |field| json!({"name": field.name(), "type": type_name(field.data_type())}),
                );
                let (id, columns) = (json!(self.query.id), Value::from_iter(columns));
                out = format!(r#"{{"id":{id},"columns":{columns},"rows":["#).into_bytes();
            }
            Format::JsonLines => {}
            Format::Csv { escapes_formulas } => {
                csv::write_header(&schema, escapes_formulas, &mut out)
            }
            Format::Arrow => {
                let arrow = StreamWriter::try_new(Vec::new(), &schema)?;
                self.encoder = Some(Encoder::Arrow(Box::new(arrow)));
            }
            Format::Parquet => {
                let parquet = ParquetStream::new(&self.query, &schema)?;
                self.encoder = Some(Encoder::Parquet(Box::new(parquet)));
            }
        }
        Ok(out)
    }

    /// Appends the next batch that has rows, or else what follows the rows.
    async fn write_next(&mut self, out: &mut Vec<u8>) -> Result<()> {
        while let Some(batch) = self.output.rows.try_next().await? {
            if batch.num_rows() > 0 {
                return self.write_batch(&batch, out);
            }
        }
        self.is_done = true;
        match self.encoder.take() {
            Some(Encoder::Arrow(mut arrow)) => {
                arrow.finish()?;
                out.append(arrow.get_mut());
            }
            Some(Encoder::Parquet(parquet)) => parquet.finish(out)?,
            None if self.format == Format::Json => self.write_summary(out),
            None => {}
        }
        Ok(())
    }

    fn write_batch(&mut self, batch: &RecordBatch, out: &mut Vec<u8>) -> Result<()> {
        match (self.format, &mut self.encoder) {
            (_, Some(Encoder::Arrow(arrow))) => {
                arrow.write(batch)?;
                out.append(arrow.get_mut());
            }
            (_, Some(Encoder::Parquet(parquet))) => parquet.write(batch, out)?,
            (Format::JsonLines, _) => json::write_lines(batch, out)?,
            (Format::Csv { escapes_formulas }, _) => csv::write_rows(batch, escapes_formulas, out)?,
            _ => json::write_arrays(batch, self.rows == 0, out)?,
        }
        self.rows += batch.num_rows() as u64;
        self.query.progress().rows_returned.store(self.rows, Relaxed);
        Ok(())
    }

    fn write_summary(&mut self, out: &mut Vec<u8>) {
        let snapshots = self.output.snapshots.iter().map(|(table, id)| {
            json!({"table": table.to_string(), "snapshot_id": id.map(|id| id.to_string())})
        });
        let progress = self.query.progress();
        let statistics = json!({
            "rows": self.rows,
            "elapsed_ms": self.query.elapsed().as_millis() as u64,
            "files_read": progress.files_read.load(Relaxed),
            "bytes_read": progress.bytes_read.load(Relaxed),
        });
        self.extra.insert("snapshots".to_owned(), Value::from_iter(snapshots));
        self.extra.insert("statistics".to_owned(), statistics);
        out.push(b']');
        for (name, value) in &self.extra {
            out.extend(format!(",{}:{value}", json!(name)).bytes());
        }
        out.extend(b"}\n");
    }
}
