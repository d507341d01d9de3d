//! What still keeps a deployment from working after a change has made it active.
//! The change has been applied by then, so each finding is a warning in its response.

use jiff::Timestamp;

use super::revision::Revision;
use crate::shared::Context;
use crate::shared::error::Result;
use crate::shared::record::{Record, Trigger};
use crate::shared::schedule::Schedule;

pub(super) async fn find(context: &Context, revision: &Revision) -> Vec<String> {
    // An outage of Postgres must not make the applied change look like a failed one.
    let mut warnings = stops(context, &revision.name).await.unwrap_or_default();
    warnings.extend(simultaneous_ticks(context, &revision.record).await.unwrap_or_default());
    for (_, name) in revision.record.needed_secrets() {
        if let Err(error) = context.secret(name).await {
            warnings.push(error.message);
        }
    }
    warnings
}

async fn stops(context: &Context, name: &str) -> Result<Vec<String>> {
    let select =
        "SELECT 'it is still stopped: ' || cause FROM stopped_subscriptions WHERE deployment = $1";
    let rows = context.database.client().await?.query(select, &[&name]).await?;
    Ok(rows.iter().filter_map(|row| row.get(0)).collect())
}

/// Runs with the same tick have no order, so a reader would usually miss its writer's interval.
async fn simultaneous_ticks(context: &Context, own: &Record) -> Result<Vec<String>> {
    let now = Timestamp::now();
    let Some(own_schedule) = schedule(own) else { return Ok(Vec::new()) };
    let mut warnings = Vec::new();
    for Revision { record, .. } in super::all_live(&context.database.client().await?).await? {
        let Some(other_schedule) = schedule(&record) else { continue };
        let (own, other) = ((own, &own_schedule), (&record, &other_schedule));
        for ((reader, reading), (writer, writing)) in [(own, other), (other, own)] {
            let tick = reading.first_from(now).start;
            if reader.reads_from(writer) && writing.first_from(tick).start == tick {
                warnings.push(format!(
                    "{} starts at the same time as {}, and so may miss the rows of that run; give \
                     it a later time, or a trigger on the table's commits",
                    reader.name, writer.name
                ));
            }
        }
    }
    Ok(warnings)
}

fn schedule(record: &Record) -> Option<Schedule> {
    record.triggers.iter().find_map(|trigger| match trigger {
        Trigger::Cron(cron) => cron.schedule().ok(),
        _ => None,
    })
}
