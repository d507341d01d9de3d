//! Merges dirty keys into the origin's listing. It does no I/O: pages come from a function that the caller supplies.
//! The origin's order is not known in advance, so a page is computed for every order that fits what the
//! origin has returned, and is used only if they all agree on its entries and on where it ends.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::ops::Bound;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use nilas_origin::OriginResult;

use super::order::{self, Order};

/// Entries in one page: S3's limit.
pub(super) const KEYS_MAX: usize = 1000;
/// S3's limit.
const KEY_BYTES_MAX: usize = 1024;
/// Origin pages that are read to get past tombstones. Beyond that, the prefix is flushed.
const PAGES_MAX: usize = 64;
/// Common prefixes that are checked for remaining keys at a time.
const CHECKS_IN_FLIGHT_MAX: usize = 16;

/// The part of a bucket that one page covers.
#[derive(Clone, Debug, Default)]
pub(super) struct Window {
    pub prefix: String,
    /// Empty if there is none.
    pub delimiter: String,
    /// Only keys and common prefixes after this name are listed.
    pub after: String,
    pub max_keys: usize,
}

impl Window {
    /// The common prefix that stands for a key, if one does.
    fn roll_up<'a>(&self, key: &'a str) -> Option<&'a str> {
        let rest = key.strip_prefix(&self.prefix).filter(|_| !self.delimiter.is_empty())?;
        Some(&key[..self.prefix.len() + rest.find(&self.delimiter)? + self.delimiter.len()])
    }

    /// Where the origin starts. SeaweedFS skips the directory `a/` after the marker `a`, and some origins
    /// repeat a common prefix. So the marker lies just before a key, or behind a whole common prefix.
    pub fn origin_marker(&self) -> String {
        if self.prefix.starts_with(&self.after) {
            return String::new();
        }
        let marker = match self.roll_up(&self.after) {
            Some(common) => Some(format!("{common}{}", char::MAX)),
            None if self.after.starts_with(&self.prefix) => order::just_before(&self.after),
            None => None,
        };
        marker.filter(|it| it.len() <= KEY_BYTES_MAX).unwrap_or_else(|| self.after.clone())
    }
}

/// An object or a common prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub name: String,
    pub is_prefix: bool,
    /// The origin's element, or `None` if the entry comes from dirty keys.
    pub xml: Option<String>,
}

/// One page. Objects are in listing order; in a merged page, all entries are.
#[derive(Debug, Default)]
pub(super) struct Page {
    pub entries: Vec<Entry>,
    pub is_truncated: bool,
}

impl Page {
    /// Drops the entries that do not follow `after` in any order.
    pub fn drop_up_to(&mut self, after: &str) {
        self.entries.retain(|entry| Order::ALL.iter().any(|it| it.is_after(&entry.name, after)));
    }

    /// Whether an origin with this order could have returned the page.
    fn fits(&self, order: Order, after: &str) -> bool {
        let objects = self.entries.iter().filter(|entry| !entry.is_prefix);
        self.entries.iter().all(|entry| order.is_after(&entry.name, after))
            && objects.is_sorted_by(|left, right| order.is_after(&right.name, &left.name))
    }

    fn last(&self, order: Order) -> Option<&str> {
        let names = self.entries.iter().map(|entry| entry.name.as_str());
        names.max_by(|left, right| order.compare(left, right))
    }
}

/// Why there is no merged page.
#[derive(Debug)]
pub(super) enum Stop {
    /// The origin or an owner failed, and this goes to the client.
    Failed(Box<OriginResult>),
    /// The page cannot be computed exactly until the dirty keys are at the origin.
    Unmergeable,
}

impl Stop {
    pub fn failed(result: OriginResult) -> Stop {
        Stop::Failed(Box::new(result))
    }
}

