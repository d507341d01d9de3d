//! The layout object: the policies, and each log's term, owner and replicas. It is JSON at the origin, and changes only
//! by conditional PUT with a rising revision. A term is the revision that claimed it, so terms never repeat.

mod document;

pub use document::{ClosedLog, Document, Fallback, Guards};

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::blob::TOLERATE_MAX;
use crate::mutation::Mutation;
use crate::{Geometry, Holder, LogName, StreamId};

/// The version of a layout without named logs.
pub const FORMAT_VERSION: u32 = 1;
/// That of a layout with some. A release that does not know them refuses it, and so cannot drop their names.
pub(crate) const NAMED_FORMAT_VERSION: u32 = 2;
/// That of a layout with a [`ClosedLog`], whose records a release that does not know them would drop.
const CLOSED_LOGS_FORMAT_VERSION: u32 = 3;

/// See the module. The default stands for an object that was never written.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// See [`Layout::required_format`].
    pub format: u32,
    /// Random; tells this layout from one that was created again after a deletion.
    pub id: u64,
    /// Rises with every change.
    pub revision: u64,
    /// Lost nodes that all policies tolerate.
    pub tolerate: u8,
    /// The geometry of all policies; `None` for what fits the available nodes.
    pub geometry: Option<Geometry>,
    /// The logs over which keys are spread, numbered from zero.
    pub partitions: u64,
    /// Where writes are written back.
    pub policies: Vec<Policy>,
    /// The logs.
    pub logs: BTreeMap<StreamId, LogEntry>,
}

/// Keys that are written back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The bucket.
    pub bucket: String,
    /// The start of the keys.
    pub prefix: String,
    /// Its stage.
    pub state: PolicyState,
    /// The revision that began this stage.
    pub revision: u64,
    /// Whether the origin supports multipart write-back.
    pub multipart: bool,
}

/// The stages of a policy. In all of them, the owners are asked about its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PolicyState {
    /// The nodes are learning of it.
    Announced,
    /// Writes are written back.
    Active,
    /// It is removed once nothing under it is dirty or unresolved.
    Draining,
}

/// One log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    /// Lost nodes that it tolerates.
    pub tolerate: u8,
    /// The takeover in progress.
    pub claim: Option<Claim>,
    /// The last term that was activated.
    pub active: Option<Term>,
    /// Whether the next takeover goes on with the replicas that remain.
    pub accepts_loss: bool,
    /// `None` for a partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<LogName>,
}

/// A node's right to activate a term.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The term.
    pub term: u64,
    /// Who claims it.
    pub owner: Holder,
    /// Random; lets the claimant recognise its claim after a lost response.
    pub nonce: u64,
}

/// A period with one writer and fixed replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Term {
    /// Its number.
    pub term: u64,
    /// The writer.
    pub owner: Holder,
    /// The replicas, the owner among them.
    pub replicas: Vec<Holder>,
    /// Replicas that must sync a record.
    pub quorum: usize,
}

impl Term {
    fn has_valid_quorum(&self) -> bool {
        (1..=self.replicas.len()).contains(&self.quorum)
    }

    /// Replicas that a takeover must fence, so that the others are no quorum.
    pub fn fences_needed(&self) -> usize {
        let needed = self.replicas.len() - self.quorum + 1;
        if Mutation::FenceTooFew.is_planted() { (needed - 1).max(1) } else { needed }
    }
}

impl LogEntry {
    /// Activates a term if its claim still stands.
    pub fn activate(&mut self, term: &Term) {
        let is_claimed = self.claim.as_ref().is_some_and(|claim| claim.term == term.term);
        if is_claimed || Mutation::ActivateWithoutClaim.is_planted() {
            (self.claim, self.active, self.accepts_loss) = (None, Some(term.clone()), false);
        }
    }
}

impl Policy {
    /// Whether a key is under it.
    pub fn covers(&self, bucket: &str, key: &str) -> bool {
        self.bucket == bucket && key.starts_with(&self.prefix)
    }

