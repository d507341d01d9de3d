//! Creates, updates and drops indexes.
//! Builds take turns, run on threads of their own, and stop with their query.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use iceberg::TableUpdate;
use nilas_search::vector::{self, Build, BuildError, Built, Index, Progress};
use tokio::sync::OwnedMutexGuard;

use super::definition::{defined_fields, property_key};
use super::stored::{self, Reach};
use super::vectors::{self, VectorColumn, segments, vector_field};
use super::{Definition, Source};
use crate::error::{ErrorKind, QueryError, Result};
use crate::lakehouse::{Table, TableName};
use crate::scan::{TableScan, Version};
use crate::service::Query;
use crate::write::{self, IndexBlob};

/// How often a build's progress is copied to the list of queries.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// What `CREATE INDEX` reports.
pub(crate) struct Summary {
    /// The live rows with a valid vector.
    pub rows: u64,
    /// The live rows whose vector is null or invalid.
    pub skipped_rows: u64,
    /// The snapshot that was indexed, unless the table has none.
    pub snapshot_id: Option<i64>,
    /// `full`, `extended`, or `none` if the index was up to date or there is nothing to index.
    pub build: &'static str,
}

/// Records an index's definition, in which `options` replace earlier values, and indexes the current snapshot.
pub(crate) async fn create_index(
    query: &Arc<Query>,
    scan: TableScan,
    column: usize,
    options: &[(String, String)],
) -> Result<Summary> {
    let source = Source::new(query, scan).await?;
    let field_id = vector_field(&source.scan, column)?;
    let recorded = Definition::of(source.table(), field_id)?;
    let mut definition = recorded.clone().unwrap_or_default();
    options.iter().try_for_each(|(name, value)| definition.set(name, value))?;
    if definition.dimension == 0 {
        definition.dimension = vectors::dimension(&source, column, None).await?.ok_or_else(|| {
            let message = "the column has no vectors yet; give their length, as in WITH (dimension = 384)";
            ErrorKind::InvalidInput.error(message)
        })?;
    }
    definition.check()?;
    if recorded.as_ref() != Some(&definition) {
        let (key, value) = definition.property(field_id);
        let updates = [(key.clone(), value.clone())].into();
        let is_applied = |table: &Table| table.metadata.properties().get(&key) == Some(&value);
        let updates = vec![TableUpdate::SetProperties { updates }];
        write::update_metadata(query, source.table(), updates, &is_applied).await?;
    }
    let turn = Arc::clone(&query.service.searches.build_turn).lock_owned().await;
    let source = current(query, write::reload(query, source.table()).await?).await?;
    let job = Job::new(&source, field_id)?.filter(|job| job.definition == definition);
    let job = job.ok_or_else(|| changed(&source.table().name))?;
    let (rows, skipped_rows) = job.count_rows().await?;
    let build = if rows == 0 { "none" } else { job.run(turn).await? };
    Ok(Summary { rows, skipped_rows, snapshot_id: source.scan.snapshot_id(), build })
}

/// Removes the index of one column, or of all. A table without one is `NotFound`.
pub(crate) async fn drop_index(
    query: &Query,
    scan: &TableScan,
    column: Option<usize>,
) -> Result<()> {
    let (table, columns) = (scan.table(), scan.iceberg_schema().as_struct().fields());
    let mut fields = defined_fields(table);
    fields.retain(|&field_id| column.is_none_or(|column| columns[column].id == field_id));
    if fields.is_empty() {
        return Err(ErrorKind::NotFound.error(format!("{} has no such index", table.name)));
    }
    let removals = fields.iter().map(|&field_id| property_key(field_id)).collect();
    Box::pin(write::remove_indexes(query, table, &fields, removals)).await
}

/// The table's current snapshot.
pub(super) async fn current(query: &Arc<Query>, table: Arc<Table>) -> Result<Source> {
    Source::new(query, TableScan::new(query, table, &Version::Current)?).await
}

/// The index of one column at one snapshot.
pub(super) struct Job<'a> {
    column: VectorColumn<'a>,
    field_id: i32,
    definition: Definition,
}

impl<'a> Job<'a> {
    /// `None` if the field has no definition, or is no longer a column.
    pub(crate) fn new(source: &'a Source, field_id: i32) -> Result<Option<Self>> {
        let fields = source.scan.iceberg_schema().as_struct().fields();
        let Some(column) = fields.iter().position(|field| field.id == field_id) else {
            return Ok(None);
        };
        vector_field(&source.scan, column)?;
        let Some(definition) = Definition::of(source.table(), field_id)? else { return Ok(None) };
        let (dimension, metric) = (definition.dimension, definition.parameters.metric);
        let column = VectorColumn { source, column, dimension, metric };
        column.check_size(definition.parameters.degree)?;
        Ok(Some(Self { column, field_id, definition }))
    }

