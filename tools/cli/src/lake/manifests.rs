//! Copies a snapshot: its manifest list, manifests, data files and delete files.
//! Rewriting changes a file's size, and engines trust the recorded one, so each size is passed up to the file above.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{Seek, Write};
use std::rc::Rc;

use futures_util::{StreamExt, TryStreamExt, stream};
use nilas_iceberg::fault::Fault;
use nilas_iceberg::manifest::{FieldName, Record};
use serde_json::Value;
use tokio::process::Command;
use tokio::sync::OnceCell;

use super::copier::Group;
use super::inventory::Entry;
use super::paths::{Paths, Route};
use super::store::{damaged, is_local};
use super::transfer::TRANSFERS_MAX;
use super::{Result, puffin};
use crate::exit::{Exit, Failure};
use crate::up::offline::query_program;

// From the Iceberg specification.
const MANIFEST_PATH: FieldName = (500, "manifest_path");
const MANIFEST_LENGTH: FieldName = (501, "manifest_length");
const STATUS: FieldName = (0, "status");
const DATA_FILE: FieldName = (2, "data_file");
const FILE_PATH: FieldName = (100, "file_path");
const FILE_FORMAT: FieldName = (101, "file_format");
const FILE_SIZE: FieldName = (104, "file_size_in_bytes");
const COLUMN_SIZES: FieldName = (108, "column_sizes");
const SPLIT_OFFSETS: FieldName = (132, "split_offsets");
const CONTENT: FieldName = (134, "content");
const REFERENCED_FILE: FieldName = (143, "referenced_data_file");
/// Each map, its key and its value.
const BOUNDS: [[FieldName; 3]; 2] = [
    [(125, "lower_bounds"), (126, "key"), (127, "value")],
    [(128, "upper_bounds"), (129, "key"), (130, "value")],
];
/// The column of a position delete file.
const DELETED_PATH: FieldName = (2_147_483_546, "file_path");
/// The ID that DuckDB has given that column.
const DUCKDB_DELETED_PATH: i64 = 2_147_483_646;
const STATUS_DELETED: i64 = 2;
const POSITION_DELETES: i64 = 1;

/// New sizes, by old path.
type Sizes = BTreeMap<String, u64>;

/// The manifests of one table.
pub(super) struct Manifests<'a> {
    group: &'a Group<'a>,
    /// Their new sizes, by old path. Most are in many snapshots.
    copied: RefCell<BTreeMap<String, Rc<OnceCell<u64>>>>,
}

/// A file that a manifest names.
struct File {
    bytes: Option<i64>,
    /// In upper case, if it has position deletes.
    deletes_format: Option<String>,
    is_live: bool,
}

impl File {
    /// Whether an earlier run's copy of the same path can stand for this file.
    fn may_be(&self, copy: &Entry) -> bool {
        match self.deletes_format {
            Some(_) => copy.is_rewritten,
            None => !copy.is_rewritten && self.bytes.is_none_or(|it| it <= copy.bytes as i64),
        }
    }
}

