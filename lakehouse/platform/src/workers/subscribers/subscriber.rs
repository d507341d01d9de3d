//! Finds where one deployment stands in one table: at its stored position, at that of the table's earlier name, or at
//! the start that its first deploy noted. Attempts, catching up and maintenance all decide by this.

use jiff::Timestamp;
use nilas_iceberg::metadata::TableMetadata;
use tokio_postgres::Row;
use tokio_postgres::types::Json;

use super::event::Announced;
use super::plan::{Branch, Mark, Source};
use super::positions::{Place, Position, Positions};
use crate::shared::cloud_event::COMMIT_TYPE;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::{Record, Trigger};
use crate::shared::tables::{History, Table, TableName};
use crate::workers::Workers;
use crate::workers::feed::source_and_subject;

const START: &str = "
    SELECT stream, start, since, has_started, head.event, head.state, head.created_at, now() FROM subscribers LEFT JOIN (
        SELECT event, state, created_at FROM open_commits WHERE deployment = $1 AND stream = $2 ORDER BY precedence, id LIMIT 1
    ) AS head ON true
    WHERE deployment = $1 AND stream IN ($2, '*') ORDER BY stream = '*' LIMIT 1";

pub(super) struct Subscriber<'a> {
    workers: &'a Workers,
    pub record: &'a Record,
    pub stream: String,
    pub wants_existing: bool,
    pub positions: Positions,
    /// The result of `START`.
    row: Row,
}

