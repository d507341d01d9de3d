//! One step of one table or view, as the journal stores it. docs/FORMATS.md describes the JSON.

use nilas_http::caller::NodeKey;
use nilas_iceberg::catalog::TableName;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::Catalog;
use crate::location::Location;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Event {
    /// Tells the copies of an event, which merges and repeated writes can leave.
    pub(super) id: String,
    pub(crate) time_ms: i64,
    pub(crate) action: Action,
    pub(crate) reason: String,
    #[serde(flatten)]
    pub(crate) actor: Actor,
    pub(crate) namespace: Vec<String>,
    pub(crate) name: String,
    pub(crate) location: Location,
    /// Snapshot IDs or files, with their sizes where known. A file in `location` begins with `./`.
    pub(super) items: Vec<(String, Option<u64>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    ExpireSnapshot,
    DeleteFile,
    DropTable,
    DropView,
    PurgeTable,
    PurgeView,
    UndropTable,
    UndropView,
}

/// Who has asked for a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Actor {
    /// An access key, or the subject of scoped credentials.
    pub(crate) key: String,
    /// The key that has sent the request in the name of `key`, as `nilas-query` does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) through: Option<String>,
}

impl Actor {
    pub(crate) fn of(key: &NodeKey) -> Self {
        Self { key: key.subject().unwrap_or(&key.access_key).to_owned(), through: None }
    }

    /// The subject of the credentials with which maintenance works.
    pub(crate) fn maintenance() -> Self {
        Self { key: "maintenance".to_owned(), through: None }
    }
}

impl Catalog {
    /// An event of this moment, which still needs its reason and its items.
    pub(crate) fn event(
        &self,
        action: Action,
        actor: &Actor,
        name: &TableName,
        location: &Location,
    ) -> Event {
        Event {
            id: random_id(),
            time_ms: self.clock.wall().0.cast_signed(),
            action,
            reason: String::new(),
            actor: actor.clone(),
            namespace: name.namespace.0.clone(),
            name: name.name.clone(),
            location: location.clone(),
            items: Vec::new(),
        }
    }
}

impl Event {
    pub(crate) fn because(self, reason: &str) -> Self {
        Self { reason: reason.to_owned(), ..self }
    }

    /// Adds snapshot IDs or the locations of files.
    pub(crate) fn with(mut self, items: impl IntoIterator<Item = (String, Option<u64>)>) -> Self {
        let folder = format!("{}/", self.location);
        for (name, bytes) in items {
            let relative = name.strip_prefix(&folder).map(|rest| format!("./{rest}"));
            self.items.push((relative.unwrap_or(name), bytes));
        }
        self
    }

    /// The items as they were added.
    pub(crate) fn items(&self) -> impl Iterator<Item = (String, Option<u64>)> {
        self.items.iter().map(|(name, bytes)| (self.full_name(name), *bytes))
    }

    pub(super) fn keep_items_with(&mut self, text: &str) {
        let mut items = std::mem::take(&mut self.items);
        items.retain(|(name, _)| self.full_name(name).contains(text));
        self.items = items;
    }

    fn full_name(&self, item: &str) -> String {
        match item.strip_prefix("./") {
            Some(rest) => format!("{}/{rest}", self.location),
            None => item.to_owned(),
        }
    }

    pub(super) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("all keys are strings")
    }
}

/// Twelve hexadecimal digits.
pub(crate) fn random_id() -> String {
    hex::encode(&Uuid::new_v4().as_bytes()[10..])
}
