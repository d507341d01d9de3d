//! Assigns rows to nodes. Identical vectors share one, because a search that enters a large group of
//! them would fill its list with the group and never leave it.

use std::hash::{BuildHasher, Hasher};

use foldhash::fast::FixedState;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use nilas_base::Rng;

use super::{Build, BuildError};
use crate::vector::index::{Index, Location, NodeRows};
use crate::vector::row_set::RowSet;
use crate::vector::vectors::Segment;

pub(super) struct Nodes<'a> {
    /// Ordered by path, which gives the files their numbers.
    pub(super) segments: Vec<Segment<'a>>,
    /// The nodes of `previous` keep their numbers, and new ones follow in random order.
    pub(super) rows: NodeRows,
    /// The index to extend.
    pub(super) previous: Option<&'a Index>,
    pub(super) skipped_rows: u64,
}

impl<'a> Nodes<'a> {
    pub(super) fn assign(build: &Build<'a>) -> Result<Nodes<'a>, BuildError> {
        let mut segments = build.segments.to_vec();
        segments.sort_by_key(|segment| segment.path);
        // A table can list a file twice. Searches scan the second one.
        segments.dedup_by_key(|segment| segment.path);
        let (mut usable, mut skipped_rows) = (Vec::new(), 0);
        for Segment { vectors, rows, .. } in &segments {
            let mut live = RowSet::all(vectors.len());
            rows.inspect(|rows| live.intersect(rows));
            let rows = vectors.usable(build.parameters.metric, build.dimension, *rows);
            skipped_rows += (live.count() - rows.count()) as u64;
            usable.push(rows);
        }
        if u32::try_from(usable.iter().map(RowSet::count).sum::<usize>()).is_err() {
            return Err(BuildError::Invalid(format!("an index holds at most {} rows", u32::MAX)));
        }
        let kept = build.previous.and_then(|previous| keep(build, previous, &segments, &usable));
        let previous = build.previous.filter(|_| kept.is_some());
        let mut rows = kept.unwrap_or_default();
        for Location { file, row } in rows.all() {
            usable[file as usize].remove(row);
        }
        let mut added = Vec::with_capacity(usable.iter().map(RowSet::count).sum());
        for (file, rows) in (0..).zip(&usable) {
            added.extend(rows.iter().map(|row| Location { file, row }));
        }
        // Tables are often sorted by topic, and the graph's entry nodes must be a fair sample.
        Rng::from_seed(added.len() as u64).shuffle(&mut added);
        add(build, &segments, &mut rows, added)?;
        Ok(Nodes { segments, rows, previous, skipped_rows })
    }
}

/// The rows of `previous` with their new file numbers, if it can be extended.
fn keep(
    build: &Build<'_>,
    previous: &Index,
    segments: &[Segment<'_>],
    usable: &[RowSet],
) -> Option<NodeRows> {
    let kind = (previous.parameters, previous.field_id, previous.dimension);
    if kind != (build.parameters, build.field_id, build.dimension) {
        return None;
    }
    let mut numbers = vec![None; previous.files.len()];
    for (number, segment) in (0..).zip(segments) {
        previous.file_of(&segment.into()).inspect(|old| numbers[*old] = Some(number));
    }
    let moved = |&Location { file, row }: &Location| {
        let file: u32 = numbers[file as usize]?;
        usable[file as usize].contains(row).then_some(Location { file, row })
    };
    let NodeRows { first, duplicates } = &previous.rows;
    Some(NodeRows {
        first: first.iter().map(moved).collect::<Option<_>>()?,
        duplicates: duplicates
            .iter()
            .map(|(node, at)| Some((*node, moved(at)?)))
            .collect::<Option<_>>()?,
    })
}

/// Gives each of `added` the node of an identical vector, or a new one.
fn add(
    build: &Build<'_>,
    segments: &[Segment<'_>],
    rows: &mut NodeRows,
    added: Vec<Location>,
) -> Result<(), BuildError> {
    let vector = |at: Location| segments[at.file as usize].vectors.point(at.row).values;
    let NodeRows { first, duplicates } = rows;
    let mut nodes = HashTable::with_capacity(first.len() + added.len());
    for (node, at) in (0_u32..).zip(&*first) {
        build.progress.check()?;
        nodes.insert_unique(hash(vector(*at)), node, |it| hash(vector(first[*it as usize])));
    }
    for at in added {
        build.progress.check()?;
        let of = |node: &u32| vector(first[*node as usize]);
        match nodes.entry(hash(vector(at)), |it| of(it) == vector(at), |it| hash(of(it))) {
            Entry::Occupied(node) => duplicates.push((*node.get(), at)),
            Entry::Vacant(slot) => {
                slot.insert(first.len() as u32);
                first.push(at);
            }
        }
    }
    duplicates.sort_unstable();
    first.shrink_to_fit();
    duplicates.shrink_to_fit();
    Ok(())
}

fn hash(vector: &[f32]) -> u64 {
    let mut hasher = FixedState::default().build_hasher();
    // Adding zero turns -0 into the +0 that it equals.
    vector.iter().for_each(|component| hasher.write_u32((component + 0.0).to_bits()));
    hasher.finish()
}
