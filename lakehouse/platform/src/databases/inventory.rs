//! What an archive really holds. The ledger only knows what was put there, and a lifecycle rule, a failover to a replica
//! of the bucket or a person may have removed some of it. Names and sizes are checked here; `nilas wal verify` reads all.

use std::collections::BTreeMap;

use futures::TryStreamExt;
use jiff::Timestamp;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use serde_json::Value;

use super::archives::unavailable;
use super::ledger::Archive;
use crate::shared::error::Result;
use crate::shared::supervisor::protocol::Segment;

#[derive(Clone, Copy)]
pub(super) struct Inventory {
    /// `None` if even the one that the ledger knows of is gone.
    pub newest_segment: Option<Segment>,
    /// Whether it has a backup, and all WAL from there to the newest segment.
    pub is_intact: bool,
}

pub(super) struct StoredBackup {
    pub consistent_at: Timestamp,
    first_segment: Segment,
    stored_bytes: u64,
}

impl Inventory {
    /// `first` is where the newest backup begins. `segments` says of each whether it is complete.
    pub(super) fn new(
        archive: &Archive,
        first: Option<Segment>,
        segments: &BTreeMap<Segment, bool>,
    ) -> Inventory {
        let known = Segment::parse(&archive.newest_segment);
        let newest_segment = segments.keys().next_back().copied().filter(|it| Some(*it) >= known);
        let is_intact = first.zip(newest_segment).is_some_and(|(mut segment, newest)| {
            while segment < newest && segments.get(&segment) == Some(&true) {
                segment = segment.next();
            }
            segment == newest
        });
        Inventory { newest_segment, is_intact }
    }

    pub(super) async fn take(
        store: &dyn ObjectStore,
        folder: &Path,
        archive: &Archive,
    ) -> Result<Inventory> {
        let first = newest_backup(store, folder).await?.map(|backup| backup.first_segment);
        let start = first.map_or_else(|| archive.newest_segment.clone(), |it| it.to_string());
        // A listing begins after its offset, and the beginning of a name sorts before that name.
        let offset = folder.clone().join(start.get(..23).unwrap_or("0"));
        let mut objects = store.list_with_offset(Some(folder), &offset);
        let mut segments: BTreeMap<Segment, bool> = BTreeMap::new();
        while let Some(object) = objects.try_next().await.map_err(unavailable)? {
            let name = object.location.filename().unwrap_or_default();
            if let Some(segment) = Segment::parse(name.trim_end_matches(".partial")) {
                *segments.entry(segment).or_default() |= !name.ends_with(".partial");
            }
        }
        Ok(Inventory::new(archive, first, &segments))
    }
}

/// The newest backup of an archive that has its manifest and all its parts.
pub(super) async fn newest_backup(
    store: &dyn ObjectStore,
    folder: &Path,
) -> Result<Option<StoredBackup>> {
    let mut objects = store.list(Some(&folder.clone().join("backups")));
    let mut part_bytes: BTreeMap<String, u64> = BTreeMap::new();
    let mut manifests: BTreeMap<String, Path> = BTreeMap::new();
    while let Some(object) = objects.try_next().await.map_err(unavailable)? {
        let key = object.location.to_string();
        match key.rsplit_once('/') {
            Some((id, "manifest.json")) => drop(manifests.insert(id.to_owned(), object.location)),
            Some((id, name)) if name.ends_with(".tar.zst") => {
                *part_bytes.entry(id.to_owned()).or_default() += object.size;
            }
            _ => {}
        }
    }
    // An ID is the second at which the backup began, a hyphen, and a random part.
    let mut newest: Option<(String, StoredBackup)> = None;
    while let Some((id, path)) = manifests.pop_last() {
        let second = id.rsplit_once('-').unwrap_or_default().0.to_owned();
        if newest.as_ref().is_some_and(|it| it.0 != second) {
            break;
        }
        let object = match store.get(&path).await {
            Err(object_store::Error::NotFound { .. }) => continue,
            result => result.map_err(unavailable)?,
        };
        if let Some(backup) = parse_manifest(&object.bytes().await.map_err(unavailable)?)
            && part_bytes.get(&id) == Some(&backup.stored_bytes)
            && newest.as_ref().is_none_or(|it| it.1.first_segment < backup.first_segment)
        {
            newest = Some((second, backup));
        }
    }
    Ok(newest.map(|(_, backup)| backup))
}

fn parse_manifest(json: &[u8]) -> Option<StoredBackup> {
    let sealed: Value = serde_json::from_slice(json).ok()?;
    let manifest = &sealed["content"];
    let (timeline, start): (u32, String) =
        serde_json::from_value(manifest["start"].clone()).ok()?;
    let (high, low) = start.split_once('/')?;
    let position = u64::from_str_radix(&format!("{high}{low:0>8}"), 16).ok()?;
    let mut stored_bytes = 0_u64;
    for tar in manifest["tars"].as_array()? {
        for part in tar["parts"].as_array()? {
            stored_bytes = stored_bytes.checked_add(part["bytes"].as_u64()?)?;
        }
    }
    Some(StoredBackup {
        consistent_at: Timestamp::from_microsecond(manifest["consistent_at_us"].as_i64()?).ok()?,
        first_segment: Segment::containing(timeline, position),
        stored_bytes,
    })
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use object_store::memory::InMemory;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::databases::stream::Method;

    proptest! {
        #[test]
        fn an_archive_is_intact_until_any_object_is_lost(start in 0..1_u64 << 34, lost in 0..7_usize) {
            let first = Segment::containing(3, start);
            let manifest = json!({"content": {
                "start": [3, format!("{:X}/{:X}", start >> 32, start as u32)],
                "consistent_at_us": 1,
                "tars": [{"parts": [{"bytes": 1}, {"bytes": 1}]}],
            }});
            let mut archive = Archive::new(1, Method::Streaming);
            archive.newest_segment = first.next().next().to_string();
            let mut names = vec![first.to_string(), first.next().to_string()];
            names.push(format!("{}.partial", archive.newest_segment));
            names.extend(["manifest.json", "0.tar.zst", "1.tar.zst"].map(|it| format!("backups/t-1/{it}")));
            let (store, folder) = (InMemory::new(), Path::from("1"));
            for name in names.iter().filter(|it| Some(*it) != names.get(lost)) {
                let body = if name.ends_with("json") { manifest.to_string() } else { "x".to_owned() };
                store.put(&format!("1/{name}").into(), body.into()).now_or_never().unwrap().unwrap();
            }
            let inventory = Inventory::take(&store, &folder, &archive).now_or_never().unwrap();
            assert_eq!(inventory.unwrap().is_intact, lost == names.len());
        }
    }
}
