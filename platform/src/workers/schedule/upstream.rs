//! Finds the workers whose rows reach a worker's tables, directly or through other tables, queues and events.

use deadpool_postgres::GenericClient;
use tokio_postgres::types::Json;

use crate::shared::cloud_event::COMMIT_TYPE;
use crate::shared::error::Result;
use crate::shared::record::{Record, Trigger};
use crate::shared::registry::Deployed;

/// The records of all deployed workers.
pub(super) async fn load(client: &impl GenericClient) -> Result<Vec<Record>> {
    let rows = client.query("SELECT record FROM deployments WHERE record <> 'null'", &[]).await?;
    let records = rows.iter().map(|row| Ok(row.try_get::<_, Json<Deployed>>(0)?.0.record));
    let mut records = records.collect::<Result<Vec<_>>>()?;
    add_senders(client, records.iter_mut().collect()).await?;
    Ok(records)
}

/// Gives each receiver of events a trigger that names each worker which has sent it one, so that `reads_from` finds those.
pub(super) async fn add_senders(
    client: &impl GenericClient,
    mut records: Vec<&mut Record>,
) -> Result<()> {
    for row in client.query("SELECT receiver, sender FROM event_senders", &[]).await? {
        let (receiver, sender): (&str, &str) = (row.get(0), row.get(1));
        let Some(record) = records.iter_mut().find(|it| it.name == receiver) else { continue };
        let posted = record.triggers.iter().find_map(|trigger| match trigger {
            Trigger::Event { event_type, .. } if event_type != COMMIT_TYPE => Some(event_type),
            _ => None,
        });
        if let Some(event_type) = posted.cloned() {
            let (source, subject) = (Some(format!("/deployments/{sender}")), None);
            record.triggers.push(Trigger::Event { event_type, source, subject, existing: false });
        }
    }
    Ok(())
}

/// The workers upstream of `name`. Outside a cycle, each comes after its own writers.
pub(super) fn of<'a>(name: &str, all: &'a [Record]) -> Vec<&'a Record> {
    let mut found = Vec::new();
    if let Some(reader) = all.iter().find(|it| it.name == name) {
        add_writers(reader, all, &mut vec![&reader.name], &mut found);
    }
    found
}

fn add_writers<'a>(
    reader: &Record,
    all: &'a [Record],
    seen: &mut Vec<&'a str>,
    found: &mut Vec<&'a Record>,
) {
    for writer in all.iter().filter(|it| reader.reads_from(it)) {
        if !seen.contains(&&*writer.name) {
            seen.push(&writer.name);
            add_writers(writer, all, seen, found);
            found.push(writer);
        }
    }
}
