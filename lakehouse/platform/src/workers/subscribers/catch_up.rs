//! Makes a job for the commits that the feed recorded while a subscriber was away, or before Postgres was lost.
//! It also stores a new subscriber's first position, and notes which subscribers have lost their table.
//! A request with an empty stream compares a worker's outputs with its queues' positions and its state.

use std::sync::Arc;
use std::time::Duration;

use deadpool_postgres::GenericClient;
use tokio_postgres::types::Json;

use super::event::{self, Announced};
use super::plan::{Branch, Mark, Source, Step};
use super::positions::Positions;
use super::subscriber::{Subscriber, metadata};
use super::{store, unreadable};
use crate::shared::cloud_event::CloudEvent;
use crate::shared::error::Result;
use crate::shared::postgres::notify;
use crate::shared::record::{Record, Trigger};
use crate::shared::tables::{TableName, shell_word};
use crate::workers::{Workers, jobs, queues, state};

/// Notified when a request is added.
pub(super) const TOPIC: &str = "subscribers";

/// Has the subscribers of a table compared with it. Its name includes its catalog.
pub(crate) async fn request(client: &impl GenericClient, table: &TableName) -> Result<()> {
    let insert = "INSERT INTO catch_ups (deployment, stream)
        SELECT deployment, $1::text FROM subscribers WHERE stream IN ($1, '*') AND is_deployed
        RETURNING pg_notify('nilas', $2)";
    client.execute(insert, &[&table.to_string(), &TOPIC]).await?;
    Ok(())
}

/// Has the workers that may write a table check their outputs. A needless request changes nothing.
pub(crate) async fn request_for_writers(
    client: &impl GenericClient,
    table: &TableName,
) -> Result<()> {
    let insert = "INSERT INTO catch_ups (deployment, stream)
        SELECT deployment, stream FROM (
            SELECT deployment, stream FROM subscribers WHERE is_deployed AND stream NOT IN ($1, '*')
            UNION SELECT deployment, '' FROM queue_triggers UNION SELECT deployment, '' FROM state_tables
        ) AS checks JOIN deployments ON name = deployment WHERE strpos(record::text, $2) > 0
        RETURNING pg_notify('nilas', $3)";
    client.execute(insert, &[&table.to_string(), &table.table, &TOPIC]).await?;
    Ok(())
}

pub(crate) async fn run(workers: Arc<Workers>) {
    workers.repeat("finding missed commits", TOPIC, || serve_all(&workers)).await;
}

/// A request that fails stays, and does not hold up the others.
async fn serve_all(workers: &Workers) -> Result<Option<Duration>> {
    let select =
        "SELECT deployment, stream, array_agg(id) FROM catch_ups GROUP BY 1, 2 ORDER BY min(id)";
    let requests = workers.database.client().await?.query(select, &[]).await?;
    let mut outcome = Ok(None);
    for row in requests {
        if let Err(error) = serve(workers, row.get(0), row.get(1), row.get(2)).await {
            outcome = Err(error);
        }
    }
    outcome
}

async fn serve(
    workers: &Workers,
    deployment: &str,
    stream: &str,
    requests: Vec<i64>,
) -> Result<()> {
    let delete = "DELETE FROM catch_ups WHERE id = ANY ($1)";
    let record = store::record(workers, deployment).await?;
    let subscriber = match &record {
        Some(record) if stream.is_empty() => check_outputs(workers, record).await.map(|()| None)?,
        Some(record) => {
            Subscriber::load(workers, record, &stream.parse().map_err(unreadable)?).await?
        }
        None => None,
    };
    let Some(mut subscriber) = subscriber else {
        workers.database.client().await?.execute(delete, &[&requests]).await?;
        return Ok(());
    };
    let name: TableName = stream.parse().map_err(unreadable)?;
    let table = workers.tables.load(&name).await?.map(|it| metadata(&name, &it)).transpose()?;
    let mut located = None;
    if let Some(main) = table.as_ref().map(Branch::of) {
        let mark = subscriber.locate(&main).await?;
        // A reset needs a snapshot. Until there is one, the outputs have rows that the table has lost.
        if mark.snapshot_id.is_none() || !main.snapshots.is_empty() {
            located = Some((mark, main));
        }
    }
    let mut client = workers.database.client().await?;
    let transaction = client.transaction().await?;
    // Another process has served them, perhaps together with newer ones.
    if transaction.execute(delete, &[&requests]).await? == 0 {
        return Ok(());
    }
    let note = "UPDATE subscribers SET is_table_missing = NOT $3, has_started = has_started OR $3,
        notice = $4, notice_snapshot_id = $5 WHERE deployment = $1 AND stream = $2";
    let (notice, snapshot_id) = match &located {
        Some((_, main)) => replacement_notice(&name, main).unzip(),
        None => (table.as_ref().and_then(|it| empty_notice(&name, it)), None),
    };
    transaction
        .execute(note, &[&deployment, &stream, &located.is_some(), &notice, &snapshot_id])
        .await?;
    if let Some((mark, main)) = &located {
        let revive = format!("{} AND stream = $2", store::REVIVE);
        transaction.execute(&revive, &[&deployment, &stream]).await?;
        if let Some(event) = missing_event(&transaction, &subscriber, &name, main, mark).await? {
            store::add_job(&transaction, deployment, stream, &event).await?;
        }
    }
    notify(&transaction, jobs::TOPIC).await?;
    Ok(transaction.commit().await?)
}

