//! Copies one table from its metadata file: all snapshots, the statistics, and the earlier metadata files.
//! Members without paths keep their text, so that unknown ones and exact numbers survive.

use std::collections::BTreeMap;
use std::io::{Read, Write};

use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use futures_util::{StreamExt, TryStreamExt, stream};
use nilas_iceberg::maintenance::{DELETION_LIST_PREFIX, EXPIRED_KEYS_PREFIX};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use super::copier::Group;
use super::digest::Digest;
use super::manifests::Manifests;
use super::paths::Paths;
use super::state::Table;
use super::store::{damaged, is_local, unless_missing};
use super::{Result, puffin};

/// The catalog's own limit.
const JSON_BYTES_MAX: u64 = 64 << 20;
/// Most snapshots add little to the previous one, so their time goes into waiting for small reads.
const SNAPSHOTS_IN_FLIGHT_MAX: usize = 8;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
const FOLDER_PROPERTIES: [&str; 4] = [
    "write.data.path",
    "write.metadata.path",
    "write.object-storage.path",
    "write.folder-storage.path",
];
const STATISTICS: [&str; 2] = ["statistics", "partition-statistics"];

/// Returns the digest of the new metadata file.
pub(super) async fn copy_table(group: &Group<'_>, table: &Table) -> Result<String> {
    let (paths, route) = (&group.copier.paths, group.copier.paths.route(&table.metadata)?);
    let (content, version) = group.copier.source.read(&route.from).await?;
    let mut file = MetadataFile::parse(&route.from, content)?;
    let location: String = file.get("location")?;
    // An interrupted adoption may have rewritten it already.
    let is_adopted =
        group.copier.destination.is_adoption() && paths.moved_folder(&location) == location;
    if file.digest != table.digest && !is_adopted {
        return Err(damaged(&route.from, "it was altered after its commit"));
    }
    let manifests = Manifests::new(group);
    let snapshots = file.get::<Vec<Value>>("snapshots")?;
    let copies = stream::iter(snapshots).map(|snapshot| manifests.copy_snapshot(snapshot));
    copies.buffer_unordered(SNAPSHOTS_IN_FLIGHT_MAX).try_collect::<()>().await?;
    for member in STATISTICS {
        let mut entries = Vec::new();
        for entry in file.get::<Vec<Value>>(member)? {
            // Statistics and indexes can be computed again, so the table is whole without them.
            entries.extend(unless_missing(copy_statistics(group, entry).await)?);
        }
        file.set(member, &entries);
    }
    copy_expired_keys(group, &mut file).await?;
    let mut log = Vec::new();
    for entry in file.get::<Vec<Value>>("metadata-log")? {
        match copy_earlier(group, entry["metadata-file"].as_str().unwrap_or_default()).await {
            Ok(()) => log.push(entry),
            Err(failure) if is_local(&failure) => {}
            Err(failure) => return Err(failure),
        }
    }
    file.set("metadata-log", &log);
    let (content, digest) = file.encode(paths)?;
    group.write(&route, content, version).await?;
    Ok(digest)
}

async fn copy_expired_keys(group: &Group<'_>, file: &mut MetadataFile) -> Result<()> {
    let mut properties: BTreeMap<String, Value> = file.get("properties")?;
    for (_, value) in properties.iter_mut().filter(|it| it.0.starts_with(EXPIRED_KEYS_PREFIX)) {
        let mut segment: Value =
            serde_json::from_str(value.as_str().unwrap_or_default()).unwrap_or_default();
        let Some(path) = segment["file"].as_str() else { continue };
        let route = group.copier.paths.route(path)?;
        group.mirror(&route).await?;
        segment["file"] = json!(route.to);
        *value = segment.to_string().into();
    }
    file.set("properties", &properties);
    Ok(())
}

async fn copy_statistics(group: &Group<'_>, mut entry: Value) -> Result<Value> {
    let copier = group.copier;
    let route = copier.paths.route(entry["statistics-path"].as_str().unwrap_or_default())?;
    if entry.get("file-footer-size-in-bytes").is_none() {
        group.mirror(&route).await?;
    } else {
        let convert =
            async |file: Vec<u8>| Ok(puffin::rewrite(&file, &copier.paths).unwrap_or(file));
        let bytes = group.rewrite(&route, convert).await?;
        entry["file-size-in-bytes"] = json!(bytes);
        let trailer = bytes.checked_sub(puffin::TRAILER_BYTES as u64).map(|start| start..bytes);
        if let Some(footer_bytes) =
            puffin::footer_bytes(&copier.destination.store.get(&route.to, trailer).await?.value)
        {
            entry["file-footer-size-in-bytes"] = json!(footer_bytes);
        }
    }
    entry["statistics-path"] = json!(route.to);
    Ok(entry)
}

