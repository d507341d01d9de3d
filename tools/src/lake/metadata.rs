//! Copies one table from its metadata file: all snapshots, the statistics, and the earlier metadata files.
//! Members without paths keep their text, so that unknown ones and exact numbers survive.

use std::collections::BTreeMap;
use std::io::{Read, Write};

use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use nilas_iceberg::maintenance::{DELETION_LIST_PREFIX, EXPIRED_KEYS_PREFIX};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::catalog::Table;
use super::copier::Copier;
use super::manifests::Manifests;
use super::paths::{Paths, Route};
use super::store::{damaged, is_local, unless_missing};
use super::{Result, puffin};

/// The catalog's own limit.
const JSON_BYTES_MAX: u64 = 64 << 20;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
const FOLDER_PROPERTIES: [&str; 4] = [
    "write.data.path",
    "write.metadata.path",
    "write.object-storage.path",
    "write.folder-storage.path",
];
const STATISTICS: [&str; 2] = ["statistics", "partition-statistics"];

/// Returns the digest of the new metadata file.
pub(super) async fn copy_table(copier: &Copier, table: &Table) -> Result<String> {
    let mut file = MetadataFile::read(copier, &table.metadata).await?;
    // An interrupted adoption may have rewritten it already.
    if file.digest != table.digest && copier.rewritten_bytes(&file.route).await?.is_none() {
        return Err(damaged(&file.route.from, "it was altered after its commit"));
    }
    let mut manifests = Manifests::new(copier);
    for snapshot in file.get::<Vec<Value>>("snapshots")? {
        if let Some(list) = snapshot["manifest-list"].as_str() {
            manifests.copy_list(list).await?;
        }
        // Format version 1 allows a snapshot to name its manifests itself.
        for manifest in
            snapshot["manifests"].as_array().into_iter().flatten().filter_map(Value::as_str)
        {
            manifests.copy_manifest(manifest).await?;
        }
    }
    for member in STATISTICS {
        let mut entries = Vec::new();
        for entry in file.get::<Vec<Value>>(member)? {
            // Statistics and indexes can be computed again, so the table is whole without them.
            entries.extend(unless_missing(copy_statistics(copier, entry).await)?);
        }
        file.set(member, &entries);
    }
    copy_expired_keys(copier, &mut file).await?;
    let mut log = Vec::new();
    for entry in file.get::<Vec<Value>>("metadata-log")? {
        match copy_earlier(copier, entry["metadata-file"].as_str().unwrap_or_default()).await {
            Ok(()) => log.push(entry),
            Err(failure) if is_local(&failure) => {}
            Err(failure) => return Err(failure),
        }
    }
    file.set("metadata-log", &log);
    file.write(copier).await
}

async fn copy_expired_keys(copier: &Copier, file: &mut MetadataFile) -> Result<()> {
    let mut properties: BTreeMap<String, Value> = file.get("properties")?;
    for (_, value) in properties.iter_mut().filter(|it| it.0.starts_with(EXPIRED_KEYS_PREFIX)) {
        let mut segment: Value =
            serde_json::from_str(value.as_str().unwrap_or_default()).unwrap_or_default();
        let Some(path) = segment["file"].as_str() else { continue };
        let route = copier.paths.route(path)?;
        copier.mirror(&route).await?;
        segment["file"] = json!(route.to);
        *value = segment.to_string().into();
    }
    file.set("properties", &properties);
    Ok(())
}

async fn copy_statistics(copier: &Copier, mut entry: Value) -> Result<Value> {
    let route = copier.paths.route(entry["statistics-path"].as_str().unwrap_or_default())?;
    if entry.get("file-footer-size-in-bytes").is_none() {
        copier.mirror(&route).await?;
    } else {
        let bytes = match copier.rewritten_bytes(&route).await? {
            Some(bytes) => bytes,
            None => {
                let file = copier.source.read(&route.from).await?;
                copier
                    .write_rewritten(&route, puffin::rewrite(&file, &copier.paths).unwrap_or(file))
                    .await?
            }
        };
        entry["file-size-in-bytes"] = json!(bytes);
        let trailer = bytes.checked_sub(puffin::TRAILER_BYTES as u64).map(|start| start..bytes);
        if let Some(footer_bytes) =
            puffin::footer_bytes(&copier.destination.get(&route.to, trailer).await?.value)
        {
            entry["file-footer-size-in-bytes"] = json!(footer_bytes);
        }
    }
    entry["statistics-path"] = json!(route.to);
    Ok(entry)
}

/// Snapshots and statistics that only an earlier file names have expired, so their files are not copied.
async fn copy_earlier(copier: &Copier, path: &str) -> Result<()> {
    if copier.rewritten_bytes(&copier.paths.route(path)?).await?.is_some() {
        return Ok(());
    }
    let mut file = MetadataFile::read(copier, path).await?;
    for member in STATISTICS {
        file.members.remove(member);
    }
    file.write(copier).await.map(drop)
}

struct MetadataFile {
    route: Route,
    members: BTreeMap<String, Box<RawValue>>,
    /// Engines tell this from the name, which stays.
    is_compressed: bool,
    /// As it was read.
    digest: String,
}

impl MetadataFile {
    async fn read(copier: &Copier, path: &str) -> Result<MetadataFile> {
        let route = copier.paths.route(path)?;
        let mut json = copier.source.read(&route.from).await?;
        let is_compressed = json.starts_with(&GZIP_MAGIC);
        if is_compressed {
            let compressed = std::mem::take(&mut json);
            let mut decoder = MultiGzDecoder::new(&compressed[..]).take(JSON_BYTES_MAX);
            decoder.read_to_end(&mut json).map_err(|error| damaged(&route.from, error))?;
        }
        let members = serde_json::from_slice(&json).map_err(|error| damaged(&route.from, error))?;
        Ok(MetadataFile { route, members, is_compressed, digest: digest(&json) })
    }

    fn get<T: DeserializeOwned + Default>(&self, member: &str) -> Result<T> {
        let text = self.members.get(member).map_or("null", |it| it.get());
        let value: Option<T> =
            serde_json::from_str(text).map_err(|error| damaged(&self.route.from, error))?;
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

    /// Returns the new digest.
    async fn write(mut self, copier: &Copier) -> Result<String> {
        self.move_paths(&copier.paths)?;
        let mut content = serde_json::to_vec(&self.members).expect("it was read as JSON");
        if content.len() as u64 > JSON_BYTES_MAX {
            return Err(damaged(
                &self.route.from,
                "it is too large with its new paths; expire snapshots",
            ));
        }
        let digest = digest(&content);
        if self.is_compressed {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
            encoder.write_all(&content).expect("writing to memory cannot fail");
            content = encoder.finish().expect("writing to memory cannot fail");
        }
        copier.write_rewritten(&self.route, content).await?;
        Ok(digest)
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
    hex::encode(&Sha256::digest(json)[..16])
}