    /// Whether it shares any key with a prefix.
    pub fn overlaps(&self, bucket: &str, prefix: &str) -> bool {
        self.covers(bucket, prefix) || (self.bucket == bucket && self.prefix.starts_with(prefix))
    }
}

impl Layout {
    /// The object's content.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("the keys of its maps are numbers")
    }

    /// Reads the object's content, or says what is wrong with it.
    pub fn decode(bytes: &[u8]) -> Result<Layout, String> {
        #[derive(Deserialize)]
        struct Versioned {
            format: u32,
        }
        let malformed = |error: serde_json::Error| format!("is not a layout ({error})");
        let Versioned { format } = serde_json::from_slice(bytes).map_err(malformed)?;
        if !(FORMAT_VERSION..=CLOSED_LOGS_FORMAT_VERSION).contains(&format) {
            return Err(format!(
                "has format {format}, and this release reads up to {CLOSED_LOGS_FORMAT_VERSION}"
            ));
        }
        let layout: Layout = serde_json::from_slice(bytes).map_err(malformed)?;
        if layout.is_consistent() { Ok(layout) } else { Err("is inconsistent".to_owned()) }
    }

    fn is_consistent(&self) -> bool {
        let has_logs = || (0..self.partitions).all(|it| self.logs.contains_key(&StreamId(it)));
        (self.policies.is_empty() || (self.partitions > 0 && has_logs()))
            && self.tolerate <= TOLERATE_MAX
            && self.logs.iter().all(|(stream, log)| stream.is_named() == log.name.is_some())
            && self.geometry.is_none_or(|geometry| geometry.check(self.tolerate).is_ok())
            && self.logs.values().all(|log| {
                log.tolerate <= TOLERATE_MAX && log.active.iter().all(Term::has_valid_quorum)
            })
    }

    /// The lost nodes that the cluster should tolerate: those of its policies, or else one.
    pub fn tolerance(&self) -> u8 {
        if self.policies.is_empty() { 1 } else { self.tolerate }
    }

    /// The oldest format that can hold it.
    pub fn required_format(&self) -> u32 {
        if self.has_named_logs() { NAMED_FORMAT_VERSION } else { FORMAT_VERSION }
    }

    /// Whether any log is named.
    pub fn has_named_logs(&self) -> bool {
        self.logs.last_key_value().is_some_and(|(stream, _)| stream.is_named())
    }

    /// The named logs of a kind.
    pub fn named_logs(&self, kind: &str) -> impl Iterator<Item = (StreamId, &LogName, &LogEntry)> {
        self.logs.iter().filter_map(move |(stream, log)| {
            Some((*stream, log.name.as_ref().filter(|name| name.kind == kind)?, log))
        })
    }

    /// The log with a name.
    pub fn find(&self, name: &LogName) -> Option<StreamId> {
        self.logs.iter().find(|(_, log)| log.name.as_ref() == Some(name)).map(|(stream, _)| *stream)
    }

    /// The policy that a key is under. Policies do not overlap.
    pub fn policy(&self, bucket: &str, key: &str) -> Option<&Policy> {
        self.policies.iter().find(|policy| policy.covers(bucket, key))
    }

    /// The partition of a key under a policy.
    pub fn partition(&self, bucket: &str, key: &str) -> StreamId {
        let hash = xxh3_64_with_seed(key.as_bytes(), xxh3_64(bucket.as_bytes()));
        StreamId(hash % self.partitions.max(1))
    }

    /// A log's last active term.
    pub fn active(&self, stream: StreamId) -> Option<&Term> {
        self.logs.get(&stream)?.active.as_ref()
    }

    /// Whether a term is neither claimed nor active. Its copies may still be needed: see [`Document::is_obsolete`].
    pub fn is_obsolete(&self, stream: StreamId, term: u64) -> bool {
        let is_current = |log: &LogEntry| {
            log.claim.as_ref().is_some_and(|claim| claim.term == term)
                || log.active.as_ref().is_some_and(|active| active.term == term)
        };
        term <= self.revision && !self.logs.get(&stream).is_some_and(is_current)
    }
}
