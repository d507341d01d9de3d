//! Hashes the keys in the files of a merge, so that the platform can tell whether a later run of the interval lacks any.
//! A key is hashed as it is spelled. Two spellings of one key can cause a needless mark, but never hide a missing key.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufReader, Read};

use serde_json::value::RawValue;
use sha2::{Digest, Sha256};

use super::files::Left;

/// Among the hashes of a run that has cleared the table.
pub(crate) const CLEARED: i64 = 0;
/// The Python SDK has the same limit.
const KEYS_MAX: usize = 100_000;

struct Hashes<'a> {
    key: &'a [String],
    found: BTreeSet<i64>,
}

/// `None` if there are too many keys, or if a file does not show them.
pub(super) fn hashes(left: &Left, key: &[String]) -> Option<Vec<i64>> {
    let mut hashes = Hashes { key, found: BTreeSet::from_iter(left.clears.then_some(CLEARED)) };
    for part in left.parts.values() {
        let (mut path, name) = (part.path.clone(), part.path.file_name()?.to_str()?);
        if name.ends_with(".parquet") {
            path.set_file_name(format!(".{name}.keys"));
        }
        let file = BufReader::new(File::open(path).ok()?);
        if name.ends_with(".csv") { hashes.add_csv(file)? } else { hashes.add_json(file)? }
    }
    Some(Vec::from_iter(hashes.found))
}

impl Hashes<'_> {
    /// As in the commit, an exact name wins over one in another letter case.
    fn add<'a>(&mut self, row: impl Iterator<Item = (&'a str, &'a [u8])> + Clone) -> Option<()> {
        let mut digest = Sha256::new();
        for column in self.key {
            let similar = || row.clone().find(|it| it.0.eq_ignore_ascii_case(column));
            let (_, value) = row.clone().find(|it| it.0 == column).or_else(similar)?;
            digest.update((value.len() as u64).to_le_bytes());
            digest.update(value);
        }
        self.found.insert(i64::from_le_bytes(*digest.finalize().first_chunk()?));
        (self.found.len() <= KEYS_MAX).then_some(())
    }

    fn add_json(&mut self, file: impl Read) -> Option<()> {
        for row in serde_json::Deserializer::from_reader(file).into_iter() {
            let row: BTreeMap<String, Box<RawValue>> = row.ok()?;
            self.add(row.iter().map(|(name, value)| (name.as_str(), value.get().as_bytes())))?;
        }
        Some(())
    }

    fn add_csv(&mut self, file: BufReader<impl Read>) -> Option<()> {
        let (mut names, mut fields, mut field) = (Vec::new(), Vec::new(), Vec::new());
        let mut is_quoted = false;
        for byte in file.chain(&b"\n"[..]).bytes() {
            let byte = byte.ok()?;
            if is_quoted || !b",\r\n".contains(&byte) {
                field.push(byte);
                is_quoted ^= byte == b'"' && field[0] == b'"';
                continue;
            }
            fields.push(std::mem::take(&mut field));
            if byte == b',' {
                continue;
            }
            if names.is_empty() {
                let name = |it| String::from_utf8_lossy(it).replace(['"', '\u{feff}'], "");
                names = fields.iter().map(Vec::as_slice).map(name).collect();
            } else if fields != [b""] {
                self.add(names.iter().zip(&fields).map(|(name, it)| (name.trim(), &it[..])))?;
            }
            fields.clear();
        }
        (!is_quoted).then_some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Option<BTreeSet<i64>> {
        let mut hashes = Hashes { key: &["a".into(), "b".into()], found: BTreeSet::new() };
        let file = BufReader::new(text.as_bytes());
        if text.starts_with('{') {
            hashes.add_json(file)?
        } else {
            hashes.add_csv(file)?
        }
        Some(hashes.found)
    }

    #[test]
    fn only_the_key_decides_a_hash() {
        let expected = read(r#"{"a": 1, "b": 23, "n": 1} {"b": 3, "A": 12} {"a":1,"b":23}"#);
        assert_eq!(expected.as_ref().map(BTreeSet::len), Some(2));
        assert_eq!(read("\u{feff}n,\"a\",B\r\n\"x,\"\"\ny\",1,23\r\n5\" pipe,12,3"), expected);
    }

    #[test]
    fn keys_are_unknown_if_a_file_does_not_show_them_or_has_too_many() {
        let many = String::from_iter((0..=KEYS_MAX).map(|it| format!("\n{it},1")));
        for text in [r#"{"a": 1}"#, "{", "a;b\n1;2", "a,b\n1,\"2", &format!("a,b{many}")] {
            assert_eq!(read(text), None);
        }
    }
}
