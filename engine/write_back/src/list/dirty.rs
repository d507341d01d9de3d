//! The first few dirty names of a listing: how an owner finds them, and how the owners' replies are combined.
//! It does no I/O. The work and the memory depend on how many names are wanted, and not on the backlog.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::rc::Rc;

use nilas_ec::partition::{Listed, Name};
use serde::{Deserialize, Serialize};

use super::order::{Order, roll_up};

/// Which dirty names are wanted. A name is a key, or the common prefix that stands for it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DirtyQuery {
    pub prefix: String,
    /// Empty if there is none.
    pub delimiter: String,
    /// The orders in which names are wanted, and from where.
    pub starts: Vec<(Order, Start)>,
    /// So many names with objects, and so many with tombstones, in each order.
    pub count: usize,
}

/// Where a range of names begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Start {
    At(String),
    After(String),
}

impl Start {
    pub(crate) fn name(&self) -> &str {
        let (Start::At(name) | Start::After(name)) = self;
        name
    }

    pub(crate) fn includes(&self, order: Order, name: &str) -> bool {
        match self {
            Start::At(first) => !order.is_after(first, name),
            Start::After(last) => order.is_after(name, last),
        }
    }
}

/// The reply to a [`DirtyQuery`], from one partition or from all.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Dirty {
    /// `None` is a common prefix with at least one dirty object.
    pub objects: Names<Option<Listed>>,
    /// A common prefix has at least one tombstone.
    pub tombstones: Names<()>,
}

/// The first names of one kind.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Names<T> {
    pub names: BTreeMap<String, T>,
    /// In each order in which names were left out, the one up to which none was.
    ends: BTreeMap<Order, String>,
}

impl<T> Names<T> {
    /// Whether it is known if a name from the query's start on is among them.
    pub(crate) fn covers(&self, order: Order, name: &str) -> bool {
        self.ends.get(&order).is_none_or(|end| !order.is_after(name, end))
    }

    /// Whether any name of this kind may follow the given one.
    pub(crate) fn may_follow(&self, order: Order, name: &str) -> bool {
        !self.is_complete(order) || self.names.keys().any(|it| order.is_after(it, name))
    }

    pub(crate) fn is_complete(&self, order: Order) -> bool {
        !self.ends.contains_key(&order)
    }

    fn end_at(&mut self, order: Order, end: String) {
        if self.covers(order, &end) {
            self.ends.insert(order, end);
        }
    }

    fn add(&mut self, other: Names<T>) {
        self.names.extend(other.names);
        other.ends.into_iter().for_each(|(order, end)| self.end_at(order, end));
    }

    /// The last wanted name in each order that has further ones.
    fn last_wanted(&self, query: &DirtyQuery) -> Vec<(Order, String)> {
        let last = |(order, start): &(Order, Start)| {
            let mut names: Vec<&String> =
                self.names.keys().filter(|name| start.includes(*order, name)).collect();
            if names.len() <= query.count {
                return None;
            }
            let index = query.count.saturating_sub(1);
            let (_, last, _) = names.select_nth_unstable_by(index, |a, b| order.compare(a, b));
            Some((*order, String::clone(last)))
        };
        query.starts.iter().filter_map(last).collect()
    }

    fn trim(&mut self, query: &DirtyQuery) {
        self.last_wanted(query).into_iter().for_each(|(order, end)| self.end_at(order, end));
        let mut names = std::mem::take(&mut self.names);
        names.retain(|name, _| query.starts.iter().any(|(order, _)| self.covers(*order, name)));
        self.names = names;
    }

    /// Whether `self` reaches at least as far as `other` does, in every order.
    fn reaches(&self, other: &Names<T>) -> bool {
        let reaches = |(order, _): (&Order, &String)| {
            other.ends.get(order).is_some_and(|end| self.covers(*order, end))
        };
        self.ends.iter().all(reaches)
    }
}

impl Dirty {
    /// Adds the reply of another partition.
    pub(crate) fn add(&mut self, other: Dirty) {
        self.objects.add(other.objects);
        self.tombstones.add(other.tombstones);
    }

    /// Drops the names that are not wanted, and those beyond what all partitions have covered.
    pub(crate) fn trim(&mut self, query: &DirtyQuery) {
        self.objects.trim(query);
        self.tombstones.trim(query);
    }

