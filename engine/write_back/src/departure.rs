//! Finds out whether anything depends on the store of a node that drains or stops. On instance storage a stop erases the
//! store, so a stopping node waits until nothing does.
//!
//! The work is done elsewhere. Other members take the node's logs over and rebuild its fragments. What no member can take
//! is uploaded, and the logs are then closed. Both need the origin. If it fails for too long, the node deposits its copies
//! of the logs with members that stay.
//!
//! There is one way to leave. A drain is a window in which the cache is handed over, and what can move without
//! interrupting a client moves. The node then stops as it does after `SIGTERM`, except that it never gives up.

use std::time::Duration;

use futures_util::future::join_all;
use nilas_base::counted;
use nilas_ec::StreamId;
use nilas_ec::partition::{Backlog, Stuck};
use nilas_ec::placement::{Node, Presence};
use nilas_net::peer::MemberState;

use crate::service::Service;
use crate::status::{self, ask_owner, partitions};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A supervisor may kill the node at any time, so it says early what it waits for.
const FIRST_LOG_DELAY: Duration = Duration::from_secs(3);
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// While waiting can save no write, a node gives up after so long without a change of the layout, or after a fifth of its
/// time if that is more. Otherwise an outage of the origin would make every restart slow.
const IDLE_TIME_MIN: Duration = Duration::from_secs(10);
/// The end of a stop's time that is set aside for a deposit, unless a fifth of that time is less.
const DEPOSIT_TIME: Duration = Duration::from_secs(5);
/// The stuck keys that a stopping node names.
const STUCK_KEYS_MAX: usize = 5;

/// What the owners report. A partition without a term was closed clean, and does not count.
#[derive(Default)]
struct Partitions {
    /// An owner counts the blobs on a draining store as degraded.
    backlog: Backlog,
    stuck: Vec<Stuck>,
    unavailable: Vec<StreamId>,
    /// Whether any of them may need a fragment in this node's store.
    may_have_blobs_here: bool,
}

impl Partitions {
    async fn ask(service: &Service) -> Partitions {
        let has_term = |stream: &StreamId| service.local.view().layout.active(*stream).is_some();
        let streams = partitions(&service.local.view()).filter(has_term);
        let ask = |stream| async move { (stream, ask_owner(service, stream, None, 0).await) };
        let mut all = Partitions::default();
        for (stream, reply) in join_all(streams.map(ask)).await {
            match reply {
                Some((backlog, stuck)) => {
                    all.backlog.add(&backlog);
                    all.stuck.extend(stuck);
                }
                None if has_term(&stream) => all.unavailable.push(stream),
                None => {}
            }
        }
        all
    }
}

/// Retires the store if nothing depends on it. Otherwise returns the state of the partitions.
async fn try_to_retire(service: &Service) -> Result<(), Partitions> {
    let (local, view) = (&service.local, service.local.view());
    if local.node.is_copy() {
        return Ok(());
    }
    // The owners' replies count only if they could no longer add to this store when they were asked.
    let holder = view.directory.find(local.node.superblock.store).and_then(Node::holder);
    let takes_blobs = !view.layout.policies.is_empty()
        && (holder.is_some_and(|it| view.directory.presence(&it) == Presence::Present)
            || !local.is_drain_known());
    let had_logs = local.has_logs();
    let mut partitions = Partitions::ask(service).await;
    partitions.may_have_blobs_here =
        takes_blobs || !partitions.unavailable.is_empty() || partitions.backlog.degraded_blobs > 0;
    // This node may have taken a log over while the others were asked.
    if had_logs || partitions.may_have_blobs_here || !local.end_takeovers() {
        return Err(partitions);
    }
    Ok(())
}

/// Whether anything may depend on the store. A node that drains takes that question as the end of its window.
pub(crate) async fn is_needed(service: &Service) -> bool {
    let cluster = service.shard.cluster.as_ref();
    if cluster.is_some_and(|cluster| cluster.shared.state() == MemberState::Draining) {
        service.local.node.finish_serving();
    }
    try_to_retire(service).await.is_err()
}

/// Whether a node goes on after it has waited in vain.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Afterwards {
    WaitsAgain,
    Exits,
}

