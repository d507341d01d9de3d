//! The entries of a page, on the assumption that the origin lists keys in one particular order. They are collected in
//! rounds. Each round has the first dirty names from where the last one stopped, and a page that the origin returned
//! after the owners did. A name is settled only if both cover it.

use std::collections::{BTreeMap, BTreeSet};

use super::dirty::{Dirty, Start};
use super::merge::{Entry, Page};
use super::order::Order;

/// What one round has found.
pub(super) struct Round {
    pub dirty: Dirty,
    pub page: Page,
    /// The origin's common prefixes in which tombstones hide every key.
    pub emptied: BTreeSet<String>,
}

/// See the module.
pub(super) struct Walk {
    pub order: Order,
    /// The first name that is not settled; `None` once the page is complete.
    pub start: Option<Start>,
    pub entries: Vec<Entry>,
    pub is_truncated: bool,
}

impl Walk {
    pub(crate) fn new(order: Order, after: &str) -> Walk {
        let start = Some(Start::After(after.to_owned()));
        Walk { order, start, entries: Vec::new(), is_truncated: false }
    }

    /// Whether the walk has yet to settle a name.
    pub(crate) fn awaits(&self, name: &str) -> bool {
        self.start.as_ref().is_some_and(|start| start.includes(self.order, name))
    }

    /// Settles as many names as the round allows.
    pub(crate) fn advance(&mut self, round: &Round, max_keys: usize) {
        if self.start.is_none() {
            return;
        }
        let (order, Round { dirty, page, emptied }) = (self.order, round);
        let listed: BTreeMap<&str, &Entry> =
            page.entries.iter().map(|entry| (entry.name.as_str(), entry)).collect();
        let objects = dirty.objects.names.keys().map(String::as_str);
        let mut names: Vec<&str> = listed.keys().copied().chain(objects).collect();
        names.retain(|name| self.awaits(name));
        names.sort_by(|left, right| order.compare(left, right));
        names.dedup();
        let last = page.last(order).unwrap_or_default();
        // Then the origin has a further entry, and nothing hides it.
        let has_more =
            page.is_truncated && self.awaits(last) && !dirty.tombstones.may_follow(order, last);
        let mut is_exhausted = !page.is_truncated && dirty.objects.is_complete(order);
        for name in names {
            let object = dirty.objects.names.get(name);
            let is_covered = !(page.is_truncated && order.is_after(name, last))
                && dirty.objects.covers(order, name);
            if !is_covered {
                self.is_truncated = self.entries.len() == max_keys && object.is_some();
                break;
            }
            if object.is_none() && !dirty.tombstones.covers(order, name) {
                // The tombstones before it hide nothing, however many they are.
                self.start = Some(Start::At(name.to_owned()));
                is_exhausted = false;
                break;
            }
            self.start = Some(Start::After(name.to_owned()));
            let entry = match (object, listed.get(name)) {
                (Some(object @ Some(_)), _) | (Some(object), None) => Entry::dirty(name, object),
                (None, Some(entry)) if entry.is_prefix && emptied.contains(name) => continue,
                (None, Some(entry))
                    if !entry.is_prefix && dirty.tombstones.names.contains_key(name) =>
                {
                    continue;
                }
                (_, Some(entry)) => Entry::clone(entry),
                (None, None) => unreachable!("a name is the origin's or a dirty object's"),
            };
            if self.entries.len() == max_keys {
                self.is_truncated = true;
                break;
            }
            self.entries.push(entry);
        }
        self.is_truncated |= has_more && self.entries.len() == max_keys;
        if self.is_truncated || is_exhausted {
            self.start = None;
        }
    }
}
