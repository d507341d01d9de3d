//! Tests the ledger against a log of every read, damaged checkpoints, and the choice of hot
//! columns.

use std::io::Cursor;

use nilas_base::ByteRange;
use proptest::collection::vec;
use proptest::prelude::*;

use super::transition::Demand;
use super::*;
use crate::footer::{Column, Footer, Part, Span};

const HALF_LIFE: Duration = Duration::from_secs(10);
const NOW: UnixMillis = UnixMillis(100_000);

/// Table, partition, field id, bytes, time.
type Read = (u8, u8, i32, u64, u64);

fn reads(partitions: u8) -> impl Strategy<Value = Vec<Read>> {
    vec((0..3_u8, 0..partitions, -2..6, 1..1_u64 << 30, 0..NOW.0), 1..200)
}

fn read_of(chunks: &[(i32, u64)]) -> FieldHeat {
    let mut heat = FieldHeat::default();
    heat.count(chunks.iter().copied());
    heat
}

fn play(reads: &[Read], memory_bytes_max: usize) -> Ledger {
    let mut ledger = Ledger::new(HALF_LIFE, memory_bytes_max);
    for (table, partition, field, bytes, at) in reads {
        let heat = read_of(&[(*field, *bytes)]);
        ledger.add(&table.to_string(), &partition.to_string(), &heat, UnixMillis(*at));
        assert!(ledger.usage().memory_bytes <= memory_bytes_max);
    }
    ledger
}

fn check_against_log(ledger: &Ledger, reads: &[Read]) {
    for (table, partition, field, ..) in reads {
        let same = reads.iter().filter(|it| (it.0, it.1, it.2) == (*table, *partition, *field));
        let weigh = |it: &Read| it.3 as f64 * 0.5_f64.powf((NOW.0 - it.4) as f64 / 10_000.0);
        let expected: f64 = same.map(weigh).sum();
        let heat = ledger.partition(&table.to_string(), &partition.to_string(), NOW).unwrap();
        assert!((heat.field(*field).bytes / expected - 1.0).abs() < 1e-6);
    }
}

fn written(ledger: &Ledger, only: Option<&str>) -> Vec<u8> {
    let mut bytes = Vec::new();
    checkpoint::write(ledger, only, &mut bytes).unwrap();
    bytes
}

proptest! {
    #[test]
    fn heat_is_the_sum_of_decayed_reads_in_any_order_and_after_a_checkpoint(reads in reads(4)) {
        let ledger = play(&reads, usize::MAX);
        check_against_log(&ledger, &reads);
        let mut again = play(&[], usize::MAX);
        checkpoint::read(&mut again, None, Cursor::new(written(&ledger, None)), NOW).unwrap();
        check_against_log(&again, &reads);
        prop_assert_eq!(again.usage(), ledger.usage());
    }

    #[test]
    fn the_memory_limit_holds_and_keys_are_counted(reads in reads(200), limit in 0..20_000_usize) {
        let ledger = play(&reads, limit);
        let entries = ledger.tables.values().flat_map(BTreeMap::values);
        prop_assert_eq!(entries.map(|it| it.heat.fields.len()).sum::<usize>(), ledger.usage().keys);
    }

    #[test]
    fn a_torn_or_damaged_checkpoint_adds_nothing(reads in reads(4), at: usize, flip: u8) {
        let mut bytes = written(&play(&reads, usize::MAX), None);
        let at = at % bytes.len();
        if flip % 2 == 0 { bytes.truncate(at) } else { bytes[at] ^= flip }
        let mut ledger = play(&[], usize::MAX);
        prop_assert!(checkpoint::read(&mut ledger, None, Cursor::new(bytes), NOW).is_err());
        prop_assert_eq!(ledger.usage().keys, 0);
    }
}

#[test]
fn a_flood_of_cold_partitions_evicts_what_has_cooled_and_not_what_is_hot() {
    let mut reads = vec![(0, 0, 1, 1000, NOW.0), (0, 1, 1, 2000, 0)];
    reads.extend((2..=255).map(|partition| (0, partition, 1, 10, NOW.0)));
    let ledger = play(&reads, 10_000);
    assert_eq!(&*ledger.hottest("0", 1, NOW)[0].0, "0");
    assert_eq!(ledger.partition("0", "1", NOW), None);
    let usage = ledger.usage();
    assert!(usage.keys > 30 && usage.keys as u64 + usage.evicted_keys == 256, "{usage:?}");
}

#[test]
fn a_checkpoint_of_one_table_neither_reveals_nor_changes_others() {
    let ledger = play(&[(0, 0, 1, 1, 0), (1, 0, 1, 1, 0)], usize::MAX);
    for (writes, reads) in [(Some("1"), None), (None, Some("1"))] {
        let mut again = play(&[], usize::MAX);
        checkpoint::read(&mut again, reads, Cursor::new(written(&ledger, writes)), NOW).unwrap();
        assert!(again.table("0", NOW).is_none() && again.table("1", NOW).is_some());
    }
}

#[test]
fn a_column_is_hot_by_how_much_of_it_was_read_not_by_its_size() {
    let ranges = [(0, 10), (10, 900), (900, 1000)].map(|(start, end)| ByteRange::new(start, end));
    let span = |(column, range)| Span { row_group: 0, column, part: Part::Data, range };
    let footer = Footer {
        rows: 1,
        row_groups: Vec::new(),
        columns: [7, 3, 5].map(|id| Column { field_id: Some(id), path: "any".into() }).into(),
        spans: (0..).zip(ranges).map(span).collect(),
        start: 1000,
    };
    let hot =
        |chunks| Demand { heat: read_of(chunks), partition_bytes: 2000 }.hot_chunks(&footer, 0.1);
    assert_eq!(hot(&[(7, 60), (3, 60)]), [(ranges[0], 3.0)]);
    assert_eq!(hot(&[(WHOLE_FILE, 2000)]), ranges.map(|range| (range, 1.0)));
    assert_eq!(hot(&[(DELETES, 2000)]), []);
}

#[test]
fn whatever_a_ledger_holds_its_own_checkpoint_is_read() {
    let reads: Vec<Read> = (0..3).map(|_| (0, 0, 1, u64::MAX, 0)).collect();
    let mut ledger = play(&reads, usize::MAX);
    let wide: Vec<_> = (0..100_000).map(|id| (id, 1)).collect();
    ledger.add("0", "wide", &read_of(&wide), NOW);
    let mut again = play(&[], usize::MAX);
    checkpoint::read(&mut again, None, Cursor::new(written(&ledger, None)), NOW).unwrap();
    assert!((FIELDS_MAX..=FIELDS_MAX + 2).contains(&again.usage().keys));
}
