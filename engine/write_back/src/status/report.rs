//! The status as an operator gets it: whether its backlog is the whole truth, and which keys hold something up.
//! `redundancy` decides which further losses the cluster survives.

use std::cmp::Reverse;
use std::time::Duration;

use futures_util::future::{join_all, join5};
use serde::{Deserialize, Serialize};

use super::{STATUS_PATIENCE, Status, gather, logs, partitions, redundancy};
use crate::LAYOUT_MISSING;
use crate::call::{CallV2, ReplyV2};
use crate::handle::Shared;
use crate::service::Service;

/// The holds that a report lists.
const HOLDS_MAX: usize = 32;
/// How long the origin has to confirm that there is no policy.
const LAYOUT_TIME_MAX: Duration = Duration::from_secs(3);

/// A key that holds something up without being stuck.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Hold {
    /// The bucket.
    pub bucket: String,
    /// The key. An empty one stands for all of the bucket.
    pub key: String,
    /// What holds it.
    pub kind: HoldKind,
    /// Why, and what waits for it.
    pub reason: String,
    /// When it ends, in milliseconds since 1970. `None` if that is when an upload succeeds.
    pub until_ms: Option<u64>,
    /// The time until then.
    pub remaining_ms: Option<u64>,
    /// For how long the key has been dirty, if it is.
    pub dirty_age_ms: Option<u64>,
}

/// What holds a key. Owners send it by number, so variants are only added at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HoldKind {
    /// Its newest version waits for an unresolved attempt.
    Delayed,
    /// Its upload keeps failing.
    Retrying,
    /// An unresolved attempt blocks relayed writes to it, and a drain.
    Unresolved,
    /// A relayed write to it may still take effect.
    Relayed,
}

impl Hold {
    /// Keeps the first `count` in the order of a report, and returns how many others there were.
    pub(crate) fn keep_first(holds: &mut Vec<Hold>, count: usize) -> u64 {
        holds.sort_by_key(|hold| (hold.kind, Reverse(hold.remaining_ms.or(hold.dirty_age_ms))));
        let omitted = holds.len().saturating_sub(count);
        holds.truncate(count);
        omitted as u64
    }
}

pub(crate) async fn report(service: &Service) -> Status {
    let (mut status, (holds, holds_omitted), layout_doubt, stalled, is_spread) = join5(
        gather(service),
        holds(service),
        layout_doubt(service),
        redundancy::stalled_stores(service),
        redundancy::is_spread_over_zones(service),
    )
    .await;
    redundancy::note_stalled(service, &mut status, &stalled);
    // A policy that was read just now is not in the status yet.
    let is_layout_known = !status.policies.is_empty()
        || status.problem.is_none() && service.shared.node.view().layout.policies.is_empty();
    let is_backlog_complete =
        is_layout_known && layout_doubt.is_none() && status.unavailable_partitions.is_empty();
    let is_repair_complete =
        is_backlog_complete && stalled.is_empty() && redundancy::is_complete(service, &status);
    let shortfalls = logs::shortfalls(&service.local.node, &service.local.view());
    let is_redundancy_complete = is_repair_complete && shortfalls.is_empty();
    let survives_zone_loss = is_spread.map(|is_spread| is_spread && is_redundancy_complete);
    Status {
        is_backlog_complete,
        layout_doubt,
        holds,
        holds_omitted,
        is_redundancy_complete,
        is_repair_complete,
        shortfalls,
        survives_zone_loss,
        ..status
    }
}

/// With a policy, the owners confirm what they report. Without one, only the origin can say that there is still none.
async fn layout_doubt(service: &Service) -> Option<String> {
    if service.is_layout_wrong() {
        return Some(LAYOUT_MISSING.to_owned());
    }
    let view = service.local.view();
    if !view.layout.policies.is_empty() || super::problem(&view).is_some() {
        return None;
    }
    match service.shard.reactor.timeout(LAYOUT_TIME_MAX, service.local.read_layout()).await {
        Ok(read) => read.err().map(|error| error.to_string()),
        Err(_) => Some("the origin did not return the write-back layout in time".to_owned()),
    }
}

async fn holds(service: &Service) -> (Vec<Hold>, u64) {
    let call = CallV2::Holds;
    let ask = |stream| service.call_partition_v2(stream, &call, STATUS_PATIENCE);
    let (mut holds, mut omitted) = (Vec::new(), 0);
    for reply in join_all(partitions(&service.local.view()).map(ask)).await {
        if let Ok(ReplyV2::Holds(first, others)) = reply {
            holds.extend(first);
            omitted += others;
        }
    }
    omitted += Hold::keep_first(&mut holds, HOLDS_MAX);
    (holds, omitted)
}

/// Whether the node knows the layout, every partition has an owner in reach, and it has counted those that it owns.
pub(crate) fn is_own_backlog_complete(shared: &Shared) -> bool {
    let view = shared.node.view();
    let backlogs = shared.backlogs();
    let is_counted = |stream| {
        view.layout.active(stream).is_some_and(|term| {
            match term.owner.store == shared.node.store_id() {
                true => backlogs.contains_key(&(stream, term.term)),
                false => view.directory.is_reachable(&term.owner),
            }
        })
    };
    super::problem(&view).is_none() && partitions(&view).all(is_counted)
}
