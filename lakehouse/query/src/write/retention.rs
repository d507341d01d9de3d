//! Decides which snapshots and references have expired, by the snapshot retention policy of the
//! Iceberg specification: a branch's own settings first, then the table's `history.expire.*`.
//!
//! Unlike in the specification, a snapshot's age counts from when it was last current, and a reference's from when it was
//! set. The change that ends a month without commits can otherwise not be undone at all.
//!
//! Every snapshot gets a deadline, the last moment at which any rule keeps it. Along a branch the deadlines never
//! decrease, so its history expires oldest first and without gaps. The earliest one that has not passed says when an
//! idle table has to be looked at again.

pub(crate) mod policy;
#[cfg(test)]
mod tests;
mod writers;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Display;

use iceberg::spec::{
    MAIN_BRANCH, Operation, Snapshot, SnapshotReference, SnapshotRetention, TableMetadata,
};
use nilas_base::{HashMap, HashSet};
use nilas_iceberg::idempotency::KEY;
use nilas_iceberg::maintenance::{REFERENCED_PREFIX, RETIRED_PREFIX};

use self::policy::{Limits, Policy};
use super::branches::{ancestor_ids, commits_ahead};
use super::idempotency::predecessor_of;
use crate::error::Result;

pub(crate) const NEVER: i64 = i64::MAX;
/// Marks a snapshot that is staged for write-audit-publish.
const STAGED: &str = "wap.id";
/// The commits of a branch that are kept for its sake. They take about 10 MB of metadata.
const UNPUBLISHED_COMMITS_MAX: usize = 10_000;

/// Which rules apply, and when.
#[derive(Clone, Copy)]
pub(crate) struct Rules {
    pub now_ms: i64,
    /// Adds the limit on the count, and spares what readers and writers may still be using.
    pub is_automatic: bool,
    /// Keeps the snapshot that was current at this time, and all later ones.
    pub keep_since_ms: Option<i64>,
}

/// What the retention policy no longer keeps, and what holds it up.
#[derive(Default)]
pub(crate) struct Expired {
    /// Branches and tags.
    pub references: Vec<String>,
    /// Snapshots, in ascending order.
    pub snapshot_ids: Vec<i64>,
    /// How many snapshots only `keep_since_ms` keeps.
    pub held: u64,
    /// The streaming writers whose markers would have expired.
    pub idle_writers: Vec<String>,
    /// The earliest of the streaming writers' last commits.
    pub oldest_marker_ms: Option<i64>,
    /// The next deadline.
    pub next_ms: i64,
    /// How long `main` honours an idempotency key.
    pub key_age_ms: i64,
}

impl Expired {
    pub(crate) fn contains(&self, snapshot_id: i64) -> bool {
        self.snapshot_ids.binary_search(&snapshot_id).is_ok()
    }
}

/// Applies the policy.
pub(crate) fn expired(
    metadata: &TableMetadata,
    references: &BTreeMap<String, SnapshotReference>,
    rules: Rules,
) -> Result<Expired> {
    let policy = Policy::of(metadata)?;
    let mut references = references.clone();
    // Version 1 may have a current snapshot and no references.
    if let Some(current) = metadata.current_snapshot_id() {
        let main = SnapshotReference::new(current, SnapshotRetention::branch(None, None, None));
        references.entry(MAIN_BRANCH.into()).or_insert(main);
    }
    let compactions = compactions_since_forks(metadata, &references);
    let key_age_ms = policy.snapshots.age_max_ms;
    let mut expired = Expired { next_ms: NEVER, key_age_ms, ..Expired::default() };
    let mut deadlines = Deadlines::new(metadata, policy, rules);
    deadlines.by_id.extend(metadata.current_snapshot_id().map(|id| (id, NEVER)));
    for (name, SnapshotReference { snapshot_id, retention }) in references {
        let (SnapshotRetention::Branch { max_ref_age_ms, .. }
        | SnapshotRetention::Tag { max_ref_age_ms }) = retention;
        let Some(head) = metadata.snapshot_by_id(snapshot_id) else { continue };
        if name != MAIN_BRANCH {
            let age_max_ms = max_ref_age_ms.unwrap_or(policy.reference_age_max_ms);
            let set_ms = recorded_ms(metadata, REFERENCED_PREFIX, &name).unwrap_or(i64::MIN);
            let deadline_ms = head.timestamp_ms().max(set_ms).saturating_add(age_max_ms);
            if deadline_ms < rules.now_ms {
                expired.references.push(name);
                continue;
            }
            expired.next_ms = expired.next_ms.min(deadline_ms);
        }
        deadlines.by_id.insert(snapshot_id, NEVER);
        if let SnapshotRetention::Branch { min_snapshots_to_keep, max_snapshot_age_ms, .. } =
            retention
        {
            let mut limits = policy.of_branch(min_snapshots_to_keep, max_snapshot_age_ms);
            if name == MAIN_BRANCH {
                expired.key_age_ms = limits.age_max_ms;
                limits.count_min = limits.count_min.max(compactions);
            } else if min_snapshots_to_keep.is_none() && max_snapshot_age_ms.is_none() {
                keep_unpublished(metadata, snapshot_id, &mut limits);
            }
            deadlines.add_branch(head, limits, &mut expired);
        }
    }
    deadlines.add_others();
    for (id, deadline_ms) in deadlines.by_id {
        if deadline_ms >= rules.now_ms {
            expired.next_ms = expired.next_ms.min(deadline_ms);
        } else if deadlines.held.contains(&id) {
            expired.held += 1;
        } else {
            expired.snapshot_ids.push(id);
        }
    }
    expired.snapshot_ids.sort_unstable();
    Ok(expired)
}