impl<'a> Subscriber<'a> {
    /// `None` if the record has no trigger for the table, whose name includes its catalog.
    pub(crate) async fn load(
        workers: &'a Workers,
        record: &'a Record,
        table: &TableName,
    ) -> Result<Option<Subscriber<'a>>> {
        let Some(wants_existing) = wants_existing(record, table, true) else { return Ok(None) };
        let stream = table.to_string();
        // The row comes first, since `has_started` is set after the position is stored.
        let row =
            workers.database.client().await?.query_opt(START, &[&record.name, &stream]).await?;
        let Some(row) = row else { return Ok(None) };
        let positions = Positions::load(workers, record).await?;
        Ok(Some(Subscriber { workers, record, stream, wants_existing, positions, row }))
    }

    /// The event of the stream's first job.
    pub(crate) fn head(&self) -> Result<Option<Announced>> {
        self.row.get::<_, Option<&str>>("event").map(Announced::read).transpose()
    }

    /// A time before the positions were read, by the database's clock.
    pub(crate) fn loaded_at(&self) -> Timestamp {
        self.row.get("now")
    }

    /// When the stream's first job was made. The feed may have yet to make it.
    pub(crate) fn waiting_since(&self) -> Timestamp {
        self.row.get::<_, Option<Timestamp>>("created_at").unwrap_or_else(|| self.loaded_at())
    }

    pub(crate) fn is_stopped(&self) -> bool {
        matches!(self.row.get::<_, Option<&str>>("state"), Some("failed" | "cancelled"))
    }

    /// Returns the position, and brings the document up to date with it.
    pub(crate) async fn locate(&mut self, main: &Branch<'_>) -> Result<Mark> {
        let (number, mark) = match self.stored(main.table_uuid) {
            Some((_, mark))
                if self.wants_existing && self.positions.are_outputs_new(&self.stream) =>
            {
                return self.move_to(main.mark(None, mark.epoch + 1)).await;
            }
            Some((_, mark)) if self.positions.undone_output(&self.stream).is_some() => {
                return self.move_to(Mark::unknown(main.table_uuid, mark.epoch)).await;
            }
            Some(found) => found,
            None => {
                let mark = self.start(main).await?;
                // A trigger without a subject needs no entry for each table that never changes.
                if self.is_for_all_tables() && main.index_after(&mark) == Some(main.snapshots.len())
                {
                    return Ok(mark);
                }
                (0, mark)
            }
        };
        let mark = main.past_compactions(mark);
        let position = Position { number, at: Place::Table(mark.clone()) };
        self.positions.store(self.workers, &self.stream, position).await?;
        Ok(mark)
    }

    /// Moves the position without a run.
    pub(crate) async fn move_to(&mut self, mark: Mark) -> Result<Mark> {
        let position = self.positions.next(Place::Table(mark.clone()));
        self.positions.store(self.workers, &self.stream, position).await?;
        Ok(mark)
    }

    fn stored(&self, table_uuid: &str) -> Option<(u64, Mark)> {
        let of = |stream: &String| match self.positions.get(stream)? {
            Position { number, at: Place::Table(mark) } => Some((*number, mark.clone())),
            Position { at: Place::Queue(_), .. } => None,
        };
        let own = of(&self.stream);
        // Another table has taken the name, which calls for a reset.
        if own.as_ref().is_some_and(|it| it.1.table_uuid != table_uuid) {
            return own;
        }
        // A table can be registered twice, so a name that still has its own trigger is no earlier name.
        let is_former = |stream: &&String| {
            stream
                .parse::<TableName>()
                .is_ok_and(|it| wants_existing(self.record, &it, false).is_none())
        };
        let former = self.positions.streams().filter(is_former).filter_map(of);
        former.filter(|it| it.1.table_uuid == table_uuid).chain(own).max_by_key(|it| it.0)
    }

    fn is_for_all_tables(&self) -> bool {
        self.row.get::<_, &str>("stream") == "*"
    }

    async fn start(&self, main: &Branch<'_>) -> Result<Mark> {
        let mut since_ms = self.row.try_get::<_, Timestamp>("since")?.as_millisecond();
        if self.is_for_all_tables() {
            since_ms = self.positions.since_ms(self.workers, since_ms).await?;
        } else if self.row.get::<_, bool>("has_started") && !main.snapshots.is_empty() {
            // The epoch is lost too. The newest commit's time is unlikely to have been one.
            let epoch = main.snapshots.last().map_or(0, |it| it.timestamp_ms);
            return Ok(Mark::unknown(main.table_uuid, epoch));
        }
        if self.wants_existing || main.snapshots.is_empty() {
            return Ok(main.mark(None, 0));
        }
        if let Some(Json(mark)) = self.row.try_get::<_, Option<Json<Mark>>>("start")? {
            return Ok(mark);
        }
        Ok(match self.head()? {
            // A commit that was found after the deploy counts, whatever its writer's clock said.
            Some(head) if head.mark.timestamp_ms < since_ms => head.before(),
            head => main.before(since_ms, head.map_or(0, |it| it.before().epoch)),
        })
    }
}

pub(super) fn with_catalog(workers: &Workers, name: &TableName) -> TableName {
    let mut name = name.clone();
    name.catalog.get_or_insert_with(|| workers.tables.default_catalog().to_owned());
    name
}

/// `None` unless a trigger matches the table. One without a subject does only with `allows_any`.
fn wants_existing(record: &Record, table: &TableName, allows_any: bool) -> Option<bool> {
    let (table_source, table_subject) = source_and_subject(table);
    let matching = record.triggers.iter().filter_map(|trigger| {
        let Trigger::Event { event_type, source, subject, existing } = trigger else { return None };
        let is_match = event_type == COMMIT_TYPE
            && source.as_ref().is_none_or(|it| *it == table_source)
            && subject.as_ref().map_or(allows_any, |it| *it == table_subject);
        is_match.then_some(*existing)
    });
    matching.max()
}

pub(super) fn metadata(name: &TableName, table: &Table) -> Result<Source> {
    let parsed = TableMetadata::parse("", &table.metadata).map_err(|fault| {
        ErrorKind::Conflict.error(format!("cannot read the metadata of {name}: {fault}"))
    })?;
    let history = History::of(table)?;
    Ok(Source { table: parsed, schema_ids: history.schema_ids(), schemas: history.schemas })
}
