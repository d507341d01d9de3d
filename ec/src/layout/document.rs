//! The layout object as a whole: the [`Layout`], and further fields that guard recovery. Release 28b3ed13 ignores those
//! and drops them when it writes the object, so their absence must never permit anything. Only [`Guards::closed`] cannot
//! work that way, and so it raises the format.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{CLOSED_LOGS_FORMAT_VERSION, Layout, Term};
use crate::{Holder, StoreId, StreamId};

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Document {
    /// The policies and logs.
    pub layout: Arc<Layout>,
    /// The further fields.
    pub guards: Guards,
}

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Guards {
    /// For partitions whose active term is [short](Term::is_short).
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub fallbacks: BTreeMap<StreamId, Fallback>,
    /// For logs whose loss is accepted: the stores that a takeover need not wait for.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub written_off: BTreeMap<StreamId, BTreeSet<StoreId>>,
    /// Stores whose loss is about to be accepted, each with whether its node has objected.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub roll_call: BTreeMap<StoreId, bool>,
    /// For partitions without a term that were not quite empty when they were closed, and for closed named logs.
    /// If a partition's next term is short, its entry stays in place of a fallback.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub closed: BTreeMap<StreamId, ClosedLog>,
    /// The named logs whose users have chosen no durability. Releases up to f44778d4 drop this. Such a log then keeps its
    /// tolerance as if that had been chosen.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub following: BTreeSet<StreamId>,
}

/// The records with which a closed partition's next term starts. They hold no data, only the requests that may still take
/// effect at the origin. A stopping node cannot wait those out, and its store may not survive the stop.
///
/// A named log's records say where it ends, such as the position up to which the bucket must have a WAL. An earlier
/// release may drop them, and the log then continues from the bucket alone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedLog {
    /// The position of the first record. Records refer to earlier positions, so those must not be used again.
    pub start: u64,
    /// The records.
    pub records: Vec<Vec<u8>>,
    /// The last writer of a named log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<Holder>,
}

/// Where a partition continues if all stores of its short term are lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fallback {
    /// From the copies of the last full term.
    Copies {
        /// That term.
        term: Term,
        /// The position up to which the short term has adopted its records.
        end: u64,
    },
    /// From an empty log, because the origin has every version.
    Empty,
}

impl Fallback {
    /// The full term and the end of its adopted records, unless they are no longer needed.
    pub fn copies(&self) -> Option<(&Term, u64)> {
        match self {
            Fallback::Copies { term, end } => Some((term, *end)),
            Fallback::Empty => None,
        }
    }
}

impl Document {
    /// From its parts. Guards of logs that the layout lacks are dropped.
    pub fn new(mut layout: Layout, mut guards: Guards) -> Document {
        guards.fallbacks.retain(|stream, _| layout.active(*stream).is_some());
        guards
            .written_off
            .retain(|stream, _| layout.logs.get(stream).is_some_and(|log| log.accepts_loss));
        guards.closed.retain(|stream, closed| {
            let Some(log) = layout.logs.get(stream) else { return false };
            let is_only_safe_copy = |active: &Term| {
                !stream.is_named()
                    && active.is_short(log.tolerate)
                    && !guards.fallbacks.contains_key(stream)
            };
            (stream.is_named() || !closed.records.is_empty())
                && log.active.as_ref().is_none_or(is_only_safe_copy)
        });
        guards.following.retain(|stream| layout.logs.contains_key(stream));
        if guards.closed.keys().any(|stream| !stream.is_named()) {
            layout.format = CLOSED_LOGS_FORMAT_VERSION;
        }
        Document { layout: Arc::new(layout), guards }
    }

    /// The object's content.
    pub fn encode(&self) -> Vec<u8> {
        #[derive(Serialize)]
        struct Both<'a> {
            #[serde(flatten)]
            layout: &'a Layout,
            #[serde(flatten)]
            guards: &'a Guards,
        }
        let both = Both { layout: &self.layout, guards: &self.guards };
        serde_json::to_vec(&both).expect("the keys of its maps are numbers")
    }

    /// Reads the object's content, or says what is wrong with it.
    pub fn decode(bytes: &[u8]) -> Result<Document, String> {
        let layout = Layout::decode(bytes)?;
        let guards: Guards =
            serde_json::from_slice(bytes).map_err(|error| format!("is not a layout ({error})"))?;
        let mut terms = guards.fallbacks.values().filter_map(Fallback::copies);
        if !terms.all(|(term, _)| term.has_valid_quorum()) {
            return Err("is inconsistent".to_owned());
        }
        Ok(Document::new(layout, guards))
    }

    /// The owner of a log's active term, or else the writer that has closed the log clean.
    pub fn last_writer(&self, stream: StreamId) -> Option<&Holder> {
        let closer = || self.guards.closed.get(&stream)?.owner.as_ref();
        self.layout.active(stream).map(|active| &active.owner).or_else(closer)
    }

    /// The full term whose copies stand in for a short one.
    pub fn fallback_term(&self, stream: StreamId) -> Option<&Term> {
        Some(self.guards.fallbacks.get(&stream)?.copies()?.0)
    }

    /// Whether no takeover can ever need the replicas of a term again.
    pub fn is_obsolete(&self, stream: StreamId, term: u64) -> bool {
        self.layout.is_obsolete(stream, term)
            && self.fallback_term(stream).is_none_or(|fallback| fallback.term != term)
    }
}
