//! Manifests and lists that are unusual, and that PyIceberg or DuckDB reads.

use std::io::Read;

use super::hostile::{entry_schema, file};
use super::*;

/// The status "added" and the path "a".
const ENTRY: &[u8] = b"\x02\x02a";

/// A manifest of one entry, with one more field.
fn with_field(name: &str, of: &str, value: &[u8]) -> Manifest {
    let schema = entry_schema(&format!(r#", {{"name": "{name}", "type": {of}}}"#));
    parse(&file(&schema, "null", 1, &[ENTRY, value].concat()))
}

#[test]
fn only_key_metadata_with_content_means_encrypted() {
    for (of, value, is_encrypted) in [
        (r#"["null", "bytes"]"#, &b"\x00"[..], false),
        (r#"["null", "bytes"]"#, b"\x02\x00", false),
        (r#"["null", "bytes"]"#, b"\x02\x02k", true),
        (r#"["bytes", "null"]"#, b"\x02", false),
        (r#"["bytes", "null"]"#, b"\x00\x00", false),
        (r#"["bytes", "null"]"#, b"\x00\x02k", true),
        (r#""bytes""#, b"\x00", false),
    ] {
        assert_eq!(with_field("key_metadata", of, value).file(0).encrypted, is_encrypted);
        let schema = format!(
            r#"{{"type": "record", "name": "manifest_file", "fields": [
                {{"name": "manifest_path", "type": "string"}}, {{"name": "key_metadata", "type": {of}}}]}}"#
        );
        let list = ManifestList::parse("l", &file(&schema, "null", 1, &[b"\x02m", value].concat()));
        assert_eq!(list.expect("a valid list").manifests[0].encrypted, is_encrypted);
    }
}

#[test]
fn bzip2_is_read() {
    let mut block = Vec::new();
    let mut encoder = bzip2::read::BzEncoder::new(ENTRY, bzip2::Compression::fast());
    encoder.read_to_end(&mut block).expect("it is in memory");
    assert_eq!(parse(&file(&entry_schema(""), "bzip2", 1, &block)).file(0).path.name, "a");
}

#[test]
fn the_format_may_be_in_lower_case_or_an_enum() {
    let symbols = r#"{"type": "enum", "name": "f", "symbols": ["AVRO", "PARQUET"]}"#;
    for (of, value) in [(r#""string""#, &b"\x0eparquet"[..]), (symbols, b"\x02")] {
        assert_eq!(with_field("file_format", of, value).file(0).format, Format::Parquet);
    }
}

#[test]
fn the_partition_may_be_null() {
    let tuple =
        r#"["null", {"type": "record", "name": "p", "fields": [{"name": "x", "type": "int"}]}]"#;
    for (of, value) in [(r#""null""#, &b""[..]), (tuple, b"\x00")] {
        assert!(with_field("partition", of, value).file(0).partition.values.is_empty());
    }
}

#[test]
fn empty_blocks_and_trailing_zeros_are_ignored() {
    assert!(parse(&file(&entry_schema(""), "deflate", 0, b"")).is_empty());
    let padded = [file(&entry_schema(""), "null", 1, ENTRY), vec![0; 40]].concat();
    assert_eq!(parse(&padded).len(), 1);
}
