//! The order of a dataset's files, as far as its manifests or a listing have shown it.

use nilas_base::{HashMap, Monotonic};
use nilas_cache::port::scan::Skipped;

use super::{Name, RETENTION};

const NAMES_MAX: usize = 2048;

/// A file in a list.
#[derive(Clone)]
pub(super) struct Listed {
    pub(super) name: Name,
    /// Whether a large partition ends just before it. So does a query that filters by partition.
    pub(super) follows_large_partition: bool,
}

impl From<Name> for Listed {
    fn from(name: Name) -> Listed {
        Listed { name, follows_large_partition: false }
    }
}

/// What follows a file.
pub(super) enum Next<'a> {
    File(&'a Listed),
    End,
    /// The successor has not been loaded yet.
    Unknown,
    /// The dataset cannot be listed.
    Unavailable,
}

#[derive(Default)]
pub(super) struct FileOrder {
    /// `None` for the last file.
    successors: HashMap<Name, Option<Listed>>,
    is_unavailable: bool,
    first_listed_at: Option<Monotonic>,
    pub(super) is_loading: bool,
}

impl FileOrder {
    pub(super) fn after(&self, name: &Name) -> Next<'_> {
        match self.successors.get(name) {
            Some(Some(next)) => Next::File(next),
            Some(None) => Next::End,
            None if self.is_unavailable => Next::Unavailable,
            None => Next::Unknown,
        }
    }

    /// Records the files that follow `name`. An empty list means that `name` is the last file.
    pub(super) fn extend(
        &mut self,
        name: Name,
        next: Result<Vec<Listed>, Skipped>,
        now: Monotonic,
    ) {
        self.is_loading = false;
        self.first_listed_at.get_or_insert(now);
        if self.successors.len() > NAMES_MAX {
            self.successors.clear();
        }
        match next {
            Ok(next) if next.is_empty() => drop(self.successors.insert(name, None)),
            Ok(next) => {
                let previous = std::iter::once(name).chain(next.iter().map(|it| it.name.clone()));
                self.successors.extend(previous.zip(next.iter().cloned().map(Some)));
            }
            Err(skipped) => self.is_unavailable = skipped == Skipped::Failed,
        }
    }

    /// Forgets an order that commits or writes may have changed.
    pub(super) fn expire(&mut self, now: Monotonic) {
        if self.first_listed_at.is_some_and(|at| now.since(at) > RETENTION) {
            *self = FileOrder { is_loading: self.is_loading, ..FileOrder::default() };
        }
    }
}

/// The folder of a key, with its slash, above any partition folders such as `day=1/`.
pub(super) fn folder_of(key: &str) -> &str {
    let mut end = key.rfind('/').map_or(0, |slash| slash + 1);
    for part in key[..end].split_inclusive('/').rev().take_while(|part| part.contains('=')) {
        end -= part.len();
    }
    &key[..end]
}
