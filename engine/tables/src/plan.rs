//! Plans what to read to warm a table: its planning metadata, up to the store's budget, and on
//! request its data. The functions do no I/O; they map table states to byte ranges of objects.

use std::hash::BuildHasher;
use std::ops::ControlFlow;

use nilas_base::{ByteRange, HashMap, HashSet};
use nilas_cache::settings::METADATA_SECTOR_BYTES;
use nilas_iceberg::change::Change;
use nilas_iceberg::footer::{Footer, Part as ColumnPart};
use nilas_iceberg::manifest::{Content, File, FilePath, Format};
use nilas_iceberg::metadata::{Snapshot, TableMetadata};
use nilas_iceberg::residents::{self, Part, Resident, ResidentKind, ResidentPath};
use nilas_iceberg::state::{TableState, Tier};
use nilas_service::settings::WarmRule;

use super::reader::{Extent, Piece};

/// Data ranges with at most this gap between them are merged into one read.
const GAP_BYTES_MAX: u64 = 64 << 10;

/// One planned read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Item {
    pub(super) location: Box<str>,
    pub(super) piece: Piece,
    /// For a Parquet footer, the size of its file, or 0 if that is unknown.
    pub(super) footer_of: Option<u64>,
    /// Whether the table's state already has a fault for it.
    pub(super) is_refused: bool,
    /// Which snapshots need the item.
    pub(super) tier: Tier,
    /// Identifies the item by its location and range.
    pub(super) hash: u64,
    /// The approximate space that the item takes in the store.
    pub(super) bytes: u64,
}

/// The plan for warming a table's metadata.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The items to read, in order.
    pub(super) items: Vec<Item>,
    /// The size of every item within the budget, cached or not, by hash.
    pub(super) planned: HashMap<u64, u64>,
    /// The number of items that exceed the budget.
    pub(super) left_out: u64,
}

/// Plans the metadata reads of a state within `room_bytes`. Items that are already cached are not read again.
pub(super) fn metadata(
    state: &TableState,
    change: Option<&Change>,
    hottest: &[&str],
    room_bytes: u64,
    cached: &HashMap<u64, u64>,
) -> Plan {
    let mut plan = Plan::default();
    let mut taken = 0;
    let hasher = nilas_base::HashMap::<u64, u64>::default().hasher().clone();
    let (puffin_files, is_read) = (puffin_files(state), state.missing(1).is_empty());
    let mut footers: HashSet<u64> = HashSet::default();
    let end = residents::visit(state, change, hottest, |resident| {
        let is_footer = resident.kind == ResidentKind::Footer;
        // History may list a file with the size that it had before it was replaced.
        if is_footer && !footers.insert(hasher.hash_one(resident.path)) {
            return ControlFlow::Continue(());
        }
        if room_bytes - taken < METADATA_SECTOR_BYTES {
            plan.left_out += 1;
            return ControlFlow::Continue(());
        }
        let location: Box<str> = resident.path.to_string().into();
        let piece = metadata_piece(&resident);
        let hash = hasher.hash_one((&location, piece.extent.range().map(|it| (it.start, it.end))));
        let bytes = cached.get(&hash).copied().unwrap_or_else(|| sectors(resident.part.bytes()));
        if taken + bytes > room_bytes {
            plan.left_out += 1;
            // The rest is counted, not listed.
            return ControlFlow::Continue(());
        }
        taken += bytes;
        plan.planned.insert(hash, bytes);
        if !cached.contains_key(&hash) {
            let is_parquet = is_footer
                && matches!(resident.path, ResidentPath::File(it) if !puffin_files.contains(&it));
            let footer_of = is_parquet.then(|| piece.extent.range().map_or(0, |range| range.end));
            let is_refused = is_read && is_unread(state, &resident, &location);
            let tier = resident.tier;
            plan.items.push(Item { location, piece, footer_of, is_refused, tier, hash, bytes });
        }
        ControlFlow::Continue(())
    });
    debug_assert!(end.is_continue(), "all are visited");
    plan
}

fn puffin_files(state: &TableState) -> HashSet<FilePath<'_>> {
    let files = state.manifests().flat_map(|(_, manifest)| manifest.live_files());
    files.filter(|(_, file)| file.format == Format::Puffin).map(|(_, file)| file.path).collect()
}

/// Whether it is a manifest list or a manifest that the state does not hold.
fn is_unread(state: &TableState, resident: &Resident<'_>, location: &str) -> bool {
    match resident.kind {
        ResidentKind::ManifestList => resident.part.bytes() == 0,
        ResidentKind::Manifest => state.manifest(location).is_none(),
        _ => false,
    }
}

