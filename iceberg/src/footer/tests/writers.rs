//! Footers that depart from the specification as those of real writers do, and that PyArrow or DuckDB reads.

use super::*;
use crate::metadata::TableMetadata;

/// A Thrift value.
#[derive(Clone)]
enum Value {
    Integer(i64),
    Binary(&'static [u8]),
    Uuid,
    Structure(Fields),
    List(Vec<Fields>),
}

use Value::{Binary, Integer, List, Structure};

type Fields = Vec<(i64, Value)>;

fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value > 0x7f {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

fn put_fields(out: &mut Vec<u8>, fields: &Fields) {
    let zigzag = |value: i64| (value << 1 ^ value >> 63) as u64;
    for (id, value) in fields {
        let mut header = |kind: u8| {
            out.push(kind);
            put_varint(out, zigzag(*id));
        };
        match value {
            Integer(value) => {
                header(6);
                put_varint(out, zigzag(*value));
            }
            Binary(bytes) => {
                header(8);
                put_varint(out, bytes.len() as u64);
                out.extend(*bytes);
            }
            Value::Uuid => {
                header(13);
                out.extend([0xff; 16]);
            }
            Structure(fields) => {
                header(12);
                put_fields(out, fields);
            }
            List(items) => {
                header(9);
                out.push(0xfc);
                put_varint(out, items.len() as u64);
                items.iter().for_each(|item| put_fields(out, item));
            }
        }
    }
    out.push(0);
}

const DATA_END: u64 = 1000;

fn read(metadata: &Fields) -> Result<Footer, FooterError> {
    let mut thrift = Vec::new();
    put_fields(&mut thrift, metadata);
    let mut file = bare(&thrift);
    file.splice(4..4, vec![0; DATA_END as usize - 4]);
    read_whole(&file, None).inspect(holds)
}

fn leaf(name: &'static [u8]) -> Fields {
    vec![(1, Integer(2)), (4, Binary(name))]
}

fn group(name: &'static [u8], children: i64) -> Fields {
    vec![(4, Binary(name)), (5, Integer(children))]
}

/// A chunk of ten values. Fields in `more` override those of its `ColumnMetaData`.
fn chunk(offset: i64, length: i64, more: &[(i64, Value)]) -> Fields {
    let usual = [(5, Integer(10)), (7, Integer(length)), (9, Integer(offset))];
    vec![(3, Structure([&usual, more].concat()))]
}

/// The metadata of a file with the columns `a` and `b`.
fn metadata(row_groups: &[[Fields; 2]]) -> Fields {
    let row_groups = row_groups.iter().map(|chunks| vec![(1, List(chunks.to_vec()))]);
    vec![
        (2, List(vec![group(b"root", 2), leaf(b"a"), leaf(b"b")])),
        (4, List(row_groups.collect())),
    ]
}

fn plain() -> [Fields; 2] {
    [chunk(4, 96, &[]), chunk(100, 100, &[])]
}

const PLAIN: [(u32, u64, u64); 2] = [(0, 4, 100), (1, 100, 200)];

/// The column, start and end of each span.
fn spans(metadata: &Fields) -> Vec<(u32, u64, u64)> {
    let footer = read(metadata).expect("engines read it");
    footer.spans.iter().map(|it| (it.column, it.range.start, it.range.end)).collect()
}

#[test]
fn a_row_group_without_rows_has_only_its_dictionaries() {
    let empty =
        |length, dictionary| chunk(0, length, &[(5, Integer(0)), (11, Integer(dictionary))]);
    let found = spans(&metadata(&[plain(), [empty(15, 200), empty(15, 215)]]));
    assert_eq!(found, [PLAIN[0], PLAIN[1], (0, 200, 215), (1, 215, 230)]);
    for (length, dictionary) in [(0, 0), (15, 0), (15, 4), (15, 150), (-1, -1)] {
        let nothing = [empty(length, dictionary), empty(length, dictionary)];
        assert_eq!(spans(&metadata(&[nothing.clone(), plain(), nothing])), PLAIN);
    }
    assert_eq!(spans(&metadata(&[])), []);
}

#[test]
fn a_chunk_starts_at_its_first_page_whatever_its_dictionary_offset() {
    for (data, dictionary) in
        [(4, 0), (4, -1), (4, 1), (4, 4), (4, 50), (4, 1 << 40), (50, 4), (0, 4)]
    {
        let first = chunk(data, 96, &[(11, Integer(dictionary))]);
        assert_eq!(
            spans(&metadata(&[[first, chunk(100, 100, &[])]])),
            PLAIN,
            "{data} {dictionary}"
        );
    }
}

#[test]
fn indexes_and_filters_that_make_no_sense_are_dropped() {
    for (offset, length) in [(0, 0), (0, 9), (-1, -1), (50, 9), (100, 9), (1 << 30, 9), (300, -1)] {
        let (offset, length) = (Integer(offset), Integer(length));
        let mut first = chunk(4, 96, &[(14, offset.clone()), (15, length.clone())]);
        first.extend([(4, offset.clone()), (5, length), (6, offset)]);
        assert_eq!(spans(&metadata(&[[first, chunk(100, 100, &[])]])), PLAIN);
    }
}

#[test]
fn a_bloom_filter_without_a_length_extends_to_what_follows() {
    let with = |offset, length, filter| chunk(offset, length, &[(14, Integer(filter))]);
    let found = spans(&metadata(&[[with(4, 46, 50), with(100, 100, 200)]]));
    assert_eq!(found, [(0, 4, 50), (0, 50, 100), (1, 100, 200), (1, 200, DATA_END)]);
}

#[test]
fn chunks_that_are_too_long_or_shared_are_cut_to_size() {
    let found = spans(&metadata(&[[chunk(4, 110, &[]), chunk(100, 910, &[])]]));
    assert_eq!(found, [(0, 4, 100), (1, 100, DATA_END)]);
    assert_eq!(spans(&metadata(&[plain(), plain()])), PLAIN);
}

#[test]
fn a_chunk_with_values_that_cannot_be_located_is_an_error() {
    for lost in
        [chunk(0, 96, &[]), chunk(-5, 96, &[]), chunk(5000, 9, &[]), chunk(100, 9, &[]), vec![]]
    {
        let read = read(&metadata(&[[lost, chunk(100, 100, &[])]]));
        assert!(matches!(read, Err(FooterError::Damaged(_))), "{read:?}");
    }
    let encrypted = vec![(9, Binary(b"ciphertext"))];
    assert_eq!(read(&metadata(&[[encrypted, chunk(100, 100, &[])]])), Err(FooterError::Encrypted));
}

#[test]
fn fields_of_other_types_and_in_another_order_are_tolerated() {
    let mut first = chunk(4, 96, &[(15, List(vec![leaf(b"x")])), (99, Value::Uuid)]);
    first.extend([(1, Binary(b"part-0.parquet")), (4, Binary(b"x"))]);
    let mut metadata = metadata(&[[first, chunk(100, 100, &[])]]);
    metadata.push((3, Integer(-1)));
    metadata.reverse();
    assert_eq!(spans(&metadata), PLAIN);
}

#[test]
fn unusual_schemas_have_the_leaves_that_have_chunks() {
    let mut variant = group(b"v", 2);
    variant.extend([(9, Integer(7)), (10, Binary(b"x"))]);
    let mut nodes = vec![group(b"root", 2), group(b"empty", 0), variant, leaf(b"\xe9")];
    nodes.extend(vec![group(b"g", 1); 100]);
    nodes.extend([[leaf(b"b"), vec![(5, Integer(0))]].concat(), leaf(b"surplus")]);
    let mut metadata = metadata(&[plain()]);
    metadata[0] = (2, List(nodes));
    let columns = read(&metadata).expect("engines read it").columns;
    assert_eq!(columns.iter().map(|it| it.field_id).collect::<Vec<_>>(), [Some(7); 2]);
    assert_eq!(&*columns[0].path, "v.\u{fffd}");
}

#[test]
fn without_field_ids_and_name_mapping_columns_are_matched_by_name() {
    let document = r#"{"format-version": 2, "location": "/t", "schemas": [{"fields": [
        {"id": 1, "name": "a", "type": "long"}, {"id": 9, "name": "a.b", "type": "long"},
        {"id": 2, "name": "l", "type": {"type": "list", "element-id": 3, "element": "long"}},
        {"id": 4, "name": "s", "type": {"type": "struct", "fields": [
            {"id": 5, "name": "inner", "type": "long"}]}}]}]}"#;
    let names = TableMetadata::parse("t", document.as_bytes()).expect("valid").name_mapping();
    let ids = columns(MIGRATED, names.as_deref()).into_iter().map(|(id, _)| id);
    assert_eq!(ids.collect::<Vec<_>>(), [Some(1), Some(3), None, None, None, Some(5), Some(4)]);
    let dotted = columns("message m { required int64 a.b; }", names.as_deref());
    assert_eq!(dotted[0].0, Some(9));
}

#[test]
fn a_name_mapping_may_be_wrapped_in_an_object() {
    let text = r#"{"type": "struct", "fields": [{"field-id": 3, "names": ["a"]}]}"#;
    let names = NameMapping::parse(text).expect("a mapping");
    assert_eq!(columns("message m { required int64 a; }", Some(&names))[0].0, Some(3));
}

proptest! {
    #[test]
    fn any_offsets_and_lengths_give_disjoint_spans_or_an_error(
        numbers in prop::array::uniform16(prop_oneof![8 => -2_i64..1100, 1 => any::<i64>()]),
    ) {
        let of = |it: &[i64]| {
            let mut chunk = chunk(it[0], it[1], &[(11, Integer(it[2])), (14, Integer(it[3])), (5, Integer(it[4] % 2))]);
            chunk.extend([(4, Integer(it[5])), (5, Integer(it[6])), (6, Integer(it[7]))]);
            chunk
        };
        // `read` checks the spans.
        let read = read(&metadata(&[[of(&numbers[..8]), of(&numbers[8..])]]));
        prop_assert!(matches!(read, Ok(_) | Err(FooterError::Damaged(_))));
    }
}
