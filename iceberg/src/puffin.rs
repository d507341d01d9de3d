//! Puffin files (Iceberg's "Puffin file format", version 1): magic, blobs, magic, a JSON footer, its length, flags,
//! magic. Blobs are opaque here and what the footer says of them is kept verbatim, so that a file can be written
//! again with one blob more and lose nothing of the others.

use serde_json::{Value, json};

const MAGIC: &[u8; 4] = b"PFA1";

/// One blob.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blob<'a> {
    /// Its entry in the footer, an object, without `offset` and `length`.
    pub about: Value,
    /// Its bytes, compressed if the entry says so.
    pub bytes: &'a [u8],
}

/// Why a file is not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it is no Puffin file with an uncompressed footer")]
pub struct NotPuffin;

/// The blobs of a file; together they are no longer than it.
pub fn read(file: &[u8]) -> Result<Vec<Blob<'_>>, NotPuffin> {
    let blobs = || {
        let inner = file.strip_prefix(MAGIC)?.strip_suffix(MAGIC)?.strip_suffix(&[0; 4])?;
        let (inner, length) = inner.split_last_chunk::<4>()?;
        let start = inner.len().checked_sub(u32::from_le_bytes(*length) as usize)?;
        let footer: Value = serde_json::from_slice(&inner[start..]).ok()?;
        let mut left = file.len();
        let blob = |about: &Value| {
            let mut about = about.as_object()?.clone();
            let mut number = |name: &str| usize::try_from(about.remove(name)?.as_u64()?).ok();
            let bytes = file.get(number("offset")?..)?.get(..number("length")?)?;
            left = left.checked_sub(bytes.len())?;
            Some(Blob { about: about.into(), bytes })
        };
        footer["blobs"].as_array()?.iter().map(blob).collect::<Option<_>>()
    };
    blobs().ok_or(NotPuffin)
}

/// A file of these blobs, and the length of its footer as table metadata states it.
pub fn write(blobs: &[Blob<'_>]) -> (Vec<u8>, usize) {
    let mut file = MAGIC.to_vec();
    let mut entries = Vec::new();
    for Blob { about, bytes } in blobs {
        let mut about = about.clone();
        about["offset"] = json!(file.len());
        about["length"] = json!(bytes.len());
        entries.push(about);
        file.extend_from_slice(bytes);
    }
    let created_by = concat!("nilas ", env!("CARGO_PKG_VERSION"));
    let payload = json!({"blobs": entries, "properties": {"created-by": created_by}}).to_string();
    let length = (payload.len() as u32).to_le_bytes();
    let footer = [MAGIC, payload.as_bytes(), &length, &[0; 4], MAGIC].concat();
    file.extend_from_slice(&footer);
    (file, footer.len())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn blobs_are_read_as_written_and_no_damage_panics(all: [Vec<u8>; 3], at: usize, byte: u8) {
            let about = json!({"type": "t", "compression-codec": "zstd"});
            let blobs: Vec<_> = all.iter().map(|bytes| Blob { about: about.clone(), bytes }).collect();
            let (mut file, footer_bytes) = write(&blobs);
            prop_assert!(file[file.len() - footer_bytes..].starts_with(b"PFA1{"));
            prop_assert_eq!(read(&file), Ok(blobs));
            let at = at % file.len();
            file[at] = byte;
            let _ = (read(&file), read(&file[..at]));
        }
    }
}