/// The page for a window of at least one entry. In `dirty`, `None` is a tombstone.
pub(super) async fn merge<T>(
    window: &Window,
    dirty: &BTreeMap<String, Option<T>>,
    fetch: &impl AsyncFn(Window) -> Result<Page, Stop>,
) -> Result<Page, Stop> {
    let tombstones = dirty.values().filter(|version| version.is_none()).count();
    // Tombstones may hide all that follows, so only a further entry proves that the page is truncated.
    let wanted = window.max_keys + usize::from(tombstones > 0);
    let mut next = window.clone();
    let mut orders = Order::ALL.to_vec();
    let mut visible = BTreeMap::new();
    for _ in 0..PAGES_MAX {
        // The first entry may be `after` itself.
        next.max_keys = (1 + wanted - visible.len() + tombstones).min(KEYS_MAX);
        let mut page = fetch(next.clone()).await?;
        page.drop_up_to(&next.after);
        orders.retain(|order| page.fits(*order, &next.after));
        let last = agreed(&orders, |order| page.last(order)).flatten().map(str::to_owned);
        let checks = stream::iter(page.entries).map(|entry| unless_deleted(entry, dirty, fetch));
        let kept: Vec<_> = checks.buffered(CHECKS_IN_FLIGHT_MAX).try_collect().await?;
        visible.extend(kept.into_iter().flatten().map(|entry| (entry.name.clone(), entry)));
        if !page.is_truncated || visible.len() >= wanted {
            let mut merged = overlay(window, dirty, visible, &orders).ok_or(Stop::Unmergeable)?;
            merged.is_truncated |= page.is_truncated;
            return Ok(merged);
        }
        next.after = last.ok_or(Stop::Unmergeable)?;
    }
    Err(Stop::Unmergeable)
}

/// The result that all these orders share, if there is any order.
fn agreed<T: PartialEq>(orders: &[Order], compute: impl Fn(Order) -> T) -> Option<T> {
    let (first, others) = orders.split_first()?;
    let result = compute(*first);
    others.iter().all(|order| compute(*order) == result).then_some(result)
}

/// Returns an entry of the origin unless tombstones hide the key, or all keys of the common prefix.
async fn unless_deleted<T>(
    entry: Entry,
    dirty: &BTreeMap<String, Option<T>>,
    fetch: &impl AsyncFn(Window) -> Result<Page, Stop>,
) -> Result<Option<Entry>, Stop> {
    let is_deleted = |key: &str| matches!(dirty.get(key), Some(None));
    if !entry.is_prefix {
        return Ok((!is_deleted(&entry.name)).then_some(entry));
    }
    let from = dirty.range::<str, _>((Bound::Included(entry.name.as_str()), Bound::Unbounded));
    let inside = from.take_while(|(key, _)| key.starts_with(&entry.name));
    let count = inside.clone().count();
    if count == 0 || inside.clone().any(|(_, version)| version.is_some()) {
        return Ok(Some(entry));
    }
    let max_keys = (count + 1).min(KEYS_MAX);
    let mut next = Window { prefix: entry.name.clone(), max_keys, ..Window::default() };
    for _ in 0..PAGES_MAX {
        let mut page = fetch(next.clone()).await?;
        if !page.entries.iter().all(|object| is_deleted(&object.name)) {
            return Ok(Some(entry));
        }
        if !page.is_truncated {
            return Ok(None);
        }
        next.after = page.entries.pop().ok_or(Stop::Unmergeable)?.name;
    }
    Err(Stop::Unmergeable)
}

/// Adds the dirty objects and cuts the page. `entries` fills a page or is all that the origin has,
/// so nothing that the origin has yet to list can belong on this page.
fn overlay<T>(
    window: &Window,
    dirty: &BTreeMap<String, Option<T>>,
    mut entries: BTreeMap<String, Entry>,
    orders: &[Order],
) -> Option<Page> {
    for (key, _) in dirty.iter().filter(|(_, version)| version.is_some()) {
        let common = window.roll_up(key);
        let name = common.unwrap_or(key);
        if common.is_none() || !entries.contains_key(name) {
            let entry = Entry { name: name.to_owned(), is_prefix: common.is_some(), xml: None };
            entries.insert(name.to_owned(), entry);
        }
    }
    let cut = |order: Order| {
        let following = entries.keys().filter(|name| order.is_after(name, &window.after));
        let mut names: Vec<&String> = following.collect();
        names.sort_by(|left, right| order.compare(left, right));
        let is_truncated = names.len() > window.max_keys;
        names.truncate(window.max_keys);
        (names, is_truncated)
    };
    agreed(orders, |order| {
        let (mut names, is_truncated) = cut(order);
        // Only a full page can be followed by another.
        let end = names.get(window.max_keys - 1).copied();
        names.sort();
        (names, is_truncated, end)
    })?;
    let (names, is_truncated) = cut(orders[0]);
    let entries = names.into_iter().map(|name| entries[name].clone()).collect();
    Some(Page { entries, is_truncated })
}
