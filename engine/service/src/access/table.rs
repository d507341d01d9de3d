//! Whose permission at the origin is checked once for a table, instead of for each of its files.

use std::sync::Arc;

use super::Grant;

/// `cache.table_checks`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TableChecks {
    /// Nobody's.
    None,
    /// That of a key that a catalog vended, within its own table.
    #[default]
    Vended,
    /// That of every key.
    All,
}

/// The table that a session's key was vended for.
#[derive(Clone, Debug)]
pub struct VendedTable {
    /// Buckets and keys, each with a final slash.
    pub(super) folders: Vec<(Box<str>, Box<str>)>,
    /// The session's grant, with an identity that is checked by table.
    pub(super) grant: Arc<Grant>,
}

impl Grant {
    /// Whether this is a session whose key was vended for a table.
    #[inline]
    pub fn has_table(&self) -> bool {
        self.table.is_some()
    }

    /// The grant for the objects of a folder, if that is one of the session's own table.
    pub fn for_table_folder(&self, bucket: &str, folder: &str) -> Option<Arc<Grant>> {
        let table = self.table.as_ref()?;
        let is_own = table.folders.iter().any(|own| (&*own.0, &*own.1) == (bucket, folder));
        is_own.then(|| Arc::clone(&table.grant))
    }
}