/// Metadata objects go to the metadata store whatever their names. Of a data file, only the footer range does. Puffin
/// files of deletion vectors contain nothing else.
fn metadata_piece(resident: &Resident<'_>) -> Piece {
    let extent = match resident.part {
        Part::Whole { .. } => Extent::Whole,
        Part::Range(range) => Extent::Range(range),
        // The start offset is unknown until the file has been read.
        Part::Suffix { count } => {
            return Piece { extent: Extent::Last(count), tail_start: None, gives_bytes: false };
        }
    };
    let start = extent.range().map_or(0, |range| range.start);
    match resident.kind {
        ResidentKind::Footer => Piece { extent, tail_start: Some(start), gives_bytes: false },
        _ => Piece { extent, tail_start: Some(0), gives_bytes: false },
    }
}

pub(super) fn sectors(bytes: u64) -> u64 {
    bytes.max(1).next_multiple_of(METADATA_SECTOR_BYTES)
}

/// Whether a rule selects a partition.
pub(super) fn selects_partition(rule: &WarmRule, partition: &str) -> bool {
    rule.partitions.is_empty() || rule.partitions.iter().any(|glob| glob.matches(partition))
}

/// The data and delete files of a snapshot that a rule selects.
pub(super) fn files<'a>(
    state: &'a TableState,
    snapshot_id: Option<i64>,
    rule: &WarmRule,
) -> Vec<File<'a>> {
    let snapshot = snapshot(state, snapshot_id);
    let mut seen: HashSet<&str> = HashSet::default();
    let mut files = Vec::new();
    for file in snapshot.into_iter().flat_map(|snapshot| state.files_of(snapshot)) {
        let is_selected = selects_partition(rule, &file.partition.text);
        // Several vectors share a file, and no two files of a table share a name in a folder.
        let is_new = file.content != Content::DeletionVector || seen.insert(file.path.name);
        if is_selected && is_new {
            files.push(file);
        }
    }
    files
}

fn snapshot(state: &TableState, id: Option<i64>) -> Option<&Snapshot> {
    state.metadata().snapshot(id.or(state.metadata().current_snapshot_id)?)
}

/// The manifest list or the manifests of a snapshot that were not read, so that [`files`] is incomplete.
pub(super) fn unread_manifests(state: &TableState, snapshot_id: Option<i64>) -> Vec<&str> {
    let Some(snapshot) = snapshot(state, snapshot_id) else { return Vec::new() };
    let Some(list) = state.list(snapshot) else {
        return Vec::from_iter(snapshot.manifest_list.as_deref());
    };
    list.manifests.iter().map(|it| &*it.path).filter(|it| state.manifest(it).is_none()).collect()
}

/// Returns the field IDs of the columns and their nested fields. The error is the name of an unknown column.
pub(super) fn field_ids(
    metadata: &TableMetadata,
    columns: &[String],
) -> Result<HashSet<i32>, String> {
    let mut ids = HashSet::default();
    for column in columns {
        let nested = format!("{column}.");
        let mut is_known = false;
        for field in metadata.fields.iter().filter(|field| field.current) {
            if *field.path == **column || field.path.starts_with(&nested) {
                is_known = true;
                ids.insert(field.id);
            }
        }
        if !is_known {
            return Err(column.clone());
        }
    }
    Ok(ids)
}

/// The fraction of the table's columns that `ids` selects, for a size estimate.
pub(super) fn share_of_columns(metadata: &TableMetadata, ids: &HashSet<i32>) -> f64 {
    let current = metadata.fields.iter().filter(|field| field.current).count();
    if ids.is_empty() || current == 0 { 1.0 } else { ids.len() as f64 / current as f64 }
}

/// Whether a file can be read by column. Only its footer shows whether it is really encrypted.
pub(super) fn has_columns(file: &File<'_>) -> bool {
    (file.content, file.format) == (Content::Data, Format::Parquet)
}

/// The byte ranges of the chunks of these columns.
pub(super) fn column_chunks(
    footer: &Footer,
    ids: &HashSet<i32>,
) -> impl Iterator<Item = ByteRange> {
    let data = footer.spans.iter().filter(|span| span.part == ColumnPart::Data);
    data.filter_map(|span| {
        let id = footer.columns.get(span.column as usize)?.field_id?;
        ids.contains(&id).then_some(span.range)
    })
}

/// Merges nearby ranges, as engines do when they read. A merged range gets the highest use count of its parts.
pub(super) fn coalesce(mut ranges: Vec<(ByteRange, u8)>) -> Vec<(ByteRange, u8)> {
    ranges.sort_unstable_by_key(|(range, _)| range.start);
    ranges.dedup_by(|(next, next_uses), (last, uses)| {
        let is_near = next.start <= last.end.saturating_add(GAP_BYTES_MAX);
        if is_near {
            (last.end, *uses) = (last.end.max(next.end), (*uses).max(*next_uses));
        }
        is_near
    });
    ranges
}