/// Snapshots and statistics that only an earlier file names have expired, so their files are not copied.
async fn copy_earlier(group: &Group<'_>, path: &str) -> Result<()> {
    let (paths, route) = (&group.copier.paths, group.copier.paths.route(path)?);
    let convert = async |content| {
        let mut file = MetadataFile::parse(&route.from, content)?;
        for member in STATISTICS {
            file.members.remove(member);
        }
        Ok(file.encode(paths)?.0)
    };
    group.rewrite(&route, convert).await.map(drop)
}

struct MetadataFile {
    /// At the source.
    path: String,
    members: BTreeMap<String, Box<RawValue>>,
    /// Engines tell this from the name, which stays.
    is_compressed: bool,
    /// As it was read.
    digest: String,
}

impl MetadataFile {
    fn parse(path: &str, mut json: Vec<u8>) -> Result<MetadataFile> {
        let is_compressed = json.starts_with(&GZIP_MAGIC);
        if is_compressed {
            let compressed = std::mem::take(&mut json);
            let mut decoder = MultiGzDecoder::new(&compressed[..]).take(JSON_BYTES_MAX);
            decoder.read_to_end(&mut json).map_err(|error| damaged(path, error))?;
        }
        let members = serde_json::from_slice(&json).map_err(|error| damaged(path, error))?;
        Ok(MetadataFile { path: path.to_owned(), members, is_compressed, digest: digest(&json) })
    }

    fn get<T: DeserializeOwned + Default>(&self, member: &str) -> Result<T> {
        let text = self.members.get(member).map_or("null", |it| it.get());
        let value: Option<T> =
            serde_json::from_str(text).map_err(|error| damaged(&self.path, error))?;
        Ok(value.unwrap_or_default())
    }

    /// Adds no member.
    fn set(&mut self, member: &str, value: &impl Serialize) {
        if let Some(text) = self.members.get_mut(member) {
            *text = to_raw_value(value).expect("it was read as JSON");
        }
    }

    fn move_paths(&mut self, paths: &Paths) -> Result<()> {
        self.set("location", &paths.moved_folder(&self.get::<String>("location")?));
        let mut properties: BTreeMap<String, Value> = self.get("properties")?;
        // These lists name the original's files.
        properties.retain(|name, _| !name.starts_with(DELETION_LIST_PREFIX));
        for name in FOLDER_PROPERTIES {
            if let Some(Value::String(folder)) = properties.get_mut(name) {
                *folder = paths.moved_folder(folder);
            }
        }
        self.set("properties", &properties);
        for member in ["snapshots", "metadata-log"] {
            let mut entries: Vec<BTreeMap<String, Value>> = self.get(member)?;
            for (name, value) in entries.iter_mut().flatten() {
                if ["manifest-list", "manifests", "metadata-file"].contains(&name.as_str()) {
                    move_value(value, paths);
                }
            }
            self.set(member, &entries);
        }
        Ok(())
    }

    /// Returns the content with the new paths, and its digest.
    fn encode(mut self, paths: &Paths) -> Result<(Vec<u8>, String)> {
        self.move_paths(paths)?;
        let mut content = serde_json::to_vec(&self.members).expect("it was read as JSON");
        if content.len() as u64 > JSON_BYTES_MAX {
            return Err(damaged(
                &self.path,
                "it is too large with its new paths; expire snapshots",
            ));
        }
        let digest = digest(&content);
        if self.is_compressed {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
            encoder.write_all(&content).expect("writing to memory cannot fail");
            content = encoder.finish().expect("writing to memory cannot fail");
        }
        Ok((content, digest))
    }
}

fn move_value(value: &mut Value, paths: &Paths) {
    match value {
        Value::String(path) => *path = paths.moved(path),
        Value::Array(items) => items.iter_mut().for_each(|item| move_value(item, paths)),
        _ => {}
    }
}

fn digest(json: &[u8]) -> String {
    Digest::of(json).to_string()
}
