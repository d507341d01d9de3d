//! The event of a commit job: reading the feed's, and making one for a step that the feed did not announce.

use jiff::Timestamp;
use serde_json::Value;

use super::plan::{Mark, Step, StepKind};
use super::unreadable;
use crate::shared::cloud_event::CloudEvent;
use crate::shared::error::Result;
use crate::shared::tables::TableName;
use crate::workers::feed::Entry;

/// What a job's event says.
pub(super) struct Announced {
    pub mark: Mark,
    pub is_reset: bool,
    pub seq: i64,
    parent_id: Option<i64>,
}

impl Announced {
    pub(crate) fn read(event: &str) -> Result<Announced> {
        let event: Value = serde_json::from_str(event).map_err(unreadable)?;
        Announced::of(&event).ok_or_else(|| unreadable("it describes no commit"))
    }

    fn of(event: &Value) -> Option<Announced> {
        let data = &event["data"];
        let id = |name: &str| data[name].as_str()?.parse::<i64>().ok();
        let mark = Mark {
            table_uuid: data["table_uuid"].as_str()?.to_owned(),
            snapshot_id: Some(id("snapshot_id")?),
            timestamp_ms: data["committed_at"]
                .as_str()?
                .parse::<Timestamp>()
                .ok()?
                .as_millisecond(),
            epoch: event["id"].as_str()?.rsplit('/').next()?.parse().ok()?,
        };
        Some(Announced {
            mark,
            is_reset: data["reset"].as_bool()?,
            seq: data["seq"].as_i64()?,
            parent_id: id("parent_snapshot_id"),
        })
    }

    /// The position from which this event is the next.
    pub(crate) fn before(self) -> Mark {
        if self.is_reset {
            return Mark::unknown(&self.mark.table_uuid, self.mark.epoch - 1);
        }
        Mark { snapshot_id: self.parent_id, timestamp_ms: 0, ..self.mark }
    }
}

/// The event of the step that leads to `mark`.
pub(super) fn of_step(table: &TableName, step: Step<'_>, mark: &Mark, seq: i64) -> CloudEvent {
    let mut entry = Entry::of(seq, table, &mark.table_uuid, step.snapshot);
    entry.reset = step.kind == StepKind::Reset;
    if step.kind == StepKind::First && entry.parent_snapshot_id.take().is_some() {
        entry.operation = Some("append");
    }
    entry.event(mark.epoch)
}
