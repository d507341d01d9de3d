//! The orders in which origins list keys. S3 compares bytes; SeaweedFS walks directories, so it lists
//! `a/b` before `a.b`. Pages must end in the origin's order, or the next page would skip or repeat keys.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

/// An order of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Order {
    /// By bytes.
    Bytes,
    /// By path segments, which is byte order with `/` as the lowest character.
    Segments,
}

impl Order {
    pub(crate) const ALL: [Order; 2] = [Order::Bytes, Order::Segments];

    pub(crate) fn compare(self, left: &str, right: &str) -> Ordering {
        match self {
            Order::Bytes => left.cmp(right),
            Order::Segments => left.split('/').cmp(right.split('/')),
        }
    }

    pub(crate) fn is_after(self, name: &str, other: &str) -> bool {
        self.compare(name, other).is_gt()
    }
}

/// The common prefix that stands for a key, if one does.
pub(super) fn roll_up<'a>(prefix: &str, delimiter: &str, key: &'a str) -> Option<&'a str> {
    let rest = key.strip_prefix(prefix).filter(|_| !delimiter.is_empty())?;
    Some(&key[..prefix.len() + rest.find(delimiter)? + delimiter.len()])
}

/// A string that precedes a key in both orders, as closely as possible. A key that ends in `/` has none.
pub(super) fn just_before(key: &str) -> Option<String> {
    let mut characters = key.chars();
    let lower = match characters.next_back()? {
        '/' => return None,
        '0' => '.',
        last => ('\u{1}'..last).next_back()?,
    };
    Some(format!("{}{lower}{}", characters.as_str(), char::MAX))
}