/// A time that the built-in catalog has recorded, because the rest of the metadata does not show it.
fn recorded_ms(metadata: &TableMetadata, prefix: &str, name: impl Display) -> Option<i64> {
    metadata.properties().get(&format!("{prefix}{name}"))?.parse().ok()
}

/// The latest snapshots of `main` that a fast-forward would abandon. They show that it loses no row.
fn compactions_since_forks(
    metadata: &TableMetadata,
    references: &BTreeMap<String, SnapshotReference>,
) -> usize {
    let Some(main) = metadata.current_snapshot_id() else { return 0 };
    let counts = references.values().filter(|it| it.is_branch()).filter_map(|branch| {
        let ahead = commits_ahead(metadata, branch.snapshot_id, Some(main))?;
        let fork = ancestor_ids(metadata, branch.snapshot_id).nth(ahead)?;
        ancestor_ids(metadata, main).position(|id| id == fork)
    });
    counts.max().unwrap_or(0)
}

/// Extends the limits of the branch at `head` to the commits that `main` lacks.
fn keep_unpublished(metadata: &TableMetadata, head: i64, limits: &mut Limits) {
    let main = metadata.current_snapshot_id();
    // Only `main` has an archive for the idempotency keys of snapshots that expire by count.
    let published: HashSet<i64> =
        main.into_iter().flat_map(|id| ancestor_ids(metadata, id)).collect();
    let own = ancestor_ids(metadata, head).take_while(|id| !published.contains(id));
    let own = own.filter_map(|id| metadata.snapshot_by_id(id)).take(UNPUBLISHED_COMMITS_MAX);
    for (index, snapshot) in own.enumerate() {
        if snapshot.summary().additional_properties.contains_key(KEY) {
            limits.count_max = limits.count_max.max(index + 1);
        }
    }
    // They prove that a fast-forward loses nothing, and subscribers read them afterwards.
    if let Some(count @ 1..=UNPUBLISHED_COMMITS_MAX) = commits_ahead(metadata, head, main) {
        limits.count_min = limits.count_min.max(count + 1);
    }
}

struct Deadlines<'a> {
    metadata: &'a TableMetadata,
    policy: Policy,
    rules: Rules,
    /// When each snapshot was last the head of a branch, or had a tag.
    superseded_ms: HashMap<i64, i64>,
    /// What was current before each snapshot first was. Other engines' replacements leave no other link.
    logged_before: HashMap<i64, Option<i64>>,
    by_id: HashMap<i64, i64>,
    held: HashSet<i64>,
}

impl<'a> Deadlines<'a> {
    fn new(metadata: &'a TableMetadata, policy: Policy, rules: Rules) -> Self {
        let mut superseded_ms: HashMap<i64, i64> = HashMap::default();
        let mut supersede = |id: Option<i64>, time_ms: i64| {
            if let Some(id) = id {
                let latest_ms = superseded_ms.entry(id).or_insert(time_ms);
                *latest_ms = time_ms.max(*latest_ms);
            }
        };
        for snapshot in metadata.snapshots() {
            let id = snapshot.snapshot_id();
            let retired_ms = recorded_ms(metadata, RETIRED_PREFIX, id).unwrap_or(i64::MIN);
            supersede(Some(id), snapshot.timestamp_ms().max(retired_ms));
            supersede(predecessor_of(snapshot), snapshot.timestamp_ms());
        }
        let (mut logged_before, mut previous) = (HashMap::default(), None);
        for entry in metadata.history() {
            supersede(previous, entry.timestamp_ms);
            logged_before.entry(entry.snapshot_id).or_insert(previous);
            previous = Some(entry.snapshot_id);
        }
        let (by_id, held) = (HashMap::default(), HashSet::default());
        Self { metadata, policy, rules, superseded_ms, logged_before, by_id, held }
    }

