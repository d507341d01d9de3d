//! What write-back reports: the state of the cluster, which it asks all owners for, and the figures of this node.
//! The admin port serves the former as JSON, and the latter as metrics.

mod logs;
mod redundancy;
mod report;

pub(crate) use logs::count_logs;
pub(crate) use logs::{LogStatus, Shortfall};
pub(crate) use report::{Hold, HoldKind};
pub(crate) use report::{is_own_backlog_complete, report};

use std::time::Duration;

use futures_util::future::join_all;
use nilas_durable::{Counter, Impairment, Patience, SYNC_BOUNDS_US, View};
use nilas_ec::layout::PolicyState;
use nilas_ec::partition::{Backlog, Call, Name, Reply, Stuck};
use nilas_ec::placement::{Heard, Node};
use nilas_ec::{Geometry, StreamId};
use serde::{Deserialize, Serialize};

use crate::handle::Shared;
use crate::service::Service;

/// A partition that does not reply within this counts as unavailable.
const STATUS_PATIENCE: Patience = Patience {
    for_writer: Duration::from_millis(300),
    for_reply: Duration::from_secs(3),
    is_repeatable: true,
};

/// The cluster's write-back, and the JSON of the admin port.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Status {
    /// The layout revision that this node knows.
    pub revision: u64,
    /// Why the layout is unknown or write-back is halted.
    pub problem: Option<String>,
    /// Lost nodes that the policies tolerate.
    pub tolerate: u8,
    /// Their geometry, unless it follows the number of nodes.
    pub geometry: Option<Geometry>,
    /// The policies.
    pub policies: Vec<PolicyStatus>,
    /// The sum over the available partitions.
    pub backlog: Backlog,
    /// The first stuck keys of each of those.
    pub stuck: Vec<Stuck>,
    /// Partitions without a working owner.
    pub unavailable_partitions: Vec<u64>,
    /// Partitions that lack a replica, or are about to move.
    pub degraded_partitions: Vec<u64>,
    /// The stores of the live members.
    pub stores: Vec<StoreStatus>,
    /// The logs of WAL streams and block devices.
    pub logs: Vec<LogStatus>,
    /// Whether the backlog covers all partitions. If not, its figures are lower bounds, and zero does not mean empty.
    pub is_backlog_complete: bool,
    /// Why there may be policies although the status lists none.
    pub layout_doubt: Option<String>,
    /// The first holds, by kind and then the longest first.
    pub holds: Vec<Hold>,
    /// How many more the available partitions have.
    pub holds_omitted: u64,
    /// Whether any stores can be lost now, as many as are tolerated.
    pub is_redundancy_complete: bool,
    /// The same, except that it ignores the [`Status::shortfalls`], which waiting does not end.
    pub is_repair_complete: bool,
    /// The named logs that survive less than that.
    pub shortfalls: Vec<Shortfall>,
    /// Whether all stores of any one zone can be lost now. `None` without zones.
    pub survives_zone_loss: Option<bool>,
}

/// One policy.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct PolicyStatus {
    /// Its bucket.
    pub bucket: String,
    /// Its prefix.
    pub prefix: String,
    /// `announced`, `active` or `draining`.
    pub state: String,
    /// Whether multipart uploads are written back.
    pub multipart: bool,
}

/// One member's store.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct StoreStatus {
    /// The member.
    pub node: String,
    /// The store's ID.
    pub store: Option<String>,
    /// `ok`, `failed`, `hung`, `no_origin` (its node cannot read or upload), `missing` (not configured alike) or
    /// `unknown` (members report only while there are logs).
    pub state: String,
    /// Its size.
    pub bytes: u64,
    /// Its live data.
    pub used_bytes: u64,
}

/// One node's figures.
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    /// The backlog of the partitions that it owns.
    pub backlog: Backlog,
    /// PUTs under a policy whose body went into the log.
    pub puts_inline: u64,
    /// Those that were staged in fragments.
    pub puts_staged: u64,
    /// Those that were relayed.
    pub puts_relayed: u64,
    /// Those that failed before they were either.
    pub puts_failed: u64,
    /// Parts that were written back.
    pub parts_staged: u64,
    /// Parts that were relayed.
    pub parts_relayed: u64,
    /// Multipart uploads that were completed in the log.
    pub completions: u64,
    /// Versions that it has brought to the origin.
    pub uploads: u64,
    /// Tries at that which failed.
    pub upload_retries: u64,
    /// Logs that it has taken over.
    pub takeovers: u64,
    /// Fragments that it has rebuilt.
    pub repairs: u64,
    /// Bytes of fragments that it has had verified.
    pub scrubbed_bytes: u64,
    /// Failed reads of chunks in its store.
    pub corrupt_chunks: u64,
    /// Partitions whose owner or quorum it cannot reach.
    pub unavailable_partitions: u64,
    /// The size of its store.
    pub store_bytes: u64,
    /// The live data in it.
    pub store_used_bytes: u64,
    /// The room in it for new fragments.
    pub store_room_bytes: u64,
    /// Whether the store is damaged, has failed a write, or hangs.
    pub is_store_failed: bool,
    /// Whether the layout is unreadable at the start, or has disappeared or gone back.
    pub is_halted: bool,
    /// The time to write and sync a batch.
    pub sync_latency: SyncLatency,
}

/// A histogram.
#[derive(Clone, Debug, Default)]
pub struct SyncLatency {
    /// The count in each bucket of [`SYNC_BOUNDS_US`], and that of the rest.
    pub counts: [u64; SYNC_BOUNDS_US.len() + 1],
    /// The sum of all times.
    pub sum_us: u64,
}