impl<'a> Manifests<'a> {
    pub(super) fn new(group: &'a Group<'a>) -> Manifests<'a> {
        Manifests { group, copied: RefCell::default() }
    }

    pub(super) async fn copy_snapshot(&self, snapshot: Value) -> Result<()> {
        if let Some(list) = snapshot["manifest-list"].as_str() {
            self.copy_list(list).await?;
        }
        // Format version 1 allows a snapshot to name its manifests itself.
        for path in snapshot["manifests"].as_array().into_iter().flatten().filter_map(Value::as_str)
        {
            self.copy_manifest_once(path).await?;
        }
        Ok(())
    }

    async fn copy_list(&self, path: &str) -> Result<()> {
        let (copier, route) = (self.group.copier, self.group.copier.paths.route(path)?);
        let ((list, version), mut sizes) = (copier.source.read(&route.from).await?, Sizes::new());
        Record::read_all(&route.from, &list, &mut |entry| {
            sizes.insert(text(entry, MANIFEST_PATH), 0);
        })
        .map_err(unreadable)?;
        for (manifest, bytes) in &mut sizes {
            *bytes = self.copy_manifest_once(manifest).await?;
        }
        let list = Record::rewrite_all(&route.from, &list, &mut |entry| {
            entry.set_integer(MANIFEST_LENGTH, sizes[&text(entry, MANIFEST_PATH)] as i64);
            move_field(entry, MANIFEST_PATH, &copier.paths);
        });
        self.group.write(&route, list.map_err(unreadable)?, version).await.map(drop)
    }

    /// Returns its new size.
    async fn copy_manifest_once(&self, path: &str) -> Result<u64> {
        let size = Rc::clone(self.copied.borrow_mut().entry(path.to_owned()).or_default());
        size.get_or_try_init(|| self.copy_manifest(path)).await.copied()
    }

    async fn copy_manifest(&self, path: &str) -> Result<u64> {
        let (group, copier) = (self.group, self.group.copier);
        let (route, _permit) = (copier.paths.route(path)?, copier.manifests.acquire().await);
        let (manifest, version) = copier.source.read(&route.from).await?;
        let mut copies = stream::iter(files_of(&route.from, &manifest)?)
            .map(|(path, file)| async move {
                let bytes = copy_file(group, &path, &file).await?;
                Ok::<_, Failure>(bytes.map(|bytes| (path, bytes)))
            })
            .buffer_unordered(TRANSFERS_MAX);
        let mut sizes = Sizes::new();
        while let Some(rewritten) = copies.try_next().await? {
            sizes.extend(rewritten);
        }
        // A delete file that was written again may have another size than before.
        if sizes.is_empty()
            && let Some(bytes) = group.reuse(&route, version, true)
        {
            return Ok(bytes);
        }
        let manifest = Record::rewrite_all(&route.from, &manifest, &mut |entry| {
            entry.edit_record(DATA_FILE, |file| move_file(file, &sizes, &copier.paths));
        });
        group.write(&route, manifest.map_err(unreadable)?, version).await
    }
}

/// By path, because several deletion vectors may share a file.
fn files_of(path: &str, manifest: &[u8]) -> Result<BTreeMap<String, File>> {
    let (mut files, mut is_manifest) = (BTreeMap::<String, File>::new(), true);
    Record::read_all(path, manifest, &mut |entry| {
        let is_live = entry.integer(STATUS) != Some(STATUS_DELETED);
        let found = entry.edit_record(DATA_FILE, |file| {
            let has_paths = file.integer(CONTENT) == Some(POSITION_DELETES);
            let deletes_format = has_paths.then(|| text(file, FILE_FORMAT).to_uppercase());
            let new = File { bytes: file.integer(FILE_SIZE), deletes_format, is_live };
            files.entry(text(file, FILE_PATH)).or_insert(new).is_live |= is_live;
        });
        is_manifest &= found.is_some();
    })
    .map_err(unreadable)?;
    if is_manifest { Ok(files) } else { Err(damaged(path, "an entry has no data_file")) }
}

/// Returns the new size of a file that is rewritten.
async fn copy_file(group: &Group<'_>, path: &str, file: &File) -> Result<Option<u64>> {
    let copier = group.copier;
    let route = match copier.paths.route(path) {
        Err(_) if !file.is_live => return Ok(None),
        route => route?,
    };
    let earlier = copier.copied(&route).filter(|it| it.source.is_some());
    let result = match &file.deletes_format {
        Some(format) => {
            let convert =
                async |content| rewrite_deletes(&route, format, content, &copier.paths).await;
            group.rewrite(&route, convert).await.map(Some)
        }
        None => copy_unchanged(group, &route, file.bytes).await.map(|()| None),
    };
    match (result, earlier) {
        // A file that this manifest removes may have expired since.
        (Err(failure), _) if is_local(&failure) && !file.is_live => Ok(None),
        (Err(failure), Some(earlier)) if is_local(&failure) && file.may_be(&earlier) => {
            copier.lost_files.borrow_mut().insert(route.from);
            Ok(Some(group.add(earlier)).filter(|_| file.deletes_format.is_some()))
        }
        (result, _) => {
            if copier.differs_from_backup(&route) {
                copier.changed_files.borrow_mut().insert(route.from);
            }
            result
        }
    }
}

