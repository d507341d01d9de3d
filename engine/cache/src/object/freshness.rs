//! Decides how long a mapping may be served without revalidation (docs/SEMANTICS.md).
//!
//! A mutable object is revalidated for every read, or after `cache.mutable_ttl` outside the strict prefixes. The first
//! rule that applies classifies an object:
//!
//! - It is *declared* immutable if it matches one of the operator's globs, or if a watched table lists it. It is then
//!   served until a write through the cache or a purge invalidates it.
//! - It is mutable if it is an unlisted file in the folder of a watched table whose files are all known.
//! - It is immutable *by its name* if that has a generated ID, and it lies under the *root* of a table. Such a file can
//!   still be deleted, so it is confirmed again after `cache.authorisation_ttl` and after a restart.
//! - Everything else is mutable.
//!
//! A root is recognised once, from a request for the table's metadata or by listing that. No read waits for the listing:
//! revalidating the file costs about as much, and cannot queue behind the listings of thousands of folders.
//!
//! Roots are not persisted. Each journaled mapping records why its object is immutable ([`Voucher`]), so after a
//! restart only the first new file of a table costs a listing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nilas_base::{Glob, HashMap, Monotonic};
use nilas_iceberg::mapper::Mapper;
use nilas_iceberg::naming::has_write_once_name;

use crate::object::identity::NameRef;
use crate::object::mapping::{Basis, Entry, Freshness};
use crate::object::naming::{
    METADATA_FOLDERS, NameClass, ancestors, likely_roots, name_class, root_shown_by,
};
use crate::object::purge_log::PurgeScope;

/// Memory for the roots that one shard remembers, tables and others together: about 100,000 short ones. Files under any
/// further root are revalidated as mutable objects.
const ROOT_BYTES_MAX: usize = 8 << 20;
/// Memory per remembered root, in addition to its name.
const ROOT_OVERHEAD_BYTES: usize = 64;

/// The operator's rules.
#[derive(Clone, Debug)]
pub struct FreshnessRules {
    /// How long a mutable object's mapping is served without revalidation. Zero revalidates every read.
    pub mutable_ttl: Duration,
    /// For how much longer it serves a range whose `If-Match` names its version.
    pub pinned_time: Duration,
    /// How long an expired mapping is still served while the origin is unavailable.
    pub stale_if_error: Duration,
    /// Patterns on `bucket/key` that match immutable objects.
    pub immutable_globs: Vec<Glob>,
    /// Whether catalogs are watched, which can declare further files immutable.
    pub watches_catalogs: bool,
}

/// What is known of an object's mutability.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutability {
    /// The object changes only by a write through the node.
    Immutable,
    /// The object may change at any time.
    Mutable,
    /// A file with a write-once name whose root has not been checked yet.
    Undecided,
}

/// The reason why an object counts as immutable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Voucher {
    /// One of the operator's globs or, up to release 0.3.0, the name of Iceberg metadata. Valid while the rules are unchanged.
    Rule,
    /// It has a write-once name under a table that was recognised. Valid after a restart without a new listing.
    Table,
    /// A table of a watched catalog lists it. Valid while a snapshot contains the file.
    Catalog,
}

/// How a cached mapping compares with the watched catalogs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The catalogs do not contradict the mapping.
    Stands,
    /// It was cached before a table listed the file, which may have been rewritten in between. It is revalidated once,
    /// but served if the origin is down.
    Unconfirmed,
    /// The catalog gives another size, or does not list a file that was assumed to be immutable. It is not served.
    Contradicted,
}

/// The files and table locations that the watched catalogs list.
#[derive(Clone, Default)]
pub struct Vouchers {
    /// Every file of every table that was read, by its path.
    pub files: Option<Arc<Mapper>>,
    /// The locations of the tables whose files are all known. An unlisted file there belongs to no table.
    pub roots: Arc<TableRoots>,
    /// Whether all tables have been read, so that an unlisted file belongs to none.
    pub is_whole: bool,
}

