//! What a partition must assume when it continues from its [fallback](crate::layout::Fallback). The lost term has left no
//! record of what it sent to the origin. It logged no versions, so that can only have been attempts for the versions
//! that it inherited, and relayed writes to other keys.

use super::{Action, Attempt, Name, Record, State};

/// The ID of the relay that stands for all those of a lost term.
pub(super) const LOST_RELAYS_ID: u64 = u64::MAX;
/// The ID of the attempt that stands for all those of a lost term. Others are log positions.
const LOST_ATTEMPTS_ID: u64 = u64::MAX;
/// No attempt has this ID.
const UNUSED_ID: u64 = u64::MAX - 1;

impl State {
    /// Records for all that a lost term may have sent to these buckets. They end with the usual holds.
    pub fn lost_term_records<'a>(&self, buckets: impl Iterator<Item = &'a str>) -> Vec<Record> {
        let attempts = self.keys.iter().filter_map(|(name, key)| {
            let version = key.version.as_ref()?;
            // Its condition is unknown, so it must delay every other version.
            let action =
                if version.object.is_some() { Action::Complete(None) } else { Action::Delete };
            let attempt = Attempt { id: LOST_ATTEMPTS_ID, version: version.sequence, action };
            Some(Record::Attempt(name.clone(), attempt))
        });
        let relays = buckets.map(|bucket| Record::OpenRelay(Name::new(bucket, ""), LOST_RELAYS_ID));
        attempts.chain(relays).collect()
    }
}

impl Record {
    /// The key that an earlier copy of the log may show as dirty, if this record follows in it.
    pub fn inherited_key(&self) -> Option<&Name> {
        match self {
            Record::OpenRelay(..) | Record::CloseRelay(..) => None,
            Record::Version(name, _)
            | Record::Clean(name, _)
            | Record::Attempt(name, _)
            | Record::Resolve(name, _)
            | Record::OpenUpload(name, ..)
            | Record::Part(name, ..)
            | Record::CloseUpload(name, _)
            | Record::Moved(name, _) => Some(name),
        }
    }

    /// A record that changes nothing, and has this [`Record::inherited_key`].
    pub fn inheritance(name: Name) -> Record {
        Record::Resolve(name, UNUSED_ID)
    }
}
