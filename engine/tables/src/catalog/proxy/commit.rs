//! Reads which files a commit adds to its tables, so that the barrier can wait for only those.
//! It only parses the request: the barrier itself is in `nilas_write_back`.

use std::sync::Arc;

use nilas_iceberg::catalog::Resource;
use nilas_net::percent::encode_query;
use nilas_origin::BoxFuture;
use serde::Deserialize;

/// The tables of one transaction whose folders are looked up.
const TABLES_MAX: usize = 16;
/// Parts of the names of the updates that add no files, or only those that [`Update`] reads.
const KNOWN_SUBJECTS: [&str; 10] = [
    "snapshot",
    "statistics",
    "schema",
    "spec",
    "sort-order",
    "properties",
    "location",
    "uuid",
    "format-version",
    "encryption-key",
];

/// Completes once the origin has the files of a commit, or fails with the cause. It returns false if they are not all
/// known. It has then waited for [`CommitFiles::folders`], and the tables may have others.
pub type FileBarrier =
    Arc<dyn Fn(CommitFiles) -> BoxFuture<'static, Result<bool, String>> + Send + Sync>;

/// What a commit says about its files. All are locations, such as `s3://bucket/key`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommitFiles {
    /// The manifest list of each new snapshot, with the snapshot's ID.
    pub manifest_lists: Vec<(String, Option<i64>)>,
    /// The metadata files of tables that are registered.
    pub metadata_files: Vec<String>,
    /// Files that name no others, such as statistics.
    pub other_files: Vec<String>,
    /// The folders of its tables, as far as they are known.
    pub folders: Vec<String>,
    /// Whether it may add files other than those above.
    pub is_partial: bool,
}

/// A create, register, commit or transaction.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Mutation {
    name: Option<String>,
    identifier: Option<Identifier>,
    metadata_location: Option<String>,
    updates: Option<Vec<Update>>,
    table_changes: Option<Vec<Mutation>>,
}

#[derive(Deserialize)]
struct Identifier {
    namespace: Vec<String>,
    name: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Update {
    action: String,
    location: Option<String>,
    snapshot: Option<Snapshot>,
    statistics: Option<Statistics>,
    partition_statistics: Option<Statistics>,
    /// The properties that are set.
    updates: Option<Properties>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Snapshot {
    snapshot_id: Option<i64>,
    manifest_list: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Statistics {
    statistics_path: String,
}

#[derive(Deserialize)]
struct Properties {
    #[serde(rename = "write.data.path")]
    data_path: Option<String>,
}

impl CommitFiles {
    /// Reads the body of a request for which `barrier::is_commit` holds.
    pub(super) fn read(resource: &Resource, body: &[u8]) -> CommitFiles {
        let mut files = CommitFiles::default();
        match (resource, serde_json::from_slice::<Mutation>(body).unwrap_or_default()) {
            (_, Mutation { metadata_location: Some(file), .. }) => {
                files.folders.extend(table_of(&file));
                files.metadata_files.push(file);
            }
            // A new table is empty.
            (Resource::Tables(_), Mutation { name: Some(_), .. }) => {}
            (_, Mutation { table_changes: Some(changes), .. }) => {
                changes.into_iter().for_each(|change| files.add_updates(change.updates));
            }
            (_, mutation) => files.add_updates(mutation.updates),
        }
        files
    }

    /// All files in these folders.
    pub(super) fn in_folders(folders: Vec<String>) -> CommitFiles {
        CommitFiles { folders, is_partial: true, ..CommitFiles::default() }
    }

    /// Whether the commit certainly adds no file.
    pub(super) fn is_empty(&self) -> bool {
        !self.is_partial
            && self.manifest_lists.is_empty()
            && self.metadata_files.is_empty()
            && self.other_files.is_empty()
    }

    fn add_updates(&mut self, updates: Option<Vec<Update>>) {
        self.is_partial |= updates.is_none();
        for update in updates.into_iter().flatten() {
            self.is_partial |= !KNOWN_SUBJECTS.iter().any(|it| update.action.contains(it));
            self.folders.extend(update.location);
            self.folders.extend(update.updates.and_then(|it| it.data_path));
            let statistics = update.statistics.into_iter().chain(update.partition_statistics);
            self.other_files.extend(statistics.map(|it| it.statistics_path));
            if let Some(Snapshot { snapshot_id, manifest_list }) = update.snapshot {
                self.folders.extend(table_of(&manifest_list));
                self.manifest_lists.push((manifest_list, snapshot_id));
            }
        }
    }
}

/// The location of the table that has this file in its `metadata` folder.
fn table_of(file: &str) -> Option<String> {
    Some(file.rsplit_once('/')?.0.strip_suffix("/metadata")?.to_owned())
}

/// The paths at which the tables of a commit are loaded; `None` if they are not known. A table that is being registered
/// has none. `separator` is the catalog's `namespace-separator`, which is percent-encoded.
pub(super) fn table_paths(
    resource: &Resource,
    path: &str,
    body: &[u8],
    separator: Option<&str>,
) -> Option<Vec<String>> {
    if let Resource::Table(_) = resource {
        return Some(vec![path.to_owned()]);
    }
    let mutation: Mutation = serde_json::from_slice(body).ok()?;
    if mutation.metadata_location.is_some() {
        return Some(Vec::new());
    }
    let root = path.strip_suffix("/transactions/commit")?;
    let encode = |text: &String| {
        let mut encoded = Vec::new();
        encode_query(text.as_bytes(), &mut encoded);
        String::from_utf8_lossy(&encoded).into_owned()
    };
    let changes = mutation.table_changes.filter(|changes| changes.len() <= TABLES_MAX)?;
    let path_of = |change: Mutation| {
        let Identifier { namespace, name } = change.identifier?;
        let levels: Vec<String> = namespace.iter().map(encode).collect();
        let namespace = levels.join(separator.unwrap_or("%1F"));
        let path = format!("{root}/namespaces/{namespace}/tables/{}", encode(&name));
        matches!(Resource::parse(&path, separator)?, Resource::Table(_)).then_some(path)
    };
    changes.into_iter().map(path_of).collect()
}