impl std::fmt::Debug for Vouchers {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let files = self.files.as_ref().map(|files| files.file_count());
        out.debug_struct("Vouchers")
            .field("files", &files)
            .field("is_whole", &self.is_whole)
            .finish()
    }
}

/// Classifies objects by the operator's rules, the watched catalogs and the known table roots.
#[derive(Debug)]
pub struct FreshnessJudge {
    rules: FreshnessRules,
    vouchers: Vouchers,
    roots: HashMap<Box<str>, HashMap<Box<str>, bool>>,
    /// Memory of the roots that are not tables, and of those that are.
    root_bytes: [usize; 2],
    /// Buckets and prefixes whose mutable objects are revalidated for every read.
    strict_prefixes: Vec<(String, String)>,
}

impl FreshnessJudge {
    pub fn new(rules: FreshnessRules) -> FreshnessJudge {
        let vouchers = Vouchers::default();
        FreshnessJudge {
            rules,
            vouchers,
            roots: HashMap::default(),
            root_bytes: [0; 2],
            strict_prefixes: Vec::new(),
        }
    }

    /// Replaces the catalogs' file lists.
    pub(crate) fn take_vouchers(&mut self, vouchers: Vouchers) {
        self.vouchers = vouchers;
    }

    /// Whether a watched table lists the object.
    pub(crate) fn is_vouched(&self, name: NameRef<'_>) -> bool {
        let files = self.vouchers.files.as_ref();
        files.is_some_and(|it| it.file(name.bucket.as_bytes(), name.key.as_bytes()).is_some())
    }

    /// The name of the watched table that lists an object.
    pub(crate) fn table_of(&self, name: NameRef<'_>) -> Option<&str> {
        let files = self.vouchers.files.as_ref()?;
        Some(files.table(files.file(name.bucket.as_bytes(), name.key.as_bytes())?.table)?.0)
    }

    /// Whether an object can have this length, given the size that a watched table states for it.
    pub(crate) fn agrees_on_length(&self, name: NameRef<'_>, length: u64) -> bool {
        let files = self.vouchers.files.as_ref();
        let fact = files.and_then(|it| it.file(name.bucket.as_bytes(), name.key.as_bytes()));
        fact.is_none_or(|fact| [0, length].contains(&fact.file.bytes))
    }

    pub fn mutability(&self, name: NameRef<'_>) -> Mutability {
        if self.is_declared(name) {
            return Mutability::Immutable;
        }
        // In a fully known table location, the catalog takes precedence over the file's name.
        if !has_write_once_name(name.key) || self.vouchers.roots.contains(name) {
            return Mutability::Mutable;
        }
        let known = self.roots.get(name.bucket);
        let is_table = |root: &str| known.and_then(|roots| roots.get(root)) == Some(&true);
        if root_shown_by(name.key).is_some() || ancestors(name.key).any(is_table) {
            Mutability::Immutable
        } else if self.has_room_for_a_root() && self.undecided_root(name).is_some() {
            Mutability::Undecided
        } else {
            Mutability::Mutable
        }
    }

    /// Whether a glob or a watched table says that the object is immutable.
    pub(crate) fn is_declared(&self, name: NameRef<'_>) -> bool {
        self.matches_a_glob(name) || self.is_vouched(name)
    }

    /// Whether a catalog may yet list a file that it listed before the restart.
    pub(crate) fn awaits_catalogs(&self) -> bool {
        self.rules.watches_catalogs && !self.vouchers.is_whole
    }

    /// Checks a mapping against the index. Doing this at lookup covers tables that are discovered late and mappings that
    /// are recovered late, without a pass over all mappings for each table.
    #[inline]
    pub fn verdict(&self, entry: &mut Entry) -> Verdict {
        match &self.vouchers.files {
            Some(files) if entry.basis != Basis::Confirmed => self.compare(files, entry),
            _ => Verdict::Stands,
        }
    }

