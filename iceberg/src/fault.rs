//! Errors in a table's metadata and files. Each fault concerns one object of one table. The caller
//! does the logging, counting and retrying.

/// The variant determines what the caller should do, and `what` is the detail for the operator.
/// `path` is verbatim from the table's metadata.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The bytes are not valid in their format. Fetch them again directly from the origin. If they
    /// are still invalid, the table's owner must restore or drop the object.
    #[error("{path}: damaged: {what}")]
    Damaged { path: Box<str>, what: Box<str> },
    /// The object exceeds a limit of this build. Skip it; its bytes are still cached like any other
    /// object's.
    #[error("{path}: too large: {what} exceed the limit of {limit}")]
    TooLarge {
        path: Box<str>,
        /// The quantity that exceeds the limit, in the plural and with its unit.
        what: Box<str>,
        limit: u64,
    },
    /// The object appears valid, but is encrypted or has a newer format. Skip it; its bytes are
    /// still cached like any other object's.
    #[error("{path}: unsupported: {what}")]
    Unsupported { path: Box<str>, what: Box<str> },
    /// The object is missing, forbidden, or in a store that cannot be read. Readers of the table
    /// fail on it too, so its owner must restore it or grant access.
    #[error("{path}: cannot be read: {what}")]
    Unreadable {
        path: Box<str>,
        /// The store's error.
        what: Box<str>,
    },
    /// Two parts of the table disagree, and the object at `path` is the one that is not trusted.
    /// Report it to the operator, because the writer has a bug.
    #[error("{path}: inconsistent: {what}")]
    Contradicted { path: Box<str>, what: Box<str> },
}

impl Fault {
    pub fn damaged(path: &str, what: impl Into<Box<str>>) -> Fault {
        Fault::Damaged { path: path.into(), what: what.into() }
    }

    pub fn too_large(path: &str, what: impl Into<Box<str>>, limit: u64) -> Fault {
        Fault::TooLarge { path: path.into(), what: what.into(), limit }
    }

    pub fn unsupported(path: &str, what: impl Into<Box<str>>) -> Fault {
        Fault::Unsupported { path: path.into(), what: what.into() }
    }

    pub fn unreadable(path: &str, what: impl Into<Box<str>>) -> Fault {
        Fault::Unreadable { path: path.into(), what: what.into() }
    }

    pub fn contradicted(path: &str, what: impl Into<Box<str>>) -> Fault {
        Fault::Contradicted { path: path.into(), what: what.into() }
    }

    pub fn path(&self) -> &str {
        match self {
            Fault::Damaged { path, .. }
            | Fault::TooLarge { path, .. }
            | Fault::Unsupported { path, .. }
            | Fault::Unreadable { path, .. }
            | Fault::Contradicted { path, .. } => path,
        }
    }
}

/// The first few faults of a document, and a count of the rest. A million bad elements usually have
/// one cause.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    kept: Vec<Fault>,
    more: u64,
}

impl Faults {
    /// Faults beyond this number are only counted.
    pub const FAULTS_MAX: usize = 16;

    pub fn push(&mut self, fault: Fault) {
        if self.kept.len() < Self::FAULTS_MAX {
            self.kept.push(fault);
        } else {
            self.more += 1;
        }
    }

    /// Records the fault if `result` is an error, and otherwise returns the value.
    pub fn keep<T>(&mut self, result: Result<T, Fault>) -> Option<T> {
        result.map_err(|fault| self.push(fault)).ok()
    }

    /// The stored faults, in order.
    pub fn iter(&self) -> impl Iterator<Item = &Fault> {
        self.kept.iter()
    }

    /// The total, including faults that were not stored.
    pub fn count(&self) -> u64 {
        self.kept.len() as u64 + self.more
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_names_its_object_what_was_found_and_the_limit() {
        let fault = Fault::too_large("s3://b/a#1.avro", "entries", 7);
        assert_eq!(fault.to_string(), "s3://b/a#1.avro: too large: entries exceed the limit of 7");
        assert_eq!(fault.path(), "s3://b/a#1.avro");
    }

    #[test]
    fn a_flood_of_faults_is_counted_and_not_kept() {
        let mut faults = Faults::default();
        (0..1000).for_each(|_| faults.push(Fault::damaged("a", "b")));
        assert_eq!((faults.iter().count(), faults.count()), (Faults::FAULTS_MAX, 1000));
    }
}