/// Waits until nothing depends on the store, at most for `limit`. Returns what still does.
pub(crate) async fn leave(service: &Service, limit: Duration, then: Afterwards) -> Vec<String> {
    let local = &service.local;
    local.node.finish_serving();
    let started = local.now();
    let mut active_at = started;
    let mut next_log = started.after(FIRST_LOG_DELAY);
    let mut revision = local.view().layout.revision;
    loop {
        let Err(partitions) = try_to_retire(service).await else { return Vec::new() };
        let (view, now) = (local.view(), local.now());
        if view.layout.revision != revision || can_save_writes(service, &partitions) {
            revision = view.layout.revision;
            active_at = now;
        }
        let is_unused = !view.is_known && view.problem.is_some() && !local.has_seen_logs();
        let is_idle = now.since(active_at) >= IDLE_TIME_MIN.max(limit / 5);
        let deposits = then == Afterwards::Exits && local.can_deposit();
        let deposit_time = if deposits { DEPOSIT_TIME.min(limit / 5) } else { Duration::ZERO };
        if is_unused || is_idle || now.since(started) >= limit - deposit_time {
            let dependents = describe(service, &partitions);
            let has_blobs = partitions.may_have_blobs_here;
            if !deposit_time.is_zero() && local.deposit_copies(deposit_time, has_blobs).await {
                tracing::warn!(
                    "the logs could not move in time, so members that stay now have this node's \
                     copies of them"
                );
                return Vec::new();
            }
            return dependents;
        }
        if now >= next_log {
            next_log = now.after(LOG_INTERVAL);
            let dependents = describe(service, &partitions).join("; ");
            tracing::warn!("the stopping node waits until its store is not needed: {dependents}");
        }
        local.next_view(POLL_INTERVAL).await;
    }
}

/// The logs that have a replica in this node's store.
fn own_logs(service: &Service) -> Vec<StreamId> {
    let (view, own) = (service.local.view(), service.local.node.superblock.store);
    let is_here = |stream: &StreamId| {
        view.layout.active(*stream).is_some_and(|it| it.replicas.iter().any(|it| it.store == own))
    };
    view.layout.logs.keys().copied().filter(is_here).collect()
}

/// Whether there may be writes that the origin lacks, and that the running members can get at.
fn can_save_writes(service: &Service, partitions: &Partitions) -> bool {
    if !service.local.view().is_known {
        // If only this node lacks the origin, the others have taken its logs.
        return service.local.node.impairment().is_none();
    }
    let named = own_logs(service).into_iter().filter(|stream| stream.is_named());
    let named = named.filter(|stream| !service.local.is_ready_to_close(*stream));
    let mut unknown = partitions.unavailable.iter().copied().chain(named);
    partitions.backlog.dirty_keys + partitions.backlog.staged_parts > 0
        || unknown.any(|stream| service.local.node.can_recover(stream))
}

/// What may depend on the store, for the operator. It is never empty.
fn describe(service: &Service, partitions: &Partitions) -> Vec<String> {
    let (view, backlog) = (service.local.view(), &partitions.backlog);
    let (named, own): (Vec<_>, Vec<_>) =
        own_logs(service).into_iter().partition(|it| it.is_named());
    let counts = [
        (backlog.dirty_keys, "dirty key", "that the origin lacks"),
        (backlog.staged_parts, "part", "of open multipart uploads"),
        (backlog.degraded_blobs, "object", "with fragments on stores that are leaving or missing"),
        (backlog.unresolved, "attempt", "that may still reach the origin"),
        (partitions.unavailable.len() as u64, "unavailable partition", "with an unknown backlog"),
        (own.len() as u64, "partition", "with a replica here"),
    ];
    let mut lines = Vec::new();
    for (count, noun, detail) in counts.into_iter().filter(|(count, ..)| *count > 0) {
        lines.push(format!("{} {detail}", counted(count, noun)));
    }
    for name in named.iter().filter_map(|stream| view.layout.logs[stream].name.as_ref()) {
        lines.push(format!("the log {name}"));
    }
    for Stuck { bucket, key, reason } in partitions.stuck.iter().take(STUCK_KEYS_MAX) {
        lines.push(format!("the stuck key {:?} ({reason})", format!("{bucket}/{key}")));
    }
    lines.extend(status::problem(&view).map(|problem| format!("whatever it holds ({problem})")));
    if lines.is_empty() {
        lines.push("a takeover that has not finished".to_owned());
    }
    lines
}
