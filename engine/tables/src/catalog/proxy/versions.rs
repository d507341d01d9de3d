//! Compares the tables that the proxy relays with what the node knows of them. Another version is a
//! commit hint. A table that was created again in the same place may also reuse the old table's paths,
//! so its load waits until the shards no longer serve the old files.

use std::sync::Mutex;
use std::time::Duration;

use http::StatusCode;
use nilas_base::{HashMap, Monotonic};
use nilas_iceberg::catalog::{Envelope, TableName};
use nilas_iceberg::metadata::TableMetadata;
use serde::Deserialize;
use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_64;

use super::message::Reply;
use super::{Proxy, lock};

/// How long loads wait for a recreated table, counted from the first. The watcher may be unable to load it.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The hash of a table's version, or `None` if the table does not exist.
type Version = Option<u64>;

/// What the watcher knows of a table.
struct Watched {
    version: Version,
    /// The other version that last caused a hint. A caller may see another table than the watcher does, or none, and
    /// must not cause a poll with every load.
    hinted: Option<Version>,
}

#[derive(Default, Deserialize, PartialEq, Eq)]
#[serde(default, rename_all = "kebab-case")]
struct Identity {
    table_uuid: Option<String>,
    location: String,
}

impl Identity {
    fn is_replaced_by(&self, new: &Identity) -> bool {
        let uuids = self.table_uuid.as_ref().zip(new.table_uuid.as_ref());
        uuids.is_some_and(|(old, new)| !old.eq_ignore_ascii_case(new))
            && self.location.trim_end_matches('/') == new.location.trim_end_matches('/')
    }
}

/// The table whose files the shards serve under a name.
struct Indexed {
    identity: Identity,
    /// Set by the first load that shows its replacement.
    wait_ends: Option<Monotonic>,
}

/// The watched tables of a catalog that has a proxy.
#[derive(Default)]
pub(in crate::catalog) struct Versions {
    watched: Mutex<HashMap<TableName, Watched>>,
    indexed: Mutex<HashMap<TableName, Indexed>>,
    reindexed: Notify,
}

impl Versions {
    /// Records the version that the watcher has loaded, or that it has none to compare.
    pub(in crate::catalog) fn set_watched(&self, table: &TableName, version: Option<&str>) {
        let mut watched = lock(&self.watched);
        match version {
            Some(it) => watched.insert(table.clone(), Watched { version: hash(it), hinted: None }),
            None => watched.remove(table),
        };
    }

    /// Records which table the shards now serve under a name, if any.
    pub(in crate::catalog) fn set_indexed(&self, table: &TableName, new: Option<&TableMetadata>) {
        let identity = new.map(|metadata| Identity {
            table_uuid: metadata.uuid.as_deref().map(str::to_owned),
            location: metadata.location.to_string(),
        });
        let mut indexed = lock(&self.indexed);
        if indexed.get(table).map(|it| &it.identity) == identity.as_ref() {
            return;
        }
        match identity {
            Some(identity) => indexed.insert(table.clone(), Indexed { identity, wait_ends: None }),
            None => indexed.remove(table),
        };
        self.reindexed.notify_waiters();
    }

    fn knows(&self, table: &TableName) -> bool {
        let is_watched = lock(&self.watched).contains_key(table);
        is_watched || lock(&self.indexed).contains_key(table)
    }

    /// Whether a version differs from the watcher's, and has not caused a hint yet.
    fn is_news(&self, table: &TableName, version: Version) -> bool {
        let mut watched = lock(&self.watched);
        let other = watched.get_mut(table).filter(|it| it.version != version);
        other.is_some_and(|it| it.hinted.replace(version) != Some(version))
    }

    /// How long a load of `new` may still wait, if the shards serve a table that it has replaced.
    fn wait(&self, table: &TableName, new: &Identity, now: Monotonic) -> Option<Duration> {
        let mut indexed = lock(&self.indexed);
        let old = indexed.get_mut(table).filter(|it| it.identity.is_replaced_by(new))?;
        let ends = *old.wait_ends.get_or_insert(now.after(WAIT_MAX));
        (now < ends).then(|| ends.since(now))
    }
}

fn hash(version: &str) -> Version {
    Some(xxh3_64(version.as_bytes()))
}

impl Proxy {
    /// Acts on the catalog's response to a load, before the client gets it.
    pub(super) async fn compare_with_node(&self, table: &TableName, reply: &Reply) {
        let versions = &self.status.proxy.versions;
        if !versions.knows(table) {
            return;
        }
        let (version, identity) = match reply.status() {
            StatusCode::NOT_FOUND => (None, Identity::default()),
            StatusCode::OK => {
                let Ok(envelope) = Envelope::parse(reply.body()) else { return };
                let Some(version) = envelope.table_version() else { return };
                (hash(&version), envelope.get("metadata").unwrap_or_default())
            }
            _ => return,
        };
        if versions.is_news(table, version) {
            self.catalogs.hint(&self.settings.name, table.clone());
        }
        loop {
            // Created before the check, so that it misses no notification.
            let reindexed = versions.reindexed.notified();
            let Some(wait) = versions.wait(table, &identity, self.clock.now()) else { return };
            if tokio::time::timeout(wait, reindexed).await.is_err() {
                return;
            }
        }
    }
}
