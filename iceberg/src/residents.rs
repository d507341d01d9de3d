//! Lists the parts of a table's metadata that should stay cached (its *residents*), most valuable
//! first.
//!
//! The current snapshot comes before other branches and tags, and those before history. Within each
//! tier, objects are in the order in which a query reads them, and new objects come before
//! unchanged ones. The caller applies the budget by stopping early.

#[cfg(test)]
mod tests;

use std::fmt;
use std::hash::BuildHasher;
use std::ops::ControlFlow;
use std::sync::Arc;

use nilas_base::{ByteRange, HashMap, HashSet};

use crate::change::Change;
use crate::manifest::{Content, File, FilePath, Format, ManifestFile};
use crate::metadata::{Snapshot, StatisticsFile};
use crate::state::{TableState, Tier};

/// The end of a file that usually contains its footer. Readers request this much or less.
pub(crate) const FOOTER_WINDOW_BYTES: u64 = 64 << 10;

/// An object, or a part of one, that should stay cached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resident<'a> {
    pub path: ResidentPath<'a>,
    pub kind: ResidentKind,
    pub part: Part,
    /// The highest tier among the snapshots that reference the object.
    pub tier: Tier,
    /// Empty for an object outside any partition.
    pub partition: &'a str,
}

/// A path, either as one string or split as a manifest stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ResidentPath<'a> {
    /// An object of the table's metadata.
    Object(&'a Arc<str>),
    /// A file that a manifest lists.
    File(FilePath<'a>),
}

impl fmt::Display for ResidentPath<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ResidentPath::Object(path) => out.write_str(path),
            ResidentPath::File(path) => path.fmt(out),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ResidentKind {
    /// The table's metadata.json.
    Metadata,
    ManifestList,
    Manifest,
    /// The footer of a data or delete file.
    Footer,
    Vector,
    /// A file with statistics, or its footer.
    Statistics,
}

/// Which bytes of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Part {
    /// The whole object. `size` is 0 if it is unknown.
    Whole {
        size: u64,
    },
    Range(ByteRange),
    /// The last `count` bytes of an object of unknown size.
    Suffix {
        count: u64,
    },
}

impl Part {
    /// Bytes to fetch, or 0 if unknown.
    pub fn bytes(&self) -> u64 {
        match self {
            Part::Whole { size } => *size,
            Part::Range(range) => range.len(),
            Part::Suffix { count } => *count,
        }
    }

    fn footer(size: u64, count: u64) -> Part {
        match size {
            0 => Part::Suffix { count },
            size => Part::Range(ByteRange::new(size.saturating_sub(count), size)),
        }
    }
}

/// Collects all residents of a table. [`visit`] does the same without storing them.
#[cfg(test)]
pub(crate) fn residents<'a>(state: &'a TableState, change: Option<&Change>) -> Vec<Resident<'a>> {
    let mut residents = Vec::new();
    let _ = visit(state, change, &[], |resident| {
        residents.push(resident);
        ControlFlow::Continue(())
    });
    residents
}

