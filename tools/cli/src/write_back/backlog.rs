//! The backlog in a status, and the keys that hold something up. A backlog that the node cannot know is never called empty.

use std::time::Duration;

use nilas_base::{counted, human_duration};
use serde_json::Value;

use crate::admin::{list, number, text};
use crate::output::{size_text, table};

/// Whether a status covers all partitions.
pub(crate) fn is_complete(page: &Value) -> bool {
    page["is_backlog_complete"] == true
}

/// The backlog of a status.
pub(crate) fn backlog_text(page: &Value) -> String {
    figures_text(&page["backlog"], is_complete(page))
}

/// The dirty keys, their size and the age of the oldest.
pub(crate) fn figures_text(backlog: &Value, is_complete: bool) -> String {
    let keys = number(&backlog["dirty_keys"]);
    let (size, age) = (size_text(number(&backlog["dirty_bytes"])), &backlog["oldest_age_ms"]);
    let figures = format!("{}, {size}, oldest {}", counted(keys, "key"), seconds_text(age));
    match (keys, is_complete) {
        (0, true) => "empty".to_owned(),
        (0, false) => "unknown".to_owned(),
        (_, true) => figures,
        (_, false) => format!("unknown; at least {figures}"),
    }
}

/// Another figure of the backlog.
pub(super) fn count_text(page: &Value, field: &str, noun: &str) -> String {
    match (number(&page["backlog"][field]), is_complete(page)) {
        (count, true) => counted(count, noun),
        (0, false) => "unknown".to_owned(),
        (count, false) => format!("at least {}", counted(count, noun)),
    }
}

fn seconds_text(milliseconds: &Value) -> String {
    human_duration(Duration::from_secs(number(milliseconds).div_ceil(1000)))
}

/// The table of the holds, if there are any.
pub(super) fn holds_text(page: &Value) -> Option<String> {
    list(&page["holds"]).next()?;
    let row = |hold: &Value| [name_text(hold), end_text(hold), text(&hold["reason"])];
    let rows = table(["HELD KEY", "ENDS", "REASON"], list(&page["holds"]).map(row));
    Some(match number(&page["holds_omitted"]) {
        0 => rows,
        omitted => format!("{rows}\nand {omitted} more"),
    })
}

/// A sentence on the hold that a drain has to wait for the longest, and the key that it is about.
pub(super) fn longest_hold(page: &Value) -> Option<(String, String)> {
    let holds = list(&page["holds"]).filter(|hold| hold["kind"] != "relayed");
    let hold = holds.max_by_key(|it| (it["until_ms"].as_u64(), it["dirty_age_ms"].as_u64()))?;
    let (name, reason) = (name_text(hold), text(&hold["reason"]));
    Some((format!("{name} is held up: {reason}. That ends {}.", end_text(hold)), name))
}

fn name_text(hold: &Value) -> String {
    format!("{}/{}", text(&hold["bucket"]), text(&hold["key"]))
}

fn end_text(hold: &Value) -> String {
    match &hold["remaining_ms"] {
        Value::Null => "with its upload".to_owned(),
        remaining => format!("in {}", seconds_text(remaining)),
    }
}
