//! The parts that have passed through this node, and their offsets in a completed object.
//! A large PUT counts as an upload of one part.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::object::identity::Digest16;

/// Parts that a node remembers. When the table is full, it forgets the older half.
const PARTS_MAX: usize = 32 << 10;

/// A digest of an upload's bucket, key and ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct UploadId(pub(crate) Digest16);

/// A digest of an ETag without its quotes, which clients may leave out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tag(Digest16);

/// The staged bytes of one request. Each of its segments is a block of a data store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Body {
    /// Takes the place of a version.
    pub(crate) id: Digest16,
    /// The shard that received it.
    pub(crate) shard: u16,
    pub(crate) length: u64,
    pub(crate) segment_bytes: u64,
}

/// The latest attempt at a part number through one node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) number: u32,
    pub(crate) begun_unix_ms: u64,
    /// Of length zero if the part is copied or is not staged.
    pub(crate) body: Body,
    /// Set once the origin has accepted the whole body.
    pub(crate) tag: Option<Tag>,
}

#[derive(Default)]
pub(crate) struct PartTable {
    /// Each with the count of attempts at its start.
    parts: BTreeMap<(UploadId, u32), (usize, Part)>,
    attempts: usize,
}

pub(crate) fn digest(fields: &[&[u8]]) -> Digest16 {
    let mut hasher = Sha256::new();
    for field in fields {
        hasher.update((field.len() as u64).to_le_bytes());
        hasher.update(field);
    }
    *hasher.finalize().first_chunk().expect("SHA-256 has 32 bytes")
}

impl Tag {
    /// `None` for an ETag that does not identify any content.
    pub(crate) fn of(etag: &str) -> Option<Tag> {
        let bare = etag.trim().trim_matches('"');
        (!bare.is_empty() && !bare.starts_with("W/")).then(|| Tag(digest(&[bare.as_bytes()])))
    }
}

impl PartTable {
    pub(crate) fn take_all(&mut self) -> Vec<Part> {
        std::mem::take(&mut self.parts).into_values().map(|(_, part)| part).collect()
    }

    /// Records an attempt, and returns the one that it replaces.
    pub(crate) fn begin(&mut self, upload: UploadId, part: Part) -> Option<Part> {
        self.attempts += 1;
        if self.parts.len() == PARTS_MAX {
            self.parts.retain(|_, (attempt, _)| self.attempts - *attempt <= PARTS_MAX / 2);
        }
        self.parts.insert((upload, part.number), (self.attempts, part)).map(|(_, part)| part)
    }

    /// Records the origin's ETag. Returns false if the attempt has been replaced or its upload has ended.
    pub(crate) fn accept(&mut self, upload: UploadId, attempt: &Part, tag: Tag) -> bool {
        match self.parts.get_mut(&(upload, attempt.number)) {
            Some((_, part)) if part.body == attempt.body => {
                part.tag = Some(tag);
                true
            }
            _ => false,
        }
    }

    pub(crate) fn of(&self, upload: UploadId) -> impl Iterator<Item = Part> {
        self.parts.range((upload, 0)..=(upload, u32::MAX)).map(|(_, (_, part))| *part)
    }

    pub(crate) fn remove(&mut self, upload: UploadId) -> Vec<Part> {
        let parts: Vec<Part> = self.of(upload).collect();
        for part in &parts {
            self.parts.remove(&(upload, part.number));
        }
        parts
    }
}

/// For each listed part, its staged body and the index of the member that has it. Only the latest attempt at a number
/// counts, in case the origin does not check the listed ETags.
pub(super) fn select(listed: &[(u32, Tag)], members: &[Vec<Part>]) -> Vec<Option<(usize, Body)>> {
    let mut latest: BTreeMap<u32, (usize, &Part)> = BTreeMap::new();
    for (member, parts) in members.iter().enumerate() {
        for part in parts {
            let entry = latest.entry(part.number).or_insert((member, part));
            if part.begun_unix_ms > entry.1.begun_unix_ms {
                *entry = (member, part);
            }
        }
    }
    let select = |(number, tag): &(u32, Tag)| {
        let (member, part) = latest.get(number)?;
        (part.tag == Some(*tag)).then_some((*member, part.body))
    };
    listed.iter().map(select).collect()
}

/// The offset of each part whose place follows from the known lengths; `None` if they contradict the object's length.
pub(super) fn offsets(lengths: &[Option<u64>], object_bytes: u64) -> Option<Vec<Option<u64>>> {
    let mut known = lengths.iter().flatten();
    let unknown_bytes = known.try_fold(object_bytes, |rest, length| rest.checked_sub(*length))?;
    if unknown_bytes > 0 && !lengths.contains(&None) {
        return None;
    }
    let mut offsets = vec![None; lengths.len()];
    let (mut start, mut end) = (0, object_bytes);
    for (offset, length) in offsets.iter_mut().zip(lengths.iter().map_while(|it| *it)) {
        *offset = Some(start);
        start += length;
    }
    for (offset, length) in offsets.iter_mut().rev().zip(lengths.iter().rev().map_while(|it| *it)) {
        end -= length;
        *offset = Some(end);
    }
    Some(offsets)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(number: u32, begun_unix_ms: u64, etag: &str) -> Part {
        let body = Body { id: [begun_unix_ms as u8; 16], shard: 0, length: 1, segment_bytes: 1 };
        Part { number, begun_unix_ms, body, tag: Tag::of(etag) }
    }

    #[test]
    fn parts_are_placed_from_both_ends_up_to_one_of_unknown_length() {
        let lengths = [Some(5), Some(7), None, Some(2), None, Some(3)];
        assert_eq!(offsets(&lengths, 40), Some(vec![Some(0), Some(5), None, None, None, Some(37)]));
        assert_eq!(offsets(&lengths, 16), None);
        let all_known = [11, 12, 13].map(|object_bytes| offsets(&lengths[..2], object_bytes));
        assert_eq!(all_known, [None, Some(vec![Some(0), Some(5)]), None]);
    }

    #[test]
    fn only_the_latest_attempt_with_the_listed_etag_is_selected() {
        let first = vec![part(1, 1, "old"), part(2, 2, "b"), part(3, 3, "c"), part(5, 4, "e")];
        let second = vec![part(1, 5, "\"a\""), part(2, 6, "new"), part(3, 7, "")];
        let listed =
            [(1, "a"), (2, "b"), (3, "c"), (4, "e")].map(|it| (it.0, Tag::of(it.1).unwrap()));
        let expected = [Some((1, second[0].body)), None, None, None];
        assert_eq!(select(&listed, &[first, second]), expected);
    }

    #[test]
    fn a_replaced_attempt_is_not_accepted_and_the_table_is_bounded() {
        let (mut table, upload) = (PartTable::default(), UploadId([0; 16]));
        let attempts = [part(1, 1, ""), part(1, 2, "")];
        assert_eq!(attempts.map(|it| table.begin(upload, it).is_some()), [false, true]);
        let tag = Tag::of("a").unwrap();
        assert_eq!(attempts.map(|it| table.accept(upload, &it, tag)), [false, true]);
        for number in 0..=PARTS_MAX as u32 {
            table.begin(upload, Part { number, ..attempts[0] });
        }
        assert!((PARTS_MAX / 2..PARTS_MAX).contains(&table.remove(upload).len()));
    }
}