/// Passes each resident to `take` once, most valuable first, until `take` breaks. Objects that
/// `change` added come first within their kind. The footers of the `hottest` partitions, in that
/// order, come before all other footers.
pub fn visit<'a>(
    state: &'a TableState,
    change: Option<&Change>,
    hottest: &[&str],
    take: impl FnMut(Resident<'a>) -> ControlFlow<()>,
) -> ControlFlow<()> {
    let mut listing = Listing::new(state, change, take);
    let path = ResidentPath::Object(&state.metadata().path);
    listing.push(path, ResidentKind::Metadata, Part::Whole { size: 0 }, "")?;
    let tiers = state.tiers();
    for tier in [Tier::Current, Tier::Named, Tier::History] {
        listing.tier = tier;
        let of_tier = |(of, snapshot): &(Tier, &'a Snapshot)| (*of == tier).then_some(*snapshot);
        let snapshots: Vec<&Snapshot> = tiers.iter().filter_map(of_tier).collect();
        listing.lists(&snapshots)?;
        let files = listing.manifests(&snapshots);
        listing.manifest_objects(&files)?;
        if tier == Tier::Current && !hottest.is_empty() {
            listing.hot_footers(hottest)?;
        }
        listing.footers(&files)?;
        listing.statistics(&snapshots)?;
    }
    ControlFlow::Continue(())
}

struct Listing<'a, 'c, T> {
    state: &'a TableState,
    /// Paths of the metadata files that the change added.
    fresh: HashSet<&'c str>,
    /// Hashes of the parts already visited. A collision only means that one part is not prefetched.
    seen: HashSet<u64>,
    visited: HashSet<&'a str>,
    take: T,
    tier: Tier,
}

impl<'a, 'c, T: FnMut(Resident<'a>) -> ControlFlow<()>> Listing<'a, 'c, T> {
    fn new(state: &'a TableState, change: Option<&'c Change>, take: T) -> Listing<'a, 'c, T> {
        let added = change.map_or(&[][..], |change| &change.objects_added);
        Listing {
            state,
            fresh: added.iter().map(|path| &**path).collect(),
            seen: HashSet::default(),
            visited: HashSet::default(),
            take,
            tier: Tier::Current,
        }
    }

    fn push(
        &mut self,
        path: ResidentPath<'a>,
        kind: ResidentKind,
        part: Part,
        partition: &'a str,
    ) -> ControlFlow<()> {
        // A file has one footer. Older snapshots may still give the size that it had before it was rewritten.
        let start = match (kind, part) {
            (ResidentKind::Vector, Part::Range(range)) => Some(range.start),
            _ => None,
        };
        let hash = self.seen.hasher().hash_one((path, start));
        if !self.seen.insert(hash) {
            return ControlFlow::Continue(());
        }
        (self.take)(Resident { path, kind, part, tier: self.tier, partition })
    }

    fn lists(&mut self, snapshots: &[&'a Snapshot]) -> ControlFlow<()> {
        for snapshot in snapshots {
            if let Some(path) = &snapshot.manifest_list {
                let size = self.state.list(snapshot).map_or(0, |list| list.length);
                let path = ResidentPath::Object(path);
                self.push(path, ResidentKind::ManifestList, Part::Whole { size }, "")?;
            }
        }
        ControlFlow::Continue(())
    }

    /// The manifests of some snapshots that no earlier tier had, changed ones first.
    fn manifests(&mut self, snapshots: &[&'a Snapshot]) -> Vec<&'a Arc<ManifestFile>> {
        let state = self.state;
        let lists = snapshots.iter().filter_map(|snapshot| state.list(snapshot));
        let mut files: Vec<_> = Vec::new();
        for file in lists.flat_map(|list| &list.manifests) {
            if self.visited.insert(&file.path) {
                files.push(file);
            }
        }
        files.sort_by_key(|file| !self.fresh.contains(&*file.path));
        files
    }

    /// Includes manifests that the state has not loaded.
    fn manifest_objects(&mut self, files: &[&'a Arc<ManifestFile>]) -> ControlFlow<()> {
        for file in files {
            let path = ResidentPath::Object(&file.path);
            self.push(path, ResidentKind::Manifest, Part::Whole { size: file.length }, "")?;
        }
        ControlFlow::Continue(())
    }

    fn hot_footers(&mut self, hottest: &[&str]) -> ControlFlow<()> {
        let ranks: HashMap<&str, usize> = hottest.iter().copied().zip(0..).collect();
        let state = self.state;
        let list = state.metadata().current().and_then(|snapshot| state.list(snapshot));
        let listed = list.into_iter().flat_map(|list| &list.manifests);
        let mut hot = Vec::new();
        for manifest in listed.filter_map(|file| state.manifest(&file.path)) {
            for (index, file) in manifest.live_files() {
                hot.extend(ranks.get(&*file.partition.text).map(|rank| (*rank, manifest, index)));
            }
        }
        hot.sort_by_key(|(rank, ..)| *rank);
        hot.into_iter().try_for_each(|(_, manifest, index)| self.footer(manifest.file(index)))
    }

    fn footers(&mut self, files: &[&'a Arc<ManifestFile>]) -> ControlFlow<()> {
        let state = self.state;
        for manifest in files.iter().filter_map(|file| state.manifest(&file.path)) {
            for (_, file) in manifest.live_files() {
                self.footer(file)?;
            }
        }
        ControlFlow::Continue(())
    }

    /// ORC and Avro files are cached whole or not at all, depending on their heat. Encrypted files
    /// are included, because readers request their footers too.
    fn footer(&mut self, file: File<'a>) -> ControlFlow<()> {
        if !matches!(file.format, Format::Parquet | Format::Puffin) {
            return ControlFlow::Continue(());
        }
        let (path, partition) = (ResidentPath::File(file.path), &*file.partition.text);
        let footer = Part::footer(file.size, FOOTER_WINDOW_BYTES);
        self.push(path, ResidentKind::Footer, footer, partition)?;
        match vector_range(&file) {
            // A vector inside the footer window is fetched with the footer.
            Some(vector) if !matches!(footer, Part::Range(window) if window.contains(vector)) => {
                self.push(path, ResidentKind::Vector, Part::Range(vector), partition)
            }
            _ => ControlFlow::Continue(()),
        }
    }

    fn statistics(&mut self, snapshots: &[&'a Snapshot]) -> ControlFlow<()> {
        let metadata = &**self.state.metadata();
        let by_snapshot = |files: &'a [StatisticsFile]| {
            let mut of: HashMap<i64, Vec<&'a StatisticsFile>> = HashMap::default();
            files.iter().for_each(|file| of.entry(file.snapshot_id).or_default().push(file));
            of
        };
        let puffin = by_snapshot(&metadata.statistics);
        let partitions = by_snapshot(&metadata.partition_statistics);
        for snapshot in snapshots {
            for file in puffin.get(&snapshot.id).into_iter().flatten() {
                let footer =
                    if file.footer_size > 0 { file.footer_size } else { FOOTER_WINDOW_BYTES };
                self.push_statistics(file, Part::footer(file.size, footer))?;
            }
            for file in partitions.get(&snapshot.id).into_iter().flatten() {
                self.push_statistics(file, Part::Whole { size: file.size })?;
            }
        }
        ControlFlow::Continue(())
    }

    fn push_statistics(&mut self, file: &'a StatisticsFile, part: Part) -> ControlFlow<()> {
        self.push(ResidentPath::Object(&file.path), ResidentKind::Statistics, part, "")
    }
}

/// A deletion vector's range, if its entry has one that is within the file.
fn vector_range(file: &File<'_>) -> Option<ByteRange> {
    let vector = file.vector.filter(|_| file.content == Content::DeletionVector)?;
    let (start, size) = (vector.offset?, vector.size?);
    let end = start.checked_add(size)?;
    let within = size > 0 && (file.size == 0 || end <= file.size);
    within.then(|| ByteRange::new(start, end))
}