async fn rewrite_deletes(
    route: &Route,
    format: &str,
    content: Vec<u8>,
    paths: &Paths,
) -> Result<Vec<u8>> {
    match format {
        "PARQUET" => rewrite_parquet(route, content, paths).await,
        "AVRO" => Record::rewrite_all(&route.from, &content, &mut |row| {
            move_field(row, DELETED_PATH, paths)
        })
        .map_err(unreadable),
        // A vector that was stored without its container has no path.
        "PUFFIN" if !content.starts_with(puffin::MAGIC) => Ok(content),
        "PUFFIN" => puffin::rewrite(&content, paths)
            .ok_or_else(|| damaged(&route.from, "its footer is damaged or compressed")),
        _ => {
            let cause = format!(
                "position deletes in {format} are not supported; compact the table, and expire its snapshots"
            );
            Err(damaged(&route.from, cause))
        }
    }
}

/// Copies a file that contains no paths, unless it is truncated.
async fn copy_unchanged(
    group: &Group<'_>,
    route: &Route,
    recorded_bytes: Option<i64>,
) -> Result<()> {
    let found = group.copier.source.find(&route.from).await?;
    if let Some(recorded) = recorded_bytes.filter(|it| *it > found.bytes as i64) {
        let cause = format!("it has only {} of its {recorded} bytes", found.bytes);
        return Err(damaged(&route.from, cause));
    }
    group.mirror_found(route, found).await.map(drop)
}

async fn rewrite_parquet(route: &Route, content: Vec<u8>, paths: &Paths) -> Result<Vec<u8>> {
    let mut command = Command::new(query_program()?);
    command.arg("--relocate-deletes").args(paths.moves.as_flattened()).kill_on_drop(true);
    let run = async move {
        let mut input = tempfile::tempfile()?;
        input.write_all(&content)?;
        input.rewind()?;
        drop(content);
        command.stdin(input).output().await
    };
    let output = run
        .await
        .map_err(|error| format!("cannot run nilas-query on a temporary file: {error}"))?;
    if !output.status.success() {
        let cause = String::from_utf8_lossy(&output.stderr);
        return Err(damaged(
            &route.from,
            format!("{} (nilas-query, {})", cause.trim(), output.status),
        ));
    }
    Ok(output.stdout)
}

fn move_file(file: &mut Record<'_>, sizes: &Sizes, paths: &Paths) {
    if let Some(bytes) = sizes.get(&text(file, FILE_PATH)) {
        file.set_integer(FILE_SIZE, *bytes as i64);
        file.set_null(COLUMN_SIZES);
        file.set_null(SPLIT_OFFSETS);
    }
    move_field(file, FILE_PATH, paths);
    move_field(file, REFERENCED_FILE, paths);
    if file.integer(CONTENT) == Some(POSITION_DELETES) {
        move_bounds(file, paths);
    }
}

/// Engines skip a delete file for data files outside the bounds of its paths, so bounds that may not hold are removed.
fn move_bounds(file: &mut Record<'_>, paths: &Paths) {
    let is_of_paths = |bound: &Record<'_>, key: FieldName| {
        bound.integer(key).is_some_and(|id| [DELETED_PATH.0, DUCKDB_DELETED_PATH].contains(&id))
    };
    let [lower, upper] = BOUNDS.map(|[map, key, value]| {
        file.edit_records(map, |bounds| {
            bounds.iter().find(|it| is_of_paths(it, key)).map(|it| text(it, value))
        })
        .flatten()
    });
    let still_hold =
        lower.zip(upper).is_some_and(|(lower, upper)| paths.keeps_order(&lower, &upper));
    for [map, key, value] in BOUNDS {
        file.edit_records(map, |bounds| {
            bounds.retain(|it| still_hold || !is_of_paths(it, key));
            for bound in bounds.iter_mut().filter(|it| is_of_paths(it, key)) {
                move_field(bound, value, paths);
            }
        });
    }
}

fn move_field(record: &mut Record<'_>, field: FieldName, paths: &Paths) {
    record.set_text(field, &paths.moved(&text(record, field)));
}

fn text(record: &Record<'_>, field: FieldName) -> String {
    record.text(field).unwrap_or_default().to_owned()
}

fn unreadable(fault: Fault) -> Failure {
    Exit::InvalidInput.because(fault.to_string())
}
