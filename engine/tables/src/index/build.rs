//! Builds the next file index from the previous one and the tables that changed, and finds the files whose cached
//! versions can no longer be relied on.

use std::sync::Arc;

use nilas_base::HashSet;
use nilas_cache::port::table_index::Retired;
use nilas_catalog_client::Locations;
use nilas_iceberg::change::{
    Change, contradicts, has_resized_manifest, rewritten_files, rewritten_objects,
};
use nilas_iceberg::manifest::{Content, File, FilePath, Format};
use nilas_iceberg::mapper::{
    FileFormat, FileKind, FooterCache, ListedFile, Mapper, MapperBuilder, TableNumber,
};
use nilas_iceberg::state::TableState;

use super::TableUpdate;
use crate::registry::{Generation, TableId};

/// Builds an index; `footers` keeps those of its files that have not been rewritten.
pub(super) fn build(
    old: &Mapper,
    updates: &[TableUpdate],
    places: &Locations,
    footers: &mut FooterCache,
) -> (Mapper, Invalidations) {
    let mut builder = MapperBuilder::from_old(old);
    let (mut gone, mut rewritten, mut doubtful) = (Vec::new(), Vec::new(), Vec::new());
    let mut cooled = Vec::new();
    for update in updates {
        let table = builder.table(&update.id.to_string());
        let mut listing =
            Listing { builder: &mut builder, old, table, places, doubtful: &mut doubtful };
        let before = rewritten.len();
        apply(&mut listing, update, &mut gone, &mut rewritten);
        if rewritten.len() > before {
            cooled.push(update.id.clone());
        }
    }
    let object = |path: &str| {
        let (bucket, key) = places.object(path)?;
        Some((Box::<str>::from(bucket), Box::<str>::from(key)))
    };
    let mut replaced: Retired = rewritten.iter().filter_map(|path| object(path)).collect();
    replaced.append(&mut doubtful);
    replaced.iter().for_each(|(bucket, key)| footers.forget(bucket.as_bytes(), key.as_bytes()));
    let mapper = builder.build(footers);
    let is_listed = |(bucket, key): &(Box<str>, Box<str>)| {
        mapper.file(bucket.as_bytes(), key.as_bytes()).is_some()
    };
    let gone =
        gone.iter().filter_map(|path| object(path)).filter(|name| !is_listed(name)).collect();
    replaced.retain(is_listed);
    (mapper, Invalidations { gone, replaced, cooled })
}

/// Updates the index for one table. Collects the paths that it may have stopped listing, and those that it may now list
/// with other content.
fn apply(
    listing: &mut Listing<'_>,
    TableUpdate { generation, state, indexed, .. }: &TableUpdate,
    gone: &mut Vec<Box<str>>,
    rewritten: &mut Vec<Box<str>>,
) {
    let Some(state) = state else {
        // A table that is still in the catalog but could not be read keeps its files.
        if *generation == Generation::MAX {
            listing.builder.drop_table(listing.table);
            indexed.iter().for_each(|state| all_paths(state, gone));
        }
        return;
    };
    let is_replaced = is_replaced(indexed, state);
    match &indexed[..] {
        [before] if !is_replaced && state.is_complete() && before.is_complete() => {
            change(listing, (before, state), gone);
        }
        _ => {
            if is_replaced || state.is_complete() {
                listing.builder.drop_table(listing.table);
                indexed.iter().for_each(|state| all_paths(state, gone));
            }
            state.live_files().for_each(|file| listing.file(file));
            state.objects().into_iter().for_each(|path| listing.object(state, path));
        }
    }
    if is_replaced {
        return indexed.iter().for_each(|state| all_paths(state, rewritten));
    }
    for before in indexed {
        for file in rewritten_files(before, state) {
            listing.file(file.file());
            rewritten.push(file.file().path.to_string().into());
        }
        let known = before.objects();
        let objects = rewritten_objects(before.metadata(), state.metadata());
        for path in objects.iter().filter(|path| known.contains(path)) {
            listing.object(state, path);
            if state.metadata().metadata_log.iter().any(|entry| entry.path == *path) {
                listing
                    .doubtful
                    .extend(listing.places.object(path).map(|it| (it.0.into(), it.1.into())));
            } else {
                rewritten.push(Box::from(&**path));
            }
        }
    }
}

/// What the cache must invalidate when a new index replaces the previous one.
#[derive(Default)]
pub(super) struct Invalidations {
    /// Files that no table lists any more.
    pub(super) gone: Retired,
    /// Files that are still listed, but whose content may have changed.
    pub(super) replaced: Retired,
    /// Tables with such files; they are warmed again.
    pub(super) cooled: Vec<TableId>,
}