    fn compare(&self, files: &Mapper, entry: &mut Entry) -> Verdict {
        let name = entry.mapping.name.as_ref().as_ref();
        let is_immutable = entry.freshness == Freshness::Immutable;
        let Some(fact) = files.file(name.bucket.as_bytes(), name.key.as_bytes()) else {
            let is_unlisted = is_immutable && self.vouchers.roots.contains(name);
            return match is_unlisted && !self.matches_a_glob(name) {
                true => Verdict::Contradicted,
                false => Verdict::Stands,
            };
        };
        // Zero means that the table does not state a size.
        if ![0, entry.mapping.length].contains(&fact.file.bytes) {
            return Verdict::Contradicted;
        }
        match entry.basis {
            Basis::Assumed if is_immutable => Verdict::Unconfirmed,
            Basis::Recovered => {
                entry.basis = Basis::Confirmed;
                Verdict::Stands
            }
            Basis::Assumed | Basis::Confirmed => Verdict::Stands,
        }
    }

    /// Whether the node's own reads, which are for files that a catalog names, can use a mapping as it is.
    pub fn is_settled(&self, entry: &Entry) -> bool {
        entry.freshness == Freshness::Immutable
            && !(self.rules.watches_catalogs && entry.basis == Basis::Assumed)
    }

    /// Whether the object is immutable by a glob, its name or its root, and no watched table lists it.
    pub(crate) fn is_immutable_by_rule(&self, name: NameRef<'_>) -> bool {
        self.mutability(name) == Mutability::Immutable && !self.is_vouched(name)
    }

    /// The reason why an immutable object is immutable.
    pub fn voucher(&self, name: NameRef<'_>) -> Voucher {
        if self.matches_a_glob(name) {
            Voucher::Rule
        } else if self.is_vouched(name) {
            Voucher::Catalog
        } else {
            Voucher::Table
        }
    }

    /// Whether an object that was journaled as immutable still counts as such after a restart. A table root need not be
    /// recognised again. A catalog's listing stays valid while catalogs are watched and have not been read completely.
    pub(crate) fn still_believes(&self, name: NameRef<'_>, voucher: Voucher) -> bool {
        match (self.mutability(name), voucher) {
            (Mutability::Immutable, _) | (Mutability::Undecided, Voucher::Table) => true,
            (Mutability::Undecided, Voucher::Rule) => name_class(name.key) == NameClass::Metadata,
            (_, Voucher::Catalog) => self.awaits_catalogs(),
            (Mutability::Mutable, _) => false,
        }
    }

    fn matches_a_glob(&self, name: NameRef<'_>) -> bool {
        let globs = &self.rules.immutable_globs;
        !globs.is_empty() && {
            let path = [name.bucket, name.key].join("/");
            globs.iter().any(|glob| glob.matches(&path))
        }
    }

    /// The freshness of a mapping that is fetched or revalidated at `now`.
    pub fn freshness(&self, name: NameRef<'_>, now: Monotonic) -> Freshness {
        match self.mutability(name) {
            Mutability::Immutable => Freshness::Immutable,
            _ if self.is_strict(name) => Freshness::Never,
            _ => Freshness::Until(now.after(self.rules.mutable_ttl)),
        }
    }

