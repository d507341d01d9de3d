//! The statistics files that Nilas writes, which hold heat, vector indexes or both.
//! Table metadata does not list these blobs, because PyIceberg refuses unknown types. A file's name therefore
//! says which of them it holds, and its footer says where.

use std::collections::BTreeMap;
use std::ops::Range;

use nilas_iceberg::puffin::{self, Blob};
use serde::Deserialize;

/// The type of a vector index's blob.
pub const INDEX_BLOB_TYPE: &str = "nilas-vamana-v1";
/// The longest footer that is read, as in `nilas_iceberg::puffin`.
pub const FOOTER_BYTES_MAX: u64 = 4 << 20;
/// The flags of an uncompressed footer, and the magic number.
const FOOTER_END: &[u8] = b"\0\0\0\0PFA1";
const INDEX_MARK: &str = "-nilas-index";
const HEAT_MARK: &str = "-nilas-heat";

/// A blob's entry in a Puffin footer.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct BlobEntry {
    #[serde(rename = "type")]
    pub kind: String,
    /// The IDs of the fields that it describes.
    pub fields: Vec<i32>,
    /// The snapshot that it was computed from.
    pub snapshot_id: i64,
    offset: u64,
    length: u64,
}

impl BlobEntry {
    /// The blob's byte range in the file.
    pub fn range(&self) -> Range<u64> {
        self.offset..self.offset.saturating_add(self.length)
    }

    /// The field that it indexes, if it is a vector index.
    pub fn indexed_field(&self) -> Option<i32> {
        self.fields.first().copied().filter(|_| self.kind == INDEX_BLOB_TYPE)
    }
}

/// The entries of the uncompressed footer that `tail` ends with, in the order of the footer.
pub fn blob_entries(tail: &[u8]) -> Option<Vec<BlobEntry>> {
    #[derive(Deserialize)]
    struct Footer {
        blobs: Vec<BlobEntry>,
    }
    Some(serde_json::from_slice::<Footer>(footer_payload(tail)?).ok()?.blobs)
}

fn footer_payload(tail: &[u8]) -> Option<&[u8]> {
    let (rest, length) = tail.strip_suffix(FOOTER_END)?.split_last_chunk::<4>()?;
    Some(&rest[rest.len().checked_sub(u32::from_le_bytes(*length) as usize)?..])
}

/// A Puffin file of `blobs` with the properties of the file `old`, and the length of its footer.
pub fn rewrite(old: Option<&[u8]>, blobs: Vec<Blob<'_>>) -> (Vec<u8>, usize) {
    #[derive(Deserialize)]
    struct Footer {
        properties: BTreeMap<String, String>,
    }
    let (mut file, footer_bytes) = puffin::write(blobs);
    let old = old.and_then(footer_payload).and_then(|it| serde_json::from_slice::<Footer>(it).ok());
    let (Some(old), Some(payload)) = (old, footer_payload(&file)) else {
        return (file, footer_bytes);
    };
    // The properties go before the payload's closing brace.
    let added = format!(r#","properties":{}"#, serde_json::json!(old.properties));
    let length = ((payload.len() + added.len()) as u32).to_le_bytes();
    file.truncate(file.len() - FOOTER_END.len() - length.len() - 1);
    file.extend([added.as_bytes(), b"}", &length, FOOTER_END].concat());
    (file, footer_bytes + added.len())
}

/// The end of the name of a file with blobs of these types.
pub fn name_ending<'a>(kinds: impl Iterator<Item = &'a str> + Clone) -> String {
    let mark = |kind, mark| if kinds.clone().any(|other| other == kind) { mark } else { "" };
    let heat = mark(nilas_iceberg::heat::checkpoint::FORMAT, HEAT_MARK);
    format!("{}{heat}.stats", mark(INDEX_BLOB_TYPE, INDEX_MARK))
}

/// Whether a file's name says that it holds heat.
pub fn holds_heat(location: &str) -> bool {
    location.strip_suffix(".stats").is_some_and(|stem| stem.ends_with(HEAT_MARK))
}

/// Whether a file's name says that it holds a vector index.
pub fn holds_index(location: &str) -> bool {
    let stem = location.strip_suffix(".stats");
    stem.is_some_and(|stem| stem.strip_suffix(HEAT_MARK).unwrap_or(stem).ends_with(INDEX_MARK))
}

#[cfg(test)]
mod tests {
    use nilas_iceberg::heat::checkpoint::FORMAT;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_name_says_what_its_file_holds() {
        for kinds in [&["theta"][..], &[FORMAT], &[INDEX_BLOB_TYPE], &[FORMAT, INDEX_BLOB_TYPE]] {
            let name = format!("s3://b/t-nilas-index/1-ab{}", name_ending(kinds.iter().copied()));
            assert_eq!(holds_heat(&name), kinds.contains(&FORMAT), "{name}");
            assert_eq!(holds_index(&name), kinds.contains(&INDEX_BLOB_TYPE), "{name}");
        }
    }

    proptest! {
        #[test]
        fn entries_locate_their_blobs_and_no_damage_panics(all: [Vec<u8>; 3], at: usize, byte: u8) {
            let blobs = all.iter().map(|bytes| {
                let mut blob = Blob::default();
                blob.bytes = bytes;
                blob
            });
            let (mut file, footer_bytes) = puffin::write(blobs.collect());
            let entries = blob_entries(&file[file.len() - footer_bytes..]).unwrap();
            let located = entries.iter().map(|it| &file[it.offset as usize..it.range().end as usize]);
            prop_assert!(located.eq(&all));
            let at = at % file.len();
            file[at] = byte;
            let _ = (blob_entries(&file), blob_entries(&file[..at]));
        }
    }
}
