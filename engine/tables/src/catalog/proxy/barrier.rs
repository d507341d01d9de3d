//! The commit barrier. With write-back, a table's files may not have reached the origin yet, so a commit waits
//! until they have. The node supplies the wait; this module finds the commits and their tables' locations.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use nilas_catalog_client::Locations;
use nilas_iceberg::catalog::Resource;
use nilas_origin::BoxFuture;
use serde::Deserialize;

/// How long the node's barrier waits before it fails.
pub(super) const TIME_MAX: Duration = Duration::from_secs(30);

/// Completes once the origin has the earlier writes that a commit may refer to, or fails with the cause. Its argument
/// is the bucket and key prefix of the table, or `None` if the commit may refer to any write.
pub type CommitBarrier =
    Arc<dyn Fn(Option<(String, String)>) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// The fields of a create, register, commit or transaction that show where a table is.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Mutation {
    location: Option<String>,
    metadata_location: Option<String>,
    updates: Vec<Update>,
    table_changes: Vec<Mutation>,
}

#[derive(Deserialize)]
struct Update {
    location: Option<String>,
    snapshot: Option<Snapshot>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Snapshot {
    manifest_list: String,
}

/// Whether a request can make a table refer to new files. An unrecognised POST is assumed to.
pub(super) fn is_commit(method: &Method, resource: &Resource, path: &str) -> bool {
    method == Method::POST
        && match resource {
            Resource::Table(_) | Resource::Tables(_) => true,
            Resource::SeveralTables | Resource::Other => !path.ends_with("/rename"),
            _ => false,
        }
}

/// The bucket and prefix of the one table location that a commit names. The request is the only source, because
/// the watcher may know another table of that name: an older one, or one of another warehouse.
pub(super) fn location(body: &[u8], places: &Locations) -> Option<(String, String)> {
    let mutation: Mutation = serde_json::from_slice(body).ok()?;
    let mut named = Vec::new();
    for change in mutation.table_changes.iter().chain([&mutation]) {
        let snapshots = change.updates.iter().filter_map(|update| update.snapshot.as_ref());
        let files = snapshots.map(|snapshot| &snapshot.manifest_list);
        for file in files.chain(&change.metadata_location) {
            named.push(file.rsplit_once('/')?.0.strip_suffix("/metadata")?);
        }
        named.extend(change.updates.iter().filter_map(|update| update.location.as_deref()));
        named.extend(change.location.as_deref());
    }
    let mut folders = named.into_iter().map(|location| places.folder(location));
    let first = folders.next()??;
    let is_only = folders.all(|other| other.as_ref() == Some(&first));
    is_only.then(|| (first.0.into(), first.1.into()))
}
