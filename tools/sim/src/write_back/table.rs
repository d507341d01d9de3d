//! An Iceberg table with real manifests and manifest lists, which the commit barrier must read. Each append has fixed
//! keys, and `history` checks that the origin has all of them when it stores the append's manifest list.

use bytes::Bytes;

use super::history::{History, Role};
use crate::key::BUCKET;

const APPENDS: usize = 4;
const MANIFEST_SCHEMA: &str = r#"{"type": "record", "name": "entry", "fields": [
    {"name": "status", "type": "int"},
    {"name": "data_file", "type":
        {"type": "record", "name": "file", "fields": [{"name": "file_path", "type": "string"}]}}]}"#;
const LIST_SCHEMA: &str =
    r#"{"type": "record", "name": "m", "fields": [{"name": "manifest_path", "type": "string"}]}"#;
const STATUS_ADDED: usize = 1;
const SYNC_MARKER: [u8; 16] = [7; 16];

/// The keys of one append.
pub(crate) struct Append {
    pub data_files: [usize; 2],
    /// The manifest and then the list, each with its content.
    pub metadata: [(usize, Bytes); 2],
}

/// Adds the table's keys. Its data files are outside its folder, so only its manifests lead to them.
pub(crate) fn add_appends(history: &mut History) -> Vec<Append> {
    (0..APPENDS).map(|number| add_append(history, number)).collect()
}

fn add_append(history: &mut History, number: usize) -> Append {
    let data_names = ["a", "b"].map(|file| format!("w/t/data/{number}{file}.parquet"));
    let manifest_name = format!("w/u/metadata/{number}-m0.avro");
    let location = |name: &String| text(format!("s3://{BUCKET}/{name}").as_bytes());
    let entries = data_names.each_ref().map(|name| [long(STATUS_ADDED), location(name)].concat());
    let manifest_bytes = container(MANIFEST_SCHEMA, &entries);
    let list_bytes = container(LIST_SCHEMA, &[location(&manifest_name)]);
    let mut add = |name: String| {
        history.add_key(name, Role::Table);
        history.keys.len() - 1
    };
    let data_files = data_names.map(&mut add);
    let [manifest, list] = [manifest_name, format!("w/u/metadata/snap-{number}.avro")].map(add);
    history.keys[list].named_files = data_files.into_iter().chain([manifest]).collect();
    Append { data_files, metadata: [(manifest, manifest_bytes), (list, list_bytes)] }
}

/// An uncompressed Avro file with one block.
fn container(schema: &str, records: &[Vec<u8>]) -> Bytes {
    let header = [long(1), text(b"avro.schema"), text(schema.as_bytes()), long(0)].concat();
    let block = [long(records.len()), text(&records.concat())].concat();
    [&b"Obj\x01"[..], &header, &SYNC_MARKER, &block, &SYNC_MARKER].concat().into()
}

/// Avro's zigzag encoding.
fn long(value: usize) -> Vec<u8> {
    let (mut rest, mut bytes) = (value << 1, Vec::new());
    while rest >= 0x80 {
        bytes.push(rest as u8 | 0x80);
        rest >>= 7;
    }
    bytes.push(rest as u8);
    bytes
}

fn text(bytes: &[u8]) -> Vec<u8> {
    [&long(bytes.len()), bytes].concat()
}