    /// Combines replies to a smaller count than the query's. Also returns the partitions that have stopped too early.
    /// Their replies are left out, and they must be asked for the full count.
    pub(crate) fn combine<P>(replies: Vec<(P, Dirty)>, query: &DirtyQuery) -> (Dirty, Vec<P>) {
        let mut needed = Dirty::default();
        for (_, reply) in &replies {
            needed.objects.names.extend(reply.objects.names.keys().map(|it| (it.clone(), None)));
            needed.tombstones.names.extend(reply.tombstones.names.clone());
        }
        needed.trim(query);
        let (mut all, mut short) = (Dirty::default(), Vec::new());
        for (partition, reply) in replies {
            if reply.objects.reaches(&needed.objects)
                && reply.tombstones.reaches(&needed.tombstones)
            {
                all.add(reply);
            } else {
                short.push(partition);
            }
        }
        all.trim(query);
        (all, short)
    }
}

/// A partition's dirty keys, sorted for listings.
#[derive(Default)]
pub(crate) struct Index(BTreeSet<Indexed>);

/// Sorts by bucket, kind and order, and then by key in that order.
#[derive(PartialEq, Eq)]
struct Indexed {
    name: Rc<Name>,
    is_tombstone: bool,
    order: Order,
}

impl Indexed {
    fn section(&self) -> (&str, bool, Order) {
        (&self.name.bucket, self.is_tombstone, self.order)
    }
}

impl Ord for Indexed {
    fn cmp(&self, other: &Indexed) -> Ordering {
        let by_key = || self.order.compare(&self.name.key, &other.name.key);
        self.section().cmp(&other.section()).then_with(by_key)
    }
}

impl PartialOrd for Indexed {
    fn partial_cmp(&self, other: &Indexed) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Index {
    /// Records whether a key has a tombstone or an object, or with `None` that it is clean.
    pub(crate) fn set(&mut self, name: Name, has_tombstone: Option<bool>) {
        let name = Rc::new(name);
        for (order, is_tombstone) in Order::ALL.into_iter().flat_map(|it| [(it, false), (it, true)])
        {
            let entry = Indexed { name: Rc::clone(&name), is_tombstone, order };
            if has_tombstone == Some(is_tombstone) {
                self.0.insert(entry);
            } else {
                self.0.remove(&entry);
            }
        }
    }

    /// Answers a query. `listed` describes a dirty object.
    pub(crate) fn find(
        &self,
        bucket: &str,
        query: &DirtyQuery,
        listed: impl Fn(&Name) -> Option<Listed>,
    ) -> Dirty {
        let describe = |name: &Name| match roll_up(&query.prefix, &query.delimiter, &name.key) {
            Some(_) => None,
            None => listed(name),
        };
        Dirty {
            objects: self.first_names(bucket, query, false, describe),
            tombstones: self.first_names(bucket, query, true, |_| ()),
        }
    }

    fn first_names<T: Default>(
        &self,
        bucket: &str,
        query: &DirtyQuery,
        is_tombstone: bool,
        describe: impl Fn(&Name) -> T,
    ) -> Names<T> {
        let mut found = Names::default();
        for &(order, ref start) in &query.starts {
            let seek = |key: &str| {
                let first = Indexed { name: Rc::new(Name::new(bucket, key)), is_tombstone, order };
                self.0.range((Bound::Included(first), Bound::Unbounded))
            };
            let is_inside = order.is_after(start.name(), &query.prefix);
            let mut keys = seek(if is_inside { start.name() } else { &query.prefix });
            let (mut count, mut last) = (0, "");
            while let Some(entry) = keys.next()
                && entry.section() == (bucket, is_tombstone, order)
                && entry.name.key.starts_with(&query.prefix)
            {
                let key = entry.name.key.as_str();
                let common = roll_up(&query.prefix, &query.delimiter, key);
                // Skips the other keys of a common prefix, but for any that go on with the last character.
                let past = common.map(|common| format!("{common}{}", char::MAX));
                if let Some(past) = past.filter(|past| order.is_after(past, key)) {
                    keys = seek(&past);
                }
                let name = common.unwrap_or(key);
                if name == last || !start.includes(order, name) {
                    continue;
                }
                if count == query.count {
                    found.end_at(order, last.to_owned());
                    break;
                }
                found.names.insert(name.to_owned(), describe(&entry.name));
                (count, last) = (count + 1, name);
            }
        }
        found
    }
}
