//! An inventory says what one backup consists of. docs/FORMATS.md describes its objects, none of which ever changes.
//!
//! The inventory has the catalog's state, and names the *pages* that list the backup's objects. A page is named by its
//! content, and ends where the hash of a name says so. A new object therefore changes one page, and consecutive
//! inventories share all others.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::rc::Rc;

use futures_util::{StreamExt, TryStreamExt, stream};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::Result;
use super::digest::{Digest, Version, slot_of};
use super::state::{self, State};
use super::store::{Condition, Store, check_version, damaged, is_damage};
use super::transfer::TRANSFERS_MAX;

pub(super) const FOLDER: &str = "_nilas/backups/";
pub(super) const INVENTORIES: &str = "_nilas/backups/inventories/";
pub(super) const PAGES: &str = "_nilas/backups/pages/";
/// The pages of runs that have not finished.
pub(super) const PROGRESS: &str = "_nilas/backups/progress/";
/// Objects that were replaced or deleted, by their digests.
pub(super) const VERSIONS: &str = "_nilas/backups/versions/";
/// The group of the objects that belong to no table or database.
pub(super) const OTHER_OBJECTS: &str = "objects";
/// The group of all tables' files, in an inventory that was made from a listing.
pub(super) const ALL_TABLES: &str = "tables";
pub(super) const VERSION: u64 = 1;
const EXTENSION: &str = ".json.zst";
/// The average. Such a page has about 20 KiB.
const PAGE_ENTRIES: usize = 512;
pub(super) const PAGE_ENTRIES_MAX: usize = 8 * PAGE_ENTRIES;
const JSON_BYTES_MAX: u64 = 256 << 20;

#[derive(Deserialize, Serialize)]
pub(super) struct Inventory {
    pub(super) version: u64,
    /// Counts from 1. It orders the backups, because their clocks may be wrong.
    pub(super) number: u64,
    /// When the run had copied everything.
    pub(super) time_ms: i64,
    pub(super) keep_ms: u64,
    /// What the run could not copy.
    pub(super) incomplete: Vec<String>,
    pub(super) databases: usize,
    pub(super) files: usize,
    pub(super) bytes: u64,
    /// With the paths of the backup's location.
    pub(super) catalog: State,
    /// The pages of each group.
    pub(super) groups: BTreeMap<String, Vec<Digest>>,
}

/// One object of a backup.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub(super) struct Entry {
    pub(super) name: Rc<str>,
    pub(super) bytes: u64,
    pub(super) digest: Digest,
    /// At the destination. While a listing shows it, the object need not be read to know its digest.
    pub(super) etag: Version,
    /// The version at the source, if that is known.
    pub(super) source: Option<Version>,
    /// Whether it has other paths than at the source.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_rewritten: bool,
}

/// The entries of each table by its metadata file, and of each database by its folder. A group is sorted by name.
pub(super) type Groups = BTreeMap<String, Vec<Entry>>;

/// An inventory with the content of its pages.
pub(super) struct Backup {
    pub(super) inventory: Inventory,
    pub(super) groups: Groups,
    /// By group, why one of its pages cannot be read.
    pub(super) damage: BTreeMap<String, String>,
}

impl Inventory {
    pub(super) fn name(number: u64) -> String {
        format!("{INVENTORIES}{number:010}{EXTENSION}")
    }

    /// Oldest first.
    pub(super) async fn numbers(store: &Store) -> Result<Vec<u64>> {
        let listed: Vec<_> = store.list_all(INVENTORIES).try_collect().await?;
        let numbers = listed.iter().filter_map(|it| {
            let number = it.name.strip_prefix(INVENTORIES)?.strip_suffix(EXTENSION)?;
            number.parse::<u32>().ok().map(u64::from).filter(|n| Inventory::name(*n) == it.name)
        });
        Ok(Vec::from_iter(BTreeSet::from_iter(numbers)))
    }

    pub(super) async fn read(store: &Store, number: u64) -> Result<Inventory> {
        let path = store.path(&Inventory::name(number));
        let json: Value = parse(&path, &decompress(&path, &store.read(&path).await?)?)?;
        check_version(&path, &json, VERSION)?;
        check_version(&path, &json["catalog"], state::VERSION_MAX)?;
        let inventory = Inventory::deserialize(json).map_err(|error| damaged(&path, error))?;
        if inventory.number != number {
            return Err(damaged(&path, format!("it describes backup {}", inventory.number)));
        }
        Ok(inventory)
    }

    /// Fails if another run has taken the number.
    pub(super) async fn write(&self, store: &Store) -> Result<()> {
        let json = serde_json::to_vec(self).expect("all keys are strings");
        let path = store.path(&Inventory::name(self.number));
        store.put(&path, compress(&json).into(), &Condition::Absent).await.map(drop)
    }
}