    /// The likeliest root of a file's table that has not been checked yet.
    pub(crate) fn undecided_root<'a>(&self, name: NameRef<'a>) -> Option<&'a str> {
        likely_roots(name.key).into_iter().find(|root| !self.knows_root(name.bucket, root))
    }

    /// Whether a root is known to be a table's.
    pub(crate) fn knows_table(&self, bucket: &str, root: &str) -> bool {
        self.roots.get(bucket).and_then(|roots| roots.get(root)) == Some(&true)
    }

    /// Whether a root is known to be a table's, or is the location of a watched one that lies in no other.
    pub(crate) fn is_table_location(&self, bucket: &str, root: &str) -> bool {
        let watched = self.vouchers.roots.0.get(bucket);
        self.knows_table(bucket, root)
            || watched.is_some_and(|roots| roots.binary_search_by(|it| (**it).cmp(root)).is_ok())
    }

    /// The number of the watched table that lists an object.
    pub(crate) fn listing_table(&self, name: NameRef<'_>) -> Option<u32> {
        let files = self.vouchers.files.as_ref()?;
        Some(files.file(name.bucket.as_bytes(), name.key.as_bytes())?.table.0)
    }

    /// Whether a root has been checked, with either result.
    pub(crate) fn knows_root(&self, bucket: &str, root: &str) -> bool {
        self.roots.get(bucket).is_some_and(|roots| roots.contains_key(root))
    }

    /// Records whether a root is a table's. Returns whether the recorded state changed.
    pub fn note_root(&mut self, bucket: &str, root: &str, is_table: bool) -> bool {
        match self.roots.get(bucket).and_then(|roots| roots.get(root)) {
            // A folder can become a table. The reverse is ignored, because a former table's files stay immutable.
            Some(false) if is_table => self.root_bytes[0] -= root_bytes(root),
            Some(_) => return false,
            None if self.has_room_for_a_root() => {}
            // Evict the roots that are not tables: each only costs another listing.
            None if is_table && self.root_bytes[0] > 0 => {
                self.roots.values_mut().for_each(|roots| roots.retain(|_, is_table| *is_table));
                self.root_bytes[0] = 0;
            }
            None => return false,
        }
        self.root_bytes[usize::from(is_table)] += root_bytes(root);
        self.roots.entry_ref(bucket).or_default().insert(root.into(), is_table);
        true
    }

    fn has_room_for_a_root(&self) -> bool {
        self.root_bytes[0] + self.root_bytes[1] < ROOT_BYTES_MAX
    }

    /// Forgets the roots that a purge affects.
    pub(crate) fn forget_roots(&mut self, bucket: &str, purged: &PurgeScope) {
        let Some(roots) = self.roots.get_mut(bucket) else { return };
        for (root, is_table) in roots.extract_if(|root, _| concerns_root(purged, root)) {
            self.root_bytes[usize::from(is_table)] -= root_bytes(&root);
        }
        if roots.is_empty() {
            self.roots.remove(bucket);
        }
    }

    /// Whether concurrent readers may share one origin response. If a mutable object is revalidated for every read,
    /// each reader needs a request that was sent after its own arrived.
    pub(crate) fn may_share(&self, name: NameRef<'_>) -> bool {
        (!self.rules.mutable_ttl.is_zero() && !self.is_strict(name))
            || self.mutability(name) == Mutability::Immutable
    }

    /// Whether the object is revalidated for every read unless it is immutable.
    pub(crate) fn is_strict(&self, name: NameRef<'_>) -> bool {
        let mut prefixes = self.strict_prefixes.iter();
        prefixes.any(|(bucket, prefix)| {
            (bucket == name.bucket || bucket.is_empty()) && name.key.starts_with(prefix)
        })
    }

    /// Replaces the strict buckets and prefixes. Returns whether any is new.
    pub(crate) fn set_strict_prefixes(&mut self, prefixes: Vec<(String, String)>) -> bool {
        let has_new = prefixes.iter().any(|prefix| !self.strict_prefixes.contains(prefix));
        self.strict_prefixes = prefixes;
        has_new
    }
}

fn root_bytes(root: &str) -> usize {
    root.len() + ROOT_OVERHEAD_BYTES
}

/// Whether a root is within the purged scope, or may have been recognised from a file within it.
fn concerns_root(purged: &PurgeScope, root: &str) -> bool {
    match purged {
        PurgeScope::Bucket => true,
        PurgeScope::Key(key) => {
            root_shown_by(key) == Some(root) || likely_roots(key).contains(&root)
        }
        PurgeScope::Prefix(prefix) => {
            root.starts_with(prefix)
                || prefix.strip_prefix(root).is_some_and(|rest| {
                    METADATA_FOLDERS
                        .iter()
                        .chain(&["data/"])
                        .any(|folder| rest.starts_with(folder) || folder.starts_with(rest))
                })
        }
    }
}

