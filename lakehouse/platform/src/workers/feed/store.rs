//! Writes the feed: entries, the jobs that they trigger, and each table's position.
//! Writers hold the one row of `feed`, so sequence numbers have no gaps and become visible in order.

use deadpool_postgres::{Client, GenericClient, Transaction};
use jiff::Timestamp;
use nilas_iceberg::metadata::{Operation, Snapshot, TableMetadata};
use tokio_postgres::Row;

use super::entry::Entry;
use super::history::{self, Known, News, Recorded};
use super::{RETENTION_DAYS, TOPIC};
use crate::shared::error::Result;
use crate::shared::postgres::notify;
use crate::shared::tables::TableName;
use crate::workers::subscribers;

/// Bounds the time for which one table's backlog holds up the others.
const ENTRIES_PER_TRANSACTION_MAX: usize = 256;
/// For this long, a new table with the name of a dropped one begins with a reset.
const DROPPED_DAYS: i32 = 30;

/// How far a table has been recorded under one name.
#[derive(PartialEq)]
pub(super) struct Position {
    revision: i64,
    uuid: String,
    location: String,
    last: Recorded,
    epoch: i64,
    is_dropped: bool,
}

impl From<Row> for Position {
    fn from(row: Row) -> Position {
        Position {
            revision: row.get("revision"),
            uuid: row.get("uuid"),
            location: row.get("location"),
            last: Recorded {
                snapshot_id: row.get("snapshot_id"),
                sequence_number: row.get("sequence_number"),
                timestamp_ms: row.get("timestamp_ms"),
            },
            epoch: row.get("epoch"),
            is_dropped: row.get::<_, Option<Timestamp>>("dropped_at").is_some(),
        }
    }
}

/// The position of the table that had this name last. Names in this module have a catalog.
pub(super) async fn position(
    client: &impl GenericClient,
    name: &TableName,
) -> Result<Option<Position>> {
    let select =
        "SELECT * FROM feed_positions WHERE table_name = $1 ORDER BY revision DESC LIMIT 1";
    Ok(client.query_opt(select, &[&name.to_string()]).await?.map(Position::from))
}

/// Whether there is nothing to record. A table without a snapshot counts as missing.
pub(super) fn is_current(position: Option<&Position>, table: Option<&TableMetadata>) -> bool {
    let recorded = position.filter(|it| !it.is_dropped).map(|it| (&*it.uuid, it.last.snapshot_id));
    recorded == table.and_then(|table| Some((table.identity(), table.current_snapshot_id?)))
}

/// Moves the position towards `table`, unless it is no longer `expected`. Returns whether it has arrived.
///
/// The table must have been loaded after `expected` was read. An earlier load could be older than what another process
/// has recorded, and would look like a rollback.
pub(super) async fn advance(
    client: &mut Client,
    name: &TableName,
    expected: Option<&Position>,
    table: Option<&TableMetadata>,
) -> Result<bool> {
    if is_current(expected, table) {
        return Ok(true);
    }
    let transaction = client.transaction().await?;
    let feed = transaction
        .query_one("SELECT last_seq, started_at, now() FROM feed FOR UPDATE", &[])
        .await?;
    if position(&transaction, name).await?.as_ref() != expected {
        return Ok(false);
    }
    let mut writer = Writer {
        transaction,
        name,
        last_seq: feed.get(0),
        started_at: feed.get(1),
        now: feed.get(2),
    };
    let mut has_arrived = true;
    if let Some((table, current)) = table.and_then(|table| Some((table, table.current()?))) {
        has_arrived = writer.add_commits(expected, table, current).await?;
    } else if let Some(position) = expected {
        writer.add_drop(position).await?;
    }
    writer.commit().await?;
    Ok(has_arrived)
}

struct Writer<'a> {
    transaction: Transaction<'a>,
    name: &'a TableName,
    last_seq: i64,
    started_at: Timestamp,
    now: Timestamp,
}