impl Backup {
    pub(super) async fn read(store: &Store, number: u64) -> Result<Backup> {
        let inventory = Inventory::read(store, number).await?;
        let (mut groups, mut damage) = (Groups::new(), BTreeMap::new());
        let all =
            inventory.groups.iter().flat_map(|(key, ids)| ids.iter().map(move |id| (key, id)));
        let mut pages = stream::iter(all)
            .map(|(key, id)| async move { (key, read_page(store, PAGES, *id).await) })
            .buffered(TRANSFERS_MAX);
        while let Some((key, page)) = pages.next().await {
            match page {
                Ok(entries) => groups.entry(key.clone()).or_default().extend(entries),
                Err(failure) if is_damage(&failure) => {
                    damage.insert(key.clone(), failure.message);
                }
                Err(failure) => return Err(failure),
            }
        }
        drop(pages);
        Ok(Backup { inventory, groups, damage })
    }

    /// `None` unless all pages of the group were read.
    pub(super) fn group(&self, key: &str) -> Option<&[Entry]> {
        self.groups.get(key).filter(|_| !self.damage.contains_key(key)).map(Vec::as_slice)
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.groups.values().flatten()
    }

    /// The pages that were found intact.
    pub(super) fn sound_pages(&self) -> BTreeSet<Digest> {
        let sound = self.inventory.groups.iter().filter(|it| !self.damage.contains_key(it.0));
        sound.flat_map(|it| it.1).copied().collect()
    }
}

pub(super) fn page_name(folder: &str, id: Digest) -> String {
    format!("{folder}{id}{EXTENSION}")
}

/// The inverse of [`page_name`].
pub(super) fn page_id(folder: &str, name: &str) -> Option<Digest> {
    Digest::parse(name.strip_prefix(folder)?.strip_suffix(EXTENSION)?)
}

pub(super) fn version_name(digest: Digest) -> String {
    format!("{VERSIONS}{digest}")
}

pub(super) fn split_into_pages(entries: &[Entry]) -> impl Iterator<Item = &[Entry]> {
    let pages = entries.split_inclusive(|it| slot_of(&it.name, PAGE_ENTRIES) == 0);
    pages.flat_map(|page| page.chunks(PAGE_ENTRIES_MAX))
}

/// Writes the page unless it is among the `existing` ones.
pub(super) async fn write_page(
    store: &Store,
    folder: &str,
    entries: &[Entry],
    existing: &BTreeSet<Digest>,
) -> Result<Digest> {
    let json = serde_json::to_vec(entries).expect("all keys are strings");
    let id = Digest::of(&json);
    if !existing.contains(&id) {
        let path = store.path(&page_name(folder, id));
        store.put(&path, compress(&json).into(), &Condition::Any).await?;
    }
    Ok(id)
}

pub(super) async fn read_page(store: &Store, folder: &str, id: Digest) -> Result<Vec<Entry>> {
    let path = store.path(&page_name(folder, id));
    let json = decompress(&path, &store.read(&path).await?)?;
    if Digest::of(&json) != id {
        return Err(damaged(&path, "its content does not match its name"));
    }
    parse(&path, &json)
}

fn parse<T: DeserializeOwned>(path: &str, json: &[u8]) -> Result<T> {
    serde_json::from_slice(json).map_err(|error| damaged(path, error))
}

fn compress(json: &[u8]) -> Vec<u8> {
    let encode = || {
        let mut encoder = zstd::Encoder::new(Vec::new(), zstd::DEFAULT_COMPRESSION_LEVEL)?;
        encoder.include_checksum(true)?;
        encoder.write_all(json)?;
        encoder.finish()
    };
    encode().expect("writing to memory cannot fail")
}

fn decompress(path: &str, content: &[u8]) -> Result<Vec<u8>> {
    let mut json = Vec::new();
    zstd::Decoder::new(content)
        .and_then(|decoder| decoder.take(JSON_BYTES_MAX).read_to_end(&mut json))
        .map_err(|error| damaged(path, error))?;
    Ok(json)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entries(numbers: impl Iterator<Item = u32>) -> Vec<Entry> {
        let entry = |number| Entry {
            name: format!("tables/t/{number:06}").into(),
            bytes: 1,
            digest: Digest::of(""),
            etag: Version::ZERO,
            source: None,
            is_rewritten: false,
        };
        numbers.map(entry).collect()
    }

    #[test]
    fn a_new_object_changes_at_most_two_pages() {
        let before = entries((0..10_000).filter(|it| *it != 3000));
        let after = entries(0..10_000);
        let old = Vec::from_iter(split_into_pages(&before));
        assert!(old.len() > 10 && old.concat() == before);
        assert!(split_into_pages(&after).filter(|page| !old.contains(page)).count() <= 2);
    }

    proptest! {
        #[test]
        fn damage_never_gives_other_entries(at: usize, byte: u8) {
            let page = entries(0..3);
            let mut content = compress(&serde_json::to_vec(&page).unwrap());
            let at = at % content.len();
            content[at] = byte;
            for damaged in [&content[..], &content[..at]] {
                if let Ok(read) = decompress("", damaged).and_then(|it| parse::<Vec<Entry>>("", &it)) {
                    prop_assert_eq!(&read, &page);
                }
            }
        }
    }
}
