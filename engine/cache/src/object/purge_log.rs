//! Records purges as increasing numbers, called *eras*.
//!
//! A version's digest includes the era of the last purge that affected its key before it was requested. So mappings and
//! blocks from before a purge, including those still in flight, cannot be found after it. A purge writes one entry and
//! searches for nothing.

mod inherited;

use std::collections::BTreeMap;
use std::ops::Range;

use nilas_base::HashMap;

use crate::object::identity::{HomeHash, NameRef};
pub(crate) use inherited::Home;
use inherited::Inherited;

/// Keys share entries by hash. A key that collides with a purged one loses its blocks when its mapping is next fetched.
const KEY_ENTRIES: usize = 4096;
/// Prefixes tracked per bucket. A further one purges the bucket.
const PREFIXES_MAX: usize = 64;
/// Buckets tracked individually. A further one purges everything.
const BUCKETS_MAX: usize = 64;

/// The number of a purge, from one; zero stands for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Era(pub u64);

/// The scope of a purge, as it is journaled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purged<'a> {
    /// A key whose home is this shard, by its hash.
    Key(HomeHash),
    /// All keys that share this entry. Checkpoints record purges of single keys in this form.
    Slot(u16),
    /// A bucket and a key prefix.
    Prefix(&'a str, &'a str),
    Bucket(&'a str),
    All,
}

/// The number of purges that a shard has received since it started. It is the same on every shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Heard(u64);

/// The purges that one shard has received.
#[derive(Debug, Default)]
pub struct PurgeLog {
    heard: Heard,
    last: Era,
    keys: BTreeMap<usize, Era>,
    inherited: Inherited,
    buckets: HashMap<Box<str>, BucketPurges>,
    all: Era,
    /// The eras that this run used before it had read its journal.
    provisional: Range<Era>,
}

#[derive(Debug, Default)]
struct BucketPurges {
    whole: Era,
    prefixes: Vec<(Box<str>, Era)>,
}

impl PurgeLog {
    /// The log of a shard that has not recovered its earlier purges. `era` must be unused, so that mappings fetched in
    /// it find no blocks of earlier runs.
    pub(crate) fn beginning_at(era: Era) -> PurgeLog {
        PurgeLog { last: era, all: era, ..PurgeLog::default() }
    }

    /// Replaces a log from [`PurgeLog::beginning_at`] with the journal's. New eras still follow this run's own: an
    /// earlier run may have stored blocks in an era whose purge never became durable, and reusing it would find them.
    pub(crate) fn resume(&mut self, recovered: PurgeLog) {
        let provisional = self.all.max(recovered.next_era())..self.next_era();
        *self = PurgeLog { provisional, ..recovered };
    }

    pub(crate) fn next_era(&self) -> Era {
        Era(self.last.0 + 1).max(self.provisional.end)
    }

    pub fn heard(&self) -> Heard {
        self.heard
    }

    /// Whether no purge is recorded.
    pub fn is_empty(&self) -> bool {
        self.last == Era::default()
    }

    /// The era of a mapping that is requested now.
    pub fn era(&self, name: NameRef<'_>, hash: HomeHash) -> Era {
        let of_key = self.keys.get(&slot(hash)).copied().unwrap_or_default();
        of_key.max(self.era_of_folder(name)).max(self.inherited.era(name, hash))
    }

    /// Whether a mapping from the era `learnt` has since been purged by prefix, by bucket, or because the log
    /// overflowed. A purge of the key alone has already removed its mapping. An era that this log does not know
    /// predates the log, and counts as purged.
    pub(crate) fn is_purged(&self, name: NameRef<'_>, learnt: Era) -> bool {
        learnt > self.last
            || (self.last > learnt
                && (self.provisional.contains(&learnt) || self.era_of_folder(name) > learnt))
    }

    fn era_of_folder(&self, name: NameRef<'_>) -> Era {
        let Some(bucket) = self.buckets.get(name.bucket) else { return self.all };
        let fits = |(prefix, _): &&(Box<str>, Era)| name.key.starts_with(&**prefix);
        let prefixes = bucket.prefixes.iter().filter(fits).map(|(_, era)| *era);
        prefixes.fold(self.all.max(bucket.whole), Era::max)
    }

