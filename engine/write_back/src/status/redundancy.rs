//! Decides whether the cluster survives the next loss: of as many stores as it tolerates, and of a whole zone. Operators
//! stop nodes on its word, so every store in use has to complete a sync for it. An older report could hide a hung disk.

use futures_util::future::join_all;
use nilas_ec::StoreId;
use nilas_ec::mutation::Loss;
use nilas_ec::partition::Reply;

use super::{STATUS_PATIENCE, Status, partitions};
use crate::call::{CallV2, ReplyV2};
use crate::service::Service;

/// The stores that count as working, but do not complete a sync now.
pub(super) async fn stalled_stores(service: &Service) -> Vec<StoreId> {
    let view = service.local.view();
    if view.layout.logs.is_empty() || Loss::HungStoreCounted.is_planted() {
        return Vec::new();
    }
    // What is on a draining store that does not respond counts as degraded anyway.
    let nodes = view.directory.nodes.iter().filter(|node| node.is_responsive || !node.is_draining);
    let probes = nodes.filter_map(|node| {
        let store = node.holder()?.store;
        Some(async move {
            let works = node.is_responsive
                && service.local.can_sync(store, STATUS_PATIENCE.for_reply).await;
            (!works).then_some(store)
        })
    });
    join_all(probes).await.into_iter().flatten().collect()
}

/// Marks the logs with a replica on one of those stores as degraded.
pub(super) fn note_stalled(service: &Service, status: &mut Status, stalled: &[StoreId]) {
    for (stream, log) in &service.local.view().layout.logs {
        let mut replicas = log.active.iter().flat_map(|term| &term.replicas);
        if !replicas.any(|replica| stalled.contains(&replica.store)) {
            continue;
        }
        if stream.is_named() {
            let listed =
                status.logs.iter_mut().filter(|it| it.number == stream.0 && it.state == "ok");
            listed.for_each(|it| "degraded".clone_into(&mut it.state));
        } else if !status.unavailable_partitions.contains(&stream.0) {
            status.degraded_partitions.push(stream.0);
        }
    }
    status.degraded_partitions.sort_unstable();
    status.degraded_partitions.dedup();
}

/// Whether every log and blob is on all the stores that it should be on.
pub(super) fn is_complete(service: &Service, status: &Status) -> bool {
    status.problem.is_none()
        && status.unavailable_partitions.is_empty()
        && status.degraded_partitions.is_empty()
        && status.backlog.degraded_blobs == 0
        && status.logs.iter().all(|log| log.state == "ok")
        && service.local.node.broken_links().is_empty()
}

/// Whether no zone holds too much of any log or blob, present or future. `None` without zones.
pub(super) async fn is_spread_over_zones(service: &Service) -> Option<bool> {
    let (local, view) = (&service.local, service.local.view());
    let zones = local.partition_placement(&view).zones;
    if zones.is_empty() {
        return None;
    }
    let call = CallV2::CheckZones;
    let ask = |stream| service.call_partition_v2(stream, &call, STATUS_PATIENCE);
    let replies = join_all(partitions(&view).map(ask)).await;
    let layout = &local.view().layout;
    let mut terms = layout.logs.values().filter_map(|log| log.active.as_ref());
    Some(
        replies.iter().all(|reply| matches!(reply, Ok(ReplyV2::Plain(Reply::Done))))
            && terms.all(|term| zones.protect_term(term))
            && (layout.policies.is_empty() || local.do_new_blobs_survive_zone_loss()),
    )
}
