//! Pages through a modelled origin of either order while dirty keys are uploaded, and compares the
//! result with a listing of the bucket as clients see it.

use std::cell::Cell;
use std::collections::BTreeMap;

use futures_util::FutureExt as _;
use nilas_ec::partition::Name;
use proptest::collection::{btree_map, btree_set, vec};
use proptest::prelude::*;

use super::super::dirty::Index;
use super::*;

const PARTITIONS: usize = 3;

#[derive(Clone, Debug)]
struct Bucket {
    order: Order,
    origin: BTreeSet<String>,
    dirty: BTreeMap<String, Option<()>>,
    /// The origin returns at most this many entries at a time.
    page_max: usize,
    /// The owners return at most this many names at a time.
    names_max: usize,
}

impl Bucket {
    /// Everything in the window, whatever its `max_keys`.
    fn entries(&self, window: &Window, after: &str) -> Vec<Entry> {
        let keys = self.origin.iter().filter(|key| key.starts_with(&window.prefix));
        let mut entries: Vec<_> = keys
            .map(|key| {
                let common = window.roll_up(key);
                let name = common.unwrap_or(key).to_owned();
                Entry { name, is_prefix: common.is_some(), xml: Some(String::new()), object: None }
            })
            .filter(|entry| self.order.is_after(&entry.name, after))
            .collect();
        entries.sort_by(|left, right| self.order.compare(&left.name, &right.name));
        entries.dedup();
        entries
    }

    fn origin_page(&self, window: &Window) -> Page {
        let marker = window.origin_marker();
        let mut entries = self.entries(window, &marker);
        // As SeaweedFS does, skip the directory that the marker names.
        if self.order == Order::Segments && !marker.is_empty() && !marker.ends_with('/') {
            let is_inside = |name: &str| name.starts_with(&format!("{marker}/"));
            entries.retain(|entry| !marker.starts_with(&window.prefix) || !is_inside(&entry.name));
        }
        let count = window.max_keys.min(self.page_max);
        let is_truncated = entries.len() > count;
        entries.truncate(count);
        entries.sort_by_key(|entry| entry.is_prefix);
        Page { entries, is_truncated }
    }

    fn upload(&mut self, count: usize) {
        for _ in 0..count {
            match self.dirty.pop_last() {
                Some((key, Some(()))) => self.origin.insert(key),
                Some((key, None)) => self.origin.remove(&key),
                None => return,
            };
        }
    }

    fn merged(&self, window: &Window) -> Option<Page> {
        merge(window, &Modelled::new(self)).now_or_never().unwrap().ok()
    }

    /// The window's entries once everything is uploaded.
    fn expected(&self, window: &Window) -> Vec<Entry> {
        let mut flushed = self.clone();
        flushed.upload(usize::MAX);
        flushed.entries(window, &window.after)
    }
}

/// A bucket's origin and owners, and the most that they have returned at a time.
struct Modelled<'a> {
    bucket: &'a Bucket,
    partitions: [Index; PARTITIONS],
    largest_reply: Cell<usize>,
}

impl Modelled<'_> {
    fn new(bucket: &Bucket) -> Modelled<'_> {
        let mut partitions: [Index; PARTITIONS] = Default::default();
        for (key, object) in &bucket.dirty {
            let index = &mut partitions[key.bytes().map(usize::from).sum::<usize>() % PARTITIONS];
            index.set(Name::new("lake", key), Some(object.is_some()));
            index.set(Name::new("lake", key), Some(object.is_none()));
            index.set(Name::new("other", key), Some(false));
        }
        Modelled { bucket, partitions, largest_reply: Cell::new(0) }
    }

    fn ask(&self, index: &Index, query: &DirtyQuery) -> Dirty {
        let listed = Listed { etag: String::new(), length: 0, modified_ms: 0 };
        let reply = index.find("lake", query, |_| Some(listed.clone()));
        self.note(&reply);
        reply
    }

    fn note(&self, reply: &Dirty) {
        let count = reply.objects.names.len() + reply.tombstones.names.len();
        self.largest_reply.set(self.largest_reply.get().max(count));
    }
}

impl Source for Modelled<'_> {
    async fn dirty(&self, query: &DirtyQuery) -> Result<Dirty, Stop> {
        let query = DirtyQuery { count: query.count.min(self.bucket.names_max), ..query.clone() };
        let share = DirtyQuery { count: query.count.div_ceil(2), ..query.clone() };
        let replies = self.partitions.iter().map(|index| (index, self.ask(index, &share)));
        let (mut all, short) = Dirty::combine(replies.collect(), &query);
        for index in short {
            all.add(self.ask(index, &query));
            all.trim(&query);
        }
        self.note(&all);
        Ok(all)
    }

    async fn page(&self, window: Window) -> Result<Page, Stop> {
        Ok(self.bucket.origin_page(&window))
    }
}

