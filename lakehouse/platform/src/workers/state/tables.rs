//! Ties a worker's state to the tables that it writes, so that a cursor does not outlive the rows that it stands for.
//! If all those tables are new and empty, the state is deleted. If they have lost rows or values otherwise, the worker is marked.

use serde::{Deserialize, Serialize};
use tokio_postgres::types::Json;

use crate::shared::error::Result;
use crate::shared::postgres::notify;
use crate::shared::record::Record;
use crate::shared::tables::{CREATED_BY, History};
use crate::workers::{Workers, jobs};

const LOAD: &str = "SELECT (SELECT tables FROM state_tables WHERE deployment = $1),
    EXISTS (SELECT FROM state_values WHERE deployment = $1),
    EXISTS (SELECT FROM jobs WHERE state = 'running' AND deployment = $1)";
/// Acts only if $2 is still stored, so that a slow process cannot delete the values that a run has written since.
const STORE: &str = "
    WITH stored AS (
        INSERT INTO state_tables VALUES ($1, $3) ON CONFLICT (deployment) DO UPDATE SET tables = $3
        WHERE state_tables.tables = $2 RETURNING deployment
    ), marked AS (
        INSERT INTO losses SELECT deployment, $4, $6 FROM stored WHERE $4::text IS NOT NULL ON CONFLICT DO NOTHING
    ) DELETE FROM state_values WHERE $5 AND deployment = (TABLE stored)";

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Seen {
    name: String,
    uuid: Option<String>,
    /// The ID and time of the worker's last snapshot in an output.
    commit: Option<(i64, i64)>,
    schema_id: Option<i64>,
}

/// Compares the tables with those that the state was written for. `is_starting` says that the caller is an attempt
/// whose program has yet to start.
pub(crate) async fn compare(workers: &Workers, record: &Record, is_starting: bool) -> Result<()> {
    if record.written_tables().next().is_none() {
        return Ok(());
    }
    let row = workers.database.client().await?.query_one(LOAD, &[&record.name]).await?;
    let stored: Option<Json<Vec<Seen>>> = row.try_get(0)?;
    let (has_values, mut is_busy): (bool, bool) = (row.get(1), row.get(2));
    if stored.is_none() && !has_values {
        return Ok(());
    }
    // The values may have come from a former name.
    super::owners::register(workers, &record.name).await?;
    let before = stored.as_ref().map_or(&[][..], |it| &it.0);
    let (mut now, mut damaged, mut is_rebuild) = (Vec::new(), None, !before.is_empty());
    for name in record.written_tables() {
        let Some(table) = workers.tables.load(name).await? else { return Ok(()) };
        let history = History::of(&table)?;
        let is_output = record.outputs.values().any(|it| it.table == *name);
        let commit =
            history.last_commit(&format!("{}/", record.position_name())).filter(|_| is_output);
        let (uuid, schema_id) = (history.table_uuid.clone(), history.schemas.current_schema_id);
        let seen = Seen { name: name.to_string(), uuid, commit, schema_id };
        let same = before.iter().find(|it| it.uuid == seen.uuid);
        let has_lost_rows = match same {
            Some(same) => {
                same.commit.is_some_and(|(id, time_ms)| history.has_undone(id, time_ms))
                    || history.schemas.has_replaced_column(same.schema_id)
            }
            None => before.iter().any(|it| it.name == seen.name),
        };
        damaged = damaged.or(has_lost_rows.then_some(name));
        is_rebuild &= same.is_none() && history.is_empty();
        is_busy |= !table.properties.contains_key(CREATED_BY);
        now.push(seen);
    }
    // A running program may hold a cursor, and whoever has created a table by hand may be about to copy the old rows.
    if now == before || (is_rebuild && is_busy && !is_starting) {
        return Ok(());
    }
    let cause = damaged.filter(|_| has_values && !is_rebuild).map(|table| {
        format!("{table} has lost rows or values, so the worker's state may be ahead of it")
    });
    let remedy = format!(
        "restore the table or correct the state or, to start over, drop {} and deploy it again",
        record.written_names()
    );
    let (client, name) = (workers.database.client().await?, &record.name);
    let deleted =
        client.execute(STORE, &[name, &stored, &Json(now), &cause, &is_rebuild, &remedy]).await?;
    if deleted > 0 {
        tracing::warn!("the tables of {name} are new, so its state is deleted ({deleted} keys)");
    }
    if cause.is_some() {
        notify(&client, jobs::TOPIC).await?;
    }
    Ok(())
}