    /// Builds and stores the index, unless it is up to date. Returns [`Summary::build`].
    pub(crate) async fn run(&self, turn: OwnedMutexGuard<()>) -> Result<&'static str> {
        let source = self.column.source;
        let Some(snapshot_id) = source.scan.snapshot_id() else { return Ok("none") };
        let previous = stored::find(source, self.field_id, &self.definition, Reach::Ancestors);
        let previous = previous.await?;
        if previous.as_ref().is_some_and(|index| {
            index.snapshot_id() == snapshot_id && index.parameters().eq(&self.definition.parameters)
        }) {
            return Ok("none");
        }
        let (built, _turn) = self.build(snapshot_id, previous, turn).await?;
        let Built { index, extended, .. } = built;
        let blob = IndexBlob { field_id: self.field_id, snapshot_id, bytes: index.encode() };
        drop(index);
        let is_wanted = |table: &Table| {
            let definition = Definition::of(table, self.field_id)?;
            let is_same = definition.is_some_and(|it| it == self.definition);
            if is_same { Ok(()) } else { Err(changed(&table.name)) }
        };
        Box::pin(write::store_index(&source.query, source.table(), blob, &is_wanted)).await?;
        let counters = &source.query.service.searches.counters;
        let (counter, kind) = match extended {
            true => (&counters.extensions, "extended"),
            false => (&counters.full_builds, "full"),
        };
        counter.fetch_add(1, Relaxed);
        Ok(kind)
    }

    /// The live rows with a valid vector, and the other live rows.
    pub(crate) async fn count_rows(&self) -> Result<(u64, u64)> {
        let selections = self.column.source.selections(None).await?;
        let (vectors, _permit) = self.column.load().await?;
        let VectorColumn { source, dimension, metric, .. } = self.column;
        let (mut valid, mut skipped) = (0, 0);
        for (file, part) in self.column.parts(&vectors, &selections).iter().enumerate() {
            let live = selections[file].as_ref().map_or(source.file_rows(file), |it| it.count());
            let usable = part.usable(metric, dimension).count();
            valid += usable as u64;
            skipped += (live - usable) as u64;
        }
        Ok((valid, skipped))
    }

    /// The build's thread holds the turn and the memory, because it outlives a cancelled query by a moment.
    async fn build(
        &self,
        snapshot_id: i64,
        previous: Option<Arc<Index>>,
        turn: OwnedMutexGuard<()>,
    ) -> Result<(Built, OwnedMutexGuard<()>)> {
        let source = self.column.source;
        let Definition { parameters, dimension, .. } = self.definition.clone();
        let threads =
            std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).max(1));
        let bytes = vector::build_bytes(source.rows() as usize, &parameters, threads);
        let memory = source.charge("the index build", bytes)?;
        let selections = source.selections(None).await?;
        let (columns, service) = (self.column.load().await?.0, Arc::clone(&source.query.service));
        let paths = source.files().iter().map(|task| task.data.entry.file_path().to_owned());
        let (paths, field_id): (Vec<String>, _) = (paths.collect(), self.field_id);
        let running = CancelOnDrop(Arc::default());
        let progress = Arc::clone(&running.0);
        let mut thread = tokio::task::spawn_blocking(move || {
            let _memory = memory;
            let vectors: io::Result<Vec<_>> = columns.into_iter().map(|it| it.floats()).collect();
            let vectors = vectors.map_err(|error| service.searches.files.fail(&error))?;
            let segments = &segments(paths.iter().map(String::as_str), &vectors, &selections);
            let (previous, progress) = (previous.as_deref(), &*progress);
            let build = Build {
                parameters,
                field_id,
                snapshot_id,
                dimension,
                segments,
                previous,
                threads,
                progress,
            };
            vector::build(&build).map(|built| (built, turn)).map_err(build_failed)
        });
        let shown = source.query.progress();
        let joined = loop {
            if let Ok(joined) = tokio::time::timeout(PROGRESS_INTERVAL, &mut thread).await {
                break joined;
            }
            shown.vectors_indexed.store(running.0.done(), Relaxed);
            shown.vectors_to_index.store(running.0.total(), Relaxed);
        };
        joined.map_err(|_| QueryError::panicked())?
    }
}

fn build_failed(error: BuildError) -> QueryError {
    match error {
        BuildError::Cancelled => ErrorKind::Cancelled.error("the index build was cancelled"),
        BuildError::Invalid(reason) => ErrorKind::InvalidInput.error(reason),
    }
}

struct CancelOnDrop(Arc<Progress>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

fn changed(name: &TableName) -> QueryError {
    ErrorKind::Conflict
        .error(format!("the index of {name} was changed or dropped during the build"))
}