/// Table locations: key prefixes by bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TableRoots(BTreeMap<Box<str>, Vec<Box<str>>>);

impl TableRoots {
    /// Takes pairs of a bucket and a prefix that ends with a slash.
    pub fn new(roots: impl IntoIterator<Item = (Box<str>, Box<str>)>) -> TableRoots {
        let mut of: BTreeMap<Box<str>, Vec<Box<str>>> = BTreeMap::new();
        roots.into_iter().for_each(|(bucket, root)| of.entry(bucket).or_default().push(root));
        for roots in of.values_mut() {
            roots.sort_unstable();
            // A nested location is covered by the outer one.
            roots.dedup_by(|inner, outer| inner.starts_with(&**outer));
        }
        TableRoots(of)
    }

    /// Whether an object is under one of the locations.
    pub fn contains(&self, name: NameRef<'_>) -> bool {
        let Some(roots) = self.0.get(name.bucket) else { return false };
        let after = roots.partition_point(|root| &**root <= name.key);
        after > 0 && name.key.starts_with(&*roots[after - 1])
    }
}

#[cfg(test)]
mod tests {
    use nilas_iceberg::mapper::{
        FileFormat, FileKind, FooterCache, ListedFile, MapperBuilder, PathHash, SECRET_BYTES,
    };

    use super::*;

    fn judge(globs: &[&str]) -> FreshnessJudge {
        FreshnessJudge::new(FreshnessRules {
            mutable_ttl: Duration::from_secs(5),
            pinned_time: Duration::ZERO,
            stale_if_error: Duration::ZERO,
            immutable_globs: globs.iter().map(|glob| Glob::new(glob)).collect(),
            watches_catalogs: true,
        })
    }

    const DATA_FILE: &str = "db/t/data/6f1c2e0a-3b4d-4c5e-8f90-a1b2c3d4e5f6.parquet";
    const MANIFEST: &str = "db/t/metadata/6f1c2e0a-3b4d-4c5e-8f90-a1b2c3d4e5f6-m0.avro";