/// A reset reads a snapshot, and no snapshot has the values of a replaced column before the table's next commit.
/// Returns the worker's mark until then, and the current snapshot.
fn replacement_notice(name: &TableName, main: &Branch<'_>) -> Option<(String, i64)> {
    let column = &main.replaced_column()?.name;
    let quoted = format!("\"{}\"", column.replace('"', "\"\""));
    let update = shell_word(&format!("UPDATE {} SET {quoted} = {quoted}", name.sql()));
    let notice = format!(
        "the column {column} of {name} was replaced, and the worker gets its values with the \
         table's next commit; wait for that, or make one with `nilas sql {update}`"
    );
    Some((notice, main.snapshots.last()?.id))
}

/// The mark of a worker whose table has no snapshot. A file without rows makes a commit if it has an idempotency key.
fn empty_notice(name: &TableName, table: &Source) -> Option<String> {
    let header = format!("\"{}\"", table.schemas.first_column()?.name.replace('"', "\"\""));
    Some(format!(
        "{name} was created again, and its first commit sends a reset; fill the table, or make an \
         empty commit with `echo {} | nilas ingest {} - --format csv --header true \
         --idempotency-key first-commit`",
        shell_word(&header),
        shell_word(&name.to_string())
    ))
}

async fn check_outputs(workers: &Workers, record: &Record) -> Result<()> {
    state::tables::compare(workers, record, false).await?;
    let positions = Positions::load(workers, record).await?;
    for trigger in &record.triggers {
        if let Trigger::Queue { queue, .. } = trigger
            && positions.undone_output(queue).is_some()
        {
            queues::start_empty_batch(workers, &record.name, queue).await?;
        }
    }
    Ok(())
}

/// The event of a job that leads as far as the feed is, unless one does already. Later commits get theirs from the feed.
async fn missing_event(
    client: &impl GenericClient,
    subscriber: &Subscriber<'_>,
    name: &TableName,
    main: &Branch<'_>,
    mark: &Mark,
) -> Result<Option<CloudEvent>> {
    let select = "SELECT mark, last_seq, coalesce((
            SELECT event FROM open_commits WHERE deployment = $1 AND stream = $2 ORDER BY precedence DESC, id DESC LIMIT 1
        ), (
            SELECT event FROM jobs WHERE finished_at >= $3 AND deployment = $1 AND stream = $2 AND state = 'succeeded'
            ORDER BY finished_at DESC LIMIT 1
        )) FROM feed_marks, feed WHERE table_name = $2";
    let (deployment, stream) = (&subscriber.record.name, &subscriber.stream);
    // The feed makes another request once it has found the table.
    let Some(row) =
        client.query_opt(select, &[deployment, stream, &subscriber.loaded_at()]).await?
    else {
        return Ok(None);
    };
    let goal = main.index_of(&row.try_get::<_, Json<Mark>>(0)?.0);
    let last_job = row.get::<_, Option<&str>>(2).map(Announced::read).transpose()?;
    // A job whose snapshot has left the history leads to the current one.
    let is_scheduled = last_job.is_some_and(|job| {
        main.index_of(&job.mark).is_none() || main.step(&job.mark, goal, false).is_none()
    });
    let Some(step) = main.step(mark, goal, true).filter(|_| !is_scheduled) else { return Ok(None) };
    let snapshot = main.snapshots[goal.unwrap_or(main.snapshots.len() - 1)];
    let reached = main.mark(Some(snapshot), mark.epoch);
    Ok(Some(event::of_step(name, Step { snapshot, ..step }, &reached, row.get(1))))
}