pub(crate) fn problem(view: &View) -> Option<String> {
    let starting = "the write-back store is being recovered, or the layout has not been read yet";
    view.problem.clone().or_else(|| (!view.is_known).then(|| starting.to_owned()))
}

pub(crate) fn metrics(shared: &Shared) -> Metrics {
    let (own, durable) = (&shared.counters, &shared.node.counters);
    let (view, report) = (shared.node.view(), shared.node.report());
    let mut backlog = Backlog::default();
    shared.backlogs().values().for_each(|partition| backlog.add(partition));
    let is_available = |stream: StreamId| {
        view.layout.active(stream).is_some_and(|term| {
            let reachable = term.replicas.iter().filter(|it| view.directory.is_reachable(it));
            view.directory.is_reachable(&term.owner) && reachable.count() >= term.quorum
        })
    };
    Metrics {
        backlog,
        puts_inline: own.puts_inline.get(),
        puts_staged: own.puts_staged.get(),
        puts_relayed: own.puts_relayed.get(),
        puts_failed: own.puts_failed.get(),
        parts_staged: own.parts_staged.get(),
        parts_relayed: own.parts_relayed.get(),
        completions: own.completions.get(),
        uploads: own.uploads.get(),
        upload_retries: own.upload_retries.get(),
        takeovers: durable.takeovers.get(),
        repairs: durable.repairs.get(),
        scrubbed_bytes: durable.scrubbed_bytes.get(),
        corrupt_chunks: durable.corrupt_chunks.get(),
        unavailable_partitions: partitions(&view).filter(|it| !is_available(*it)).count() as u64,
        store_bytes: report.bytes,
        store_used_bytes: report.used_bytes,
        store_room_bytes: report.room_bytes,
        is_store_failed: report.is_failed
            || shared.node.impairment() == Some(Impairment::HungStore),
        is_halted: view.problem.is_some(),
        sync_latency: SyncLatency {
            counts: durable.syncs.each_ref().map(Counter::get),
            sum_us: durable.sync_us.get(),
        },
    }
}

/// The partitions that have logs.
pub(crate) fn partitions(view: &View) -> impl Iterator<Item = StreamId> + use<> {
    (0..if view.layout.policies.is_empty() { 0 } else { view.layout.partitions }).map(StreamId)
}

/// A partition's backlog under a bucket and prefix, or all of it, from an owner that knows a layout revision.
pub(crate) async fn ask_owner(
    service: &Service,
    stream: StreamId,
    scope: Option<Name>,
    revision: u64,
) -> Option<(Backlog, Vec<Stuck>)> {
    match service.call_partition(stream, &Call::Status(scope, revision), STATUS_PATIENCE).await {
        Ok(Reply::Status(backlog, stuck)) => Some((backlog, stuck)),
        _ => None,
    }
}

/// The fields up to `logs`; [`report`] adds the others.
pub(crate) async fn gather(service: &Service) -> Status {
    let asked = service.local.view();
    let replies = join_all(partitions(&asked).map(|it| ask_owner(service, it, None, 0))).await;
    let view = service.local.view();
    let policies = view.layout.policies.iter().map(|policy| PolicyStatus {
        bucket: policy.bucket.clone(),
        prefix: policy.prefix.clone(),
        state: match policy.state {
            PolicyState::Announced => "announced".to_owned(),
            PolicyState::Active => "active".to_owned(),
            PolicyState::Draining => "draining".to_owned(),
        },
        multipart: policy.multipart,
    });
    let mut status = Status {
        revision: view.layout.revision,
        problem: problem(&view),
        tolerate: view.layout.tolerate,
        geometry: view.layout.geometry,
        policies: policies.collect(),
        stores: view.directory.nodes.iter().map(|node| store_status(service, node)).collect(),
        logs: logs::gather(&service.local.node, &view),
        ..Status::default()
    };
    let placement = service.local.partition_placement(&view);
    for (stream, reply) in partitions(&view).zip(replies.into_iter().chain(std::iter::repeat(None)))
    {
        let Some((backlog, stuck)) = reply else {
            status.unavailable_partitions.push(stream.0);
            continue;
        };
        status.backlog.add(&backlog);
        status.stuck.extend(stuck);
        let log = &view.layout.logs[&stream];
        let is_whole = log.active.as_ref().is_some_and(|term| {
            term.replicas.len() > log.tolerate.into()
                && term.replicas.iter().all(|it| {
                    view.directory.is_reachable(it)
                        && !service.local.node.has_reported_doubt(it.store, stream)
                })
        });
        if !is_whole || !placement.is_settled(stream, log) {
            status.degraded_partitions.push(stream.0);
        }
    }
    status
}

fn store_status(service: &Service, node: &Node) -> StoreStatus {
    let (own, mut node) = (&service.local.node, node.clone());
    // The directory may lag behind this node's own recovery.
    if node.is_self && own.is_recovered() {
        (node.heard, node.is_responsive) = (Heard::Report(own.report()), true);
    }
    let impairment = service.local.impairment_of(&node.name);
    let state = match node.heard {
        Heard::Report(report) if report.is_failed => "failed",
        Heard::Report(_) if impairment == Some(Impairment::HungStore) => "hung",
        Heard::Report(_) if impairment == Some(Impairment::NoOrigin) => "no_origin",
        Heard::Report(_) if node.is_responsive => "ok",
        Heard::NotConfigured => "missing",
        Heard::Report(_) | Heard::Nothing => "unknown",
    };
    StoreStatus {
        node: node.name.clone(),
        store: node.report().map(|report| report.store.to_string()),
        state: state.to_owned(),
        bytes: node.report().map_or(0, |report| report.bytes),
        used_bytes: node.report().map_or(0, |report| report.used_bytes),
    }
}
