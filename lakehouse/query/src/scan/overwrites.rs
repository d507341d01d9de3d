//! Keeps a scan from combining cached columns with other contents of the same file. A file with a generated ID counts
//! as write-once, but no store enforces that. So the ETags of the footer and of every response are compared.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// What the partitions of one scan have seen of one file.
#[derive(Default)]
pub(super) struct OverwriteCheck(Mutex<State>);

#[derive(Default)]
struct State {
    first_etag: Option<String>,
    is_overwritten: bool,
    has_used_cache: bool,
}

impl OverwriteCheck {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn record(&self, etag: &str) {
        let mut state = self.state();
        if state.first_etag.get_or_insert_with(|| etag.to_owned()).as_str() != etag {
            state.is_overwritten = true;
        }
    }

    pub(crate) fn is_overwritten(&self) -> bool {
        self.state().is_overwritten
    }

    /// Records the use of a cached chunk, or returns false if the file has been overwritten.
    pub(crate) fn try_use_cache(&self) -> bool {
        let mut state = self.state();
        if !state.is_overwritten {
            state.has_used_cache = true;
        }
        !state.is_overwritten
    }

    pub(crate) fn has_used_cache(&self) -> bool {
        self.state().has_used_cache
    }
}
