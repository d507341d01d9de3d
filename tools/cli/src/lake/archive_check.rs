//! Checks that a database can be rebuilt from the archive in a copy: a backup has all its parts, and the WAL after it has
//! no gap. Only names and sizes are compared; `nilas wal verify` reads the content.

use std::collections::BTreeMap;

use nilas_wal::archive::{MARKER_NAME, Marker, checked_file, unseal};
use nilas_wal::name::{FileName, Segment, SegmentSize};

use super::Result;
use super::store::{Store, damaged, missing, unless_missing};
use crate::wal::Manifest;

/// The database's objects, by name. The store may have others, which belong to earlier backups.
pub(super) type Sizes<'a> = BTreeMap<&'a str, u64>;

/// `last_known` is the newest segment by the database's ledger.
pub(super) async fn check(
    store: &Store,
    archive: &str,
    sizes: &Sizes<'_>,
    last_known: Option<Segment>,
) -> Result<()> {
    let marker = store.path(&format!("{archive}{MARKER_NAME}"));
    if !sizes.contains_key(format!("{archive}{MARKER_NAME}").as_str()) {
        return Err(missing(&marker));
    }
    let size = serde_json::from_slice::<Marker>(&store.read(&marker).await?)
        .map_err(|error| damaged(&marker, error))?
        .segment_bytes;
    let mut segment = newest_backup_start(store, archive, sizes, size).await?;
    let files = sizes.keys().filter_map(|name| {
        let name = name.strip_prefix(archive)?;
        name.parse::<FileName>().ok().or_else(|| checked_file(name))
    });
    let newest = files.filter_map(FileName::segment).chain(last_known).fold(segment, Ord::max);
    let has = |file: FileName| sizes.contains_key(format!("{archive}{file}").as_str());
    while has(FileName::Segment(segment)) {
        segment = size.next(segment);
    }
    if segment > newest || (segment == newest && has(FileName::Partial(segment))) {
        return Ok(());
    }
    Err(missing(&store.path(&format!("{archive}{segment}"))))
}

/// The first segment of the newest backup that is whole.
async fn newest_backup_start(
    store: &Store,
    archive: &str,
    sizes: &Sizes<'_>,
    size: SegmentSize,
) -> Result<Segment> {
    let folder = format!("{archive}backups/");
    let is_manifest = |name: &&&str| name.starts_with(&folder) && name.ends_with("/manifest.json");
    for name in sizes.keys().rev().filter(is_manifest) {
        if let Some(sealed) = unless_missing(store.read(&store.path(name)).await)?
            && let Ok(manifest) = unseal::<Manifest>(&sealed)
            && has_all_parts(archive, sizes, &manifest)
        {
            return Ok(manifest.first_segment(size));
        }
    }
    Err(damaged(&store.path(&folder), "no backup has its manifest and all its parts"))
}

fn has_all_parts(archive: &str, sizes: &Sizes<'_>, manifest: &Manifest) -> bool {
    manifest.parts().all(|(name, checksum)| {
        sizes.get(format!("{archive}{name}").as_str()) == Some(&checksum.bytes())
    })
}