    fn name(key: &str) -> NameRef<'_> {
        NameRef { bucket: "lake", key }
    }

    #[test]
    fn a_data_file_is_immutable_once_its_table_was_seen() {
        let mut judge = judge(&[]);
        let file = name(DATA_FILE);
        assert_eq!(judge.mutability(file), Mutability::Undecided);
        assert_eq!(judge.undecided_root(file), Some("db/t/"));
        assert!(judge.note_root("lake", "db/t/", true));
        assert!(!judge.note_root("lake", "db/t/", true), "twice is no news");
        assert_eq!(judge.mutability(file), Mutability::Immutable);
        assert_eq!(judge.mutability(name("db/t/data/prices.parquet")), Mutability::Mutable);
        assert_eq!(
            judge.mutability(NameRef { bucket: "other", key: file.key }),
            Mutability::Undecided
        );
    }

    #[test]
    fn files_are_mutable_until_their_folder_becomes_a_table() {
        let mut judge = judge(&[]);
        let file = name(DATA_FILE);
        judge.note_root("lake", "db/t/", false);
        assert_eq!(judge.mutability(file), Mutability::Mutable);
        assert!(judge.note_root("lake", "db/t/", true), "a table that appears is news");
        assert_eq!(judge.mutability(file), Mutability::Immutable);
        judge.note_root("lake", "db/t/", false);
        assert_eq!(judge.mutability(file), Mutability::Immutable, "a table stays one");
    }

    #[test]
    fn remembered_roots_are_bounded_in_bytes_and_other_folders_make_room_for_a_table() {
        let mut judge = judge(&[]);
        let noted =
            (0..20_000).filter(|it| judge.note_root("lake", &format!("{it:01000}/"), false));
        assert_eq!(noted.count(), ROOT_BYTES_MAX.div_ceil(1001 + ROOT_OVERHEAD_BYTES));
        assert_eq!(judge.mutability(name(DATA_FILE)), Mutability::Mutable);
        assert!(judge.note_root("lake", "db/t/", true));
        assert_eq!(judge.mutability(name(DATA_FILE)), Mutability::Immutable);
        assert_eq!(judge.root_bytes, [0, root_bytes("db/t/")]);
    }

    #[test]
    fn a_purge_forgets_the_roots_that_it_concerns() {
        let prefix = |text: &str| PurgeScope::Prefix(text.to_owned());
        let key = |text: &str| PurgeScope::Key(text.to_owned());
        for (purged, is_forgotten) in [
            (PurgeScope::Bucket, true),
            (prefix("db/"), true),
            (prefix("db/t/"), true),
            (prefix("db/t/meta"), true),
            (prefix("db/t/metadata/v1"), true),
            (prefix("db/t/data/p=1/"), true),
            (key("db/t/metadata/v1.metadata.json"), true),
            (key("db/t/data/x.parquet"), true),
            (prefix("db/t2/"), false),
            (prefix("db/t/other/"), false),
            (key("db/t/metadata/snap-1.avro"), true),
            (key("db/t2/metadata/snap-1.avro"), false),
        ] {
            let mut judge = judge(&[]);
            judge.note_root("lake", "db/t/", true);
            judge.forget_roots("pond", &purged);
            assert!(judge.knows_table("lake", "db/t/"));
            judge.forget_roots("lake", &purged);
            assert_eq!(!judge.knows_root("lake", "db/t/"), is_forgotten, "{purged:?}");
            assert_eq!(judge.root_bytes, [0, if is_forgotten { 0 } else { root_bytes("db/t/") }]);
        }
    }

    #[test]
    fn a_glob_makes_what_it_matches_immutable() {
        let judge = judge(&["lake/archive/**"]);
        assert_eq!(judge.mutability(name("archive/a/b")), Mutability::Immutable);
        assert_eq!(judge.mutability(name("current/a")), Mutability::Mutable);
    }

    #[test]
    fn recovered_files_stay_immutable_unless_the_rules_or_the_table_changed() {
        let mut before = judge(&["lake/archive/**"]);
        before.note_root("lake", "db/t/", true);
        let [metadata, file, archived] = [MANIFEST, DATA_FILE, "archive/data/a"].map(name);
        let vouchers = [metadata, file, archived].map(|name| before.voucher(name));
        assert_eq!(vouchers, [Voucher::Table, Voucher::Table, Voucher::Rule]);
        let mut after = judge(&[]);
        assert!(after.still_believes(metadata, Voucher::Rule));
        assert!(after.still_believes(file, Voucher::Table));
        assert!(!after.still_believes(archived, Voucher::Rule), "the pattern has gone");
        after.note_root("lake", "db/t/", false);
        assert!(!after.still_believes(file, Voucher::Table), "it is no table any more");
    }

    fn vouchers(keys: &[&str], is_whole: bool) -> Vouchers {
        let hash = Arc::new(PathHash::new(&[7; SECRET_BYTES]));
        let mut builder = MapperBuilder::new(Arc::clone(&hash));
        let table = builder.table("t");
        let partition = builder.partition(table, "");
        for key in keys {
            let (kind, format) = (FileKind::Data, FileFormat::Parquet);
            let file = ListedFile { partition, kind, format, bytes: 1, rows: 1 };
            builder.add(b"lake", key.as_bytes(), file);
        }
        let files = Some(Arc::new(builder.build(&mut FooterCache::new(hash, 1 << 20))));
        Vouchers { files, roots: Arc::default(), is_whole }
    }

    #[test]
    fn a_file_of_any_name_is_immutable_while_a_catalog_lists_it() {
        let mut judge = judge(&[]);
        let file = name("odd/x.parquet");
        assert_eq!(judge.mutability(file), Mutability::Mutable);
        judge.take_vouchers(vouchers(&["odd/x.parquet"], true));
        assert_eq!(judge.mutability(file), Mutability::Immutable);
        assert_eq!(judge.voucher(file), Voucher::Catalog);
        let elsewhere = NameRef { bucket: "pond", key: file.key };
        assert_eq!(judge.mutability(elsewhere), Mutability::Mutable);
        judge.take_vouchers(vouchers(&[], true));
        assert_eq!(judge.mutability(file), Mutability::Mutable);
    }

    #[test]
    fn unlisted_files_in_a_fully_known_table_are_mutable() {
        let mut judge = judge(&["lake/db/t/data/always"]);
        judge.note_root("lake", "db/t/", true);
        judge.note_root("lake", "db/t2/", true);
        let files = [DATA_FILE, MANIFEST, &MANIFEST.replace("/t/", "/t2/")];
        let immutable = |judge: &FreshnessJudge| {
            files.map(|file| judge.mutability(name(file)) == Mutability::Immutable)
        };
        assert_eq!(immutable(&judge), [true; 3]);
        let mut whole = vouchers(&[MANIFEST], true);
        whole.roots = Arc::new(TableRoots::new([("lake".into(), "db/t/".into())]));
        judge.take_vouchers(whole);
        assert_eq!(immutable(&judge), [false, true, true]);
        assert_eq!(judge.mutability(name("db/t/data/always")), Mutability::Immutable);
    }

    #[test]
    fn numbered_metadata_is_immutable_only_while_a_catalog_lists_it() {
        let mut judge = judge(&[]);
        for file in ["v1.metadata.json", "v20.gz.metadata.json", "v3.metadata.json.gz"] {
            let key = format!("db/t/metadata/{file}");
            judge.take_vouchers(vouchers(&[], true));
            assert_eq!(judge.mutability(name(&key)), Mutability::Mutable, "{file}");
            // Version 0.1.0 journaled such files as immutable by rule.
            assert!(!judge.still_believes(name(&key), Voucher::Rule), "{file}");
            judge.take_vouchers(vouchers(&[&key], true));
            assert_eq!(judge.mutability(name(&key)), Mutability::Immutable, "{file}");
            assert_eq!(judge.voucher(name(&key)), Voucher::Catalog, "{file}");
        }
        let key = MANIFEST.replace("-m0.avro", ".metadata.json");
        assert_eq!(judge.mutability(name(&key)), Mutability::Immutable);
    }

    #[test]
    fn a_recovered_listing_is_trusted_until_the_catalogs_are_fully_read() {
        let mut judge = judge(&[]);
        let files = ["odd/x.parquet", "db/t/data/x.parquet"].map(name);
        let believed =
            |judge: &FreshnessJudge| files.map(|file| judge.still_believes(file, Voucher::Catalog));
        assert_eq!(believed(&judge), [true, true], "nothing is heard yet");
        judge.take_vouchers(vouchers(&[], false));
        assert_eq!(believed(&judge), [true, true], "not everything is heard");
        judge.take_vouchers(vouchers(&["odd/x.parquet"], true));
        assert_eq!(believed(&judge), [true, false]);
        judge.take_vouchers(Vouchers::default());
        judge.rules.watches_catalogs = false;
        assert_eq!(believed(&judge), [false, false], "nobody would ever say it again");
    }

    #[test]
    fn a_mutable_object_is_fresh_for_its_ttl() {
        let judge = judge(&["lake/metadata/*"]);
        let until = judge.freshness(name("a"), Monotonic(7));
        assert_eq!(until, Freshness::Until(Monotonic(5_000_000_007)));
        assert_eq!(judge.freshness(name("metadata/a.avro"), Monotonic(7)), Freshness::Immutable);
    }
}