fn buckets(key: &'static str) -> impl Strategy<Value = Bucket> {
    let order = prop::sample::select(Order::ALL.to_vec());
    let (origin, dirty) = (btree_set(key, 0..25), btree_map(key, any::<Option<()>>(), 0..25));
    (order, origin, dirty, 2..30_usize, 1..12_usize).prop_map(
        |(order, origin, dirty, page_max, names_max)| Bucket {
            order,
            origin,
            dirty,
            page_max,
            names_max,
        },
    )
}

fn windows(text: &'static str) -> impl Strategy<Value = Window> {
    let short = || prop_oneof![Just(String::new()), text.prop_map(String::from)];
    (short(), "(|/|/|a|a/)", short(), 1..12_usize).prop_map(
        |(prefix, delimiter, after, max_keys)| Window { prefix, delimiter, after, max_keys },
    )
}

fn names(entries: &[Entry]) -> BTreeSet<(&str, bool)> {
    entries.iter().map(|entry| (entry.name.as_str(), entry.is_prefix)).collect()
}

/// Checks every page against the model, and returns how many could not be merged.
fn check_paging(mut bucket: Bucket, mut window: Window, uploads: Vec<usize>) -> usize {
    let mut unmergeable = 0;
    for count in uploads.into_iter().chain(std::iter::repeat(0)) {
        let mut expected = bucket.expected(&window);
        let is_truncated = expected.len() > window.max_keys;
        expected.truncate(window.max_keys);
        if let Some(page) = bucket.merged(&window) {
            assert_eq!(page.entries.len(), expected.len());
            assert_eq!(names(&page.entries), names(&expected));
            assert_eq!(page.is_truncated, is_truncated);
            if is_truncated {
                assert_eq!(page.entries.last().unwrap().name, expected.last().unwrap().name);
            }
            if bucket.order == Order::Bytes {
                assert!(page.entries.is_sorted_by_key(|entry| &entry.name));
            }
            for object in page.entries.iter().filter(|entry| !entry.is_prefix) {
                assert_eq!(object.xml.is_none(), bucket.dirty.contains_key(&object.name));
            }
        } else {
            unmergeable += 1;
        }
        if !is_truncated {
            break;
        }
        window.after = expected.pop().unwrap().name;
        bucket.upload(count);
    }
    unmergeable
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn pages_match_the_model_in_either_order(
        bucket in buckets("[a0./]{1,4}"),
        window in windows("[a0./]{1,2}"),
        uploads in vec(0..4_usize, 0..10),
    ) {
        check_paging(bucket, window, uploads);
    }

    #[test]
    fn keys_that_sort_alike_in_both_orders_never_need_a_flush(
        bucket in buckets("[ab/]{1,4}"),
        window in windows("[ab/]{1,2}"),
        uploads in vec(0..4_usize, 0..10),
    ) {
        prop_assert_eq!(check_paging(bucket, window, uploads), 0);
    }
}

#[test]
fn a_page_that_would_end_differently_in_the_two_orders_is_not_merged() {
    let origin = BTreeSet::from(["a/b".to_owned()]);
    let dirty = BTreeMap::from([("a.b".to_owned(), Some(()))]);
    let bucket =
        Bucket { order: Order::Bytes, origin, dirty, page_max: KEYS_MAX, names_max: KEYS_MAX };
    assert!(bucket.merged(&Window { max_keys: 1, ..Window::default() }).is_none());
    let whole = bucket.merged(&Window { max_keys: 3, ..Window::default() }).unwrap();
    assert_eq!(whole.entries.len(), 2);
}

#[test]
fn a_small_page_never_holds_a_large_backlog() {
    let keys = |folder: &'static str| (0..600).map(move |number| format!("{folder}/{number:03}"));
    let origin = keys("b").chain(["c".to_owned()]).collect();
    let tombstones = keys("a").chain(keys("b")).map(|key| (key, None));
    let dirty = tombstones.chain(keys("d").map(|key| (key, Some(())))).collect();
    let bucket =
        Bucket { order: Order::Bytes, origin, dirty, page_max: KEYS_MAX, names_max: KEYS_MAX };
    for (delimiter, second) in [("", "d/000"), ("/", "d/")] {
        let window = Window { delimiter: delimiter.to_owned(), max_keys: 2, ..Window::default() };
        let source = Modelled::new(&bucket);
        let page = merge(&window, &source).now_or_never().unwrap().unwrap();
        assert_eq!(Vec::from_iter(page.entries.iter().map(|it| it.name.as_str())), ["c", second]);
        assert!(source.largest_reply.get() <= 2 * LATER_NAMES_MIN);
    }
}
