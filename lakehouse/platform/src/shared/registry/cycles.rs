//! Finds workers that could trigger each other without end, through table commits or queues.
//! Events that a worker emits are not in its record, so they are not considered.

use std::collections::{BTreeMap, VecDeque};

use crate::shared::cloud_event::{CATALOG_SOURCE, COMMIT_TYPE};
use crate::shared::record::{Record, Trigger};
use crate::shared::tables::TableName;

/// What one worker can write and another can be triggered by.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Channel {
    /// The commit events with these attributes, of which `None` matches every value.
    Commits {
        source: Option<String>,
        subject: Option<String>,
    },
    Queue(String),
}

/// A cycle through a new record.
pub(super) struct Cycle {
    /// The index of the record's trigger that closes it.
    pub(super) trigger: usize,
    /// Workers, tables and queues, from the record back to it.
    pub(super) path: String,
}

/// Whether the record can be triggered by another worker.
pub(super) fn is_possible(record: &Record) -> bool {
    record.triggers.iter().any(|it| source(it).is_some())
}

/// The shortest cycle through `new`. The `others` have none among themselves.
pub(super) fn find(new: &Record, others: &[Record], default_catalog: &str) -> Option<Cycle> {
    let mut listeners: BTreeMap<Channel, Vec<&Record>> = BTreeMap::new();
    for other in others {
        for channel in other.triggers.iter().filter_map(source) {
            listeners.entry(channel).or_default().push(other);
        }
    }
    let mut pending = VecDeque::from([(new, new.name.clone())]);
    while let Some((writer, path)) = pending.pop_front() {
        for (channel, label) in targets(writer, default_catalog) {
            let path_to = |listener: &Record| format!("{path} -> {label} -> {}", listener.name);
            let closing = new.triggers.iter().position(|it| source(it).as_ref() == Some(&channel));
            if let Some(trigger) = closing {
                return Some(Cycle { trigger, path: path_to(new) });
            }
            // Each channel is followed once, which ends the search.
            for listener in listeners.remove(&channel).unwrap_or_default() {
                pending.push_back((listener, path_to(listener)));
            }
        }
    }
    None
}

fn source(trigger: &Trigger) -> Option<Channel> {
    match trigger {
        Trigger::Event { event_type, source, subject, .. } if event_type == COMMIT_TYPE => {
            Some(Channel::Commits { source: source.clone(), subject: subject.clone() })
        }
        Trigger::Queue { queue, .. } => Some(Channel::Queue(queue.clone())),
        _ => None,
    }
}

/// What a record can write, each with its name for a message.
fn targets(record: &Record, default_catalog: &str) -> Vec<(Channel, String)> {
    let mut targets = Vec::new();
    for table in record.written_tables() {
        let catalog = table.catalog.as_deref().unwrap_or(default_catalog);
        let in_catalog = TableName { catalog: None, ..table.clone() };
        for source in [Some(format!("{CATALOG_SOURCE}{catalog}")), None] {
            for subject in [Some(in_catalog.to_string()), None] {
                let channel = Channel::Commits { source: source.clone(), subject };
                targets.push((channel, format!("table {table}")));
            }
        }
    }
    for queue in &record.grants.queues {
        targets.push((Channel::Queue(queue.clone()), format!("queue {queue}")));
    }
    targets
}
