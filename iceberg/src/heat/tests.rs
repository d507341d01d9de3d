//! Tests the ledger against a log of every read, damaged checkpoints, and the choice of hot
//! columns and partitions.

use std::io::Cursor;

use nilas_base::ByteRange;
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::footer::{Column, Footer, Part, Span};
use crate::metadata::TableMetadata;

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
    let demand = |chunks| Demand { heat: read_of(chunks), partition_bytes: 2000, columns: 3 };
    let hot = |chunks| demand(chunks).hot_chunks(&footer, 0.1);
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

fn table(uuid: &str, columns: &[&str]) -> TableMetadata {
    let field = |(id, name)| serde_json::json!({"id": id, "name": name, "type": "long"});
    let fields: Vec<_> = (1..).zip(columns).map(field).collect();
    let document = serde_json::json!({"format-version": 2, "location": "/t", "table-uuid": uuid,
        "current-schema-id": 0, "schemas": [{"schema-id": 0, "type": "struct", "fields": fields}]});
    TableMetadata::parse("/t/metadata/1.json", document.to_string().as_bytes()).unwrap()
}

/// A table whose partitions have 1,000 bytes each.
struct Growing {
    ledger: Ledger,
    partitions: Vec<&'static str>,
    new: NewPartitions,
    now: UnixMillis,
}

impl Growing {
    fn new(partitions: &[&'static str], read: &[&str]) -> Growing {
        let mut ledger = Ledger::new(Duration::from_secs(1 << 30), usize::MAX);
        read.iter().for_each(|it| ledger.add("t", it, &read_of(&[(1, 500)]), NOW));
        Growing { ledger, partitions: partitions.to_vec(), new: NewPartitions::default(), now: NOW }
    }

    fn sizes(&self) -> Sizes<'static> {
        self.partitions.iter().map(|it| (*it, 1000)).collect()
    }

    /// Whether a file that is added to this partition inherits heat.
    fn inherits(&mut self, partition: &'static str) -> bool {
        let (before, metadata) = (self.sizes(), table("t", &["a", "b"]));
        self.partitions.push(partition);
        let (after, table) = (self.sizes(), TableDemand::new(&self.ledger, &metadata, self.now));
        self.new.demands(&table, (&before, &after), [partition].into_iter())[partition].is_some()
    }
}

#[test]
fn a_new_partition_inherits_from_the_newest_ones_and_an_old_cold_one_from_none() {
    let days = ["day=7", "day=8", "day=9", "day=10", "day=null"];
    let mut recent = Growing::new(&days, &["day=10"]);
    assert!(recent.inherits("day=10") && !recent.inherits("day=9"));
    for day in ["day=11", "day=12", "day=13", "day=14", "day=15", "day=11"] {
        assert!(recent.inherits(day), "{day}, while none of them has been read");
    }
    recent.now = UnixMillis(NOW.0 + 25 * 3600 * 1000);
    assert!(!recent.inherits("day=11"), "it has been unread for a day");
    assert!(!Growing::new(&days, &["day=7"]).inherits("day=11"), "only history is read");
}

#[test]
fn a_new_partition_follows_those_that_share_its_values() {
    let old = ["r=eu/day=1", "r=eu/day=2", "r=us/day=1", "r=us/day=2", "r=za/day=1", "r=za/day=2"];
    let mut table = Growing::new(&old, &["r=eu/day=2"]);
    assert!(table.inherits("r=eu/day=3") && !table.inherits("r=us/day=3"));
}

#[test]
fn a_lookup_does_not_make_its_whole_partition_hot() {
    let mut growing = Growing::new(&["p=scanned", "p=probed", "p=cold"], &["p=scanned"]);
    growing.ledger.add("t", "p=probed", &read_of(&[(1, 5)]), NOW);
    let metadata = table("t", &["a", "b"]);
    let table = TableDemand::new(&growing.ledger, &metadata, NOW);
    assert_eq!(table.hot_file_bytes(&growing.sizes(), 0.05).round(), 1200.0);
}

#[test]
fn the_next_table_of_a_name_gets_the_heat_by_column_name() {
    let mut ledger = play(&[], usize::MAX);
    ledger.add("old", "p=1", &read_of(&[(1, 10), (2, 20), (DELETES, 30)]), NOW);
    let predecessor = transition::Predecessor::of(&table("old", &["dropped", "price"]));
    predecessor.copy_heat(&mut ledger, &table("new", &["id", "added", "price"]), NOW);
    let heat = ledger.partition("new", "p=1", NOW).unwrap();
    let bytes: Vec<_> = heat.fields().iter().map(|(id, heat)| (*id, heat.bytes)).collect();
    assert_eq!(bytes, [(DELETES, 30.0), (3, 20.0)]);
    ["old", "new"].into_iter().for_each(|table| ledger.remove_table(table));
    assert_eq!(ledger.usage(), LedgerUsage::default());
}
