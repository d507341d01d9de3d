//! The backups of an archive. Each has a folder below `backups/` with its parts and a manifest. While it is written or
//! deleted, the folder also has an object `unfinished`, so a folder with neither that nor a manifest is damaged.

use std::collections::BTreeMap;

use bytes::Bytes;
use jiff::Timestamp;
use nilas_wal::archive::{Checksum, seal, unseal};
use nilas_wal::name::{Lsn, Segment, SegmentSize};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::super::bucket::{Archive, FILE_BYTES_MAX, Listing, Source};
use super::parts::retry;
use crate::exit::Failure;

const FOLDER: &str = "backups/";
const MANIFEST_NAME: &str = "manifest.json";
const UNFINISHED_NAME: &str = "unfinished";

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(in crate::wal) id: String,
    pub(in crate::wal) system_identifier: String,
    pub(in crate::wal) postgres_version: String,
    /// The timeline and the position at which its WAL begins, and at which it is consistent.
    pub(in crate::wal) start: (u32, Lsn),
    pub(in crate::wal) stop: (u32, Lsn),
    /// No commit before `stop` is later than this. It is the server's time, in microseconds since 1970.
    pub(in crate::wal) consistent_at_us: i64,
    pub(in crate::wal) tars: Vec<Tar>,
}

/// The tar file of the data directory, or of a tablespace.
#[derive(Clone, Serialize, Deserialize)]
pub(in crate::wal) struct Tar {
    pub(in crate::wal) tablespace: Option<Tablespace>,
    /// Before compression.
    pub(in crate::wal) bytes: u64,
    pub(in crate::wal) parts: Vec<Checksum>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(in crate::wal) struct Tablespace {
    pub(in crate::wal) oid: u32,
    pub(in crate::wal) path: String,
}

/// The name of a part within the archive.
pub(super) fn part_name(id: &str, tablespace: Option<&Tablespace>, number: usize) -> String {
    let tar = tablespace.map_or("base".to_owned(), |it| it.oid.to_string());
    format!("{FOLDER}{id}/{tar}.{number:07}.tar.zst")
}

impl Manifest {
    pub(in crate::wal) fn consistent_at(&self) -> Timestamp {
        Timestamp::from_microsecond(self.consistent_at_us).unwrap_or(Timestamp::MAX)
    }

    pub(crate) fn first_segment(&self, size: SegmentSize) -> Segment {
        size.segment(self.start.0, self.start.1)
    }

    pub(in crate::wal) fn bytes(&self) -> u64 {
        self.tars.iter().map(|tar| tar.bytes).sum()
    }

    pub(in crate::wal) fn stored_bytes(&self) -> u64 {
        self.parts().map(|(_, checksum)| checksum.bytes()).sum()
    }

    /// All parts with their names.
    pub(crate) fn parts(&self) -> impl Iterator<Item = (String, &Checksum)> {
        self.tars.iter().flat_map(|tar| self.parts_of(tar))
    }

    pub(super) fn parts_of<'a>(
        &'a self,
        tar: &'a Tar,
    ) -> impl Iterator<Item = (String, &'a Checksum)> {
        let name = |number| part_name(&self.id, tar.tablespace.as_ref(), number);
        tar.parts.iter().enumerate().map(move |(number, checksum)| (name(number), checksum))
    }

    /// As commands report it.
    pub(in crate::wal) fn summary(&self) -> Value {
        json!({
            "id": self.id,
            "postgres_version": self.postgres_version,
            "timeline": self.stop.0,
            "start": self.start.1,
            "stop": self.stop.1,
            "consistent_at": self.consistent_at().to_string(),
            "bytes": self.bytes(),
            "stored_bytes": self.stored_bytes(),
        })
    }
}

/// See the module.
#[derive(Default)]
pub(in crate::wal) struct Catalog {
    /// Oldest first.
    pub(in crate::wal) backups: Vec<Manifest>,
    /// The IDs of unfinished backups, each with the time of its last upload.
    pub(in crate::wal) unfinished: Vec<(String, Option<Timestamp>)>,
    /// A message for each manifest that is damaged or missing.
    pub(in crate::wal) defects: Vec<String>,
    listing: Listing,
}

impl Catalog {
    pub(in crate::wal) async fn load(archive: &Archive) -> Result<Catalog, Failure> {
        let listing = archive.list_prefix(FOLDER).await?;
        let mut modified: BTreeMap<&str, Option<Timestamp>> = BTreeMap::new();
        for (name, listed) in &listing {
            let id = name.strip_prefix(FOLDER).and_then(|it| it.split_once('/'));
            // Some tools add empty objects for folders.
            if let Some((id, _)) = id.filter(|(_, file)| !file.is_empty()) {
                let latest = modified.entry(id).or_default();
                *latest = listed.modified.max(*latest);
            }
        }
        let mut catalog = Catalog::default();
        for (id, modified) in modified {
            let name = format!("{FOLDER}{id}/{MANIFEST_NAME}");
            let manifest = match archive.read(&name, Source::Origin, FILE_BYTES_MAX).await? {
                Some(object) => unseal::<Manifest>(&object),
                None if listing.contains_key(&format!("{FOLDER}{id}/{UNFINISHED_NAME}")) => {
                    catalog.unfinished.push((id.to_owned(), modified));
                    continue;
                }
                None => Err("is missing".to_owned()),
            };
            match manifest {
                Ok(manifest) => catalog.backups.push(Manifest { id: id.to_owned(), ..manifest }),
                Err(cause) => catalog.defects.push(format!(
                    "{}/{name} {cause}; put a good copy there, or delete its folder",
                    archive.location
                )),
            }
        }
        catalog.backups.sort_by_key(|backup| (backup.consistent_at_us, backup.stop));
        Ok(Catalog { listing, ..catalog })
    }

    /// Whether the listing has all parts of a backup, with their lengths.
    pub(in crate::wal) fn has_parts(&self, backup: &Manifest) -> bool {
        let bytes = |name: &String| self.listing.get(name).map(|listed| listed.bytes);
        backup.parts().all(|(name, checksum)| bytes(&name) == Some(checksum.bytes()))
    }
}

impl Archive {
    pub(super) async fn begin_backup(&self, id: &str) -> Result<(), Failure> {
        let note = Bytes::from_static(b"This backup is being written or deleted.\n");
        retry(|| self.write(format!("{FOLDER}{id}/{UNFINISHED_NAME}"), note.clone())).await
    }

    pub(super) async fn finish_backup(&self, manifest: &Manifest) -> Result<(), Failure> {
        let (folder, object) = (format!("{FOLDER}{}", manifest.id), Bytes::from(seal(manifest)));
        let name = format!("{folder}/{MANIFEST_NAME}");
        retry(|| self.write(&name, object.clone())).await?;
        // Beside a manifest it means nothing, so a failure does not matter.
        let _ = self.delete(format!("{folder}/{UNFINISHED_NAME}")).await;
        Ok(())
    }

    pub(in crate::wal) async fn delete_backup(&self, id: &str) -> Result<(), Failure> {
        let folder = format!("{FOLDER}{id}/");
        let unfinished = format!("{folder}{UNFINISHED_NAME}");
        self.begin_backup(id).await?;
        self.delete(format!("{folder}{MANIFEST_NAME}")).await?;
        for name in self.list_prefix(&folder).await?.keys().filter(|it| **it != unfinished) {
            self.delete(name).await?;
        }
        self.delete(unfinished).await
    }
}
