//! What of a table to read so that it is at hand: its planning metadata, as far as it has a place in the
//! store, and on demand its data. Pure: states in, pieces of objects out.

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

/// Ranges of data that lie no further apart are read as one.
const GAP_BYTES_MAX: u64 = 64 << 10;

/// Something to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Item {
    /// Where it is.
    pub(super) location: Box<str>,
    /// Which bytes, and how.
    pub(super) piece: Piece,
    /// Whether it is a Parquet footer, of a file of so many bytes; 0 if its size is unknown.
    pub(super) footer_of: Option<u64>,
    /// Whether the table's state already has a fault for it.
    pub(super) is_refused: bool,
    /// Who wants it.
    pub(super) tier: Tier,
    /// What tells it from other items.
    pub(super) hash: u64,
    /// What it takes of the store, about.
    pub(super) bytes: u64,
}

/// What a table's planning metadata comes to.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// What is to be read, in order.
    pub(super) items: Vec<Item>,
    /// All that is worth keeping and has room, read or not: by hash, with what it takes.
    pub(super) kept: HashMap<u64, u64>,
    /// Parts for which there was no room.
    pub(super) left_out: u64,
}

/// Plans the metadata of a state under a budget; what `at_hand` has need not be read again.
pub(super) fn metadata(
    state: &TableState,
    change: Option<&Change>,
    hottest: &[&str],
    room_bytes: u64,
    at_hand: &HashMap<u64, u64>,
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
        let bytes = at_hand.get(&hash).copied().unwrap_or_else(|| sectors(resident.part.bytes()));
        if taken + bytes > room_bytes {
            plan.left_out += 1;
            // The rest is counted, not listed.
            return ControlFlow::Continue(());
        }
        taken += bytes;
        plan.kept.insert(hash, bytes);
        if !at_hand.contains_key(&hash) {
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

/// Objects of the metadata are kept as such whatever their names; of other files so much of the end.
/// Puffin files of deletion vectors hold nothing else.
fn metadata_piece(resident: &Resident<'_>) -> Piece {
    let extent = match resident.part {
        Part::Whole { .. } => Extent::Whole,
        Part::Range(range) => Extent::Range(range),
        // Where it begins is not known before it is read.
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

/// Whether a rule or an order means a table's partition.
pub(super) fn means_partition(rule: &WarmRule, partition: &str) -> bool {
    rule.partitions.is_empty() || rule.partitions.iter().any(|glob| glob.matches(partition))
}

/// The data and delete files of a snapshot that a rule means.
pub(super) fn files<'a>(
    state: &'a TableState,
    snapshot_id: Option<i64>,
    rule: &WarmRule,
) -> Vec<File<'a>> {
    let snapshot = snapshot(state, snapshot_id);
    let mut seen: HashSet<&str> = HashSet::default();
    let mut files = Vec::new();
    for file in snapshot.into_iter().flat_map(|snapshot| state.files_of(snapshot)) {
        let is_meant = means_partition(rule, &file.partition.text);
        // Several vectors share a file, and no two files of a table share a name in a folder.
        let is_new = file.content != Content::DeletionVector || seen.insert(file.path.name);
        if is_meant && is_new {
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

/// The ids of columns, and of all that lies in them. The error names the one that the table has not.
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

/// How many of a table's columns these are, for an estimate.
pub(super) fn share_of_columns(metadata: &TableMetadata, ids: &HashSet<i32>) -> f64 {
    let current = metadata.fields.iter().filter(|field| field.current).count();
    if ids.is_empty() || current == 0 { 1.0 } else { ids.len() as f64 / current as f64 }
}

/// Whether a file can be read by column. Only its footer shows whether it is really encrypted.
pub(super) fn has_columns(file: &File<'_>) -> bool {
    (file.content, file.format) == (Content::Data, Format::Parquet)
}

/// The ranges of a file that some columns take.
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

/// Ranges with their uses, neighbours together, as engines read them.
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
