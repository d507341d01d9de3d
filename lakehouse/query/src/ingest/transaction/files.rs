//! The uploaded files for one table of a transaction.
//! Each is read by itself against the table's columns, so they may differ in format, columns and types.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

use datafusion::arrow::datatypes::{FieldRef, SchemaRef};
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use serde::Deserialize;
use sha2::{Digest, Sha256};

use super::body::Parts;
use crate::error::Result;
use crate::ingest::input::Input;
use crate::ingest::options::{Format, Options};
use crate::ingest::source::{Batches, Goal, Source};
use crate::ingest::upload::too_large;
use crate::ingest::{SpoolWriter, schema_of};
use crate::service::Query;

/// A file as the request lists it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Listed {
    format: Format,
    bytes: u64,
}

#[derive(Clone)]
pub(super) struct File {
    pub(super) input: Input,
    pub(super) options: Options,
    /// The same as `/v1/ingest` computes for it.
    pub(super) digest: [u8; 32],
}

#[derive(Clone, Default)]
pub(super) struct Files {
    pub(super) all: Vec<File>,
    /// Columns that the table lacks and that have only nulls. They are left out.
    pub(super) empty_columns: Vec<FieldRef>,
    /// The names of the columns that have been read.
    columns: Arc<Mutex<BTreeSet<String>>>,
}

impl Files {
    /// Stores the next files of the body.
    pub(super) async fn receive(query: &Query, body: &mut Parts, list: &[Listed]) -> Result<Self> {
        let (mut files, bytes_max) = (Self::default(), query.service.config.upload_bytes);
        for listed in list {
            if listed.bytes > bytes_max {
                return Err(too_large("a file", bytes_max));
            }
            let options = Options::with_column_names(listed.format)?;
            let mut writer = SpoolWriter::new(query.session().runtime_env())?;
            let mut digest = Sha256::new_with_prefix(&options.given);
            while writer.length() < listed.bytes {
                let left = listed.bytes - writer.length();
                let bytes = body.next(left).await?;
                digest.update(&bytes);
                writer.write(&bytes)?;
            }
            let input = Input::uploaded(query, writer.finish()?)?;
            files.all.push(File { input, options, digest: digest.finalize().into() });
        }
        Ok(files)
    }

    /// All rows in order. A batch has those columns of `schema` that its file has.
    pub(super) fn rows(&self, schema: &SchemaRef) -> Batches {
        let (files, schema) = (Arc::new(self.clone()), schema.clone());
        let read = move |file| files.clone().read(file, schema.clone()).boxed();
        stream::iter(self.all.clone()).then(read).try_flatten().boxed()
    }

    async fn read(self: Arc<Self>, file: File, schema: SchemaRef) -> Result<Batches> {
        let mut skipped = self.empty_columns.clone();
        skipped.retain(|field| schema.index_of(field.name()).is_err());
        let goal = Goal::Table(schema_of([&schema.fields()[..], &skipped[..]].concat()));
        let source = Source::survey(vec![file.input], &file.options, &goal).await?;
        let names = source.schema.fields().iter().map(|field| field.name().clone());
        self.columns.lock().unwrap_or_else(PoisonError::into_inner).extend(names);
        let batches = source.rows_to_write().map_ok(move |mut batch| {
            // The survey's memory stays charged while its results are in use.
            let _until_dropped = &source;
            for field in &skipped {
                if let Ok(index) = batch.schema().index_of(field.name()) {
                    batch.remove_column(index);
                }
            }
            batch
        });
        Ok(batches.boxed())
    }

    pub(super) fn columns(&self) -> BTreeSet<String> {
        self.columns.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
