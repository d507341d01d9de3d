//! One pass of automatic maintenance over a table's history: it expires and sweeps if either is due.
//! It keeps nothing in memory between passes, and says when the next one has work even if nobody commits.

use futures::FutureExt;
use serde::{Deserialize, Serialize};

use super::expiry::{self, Listed};
use super::lists::{Deleted, registered};
use super::survey::Criteria;
use super::sweep::{self, LastSweep};
use super::{delete_unlisted, needs_repair, now_ms, require_gc};
use crate::error::Result;
use crate::lakehouse::{Table, TableName};
use crate::service::Query;
use crate::write::idempotency::{archive, history};
use crate::write::load;
use crate::write::retention::policy::{Policy, WRITER_IDLE_MAX};
use crate::write::retention::{NEVER, Rules, expired};

/// An expiry reads every manifest and adds a list, so by default there is one in 15 minutes.
const EXPIRIES_PER_AGE_MIN: i64 = 4;
/// Beyond this many waiting lists, expiries are spaced so that at most as many more can follow.
const LISTS_MAX: usize = 128;

/// What a pass may do. If it may do nothing, it only reports.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub(crate) struct Upkeep {
    /// Keeps the snapshot that was current at this time, all later ones, and their idempotency keys.
    pub keep_since_ms: Option<i64>,
    /// The lake's trusted time, which decides what is due if it is earlier than this process's clock.
    pub now_ms: Option<i64>,
    pub may_expire: bool,
    pub may_delete: bool,
    /// Expires only what `VACUUM` would, and leaves orphans.
    #[serde(default)]
    pub is_by_age_only: bool,
    /// Does not sweep, and only reports `is_sweep_due`, so that the caller can first look at other tables.
    #[serde(default)]
    pub defers_sweep: bool,
}

/// What a pass has done, and the table's state after it.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Reclaimed {
    pub snapshots: u64,
    /// The time from which the history of `main` has no gap.
    pub history_since_ms: Option<i64>,
    /// The size of the files that wait for their deletion, without expired manifest lists.
    pub reclaimable_bytes: u64,
    pub expired_snapshots: u64,
    pub deleted_files: u64,
    pub deleted_bytes: u64,
    /// The snapshots that only `keep_since_ms` keeps.
    pub held_snapshots: u64,
    /// What else holds expiry back.
    pub held_by: Vec<String>,
    /// Whether `defers_sweep` has put a sweep off.
    pub is_sweep_due: bool,
    /// Why deletion has stopped.
    pub problem: Option<String>,
    /// When there is work without a further commit or a change of `keep_since_ms`. It can be in the past.
    pub next_due_ms: Option<i64>,
}

/// Does what is due. Any number of processes may run this at once.
pub(crate) async fn reclaim(query: &Query, name: &TableName, upkeep: Upkeep) -> Result<Reclaimed> {
    let mut table = load(query, name).await?;
    let Upkeep {
        keep_since_ms, mut may_expire, mut may_delete, is_by_age_only, defers_sweep, ..
    } = upkeep;
    let is_automatic = !is_by_age_only || needs_repair(&table);
    let now_ms = now_ms(query).min(upkeep.now_ms.unwrap_or(NEVER));
    let rules = Rules { now_ms, is_automatic, keep_since_ms };
    let (policy, mut report) = (Policy::of(&table.metadata)?, Reclaimed::default());
    if require_gc(&table).is_err() {
        report.held_by.push("gc.enabled is false, so all snapshots and files stay".to_owned());
        (may_expire, may_delete) = (false, false);
    }
    if table.claim.is_registered {
        (may_expire, may_delete) = (false, false);
    }
    let mut deleted = Deleted::default();
    if may_expire && earliest_expiry_ms(&table, &policy, rules.now_ms) <= rules.now_ms {
        let listed = if may_delete { Listed::Disposable } else { Listed::Nothing };
        if let Some(expiry) = expiry::run(query, &mut table, rules, listed).boxed().await? {
            report.expired_snapshots = expiry.expired.snapshot_ids.len() as u64;
            if let Some(files) = expiry.into_unlisted(&table) {
                delete_unlisted(query, &table, files, &mut deleted).boxed().await?;
            }
        }
    }
    let mut next_ms = NEVER;
    if may_delete && (!is_by_age_only || !registered(&table).is_empty()) {
        let mut last = LastSweep::read(&table, rules.now_ms).await?;
        let is_due = last.next_ms(&table, &policy) <= rules.now_ms;
        report.is_sweep_due = is_due && defers_sweep;
        if is_due && !defers_sweep {
            let criteria =
                if is_by_age_only { Criteria::NOTHING } else { Criteria::of(&table, rules)? };
            last =
                sweep::run(query, &mut table, criteria, rules.now_ms, &mut deleted).boxed().await?;
        }
        next_ms = last.next_ms(&table, &Policy::of(&table.metadata)?);
        report.problem = last.problem;
    }
    if may_expire {
        next_ms = next_ms.min(report.add_retention(&table, rules)?);
    }
    (report.deleted_files, report.deleted_bytes) = (deleted.files, deleted.bytes);
    report.snapshots = table.metadata.snapshots().len() as u64;
    report.history_since_ms = history(&table.metadata).last().map(|it| it.timestamp_ms());
    report.reclaimable_bytes =
        registered(&table).iter().map(|it| it.bytes).fold(0, u64::saturating_add);
    report.next_due_ms = Some(next_ms).filter(|it| *it != NEVER);
    Ok(report)
}

impl Reclaimed {
    /// Adds what holds expiry back, and returns the time of the next one.
    fn add_retention(&mut self, table: &Table, rules: Rules) -> Result<i64> {
        let expired = expired(&table.metadata, &table.refs, rules)?;
        self.held_snapshots = expired.held;
        self.held_by.extend(expired.idle_writers.iter().map(|writer| {
            format!(
                "{writer} needs the history since its last commit; if it is retired, set the table \
                 property {WRITER_IDLE_MAX}"
            )
        }));
        let is_due = !expired.snapshot_ids.is_empty() || !expired.references.is_empty();
        let mut due_ms = if is_due { rules.now_ms } else { expired.next_ms };
        for segment in archive::segments(&table.metadata)? {
            if rules.keep_since_ms.is_none_or(|since_ms| segment.until_ms < since_ms) {
                due_ms = due_ms.min(segment.until_ms.saturating_add(expired.key_age_ms));
            }
        }
        let earliest_ms = earliest_expiry_ms(table, &Policy::of(&table.metadata)?, rules.now_ms);
        Ok(due_ms.saturating_add(1).max(earliest_ms))
    }
}

fn earliest_expiry_ms(table: &Table, policy: &Policy, now_ms: i64) -> i64 {
    let lists = registered(table);
    let mut pause_ms = policy.snapshot_age_min_ms / EXPIRIES_PER_AGE_MIN;
    if lists.len() >= LISTS_MAX {
        pause_ms = pause_ms.max(policy.delete_after_ms / LISTS_MAX as i64);
    }
    // A clock that was far ahead must not put off all later expiries.
    let latest = lists.iter().rfind(|it| it.listed_ms <= now_ms.saturating_add(pause_ms));
    latest.map_or(0, |it| it.listed_ms.saturating_add(pause_ms))
}
