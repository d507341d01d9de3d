//! Finds the workers whose rows reach a worker's tables, directly or through other tables, queues and events.

use deadpool_postgres::GenericClient;
use tokio_postgres::types::Json;

use crate::shared::error::Result;
use crate::shared::record::Record;
use crate::shared::registry::Deployed;

/// The records of all deployed workers.
pub(super) async fn load(client: &impl GenericClient) -> Result<Vec<Record>> {
    let rows = client.query("SELECT record FROM deployments WHERE record <> 'null'", &[]).await?;
    rows.iter().map(|row| Ok(row.try_get::<_, Json<Deployed>>(0)?.0.record)).collect()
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