    /// Records a purge and returns its era. A key's purge is recorded only at its home shard.
    pub fn note(&mut self, bucket: &str, scope: &PurgeScope, key_at_home: Option<HomeHash>) -> Era {
        self.heard.0 += 1;
        let era = self.next_era();
        let purged = Purged::of(bucket, scope, key_at_home);
        self.last = era;
        purged.into_iter().for_each(|purged| self.keep(era, purged));
        era
    }

    /// Returns an era that [`PurgeLog::era`] never gives to a key, and the record that keeps it from being used again
    /// after a restart: a purge of a bucket that cannot exist.
    pub(crate) fn reserve_era(&mut self) -> (Era, Purged<'static>) {
        let (era, record) = (self.next_era(), Purged::Bucket(""));
        self.keep(era, record);
        (era, record)
    }

    /// Purges everything, without counting towards [`PurgeLog::heard`].
    pub(crate) fn begin_anew(&mut self) {
        self.last = self.next_era();
        self.all = self.last;
    }

    /// Records a purge that already has an era. The result does not depend on the order of the calls.
    pub fn keep(&mut self, era: Era, purged: Purged<'_>) {
        self.last = self.last.max(era);
        match purged {
            Purged::Key(hash) => self.keep_slot(era, slot(hash)),
            Purged::Slot(slot) => self.keep_slot(era, usize::from(slot) % KEY_ENTRIES),
            Purged::Prefix(bucket, prefix) => self.keep_prefix(era, bucket, prefix),
            Purged::Bucket(bucket) => self.keep_bucket(era, bucket),
            Purged::All => self.all = self.all.max(era),
        }
    }

    /// Visits the records from which [`PurgeLog::keep`] rebuilds this log.
    pub(crate) fn each(&self, mut tell: impl FnMut(Era, Purged<'_>)) {
        if self.all > Era::default() {
            tell(self.all, Purged::All);
        }
        for (slot, era) in self.keys.iter().filter(|(_, era)| **era > Era::default()) {
            tell(*era, Purged::Slot(*slot as u16));
        }
        for (name, bucket) in &self.buckets {
            if bucket.whole > Era::default() {
                tell(bucket.whole, Purged::Bucket(name));
            }
            for (prefix, era) in &bucket.prefixes {
                tell(*era, Purged::Prefix(name, prefix));
            }
        }
    }

    fn keep_slot(&mut self, era: Era, slot: usize) {
        let kept = self.keys.entry(slot).or_default();
        *kept = era.max(*kept);
    }

    fn keep_prefix(&mut self, era: Era, bucket: &str, prefix: &str) {
        let Some(purges) = self.bucket(bucket) else { return };
        let is_contained = purges.whole >= era
            || purges
                .prefixes
                .iter()
                .any(|(wider, its)| prefix.starts_with(&**wider) && *its >= era);
        if is_contained {
            return;
        }
        // This purge covers older purges of longer prefixes.
        purges.prefixes.retain(|(older, its)| !older.starts_with(prefix) || *its > era);
        if purges.prefixes.len() < PREFIXES_MAX {
            purges.prefixes.push((prefix.into(), era));
        } else {
            let newest = purges.prefixes.iter().fold(era, |newest, (_, era)| newest.max(*era));
            *purges = BucketPurges { whole: newest, prefixes: Vec::new() };
        }
    }

    fn keep_bucket(&mut self, era: Era, bucket: &str) {
        if let Some(purges) = self.bucket(bucket) {
            purges.whole = purges.whole.max(era);
            purges.prefixes.retain(|(_, its)| *its > era);
        }
    }

    /// The purges of a bucket. At the bucket limit, purges everything and returns `None`.
    fn bucket(&mut self, bucket: &str) -> Option<&mut BucketPurges> {
        if !self.buckets.contains_key(bucket) && self.buckets.len() >= BUCKETS_MAX {
            self.buckets.clear();
            self.all = self.last;
            return None;
        }
        Some(self.buckets.entry_ref(bucket).or_default())
    }
}

impl<'a> Purged<'a> {
    /// `None` for a key whose home is another shard.
    pub fn of(bucket: &'a str, scope: &'a PurgeScope, at_home: Option<HomeHash>) -> Option<Self> {
        match scope {
            PurgeScope::Key(_) => at_home.map(Purged::Key),
            PurgeScope::Prefix(prefix) => Some(Purged::Prefix(bucket, prefix)),
            PurgeScope::Bucket => Some(Purged::Bucket(bucket)),
        }
    }
}

fn slot(hash: HomeHash) -> usize {
    // The low bits chose the shard.
    (hash.0 >> 52) as usize % KEY_ENTRIES
}

/// A request to remove objects from the cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Purge {
    pub bucket: String,
    pub scope: PurgeScope,
}

