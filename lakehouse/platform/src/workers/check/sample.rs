//! The event that a check runs: the one given, or one such as the record's first trigger would make.

use jiff::Timestamp;
use nilas_iceberg::metadata::{Operation, TableMetadata};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

use crate::shared::cloud_event::{CATALOG_SOURCE, COMMIT_TYPE, CloudEvent};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::record::{Record, Trigger};
use crate::shared::request;
use crate::shared::tables::TableName;
use crate::workers::Workers;
use crate::workers::feed::{Entry, ancestors};
use crate::workers::queues::BATCH_TYPE;

/// The parameters of the request. Both are JSON.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Options {
    /// Replaces the sample's data.
    data: Option<String>,
    /// Replaces the whole sample.
    event: Option<String>,
}

/// The event, as JSON.
pub(super) async fn event(workers: &Workers, record: &Record, options: Options) -> Result<String> {
    match (options.event, options.data) {
        (Some(_), Some(_)) => {
            Err(ErrorKind::InvalidInput.error("give an event or its data, not both"))
        }
        (Some(event), None) => {
            request::parse::<Map<String, Value>>(event.as_bytes())?;
            Ok(event.trim_start_matches('\u{feff}').to_owned())
        }
        (None, data) => {
            let mut event = for_trigger(record)?;
            event.time.get_or_insert_with(Timestamp::now);
            if let Some(data) = data {
                event.data = Some(request::parse::<Box<RawValue>>(data.as_bytes())?);
            } else if event.kind == COMMIT_TYPE {
                let data = last_commit(workers, &event).await?;
                event = event.with_data(&data);
            }
            Ok(event.to_json())
        }
    }
}

fn for_trigger(record: &Record) -> Result<CloudEvent> {
    let own_source = format!("/deployments/{}", record.name);
    let new = |kind: &str, source: &str, data: Value| {
        CloudEvent::new(kind, source, "sample").with_data(&data)
    };
    Ok(match record.triggers.first() {
        None => new("nilas.manual", &own_source, json!({})),
        Some(Trigger::Cron(cron)) => {
            let schedule = cron.schedule().map_err(|cause| ErrorKind::InvalidInput.error(cause))?;
            schedule.event(&record.name, schedule.last_ended(Timestamp::now()))
        }
        Some(Trigger::Webhook { .. }) => {
            let data = json!({"method": "POST", "query": "", "headers": {}, "body": {}});
            new("nilas.webhook", &format!("/hooks/{}", record.name), data)
        }
        Some(Trigger::Queue { queue, .. }) => {
            let messages = [json!({"offset": 1, "sent_at": Timestamp::now(), "body": {}})];
            let data = json!({"queue": queue, "messages": messages});
            new(BATCH_TYPE, &format!("/queues/{queue}"), data)
        }
        Some(Trigger::Event { event_type, source, subject, .. }) => {
            let mut event = new(event_type, source.as_ref().unwrap_or(&own_source), json!({}));
            event.subject.clone_from(subject);
            event
        }
    })
}

/// The feed's entry for the newest commit that changed rows of the event's table.
async fn last_commit(workers: &Workers, event: &CloudEvent) -> Result<Value> {
    let missing = || {
        ErrorKind::InvalidInput.error("the trigger names no table with a commit to use as a sample; write to it, or give --data")
    };
    let mut name: TableName =
        event.subject.as_ref().and_then(|it| it.parse().ok()).ok_or_else(missing)?;
    name.catalog = event.source.strip_prefix(CATALOG_SOURCE).map(str::to_owned);
    let table = workers.tables.load(&name).await?.ok_or_else(missing)?;
    let metadata = TableMetadata::parse("", &table.metadata).map_err(|_| missing())?;
    let mut main = ancestors(&metadata).into_iter();
    let snapshot = main.rfind(|it| it.summary.operation != Some(Operation::Replace));
    Ok(json!(Entry::of(0, &name, metadata.identity(), snapshot.ok_or_else(missing)?)))
}
