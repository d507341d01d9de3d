//! The layers of writes against a model with one value for each unit of a device.
//! A unit is an eighth of a chunk, so that ranges often meet each other and the chunks' borders.

use proptest::prelude::*;

use super::*;
use crate::content::extents;
use crate::format::{Change, ChunkMap, ObjectId};

const UNIT: u64 = CHUNK_BYTES / 8;
const UNITS: u64 = 48;

/// The first and last unit in any order, and whether it writes data.
type Write = (u64, u64, bool);
/// Each unit's value: `None` if it was not written, and zero if it was trimmed.
type Model = [Option<u8>; UNITS as usize];

fn writes() -> impl Strategy<Value = Vec<Write>> {
    prop::collection::vec((0..UNITS, 0..UNITS, any::<bool>()), 0..5)
}

fn range_of(one: u64, other: u64) -> ByteRange {
    ByteRange::new(one.min(other) * UNIT, (one.max(other) + 1) * UNIT)
}

/// Every unit of every write gets another value than its neighbours, so that a shifted slice is noticed.
fn apply(layer: &mut Layer, model: &mut Model, writes: &[Write], salt: u64) {
    for (number, (one, other, has_data)) in (salt..).zip(writes) {
        let (range, mut data) = (range_of(*one, *other), Vec::new());
        for unit in range.start / UNIT..range.end / UNIT {
            let value = if *has_data { 1 + ((number * 49 + unit) % 250) as u8 } else { 0 };
            model[unit as usize] = Some(value);
            data.extend(vec![value; UNIT as usize]);
        }
        layer.insert(range, has_data.then(|| data.into()));
    }
}

fn both_layers(frozen: &[Write], recent: &[Write]) -> (Dirty, Model) {
    let (mut dirty, mut model) = (Dirty::default(), [None; _]);
    apply(&mut dirty.frozen, &mut model, frozen, 0);
    apply(&mut dirty.recent, &mut model, recent, 5);
    (dirty, model)
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

    #[test]
    fn a_read_sees_the_last_write(frozen in writes(), recent in writes(), ends in (0..UNITS, 0..UNITS)) {
        let ((dirty, model), range) = (both_layers(&frozen, &recent), range_of(ends.0, ends.1));
        let mut read = vec![u8::MAX; range.len() as usize];
        let gaps = overlay(|it| dirty.first_piece(it), range, &mut read);
        for (unit, bytes) in (range.start / UNIT..).zip(read.chunks(UNIT as usize)) {
            let expected = model[unit as usize];
            prop_assert!(bytes == vec![expected.unwrap_or(u8::MAX); UNIT as usize], "unit {}", unit);
            let is_gap = gaps.iter().any(|gap| gap.contains(range_of(unit, unit)));
            prop_assert_eq!(is_gap, expected.is_none());
        }
    }

    #[test]
    fn each_written_chunk_is_merged_or_trimmed_once(writes in writes()) {
        let (dirty, model) = both_layers(&writes, &[]);
        let Touched { chunks, trims } = dirty.frozen.touched();
        for (chunk, units) in (0..).zip(model.chunks(8)) {
            let merges = chunks.iter().filter(|it| **it == chunk).count();
            let trims = trims.iter().filter(|(start, end)| (*start..*end).contains(&chunk)).count();
            prop_assert_eq!(merges + trims, usize::from(units.iter().any(Option::is_some)));
            prop_assert!(trims == 0 || units == [Some(0); 8]);
        }
    }

    #[test]
    fn holes_are_what_was_trimmed_or_never_stored(
        (frozen, recent) in (writes(), writes()),
        stored in prop::collection::btree_set(0..6u32, 1..6),
        ends in (0..UNITS, 0..UNITS),
        count_max in 1..8usize,
    ) {
        let ((dirty, model), range) = (both_layers(&frozen, &recent), range_of(ends.0, ends.1));
        let mut map = ChunkMap::default();
        map.apply(&Change::Pack(ObjectId(1), stored.iter().copied().collect()));
        let is_hole = |unit: u64| {
            model[unit as usize].map_or(!stored.contains(&(unit as u32 / 8)), |value| value == 0)
        };
        let holes: Vec<bool> = (range.start / UNIT..range.end / UNIT).map(is_hole).collect();
        let runs = holes.chunk_by(|one, other| one == other).take(count_max);
        let expected: Vec<_> = runs.map(|run| (run.len() as u64 * UNIT, run[0])).collect();
        let found = extents(&dirty, &map, range, count_max);
        prop_assert_eq!(Vec::from_iter(found.iter().map(|it| (it.length, it.is_hole))), expected);
    }
}

#[test]
fn a_trim_of_any_length_is_one_range() {
    let mut layer = Layer::default();
    layer.insert(ByteRange::new(1, 2 << 40), None);
    assert_eq!(layer.touched(), Touched { chunks: vec![0], trims: vec![(1, 1 << 25)] });
}
