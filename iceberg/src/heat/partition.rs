//! Partitions as the ledger knows them: by their text, such as `day=2027-01-09/region=eu`.

use std::collections::BTreeMap;

use crate::manifest::{Content, File};

/// Bytes of data files by partition.
pub type Sizes<'a> = BTreeMap<&'a str, u64>;

/// Each file counts at least one byte.
pub fn data_bytes<'a>(files: impl Iterator<Item = File<'a>>) -> Sizes<'a> {
    let mut sizes = BTreeMap::new();
    for file in files.filter(|file| file.content == Content::Data) {
        let size: &mut u64 = sizes.entry(&*file.partition.text).or_default();
        *size = size.saturating_add(file.size.max(1));
    }
    sizes
}

fn fields(text: &str) -> impl Iterator<Item = (&str, &str)> {
    text.split('/').filter_map(|field| field.split_once('='))
}

/// Whether two partitions have equal values in all their common fields.
pub(super) fn agree(one: &str, other: &str) -> bool {
    fields(one).all(|(name, value)| fields(other).all(|it| it.0 != name || it.1 == value))
}

/// The number of fields in which two partitions have the same value.
pub(super) fn shared_values(one: &str, other: &str) -> usize {
    fields(one).filter(|field| fields(other).any(|it| it == *field)).count()
}

/// Sorts times and numbers in ascending order, and `null` first.
pub(super) fn value_order(text: &str) -> Vec<(usize, &str)> {
    fields(text).map(|(_, value)| (if value == "null" { 0 } else { value.len() }, value)).collect()
}