    /// A branch's snapshots, newest first, with the versions that replacements have ended.
    fn history(&self, head: &'a Snapshot) -> Vec<&'a Snapshot> {
        let (mut history, mut seen) = (Vec::new(), HashSet::default());
        let mut next = Some(head);
        // A damaged table's history can have a cycle.
        while let Some(snapshot) = next.filter(|it| seen.insert(it.snapshot_id())) {
            history.push(snapshot);
            let logged = self.logged_before.get(&snapshot.snapshot_id()).copied().flatten();
            // A rollback can have put a later snapshot before it in the log.
            let logged = logged.and_then(|id| self.metadata.snapshot_by_id(id));
            let logged = logged.filter(|it| it.timestamp_ms() <= snapshot.timestamp_ms());
            let earlier =
                predecessor_of(snapshot).map_or(logged, |id| self.metadata.snapshot_by_id(id));
            next = earlier.map(|it| &**it);
        }
        history
    }

    fn add_branch(&mut self, head: &'a Snapshot, limits: Limits, expired: &mut Expired) {
        let (history, now_ms) = (self.history(head), self.rules.now_ms);
        let mut own_ms: Vec<i64> = Vec::new();
        for (index, snapshot) in history.iter().enumerate() {
            own_ms.push(match index < limits.count_min {
                true => NEVER,
                false => self.deadline_ms(snapshot, limits.age_max_ms, index >= limits.count_max),
            });
        }
        // The catalog accepts an append that only compactions have overtaken, for which it needs the append's base.
        let base = history.iter().position(|it| it.summary().operation != Operation::Replace);
        if let Some(base) = base.filter(|_| self.rules.is_automatic) {
            own_ms[base] = own_ms[base].max(head.timestamp_ms().saturating_add(limits.age_max_ms));
        }
        let markers = writers::markers(&history, self.policy.writer_idle_max_ms, limits.age_max_ms);
        for marker in markers.into_iter().filter(|it| it.released_ms >= now_ms) {
            if own_ms[marker.index] < now_ms {
                expired.idle_writers.push(marker.writer);
            }
            own_ms[marker.index] = own_ms[marker.index].max(marker.released_ms);
            let oldest_ms = expired.oldest_marker_ms.unwrap_or(NEVER);
            expired.oldest_marker_ms = Some(oldest_ms.min(marker.committed_ms));
        }
        let (mut deadline_ms, mut is_held) = (i64::MIN, false);
        for (snapshot, own_ms) in history.into_iter().zip(own_ms).rev() {
            deadline_ms = deadline_ms.max(own_ms);
            is_held |= self.is_held(snapshot);
            self.keep(snapshot, deadline_ms, is_held);
        }
    }

    /// Adds the snapshots that are on no branch.
    fn add_others(&mut self) {
        let Limits { age_max_ms, count_max, .. } = self.policy.snapshots;
        let mut all: Vec<_> = self.metadata.snapshots().collect();
        all.sort_by_key(|it| Reverse((it.timestamp_ms(), it.sequence_number(), it.snapshot_id())));
        for (rank, snapshot) in all.into_iter().enumerate() {
            if self.by_id.contains_key(&snapshot.snapshot_id()) {
                continue;
            }
            // One may be published later, or get its key or its tag back, so it stays until it is old.
            let summary = &snapshot.summary().additional_properties;
            let may_return = summary.contains_key(STAGED)
                || summary.contains_key(KEY)
                || recorded_ms(self.metadata, RETIRED_PREFIX, snapshot.snapshot_id()).is_some();
            let deadline_ms =
                self.deadline_ms(snapshot, age_max_ms, rank >= count_max && !may_return);
            self.keep(snapshot, deadline_ms, self.is_held(snapshot));
        }
    }

    fn deadline_ms(&self, snapshot: &Snapshot, age_max_ms: i64, is_beyond_count: bool) -> i64 {
        let superseded_ms = self.superseded_ms[&snapshot.snapshot_id()];
        let by_age_ms = superseded_ms.saturating_add(age_max_ms);
        if !self.rules.is_automatic {
            return by_age_ms;
        }
        let in_use_ms = superseded_ms.saturating_add(self.policy.snapshot_age_min_ms);
        if is_beyond_count { in_use_ms } else { by_age_ms.max(in_use_ms) }
    }

    fn is_held(&self, snapshot: &Snapshot) -> bool {
        let superseded_ms = self.superseded_ms[&snapshot.snapshot_id()];
        self.rules.keep_since_ms.is_some_and(|since_ms| superseded_ms >= since_ms)
    }

    fn keep(&mut self, snapshot: &Snapshot, until_ms: i64, is_held: bool) {
        let deadline_ms = self.by_id.entry(snapshot.snapshot_id()).or_insert(until_ms);
        *deadline_ms = until_ms.max(*deadline_ms);
        if is_held {
            self.held.insert(snapshot.snapshot_id());
        }
    }
}
