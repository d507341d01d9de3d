//! Merges dirty keys into the origin's listing. It does no I/O: both come from a [`Source`] that the caller supplies.
//! The origin's order is not known in advance, so a page is computed for every order that fits what the
//! origin has returned, and is used only if they all agree on its entries and on where it ends.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use nilas_ec::partition::Listed;
use nilas_origin::OriginResult;

use super::dirty::{Dirty, DirtyQuery};
use super::order::{self, Order};
use super::walk::{Round, Walk};

/// Entries in one page: S3's limit.
pub(super) const KEYS_MAX: usize = 1000;
/// S3's limit.
const KEY_BYTES_MAX: usize = 1024;
/// Rounds that are made to get past tombstones. Beyond that, the prefix is flushed.
const ROUNDS_MAX: usize = 256;
/// The dirty names that a small page asks for, in its first round and in later ones.
const FIRST_NAMES_MIN: usize = 16;
const LATER_NAMES_MIN: usize = 128;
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
        order::roll_up(&self.prefix, &self.delimiter, key)
    }

    /// Where the origin starts. SeaweedFS skips the directory `a/` after the marker `a`, and some origins
    /// repeat a common prefix. So the marker lies just before a key, or behind a whole common prefix.
    pub(crate) fn origin_marker(&self) -> String {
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
    /// The dirty object, if it is one.
    pub object: Option<Listed>,
}

impl Entry {
    /// A dirty object, or with `None` a common prefix that has one.
    pub(crate) fn dirty(name: &str, object: &Option<Listed>) -> Entry {
        let (name, object) = (name.to_owned(), object.clone());
        Entry { name, is_prefix: object.is_none(), xml: None, object }
    }
}

/// One page. Objects are in listing order; in a merged page, all entries are.
#[derive(Debug, Default)]
pub(super) struct Page {
    pub entries: Vec<Entry>,
    pub is_truncated: bool,
}

impl Page {
    /// Drops the entries that do not follow `after` in any order.
    pub(crate) fn drop_up_to(&mut self, after: &str) {
        self.entries.retain(|entry| Order::ALL.iter().any(|it| it.is_after(&entry.name, after)));
    }

    /// Whether an origin with this order could have returned the page.
    fn fits(&self, order: Order, after: &str) -> bool {
        let objects = self.entries.iter().filter(|entry| !entry.is_prefix);
        self.entries.iter().all(|entry| order.is_after(&entry.name, after))
            && objects.is_sorted_by(|left, right| order.is_after(&right.name, &left.name))
    }

    pub(crate) fn last(&self, order: Order) -> Option<&str> {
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
    pub(crate) fn failed(result: OriginResult) -> Stop {
        Stop::Failed(Box::new(result))
    }
}

/// What a listing is made of.
pub(super) trait Source {
    /// Asks the owners.
    async fn dirty(&self, query: &DirtyQuery) -> Result<Dirty, Stop>;
    /// Reads one page from the origin.
    async fn page(&self, window: Window) -> Result<Page, Stop>;
}

/// The page for a window of at least one entry.
pub(super) async fn merge(window: &Window, source: &impl Source) -> Result<Page, Stop> {
    let mut walks = walk(window, source, |walk| walk.start.is_none()).await?;
    let summary = |walk: &Walk| {
        let names: BTreeSet<String> = walk.entries.iter().map(|it| it.name.clone()).collect();
        // Only a full page can be followed by another.
        let end = walk.entries.get(window.max_keys - 1).map(|it| it.name.clone());
        (names, walk.is_truncated, end)
    };
    if !walks[1..].iter().all(|other| summary(other) == summary(&walks[0])) {
        return Err(Stop::Unmergeable);
    }
    let Walk { entries, is_truncated, .. } = walks.swap_remove(0);
    Ok(Page { entries, is_truncated })
}

/// Walks the window in every order that the origin may have, until all are done. There is at least one.
async fn walk(
    window: &Window,
    source: &impl Source,
    is_done: fn(&Walk) -> bool,
) -> Result<Vec<Walk>, Stop> {
    let mut walks = Vec::from(Order::ALL.map(|order| Walk::new(order, &window.after)));
    let mut next = window.clone();
    let mut query = DirtyQuery {
        prefix: window.prefix.clone(),
        delimiter: window.delimiter.clone(),
        starts: Vec::new(),
        // Only a further entry proves that a page is truncated.
        count: FIRST_NAMES_MIN.max(window.max_keys + 1),
    };
    for _ in 0..ROUNDS_MAX {
        let starts: Vec<_> =
            walks.iter().filter_map(|walk| Some((walk.order, walk.start.clone()?))).collect();
        if starts == query.starts {
            break;
        }
        query.starts = starts;
        // The owners go first, so a write that is uploaded meanwhile is seen in one of the two.
        let dirty = source.dirty(&query).await?;
        let found = walks.iter().map(|walk| walk.entries.len()).min().unwrap_or(0);
        // The first entry may be `after` itself.
        next.max_keys = (2 + window.max_keys - found + dirty.tombstones.names.len()).min(KEYS_MAX);
        let mut page = source.page(next.clone()).await?;
        page.drop_up_to(&next.after);
        walks.retain(|walk| page.fits(walk.order, &next.after));
        let Some(order) = walks.first().map(|walk| walk.order) else { break };
        let emptied = emptied_prefixes(&page, &dirty, &walks, source).await?;
        let round = Round { dirty, page, emptied };
        walks.iter_mut().for_each(|walk| walk.advance(&round, window.max_keys));
        if walks.iter().all(is_done) {
            return Ok(walks);
        }
        let names = round.page.entries.into_iter().map(|entry| entry.name);
        let settled = names.filter(|name| !walks.iter().any(|walk| walk.awaits(name)));
        next.after = settled.max_by(|left, right| order.compare(left, right)).unwrap_or(next.after);
        query.count = query.count.max(LATER_NAMES_MIN);
    }
    Err(Stop::Unmergeable)
}

/// The common prefixes on a page of the origin in which tombstones hide every key.
async fn emptied_prefixes(
    page: &Page,
    dirty: &Dirty,
    walks: &[Walk],
    source: &impl Source,
) -> Result<BTreeSet<String>, Stop> {
    let doubtful = page.entries.iter().filter(|Entry { name, is_prefix, .. }| {
        *is_prefix
            && dirty.tombstones.names.contains_key(name)
            && !dirty.objects.names.contains_key(name)
            && walks.iter().any(|walk| walk.awaits(name))
    });
    let checks = stream::iter(doubtful).map(|entry| async move {
        let window = Window { prefix: entry.name.clone(), max_keys: 1, ..Window::default() };
        let is_done: fn(&Walk) -> bool = |walk| walk.start.is_none() || !walk.entries.is_empty();
        let walks = Box::pin(walk(&window, source, is_done)).await?;
        Ok::<_, Stop>(walks[0].entries.is_empty().then_some(window.prefix))
    });
    let emptied: Vec<_> = checks.buffered(CHECKS_IN_FLIGHT_MAX).try_collect().await?;
    Ok(emptied.into_iter().flatten().collect())
}
