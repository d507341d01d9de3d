//! Once a day, one process removes what workers no longer need, such as old logs.
//! It also hands the tables that the platform created to maintenance, which covers them on any catalog.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::shared::error::{ErrorKind, Result};
use crate::shared::holds::DailyPass;
use crate::shared::registry::Deployed;
use crate::shared::tables::{CREATED_BY, TableName};
use crate::shared::{logs, postgres};
use crate::workers::{Workers, check};

/// A pass that does not finish is started again after an hour.
const CLAIM: &str = "UPDATE upkeep SET due_at = now() + interval '1 hour' WHERE due_at <= now()";
const FINISH: &str = "UPDATE upkeep SET due_at = now() + interval '1 day'";
const SECONDS_LEFT: &str = "SELECT extract(epoch FROM due_at - now())::float8 FROM upkeep";

pub(crate) async fn run(workers: Arc<Workers>, pass: Arc<dyn DailyPass>) {
    workers.repeat("the daily upkeep", "upkeep", || step(&workers, &*pass)).await;
}

async fn step(workers: &Workers, pass: &dyn DailyPass) -> Result<Option<Duration>> {
    let is_claimed = workers.database.client().await?.execute(CLAIM, &[]).await? > 0;
    if is_claimed {
        maintain_outputs(workers, pass).await?;
        maintain_system(workers, pass).await?;
        workers.database.client().await?.execute(FINISH, &[]).await?;
    }
    let left = workers.database.client().await?.query_one(SECONDS_LEFT, &[]).await?;
    Ok(postgres::pause(left.get(0)))
}

async fn maintain_outputs(workers: &Workers, pass: &dyn DailyPass) -> Result<()> {
    let select = "SELECT record FROM deployments WHERE record <> 'null' ORDER BY name";
    let rows = workers.database.client().await?.query(select, &[]).await?;
    let records = rows.iter().map(|row| serde_json::from_value(row.get(0)));
    let records: Vec<Deployed> = records.collect::<Result<_, _>>().map_err(|error| {
        ErrorKind::Internal.error(format!("cannot read a deployment's record: {error}"))
    })?;
    let names: BTreeSet<&TableName> =
        records.iter().flat_map(|it| it.record.written_tables()).collect();
    for name in names {
        if let Err(error) = maintain_output(workers, pass, name).await {
            tracing::warn!("cannot maintain {name}; trying again in a day: {error}");
        }
    }
    Ok(())
}

async fn maintain_output(workers: &Workers, pass: &dyn DailyPass, name: &TableName) -> Result<()> {
    match workers.tables.load(name).await? {
        Some(table) if table.properties.contains_key(CREATED_BY) => pass.maintain(name).await,
        _ => Ok(()),
    }
}

async fn maintain_system(workers: &Workers, pass: &dyn DailyPass) -> Result<()> {
    // A batch of logs that is on its way needs its key too.
    logs::flush(workers).await?;
    logs::expire(workers).await?;
    crate::shared::registry::remove_unused_code(workers).await;
    for name in [logs::table(), TableName::system("deployments")] {
        pass.maintain(&name).await?;
    }
    check::drop_abandoned(workers).await
}
