//! The task that compares positions with their tables and jobs, and looks for edits of outputs.
//! Commits and the ends of jobs request such a check.
//! A check waits until the requests have stopped, or for a minute, so that a writer's backfill causes few reruns.

use std::sync::Arc;
use std::time::Duration;

use deadpool_postgres::GenericClient;

use super::findings::Findings;
use super::store::{self, SELECT};
use super::{holes, tables};
use crate::shared::error::Result;
use crate::shared::postgres::pause;
use crate::shared::tables::TableName;
use crate::workers::{Workers, subscribers};

const TOPIC: &str = "schedule checks";
const REQUESTS: &str = "
    SELECT deployment, array_agg(id),
        date_part('epoch', least(min(deadline), max(created_at) + interval '5 seconds') - now()) AS seconds_left
    FROM schedule_checks GROUP BY deployment ORDER BY seconds_left LIMIT 100";
const REQUEST_LATER: &str = "INSERT INTO schedule_checks (deployment, deadline)
    SELECT name, now() + interval '1 minute' FROM deployments";
const READERS_AND_WRITERS: &str = "
    inputs_of(record) @> ARRAY[$1::text] AND name IN (SELECT deployment FROM schedules)
    OR outputs_of(record) @> ARRAY[$1::text]";

pub(crate) async fn request(client: &impl GenericClient, name: &str) -> Result<()> {
    client.execute("INSERT INTO schedule_checks (deployment) VALUES ($1)", &[&name]).await?;
    Ok(())
}

pub(crate) async fn request_later(client: &impl GenericClient, name: &str) -> Result<()> {
    client.execute(&format!("{REQUEST_LATER} WHERE name = $1"), &[&name]).await?;
    Ok(())
}

/// Requests a check of the writers and the scheduled readers of a table whose metadata has changed.
pub(crate) async fn request_for_table(workers: &Workers, table: &TableName) -> Result<()> {
    let insert = format!("{REQUEST_LATER} WHERE {READERS_AND_WRITERS}");
    let table = workers.tables.normalise(table.clone()).to_string();
    workers.database.client().await?.execute(&insert, &[&table]).await?;
    Ok(())
}

/// The tables of a catalog that scheduled workers follow, and that the feed therefore has to watch.
pub(crate) async fn followed_tables(workers: &Workers, catalog: &str) -> Result<Vec<TableName>> {
    let select = format!("{SELECT} WHERE record #> '{{record,grants,read}}' <> '[]'");
    let rows = workers.database.client().await?.query(&select, &[]).await?;
    let mut tables = Vec::new();
    for worker in rows.iter().flat_map(store::parse) {
        tables.extend(worker.record.followed_tables().cloned());
    }
    tables
        .retain(|it| it.catalog.as_deref().unwrap_or(workers.tables.default_catalog()) == catalog);
    Ok(tables)
}

pub(crate) async fn run(workers: Arc<Workers>) {
    workers.repeat("checking the positions of schedules", TOPIC, || check_due(&workers)).await;
}

/// A worker that fails gets another request, and does not hold up the others.
async fn check_due(workers: &Workers) -> Result<Option<Duration>> {
    let requests = workers.database.client().await?.query(REQUESTS, &[]).await?;
    for row in &requests {
        if let Some(wait) = pause(row.get(2)).filter(|it| !it.is_zero()) {
            return Ok(Some(wait));
        }
        let (name, ids): (&str, Vec<i64>) = (row.get(0), row.get(1));
        let is_complete = check(workers, name, true).await.unwrap_or_else(|error| {
            tracing::warn!("cannot check the tables of {name}, and trying again: {error}");
            false
        });
        let client = workers.database.client().await?;
        if !is_complete {
            request_later(&client, name).await?;
        }
        client.execute("DELETE FROM schedule_checks WHERE id = ANY ($1)", &[&ids]).await?;
    }
    Ok((!requests.is_empty()).then_some(Duration::ZERO))
}

/// Returns whether the position has caught up with the outputs, and with the sources if it was to.
pub(crate) async fn check(workers: &Workers, name: &str, with_sources: bool) -> Result<bool> {
    subscribers::edits::check(workers, name).await?;
    let Some(worker) = store::load(workers, name).await? else { return Ok(true) };
    let findings = if with_sources {
        tables::find_all(workers, worker).await?
    } else {
        let trouble = worker.position.trouble.clone();
        Findings { trouble, ..tables::find_outputs(workers, worker).await? }
    };
    let mut client = workers.database.client().await?;
    let transaction = client.transaction().await?;
    let Some(mut worker) = store::lock(&transaction, name).await? else { return Ok(true) };
    let is_complete = findings.apply(&mut worker);
    worker.position.trouble = findings.trouble;
    holes::resolve(&transaction, &mut worker).await?;
    transaction.commit().await?;
    Ok(is_complete)
}