impl Writer<'_> {
    /// Returns whether they reach `current`.
    async fn add_commits(
        &mut self,
        at_name: Option<&Position>,
        table: &TableMetadata,
        current: &Snapshot,
    ) -> Result<bool> {
        let uuid = table.identity();
        let replaced = at_name.filter(|it| it.uuid != uuid);
        let renamed;
        let own = if at_name.is_some() && replaced.is_none() {
            at_name
        } else {
            let select = "SELECT * FROM feed_positions WHERE uuid = $1 AND catalog = $2 ORDER BY revision DESC LIMIT 1";
            renamed = self
                .transaction
                .query_opt(select, &[&uuid, &self.name.catalog])
                .await?
                .map(Position::from);
            renamed.as_ref()
        };
        let known = Known {
            last: own.map(|it| it.last),
            replaces_another: replaced.is_some(),
            feed_started_ms: self.started_at.as_millisecond(),
        };
        let News { mut snapshots, is_reset } = history::news(table, &known);
        snapshots.truncate(ENTRIES_PER_TRANSACTION_MAX);
        // A reset can return to snapshots that had their events. A time stays unique even if Postgres is lost.
        let mut epoch = own.map_or(0, |it| it.epoch);
        if is_reset {
            epoch = self.now.as_millisecond().max(epoch + 1);
            subscribers::catch_up::request_for_writers(&self.transaction, self.name).await?;
        }
        for (index, snapshot) in snapshots.iter().enumerate() {
            let entry = Entry::of(self.last_seq + 1, self.name, uuid, snapshot);
            let entry = Entry { reset: is_reset && index == 0, ..entry };
            self.add(&entry, &table.location).await?;
            if entry.reset || snapshot.summary.operation != Some(Operation::Replace) {
                subscribers::store::publish(&self.transaction, self.name, &entry.event(epoch))
                    .await?;
            }
        }
        if let Some(replaced) = replaced {
            self.mark_dropped(replaced).await?;
        }
        let last = snapshots.last().copied().unwrap_or(current);
        self.set_position(table, last, epoch).await?;
        // Subscribers can move past a compaction, may have missed commits of a table that appears, and after a
        // rollback may have a snapshot that precedes the replacement of a column.
        if is_reset
            || last.summary.operation == Some(Operation::Replace)
            || at_name.is_none_or(|it| it.is_dropped)
        {
            subscribers::catch_up::request(&self.transaction, self.name).await?;
        }
        Ok(last.id == current.id)
    }

    async fn add_drop(&mut self, position: &Position) -> Result<()> {
        let entry = Entry {
            seq: self.last_seq + 1,
            table: self.name,
            table_uuid: &position.uuid,
            snapshot_id: None,
            parent_snapshot_id: Some(position.last.snapshot_id.to_string()),
            operation: Some("drop"),
            committed_at: self.now,
            reset: false,
        };
        self.add(&entry, &position.location).await?;
        // A table without a snapshot may have taken its place.
        subscribers::catch_up::request(&self.transaction, self.name).await?;
        subscribers::catch_up::request_for_writers(&self.transaction, self.name).await?;
        self.mark_dropped(position).await
    }

    async fn add(&mut self, entry: &Entry<'_>, location: &str) -> Result<()> {
        let text = serde_json::to_string(entry).expect("an entry has a JSON form");
        let insert =
            "INSERT INTO feed_entries (seq, table_name, location, entry) VALUES ($1, $2, $3, $4)";
        let insert = self.transaction.prepare_cached(insert).await?;
        self.transaction
            .execute(&insert, &[&entry.seq, &self.name.to_string(), &location, &text])
            .await?;
        self.last_seq = entry.seq;
        Ok(())
    }

    async fn mark_dropped(&self, position: &Position) -> Result<()> {
        let update = "UPDATE feed_positions SET dropped_at = now() WHERE revision = $1";
        self.transaction.execute(update, &[&position.revision]).await?;
        Ok(())
    }

    async fn set_position(&self, table: &TableMetadata, last: &Snapshot, epoch: i64) -> Result<()> {
        let replace = "WITH old AS (DELETE FROM feed_positions WHERE table_name = $2 AND uuid = $3)
            INSERT INTO feed_positions VALUES (DEFAULT, $1, $2, $3, $4, $5, $6, $7, $8)";
        let (catalog, name, uuid) = (&self.name.catalog, self.name.to_string(), table.identity());
        let Snapshot { id, sequence_number, timestamp_ms, .. } = last;
        self.transaction
            .execute(
                replace,
                &[
                    catalog,
                    &name,
                    &uuid,
                    &table.location,
                    id,
                    sequence_number,
                    timestamp_ms,
                    &epoch,
                ],
            )
            .await?;
        Ok(())
    }

    /// Also removes what has expired, so that an idle feed needs no timer.
    async fn commit(self) -> Result<()> {
        let update = "
            WITH entries AS (
                DELETE FROM feed_entries WHERE seq BETWEEN 1 AND (
                    SELECT seq FROM feed_entries WHERE recorded_at < now() - make_interval(days => $2)
                    ORDER BY recorded_at DESC LIMIT 1
                )
            ), positions AS (DELETE FROM feed_positions WHERE dropped_at < now() - make_interval(days => $3))
            UPDATE feed SET last_seq = $1";
        self.transaction.execute(update, &[&self.last_seq, &RETENTION_DAYS, &DROPPED_DAYS]).await?;
        notify(&self.transaction, TOPIC).await?;
        Ok(self.transaction.commit().await?)
    }
}
