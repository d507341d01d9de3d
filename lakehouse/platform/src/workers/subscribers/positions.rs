//! Stores a deployment's positions: as properties of its output tables, and in `_nilas/positions/NAME.json`.
//!
//! The commit of a run's rows sets the property, so no crash can separate the two. Unlike a snapshot's summary, a
//! property outlives expiry. The document is written after the run, and so also covers runs without rows and workers
//! without outputs. Of these copies, the one with the highest number counts. `NAME` is the record's position name, which a
//! rename does not change (`registry::adoption`).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::batches::Handled;
use super::plan::Mark;
use crate::shared::document::{Document, Format};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::harness;
use crate::shared::record::Record;
use crate::shared::registry::adoption::{self, POSITION_PREFIX, SCHEDULE, find_abandoned};
use crate::shared::tables::{CREATED_BY, History, Point, TableName};
use crate::workers::Workers;
use crate::workers::schedule::checks;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Place {
    Table(Mark),
    Queue(Handled),
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Position {
    /// Rises with each run of the deployment.
    pub number: u64,
    pub at: Place,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Entry {
    position: Position,
    /// The number that each output had then, by its table's UUID.
    outputs: BTreeMap<String, Option<u64>>,
    /// The outputs that had the worker's rows then, by name.
    #[serde(default)]
    written: BTreeMap<String, Written>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Written {
    uuid: String,
    /// The ID and time of the worker's last snapshot, unless that had expired.
    commit: Option<(i64, i64)>,
    schema_id: Option<i64>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Stored {
    /// When a trigger without a subject was first deployed.
    since_ms: Option<i64>,
    streams: BTreeMap<String, Entry>,
    /// By UUID, how far each output's history is known to have no edit by hand but accepted ones.
    #[serde(default)]
    checked: BTreeMap<String, Point>,
}

impl Format for Stored {
    const VERSION: u32 = 1;
}

struct Output {
    table: TableName,
    uuid: String,
    history: History,
    /// Each stream's position, and the text of its property.
    streams: BTreeMap<String, (Position, String)>,
    /// The properties of other workers and programs.
    others: BTreeMap<String, String>,
}

/// All positions of a deployment, as they were when they were loaded.
pub(super) struct Positions {
    deployment: String,
    stored: Stored,
    outputs: Vec<Output>,
    /// What other workers have left in the outputs, for streams without a position.
    adopted: BTreeMap<String, Position>,
}

/// The move of a position by one run.
pub(super) struct Advance {
    from: Positions,
    stream: String,
    to: Position,
}

impl Positions {
    pub(crate) async fn load(workers: &Workers, record: &Record) -> Result<Positions> {
        // In the other order, a commit in between would look like an output that has gone back.
        let deployment = record.position_name().to_owned();
        let stored = document(workers, &deployment).read().await?.unwrap_or_default();
        let outputs = load_outputs(workers, record).await?;
        let mut positions = Positions { deployment, stored, outputs, adopted: BTreeMap::new() };
        let mut lacking = adoption::sources(record);
        lacking.retain(|stream| stream != SCHEDULE && positions.streams().all(|it| it != stream));
        for Output { table, others, .. } in &positions.outputs {
            for stream in &lacking {
                if let Some((name, text)) = find_abandoned(workers, table, others, stream).await? {
                    positions.adopted.insert(stream.clone(), parse(table, name, text)?);
                }
            }
        }
        Ok(positions)
    }

    /// Some may be repeated.
    pub(crate) fn streams(&self) -> impl Iterator<Item = &String> {
        self.stored.streams.keys().chain(self.outputs.iter().flat_map(|it| it.streams.keys()))
    }

    pub(crate) fn get(&self, stream: &str) -> Option<&Position> {
        // If the catalog was restored or copied, the document may describe rows that an output does not have.
        let is_ahead = |entry: &Entry| {
            self.outputs.iter().any(|output| {
                let then = entry.outputs.get(&output.uuid).copied().flatten();
                output.position(stream).is_some_and(|now| Some(now.number) < then)
            })
        };
        let stored = self.stored.streams.get(stream).filter(|it| !is_ahead(it));
        let committed = self.committed(stream).into_iter();
        // Of equal numbers the last wins, since only the document moves past compactions.
        let own = committed.chain(stored.map(|it| &it.position)).max_by_key(|it| it.number);
        own.or(self.adopted.get(stream))
    }

    /// The copies in the outputs.
    pub(crate) fn committed(&self, stream: &str) -> Vec<&Position> {
        self.outputs.iter().filter_map(|it| it.position(stream)).collect()
    }

    /// An output that has lost rows or values of the worker, and has no earlier position to continue from.
    pub(crate) fn undone_output(&self, stream: &str) -> Option<&TableName> {
        let entry = self.stored.streams.get(stream)?;
        let is_undone = |output: &&Output| {
            let Some(written) = entry.written.get(&output.table.to_string()) else { return false };
            let then = entry.outputs.get(&output.uuid).copied().flatten();
            let now = output.position(stream).map(|it| it.number);
            match written.commit {
                _ if written.uuid != output.uuid => true,
                _ if output.history.schemas.has_replaced_column(written.schema_id) => true,
                // The position has gone back with the rows. That is enough, unless another output is ahead.
                _ if now.is_some() && now < then => self.get(stream).map(|it| it.number) >= then,
                Some((id, time_ms)) => output.history.has_undone(id, time_ms),
                None => now < then,
            }
        };
        self.outputs.iter().find(is_undone).map(|it| &it.table)
    }

    fn written(&self, stream: &str) -> BTreeMap<String, Written> {
        let (prefix, mut all) = (format!("{}/", self.deployment), BTreeMap::new());
        for output in &self.outputs {
            let commit = output.history.last_commit(&prefix);
            if commit.is_some() || output.position(stream).is_some() {
                let (uuid, schema_id) =
                    (output.uuid.clone(), output.history.schemas.current_schema_id);
                all.insert(output.table.to_string(), Written { uuid, commit, schema_id });
            }
        }
        all
    }

    /// Whether every output has become another table since the stream's last run.
    pub(crate) fn are_outputs_new(&self, stream: &str) -> bool {
        let Some(entry) = self.stored.streams.get(stream) else { return false };
        let is_new =
            |it: &Output| !entry.outputs.contains_key(&it.uuid) && it.position(stream).is_none();
        !entry.outputs.is_empty() && !self.outputs.is_empty() && self.outputs.iter().all(is_new)
    }

    pub(crate) fn are_outputs_empty(&self) -> bool {
        self.outputs.iter().all(|it| it.history.is_empty())
    }

    pub(crate) fn has_deploy_created_outputs(&self) -> bool {
        self.outputs.iter().all(|it| it.others.contains_key(CREATED_BY))
    }

    /// Each output, and how far it has been checked for edits.
    pub(crate) fn histories(&self) -> impl Iterator<Item = (&TableName, &History, Point)> {
        self.outputs.iter().map(|it| (&it.table, &it.history, self.checked(it)))
    }

    fn checked(&self, output: &Output) -> Point {
        self.stored.checked.get(&output.uuid).copied().unwrap_or_else(|| output.history.start())
    }

    /// Whether more than this worker's own removals may have come since the last check.
    fn needs_check(&self, output: &Output) -> bool {
        let checked = self.checked(output);
        let removals = output.history.removals_after(checked);
        output.history.has_gap_after(checked)
            || removals.iter().any(|it| it.author() != Some(&self.deployment))
    }

    /// Notes that the chosen outputs have been checked to their end.
    pub(crate) async fn pass(
        &self,
        workers: &Workers,
        is_chosen: impl Fn(&TableName) -> bool + Sync,
    ) -> Result<()> {
        let change = |stored: Option<Stored>| {
            let mut stored = stored.unwrap_or_default();
            self.move_checked(&mut stored, |it| is_chosen(&it.table));
            Ok(stored)
        };
        if change(Some(self.stored.clone()))? != self.stored {
            document(workers, &self.deployment).update(change).await?;
        }
        Ok(())
    }

    /// A point that another process has moved further meanwhile stays.
    fn move_checked(&self, stored: &mut Stored, is_clean: impl Fn(&Output) -> bool) {
        for output in &self.outputs {
            let (loaded, end) = (self.checked(output), output.history.end());
            let point = stored.checked.entry(output.uuid.clone()).or_insert(loaded);
            if is_clean(output) && (*point == loaded || point.timestamp_ms < end.timestamp_ms) {
                *point = end;
            }
        }
    }

    /// A position that supersedes all that were loaded.
    pub(crate) fn next(&self, at: Place) -> Position {
        let stored = self.stored.streams.values().map(|it| it.position.number);
        let committed =
            self.outputs.iter().flat_map(|it| it.streams.values()).map(|it| it.0.number);
        Position { number: stored.chain(committed).max().unwrap_or(0).saturating_add(1), at }
    }

    pub(crate) fn advance(self, stream: &str, at: Place) -> Advance {
        Advance { to: self.next(at), stream: stream.to_owned(), from: self }
    }

    /// Writes to the document, unless another process has got at least as far meanwhile.
    pub(crate) async fn store(
        &mut self,
        workers: &Workers,
        stream: &str,
        position: Position,
    ) -> Result<()> {
        let number = |it: &Output| (it.uuid.clone(), it.position(stream).map(|it| it.number));
        let loaded = self.stored.streams.get(stream);
        // What an unfinished run has written may still be rolled back.
        let unmoved = loaded.filter(|it| it.position.number == position.number);
        let written = unmoved.map_or_else(|| self.written(stream), |it| it.written.clone());
        let entry = Entry { position, outputs: self.outputs.iter().map(number).collect(), written };
        if loaded == Some(&entry) {
            return Ok(());
        }
        let change = |stored: Option<Stored>| {
            let mut stored = stored.unwrap_or_default();
            let current = stored.streams.get(stream);
            if current == loaded
                || current.is_none_or(|it| it.position.number < entry.position.number)
            {
                stored.streams.insert(stream.to_owned(), entry.clone());
            }
            self.move_checked(&mut stored, |it| !self.needs_check(it));
            Ok(stored)
        };
        document(workers, &self.deployment).update(change).await?;
        // Keeping a newer entry here would let this process overwrite it later.
        self.stored.streams.insert(stream.to_owned(), entry);
        Ok(())
    }

    /// The time from which a trigger without a subject gets commits. The first proposal stays.
    pub(crate) async fn since_ms(&self, workers: &Workers, proposed: i64) -> Result<i64> {
        if let Some(since_ms) = self.stored.since_ms {
            return Ok(since_ms);
        }
        let change = |stored: Option<Stored>| {
            let stored = stored.unwrap_or_default();
            Ok(Stored { since_ms: stored.since_ms.or(Some(proposed)), ..stored })
        };
        Ok(document(workers, &self.deployment).update(change).await?.since_ms.unwrap_or(proposed))
    }
}

impl Advance {
    /// What the commit to each output requires and sets.
    pub(crate) fn for_outputs(&self) -> BTreeMap<TableName, harness::Position> {
        let change = |output: &Output| harness::Position {
            property: property(&self.from.deployment, &self.stream),
            expected: output.streams.get(&self.stream).map(|it| it.1.clone()),
            value: json!(self.to).to_string(),
        };
        self.from.outputs.iter().map(|it| (it.table.clone(), change(it))).collect()
    }

    /// Records a run that has succeeded.
    pub(crate) async fn store(mut self, workers: &Workers, record: &Record) -> Result<()> {
        self.from.outputs = load_outputs(workers, record).await?;
        // Storing would hide the loss. The next attempt gets a reset, or stops the queue.
        if let Some(table) = self.from.undone_output(&self.stream) {
            return Err(ErrorKind::Unavailable.error(format!("{table} lost rows during the run")));
        }
        // The feed requests this too, but it may be set to leave the outputs out.
        if self.from.outputs.iter().any(|it| self.from.needs_check(it)) {
            checks::request_later(&workers.database.client().await?, &record.name).await?;
        }
        self.from.store(workers, &self.stream, self.to).await
    }
}

impl Output {
    fn position(&self, stream: &str) -> Option<&Position> {
        self.streams.get(stream).map(|it| &it.0)
    }
}

async fn load_outputs(workers: &Workers, record: &Record) -> Result<Vec<Output>> {
    let (prefix, mut outputs) = (property(record.position_name(), ""), Vec::new());
    for output in record.outputs.values() {
        let Some(table) = workers.tables.load(&output.table).await? else { continue };
        let history = History::of(&table)?;
        let uuid = history.table_uuid.clone().unwrap_or_default();
        let (mut streams, mut others) = (BTreeMap::new(), BTreeMap::new());
        for (name, text) in table.properties {
            if let Some(stream) = name.strip_prefix(&prefix) {
                streams.insert(stream.to_owned(), (parse(&output.table, &name, &text)?, text));
            } else {
                others.insert(name, text);
            }
        }
        outputs.push(Output { table: output.table.clone(), uuid, history, streams, others });
    }
    Ok(outputs)
}

fn parse(table: &TableName, property: &str, text: &str) -> Result<Position> {
    serde_json::from_str(text).map_err(|error| {
        ErrorKind::Conflict
            .error(format!("the property {property} of {table} is damaged ({error}); remove it"))
    })
}

/// The names of deployments and queues have no dots, and those of tables do, so no two streams share a property.
fn property(deployment: &str, stream: &str) -> String {
    format!("{POSITION_PREFIX}{deployment}.{stream}")
}

fn document<'a>(workers: &'a Workers, deployment: &str) -> Document<'a, Stored> {
    let path = workers.platform.storage.path("_nilas/positions").join(format!("{deployment}.json"));
    workers.platform.documents.at(path)
}