/// The part of a bucket that a purge covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PurgeScope {
    Key(String),
    Prefix(String),
    Bucket,
}

impl PurgeScope {
    /// Whether the scope covers a key.
    pub fn contains(&self, key: &str) -> bool {
        match self {
            PurgeScope::Key(purged) => purged == key,
            PurgeScope::Prefix(prefix) => key.starts_with(prefix),
            PurgeScope::Bucket => true,
        }
    }

    /// The label for metrics.
    pub fn kind(&self) -> crate::metrics::PurgeKind {
        use crate::metrics::PurgeKind;
        match self {
            PurgeScope::Key(_) => PurgeKind::Key,
            PurgeScope::Prefix(_) => PurgeKind::Prefix,
            PurgeScope::Bucket => PurgeKind::Bucket,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_era_whose_purge_was_not_durable_is_not_used_again_after_a_restart() {
        let start = |era| {
            let mut log = PurgeLog::beginning_at(Era(era));
            log.resume(PurgeLog::beginning_at(Era(100)));
            log
        };
        let lost = start(200).note("b", &PurgeScope::Bucket, None);
        let (mut log, other) = (start(300), NameRef { bucket: "other", key: "k" });
        assert!(log.note("b", &PurgeScope::Bucket, None) > lost);
        assert!(!log.is_purged(other, Era(100)));
        assert!(log.is_purged(other, Era(300)), "it was learnt before the journal was read");
        assert!(!start(100).is_purged(other, Era(100)), "the clock may have been set back");
    }

    const HASH: HomeHash = HomeHash(7 << 52);

    fn name(key: &str) -> NameRef<'_> {
        NameRef { bucket: "lake", key }
    }

    fn prefix(text: &str) -> PurgeScope {
        PurgeScope::Prefix(text.to_owned())
    }

    #[test]
    fn begin_anew_voids_all_earlier_mappings() {
        let mut log = PurgeLog::beginning_at(Era(7));
        let before = log.era(name("a/b"), HASH);
        log.begin_anew();
        assert!(log.is_purged(name("a/b"), before));
        assert!(!log.is_purged(name("a/b"), log.era(name("a/b"), HASH)));
        assert_eq!(log.heard(), Heard::default());
    }

    #[test]
    fn a_purge_affects_only_its_scope() {
        let mut log = PurgeLog::default();
        let before = log.era(name("a/b"), HASH);
        log.note("lake", &prefix("a/"), None);
        assert!(log.is_purged(name("a/b"), before));
        assert!(!log.is_purged(name("a/b"), log.era(name("a/b"), HASH)), "learnt anew");
        assert!(!log.is_purged(name("b"), before));
        assert!(!log.is_purged(NameRef { bucket: "pond", key: "a/b" }, before));
        log.note("lake", &PurgeScope::Bucket, None);
        assert!(log.is_purged(name("b"), before));
        assert!(log.is_purged(name("a/b"), Era(1)));
        assert!(!log.is_purged(NameRef { bucket: "pond", key: "a/b" }, before));
    }

    #[test]
    fn a_purged_key_gets_a_new_era() {
        let mut log = PurgeLog::default();
        let before = log.era(name("a"), HASH);
        log.note("lake", &PurgeScope::Key("a".to_owned()), Some(HASH));
        assert_ne!(log.era(name("a"), HASH), before);
        assert_eq!(log.era(name("b"), HomeHash(8 << 52)), before);
        assert!(!log.is_purged(name("b"), before));
    }

    #[test]
    fn a_key_purged_elsewhere_moves_the_number_and_no_era() {
        let mut log = PurgeLog::default();
        log.note("lake", &PurgeScope::Key("a".to_owned()), None);
        assert_eq!((log.last, log.heard()), (Era(1), Heard(1)));
        assert_eq!(log.era(name("a"), HASH), Era(0));
    }

    #[test]
    fn more_prefixes_than_there_is_room_for_purge_the_bucket() {
        let mut log = PurgeLog::default();
        for number in 0..PREFIXES_MAX {
            log.note("lake", &prefix(&format!("folder-{number}/")), None);
        }
        assert!(!log.is_purged(name("other"), Era(0)));
        log.note("lake", &prefix("one-more/"), None);
        assert!(log.is_purged(name("other"), Era(0)));
        assert!(log.is_purged(name("folder-3/a"), Era(4)));
    }

    #[test]
    fn a_wider_prefix_takes_the_place_of_those_within_it() {
        let mut log = PurgeLog::default();
        for number in 0..1000 {
            log.note("lake", &prefix(&format!("a/{}/", number % 50)), None);
        }
        log.note("lake", &prefix("a/"), None);
        assert_eq!(log.buckets["lake"].prefixes.len(), 1);
        assert!(log.is_purged(name("a/7/x"), Era(1000)));
        assert!(!log.is_purged(name("b"), Era(0)));
    }

    #[test]
    fn more_buckets_than_there_is_room_for_purge_everything() {
        let mut log = PurgeLog::default();
        for number in 0..BUCKETS_MAX {
            log.note(&format!("bucket-{number}"), &PurgeScope::Bucket, None);
        }
        assert!(!log.is_purged(name("a"), Era(0)));
        log.note("one-more", &PurgeScope::Bucket, None);
        assert!(log.is_purged(name("a"), Era(0)));
        assert!(!log.is_purged(name("a"), log.era(name("a"), HASH)));
    }

    #[derive(Clone, Debug)]
    enum Step {
        Key(u8),
        Prefix(u8, String),
        Bucket(u8),
    }

    fn step() -> impl Strategy<Value = Step> {
        let bucket = || prop_oneof![4 => 0..3_u8, 1 => 0..80_u8];
        prop_oneof![
            1 => any::<u8>().prop_map(Step::Key),
            3 => (bucket(), "[ab]{0,3}").prop_map(|(bucket, prefix)| Step::Prefix(bucket, prefix)),
            1 => bucket().prop_map(Step::Bucket),
        ]
    }

    fn note(log: &mut PurgeLog, step: &Step) {
        match step {
            Step::Key(key) => {
                let hash = HomeHash(u64::from(*key) << 52);
                log.note("lake", &PurgeScope::Key("k".to_owned()), Some(hash))
            }
            Step::Prefix(bucket, text) => log.note(&format!("b{bucket}"), &prefix(text), None),
            Step::Bucket(bucket) => log.note(&format!("b{bucket}"), &PurgeScope::Bucket, None),
        };
    }

    proptest! {
        #[test]
        fn a_log_rebuilt_from_its_records_gives_the_same_eras(
            steps in proptest::collection::vec(step(), 0..200),
            begins_at in 0..3_u64,
            is_reversed: bool,
        ) {
            let mut log = PurgeLog::beginning_at(Era(begins_at));
            steps.iter().for_each(|step| note(&mut log, step));
            let mut told: Vec<(Era, String, Option<String>, Option<Purged<'static>>)> = Vec::new();
            log.each(|era, purged| told.push(match purged {
                Purged::Prefix(bucket, prefix) => (era, bucket.into(), Some(prefix.into()), None),
                Purged::Bucket(bucket) => (era, bucket.into(), None, None),
                Purged::Key(hash) => (era, String::new(), None, Some(Purged::Key(hash))),
                Purged::Slot(slot) => (era, String::new(), None, Some(Purged::Slot(slot))),
                Purged::All => (era, String::new(), None, Some(Purged::All)),
            }));
            if is_reversed {
                told.reverse();
            }
            let mut again = PurgeLog::default();
            for (era, bucket, prefix, other) in &told {
                let purged = match (prefix, other) {
                    (_, Some(other)) => *other,
                    (Some(prefix), None) => Purged::Prefix(bucket, prefix),
                    (None, None) => Purged::Bucket(bucket),
                };
                again.keep(*era, purged);
            }
            for (bucket, key, hash) in
                (0..80).flat_map(|bucket| [(bucket, "aab", 3), (bucket, "b", 9), (bucket, "", 0)])
            {
                let bucket = format!("b{bucket}");
                let name = NameRef { bucket: &bucket, key };
                let hash = HomeHash(hash << 52);
                prop_assert_eq!(log.era(name, hash), again.era(name, hash), "{} {}", bucket, key);
            }
        }
    }
}
