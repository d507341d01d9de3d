//! Rewrites the paths in a Puffin file: those that the footer gives deletion vectors, and those within vector indexes.
//! Manifests locate deletion vectors by offset, so blobs move only in a file that has an index.

use nilas_search::vector::Index;
use serde_json::{Value, json};

use super::paths::Paths;

pub(super) const MAGIC: &[u8] = b"PFA1";
/// The footer's end: the length of its JSON, the flags and the magic.
pub(super) const TRAILER_BYTES: usize = 12;
const NO_FLAGS: &[u8] = &[0; 4];

/// The length of an uncompressed footer, from the last bytes of its file.
pub(super) fn footer_bytes(tail: &[u8]) -> Option<usize> {
    let length: &[u8; 4] = tail.strip_suffix(MAGIC)?.strip_suffix(NO_FLAGS)?.last_chunk()?;
    Some(MAGIC.len() + u32::from_le_bytes(*length) as usize + TRAILER_BYTES)
}

/// `None` if the footer is damaged or compressed.
pub(super) fn rewrite(file: &[u8], paths: &Paths) -> Option<Vec<u8>> {
    let (body, footer) = file.split_at(file.len().checked_sub(footer_bytes(file)?)?);
    let mut footer: Value =
        serde_json::from_slice(&footer[MAGIC.len()..footer.len() - TRAILER_BYTES]).ok()?;
    let blobs = footer.get_mut("blobs")?.as_array_mut()?;
    for blob in blobs.iter_mut() {
        if let Some(Value::String(path)) = blob.pointer_mut("/properties/referenced-data-file") {
            *path = paths.moved(path);
        }
    }
    let has_index = blobs.iter().any(|blob| blob["type"] == Index::BLOB_TYPE);
    let mut output =
        if has_index { with_moved_indexes(body, blobs, paths)? } else { body.to_vec() };
    let json = footer.to_string();
    output.extend(
        [MAGIC, json.as_bytes(), &(json.len() as u32).to_le_bytes(), NO_FLAGS, MAGIC].concat(),
    );
    Some(output)
}

fn with_moved_indexes(body: &[u8], blobs: &mut [Value], paths: &Paths) -> Option<Vec<u8>> {
    let (mut output, mut bytes_left) = (MAGIC.to_vec(), body.len());
    for blob in blobs {
        let bytes = body
            .get(blob["offset"].as_u64()? as usize..)?
            .get(..blob["length"].as_u64()? as usize)?;
        bytes_left = bytes_left.checked_sub(bytes.len())?;
        let offset = output.len();
        match Index::decode(bytes) {
            Ok(mut index) => {
                index.rename_files(&|path| paths.moved(path));
                output.extend(index.encode());
            }
            Err(_) => output.extend_from_slice(bytes),
        }
        blob["offset"] = json!(offset);
        blob["length"] = json!(output.len() - offset);
    }
    Some(output)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn file(kind: &str, blob: &[u8], path: &str) -> Vec<u8> {
        let entry = json!({"type": kind, "offset": 4, "length": blob.len(), "properties": {"referenced-data-file": path}});
        let json = json!({"blobs": [entry], "properties": {"created-by": "test"}}).to_string();
        [MAGIC, blob, MAGIC, json.as_bytes(), &(json.len() as u32).to_le_bytes(), NO_FLAGS, MAGIC]
            .concat()
    }

    proptest! {
        #[test]
        fn only_paths_change_and_no_damage_panics(kind in "deletion-vector-v1|nilas-vamana-v1", blob: Vec<u8>, at: usize, byte: u8) {
            let paths = Paths::new("s3://a/b", "s3://a/b", "s3://longer/name", "1");
            let mut old = file(&kind, &blob, "s3://a/b/x");
            prop_assert_eq!(rewrite(&old, &paths), Some(file(&kind, &blob, "s3://longer/name/x")));
            let at = at % old.len();
            old[at] = byte;
            let _ = (rewrite(&old, &paths), rewrite(&old[at..], &paths));
        }
    }
}