/// Whether a state contradicts those that the index has under its name.
pub(super) fn is_replaced(indexed: &[Arc<TableState>], state: &TableState) -> bool {
    indexed.iter().any(|indexed| {
        contradicts(indexed.metadata(), state.metadata()) || has_resized_manifest(indexed, state)
    })
}

/// Applies the difference between two complete states of a table to the index.
fn change(
    listing: &mut Listing<'_>,
    (before, after): (&TableState, &TableState),
    gone: &mut Vec<Box<str>>,
) {
    let change = Change::between(before, after);
    // A Puffin file that has lost one of its vectors is listed for the others.
    let vectors = |file: &File<'_>| file.content == Content::DeletionVector;
    let has_lost_vectors = change.removed.iter().any(|it| vectors(&it.file()));
    let still_listed: HashSet<FilePath<'_>> = match has_lost_vectors {
        true => after.live_files().filter(vectors).map(|file| file.path).collect(),
        false => HashSet::default(),
    };
    let removed = change.removed.iter().map(|it| it.file().path);
    let files = removed.filter(|path| !still_listed.contains(path)).map(|it| it.to_string());
    for path in files.chain(change.objects_removed.iter().map(|path| path.to_string())) {
        if let Some((bucket, key)) = listing.places.object(&path) {
            listing.builder.remove(bucket.as_bytes(), key.as_bytes(), listing.table);
        }
        gone.push(path.into());
    }
    change.added.iter().for_each(|added| listing.file(added.file()));
    change.objects_added.iter().for_each(|path| listing.object(after, path));
}

fn all_paths(state: &TableState, paths: &mut Vec<Box<str>>) {
    paths.extend(state.live_files().map(|file| file.path.to_string().into()));
    paths.extend(state.objects().into_iter().map(|path| Box::from(&**path)));
}

struct Listing<'a> {
    builder: &'a mut MapperBuilder,
    table: TableNumber,
    places: &'a Locations,
    old: &'a Mapper,
    /// Files to revalidate that do not make this table cold: earlier documents, and files that another table listed first.
    doubtful: &'a mut Retired,
}

impl Listing<'_> {
    fn file(&mut self, file: File<'_>) {
        let path = file.path.to_string();
        let Some((bucket, key)) = self.places.object(&path) else { return };
        let partition = self.builder.partition(self.table, &file.partition.text);
        let (kind, format) = (kind(file.content), format(file.format));
        let listed = ListedFile { partition, kind, format, bytes: file.size, rows: file.records };
        self.add(bucket, key, listed);
    }

    fn object(&mut self, state: &TableState, path: &str) {
        let Some((bucket, key)) = self.places.object(path) else { return };
        let partition = self.builder.partition(self.table, "");
        let (kind, format, bytes) = object_kind(state, path);
        let listed = ListedFile { partition, kind, format, bytes, rows: 0 };
        self.add(bucket, key, listed);
    }

    fn add(&mut self, bucket: &str, key: &str, listed: ListedFile) {
        let known = self.old.file(bucket.as_bytes(), key.as_bytes());
        if known.is_some_and(|fact| fact.table != self.table) {
            self.doubtful.push((bucket.into(), key.into()));
        }
        self.builder.add(bucket.as_bytes(), key.as_bytes(), listed);
    }
}

/// Returns the kind, format and size (0 if unknown) of a metadata object.
fn object_kind(state: &TableState, path: &str) -> (FileKind, FileFormat, u64) {
    let metadata = state.metadata();
    if let Some(manifest) = state.manifest_file(path) {
        return (FileKind::Manifest, FileFormat::Avro, manifest.length);
    }
    if let Some(file) = metadata.statistics.iter().find(|file| *file.path == *path) {
        return (FileKind::Statistics, FileFormat::Puffin, file.size);
    }
    if let Some(file) = metadata.partition_statistics.iter().find(|file| *file.path == *path) {
        return (FileKind::Statistics, FileFormat::Other, file.size);
    }
    let is_list = metadata.snapshots.iter().any(|it| it.manifest_list.as_deref() == Some(path));
    match is_list {
        true => (FileKind::ManifestList, FileFormat::Avro, 0),
        false => (FileKind::Metadata, FileFormat::Json, 0),
    }
}

fn kind(content: Content) -> FileKind {
    match content {
        Content::Data => FileKind::Data,
        Content::PositionDeletes => FileKind::PositionDeletes,
        Content::EqualityDeletes => FileKind::EqualityDeletes,
        Content::DeletionVector => FileKind::DeletionVector,
        Content::Other => FileKind::Other,
    }
}

fn format(format: Format) -> FileFormat {
    match format {
        Format::Parquet => FileFormat::Parquet,
        Format::Avro => FileFormat::Avro,
        Format::Orc => FileFormat::Orc,
        Format::Puffin => FileFormat::Puffin,
        Format::Other => FileFormat::Other,
    }
}
