//! Closes partitions clean when no member is left to take them. Once the origin has all of a partition's writes, its owner
//! stops taking calls and removes its term from the layout. The partition then needs no store, and any node can open it.
//!
//! The term is removed only if it is still active and unclaimed. Otherwise another node has taken the partition over from
//! the replicas, as after any other stop of a writer.

use futures_util::future::join_all;
use nilas_ec::StreamId;
use nilas_ec::layout::ClosedLog;

use super::LayoutError;
use crate::fleet::Stage;
use crate::{Local, Log, View};

/// The records that one partition may leave in the layout. That is about a hundred unresolved attempts.
const RECORD_BYTES_MAX: usize = 16 << 10;

/// Runs in the takeover loop, so it does not race with this node's own claims.
pub(super) async fn close_clean_partitions(local: &Local, view: &View) -> Result<(), LayoutError> {
    if !is_due(local, view) || find_clean(local, |_| {}).await.is_empty() {
        return Ok(());
    }
    // A partition that is closed during an outage could neither leave the layout nor be opened again.
    local.read_layout().await?;
    let closed = find_clean(local, Log::close).await;
    let removing = local.update_document(|layout, guards| {
        for Clean { stream, term, remainder } in &closed {
            if let Some(log) = layout.logs.get_mut(stream).filter(|log| log.claim.is_none())
                && log.active.take_if(|active| active.term == *term).is_some()
            {
                guards.closed.insert(*stream, remainder.clone());
            }
        }
    });
    removing.await.map(drop)
}

fn is_due(local: &Local, view: &View) -> bool {
    local.node.condition().stage >= Stage::Finished
        && local.node.fleet().has_everyone_finished(view)
}

/// A partition of which the origin has all writes.
struct Clean {
    stream: StreamId,
    term: u64,
    remainder: ClosedLog,
}

/// The clean partitions of all shards. `action` is applied to each before it can take another call.
async fn find_clean(local: &Local, action: fn(&Log)) -> Vec<Clean> {
    let shards = (0..local.node.mailboxes.shards()).map(|shard| {
        local.node.mailboxes.run(shard, move |local| async move {
            let mut found = Vec::new();
            for log in local.logs.borrow().values() {
                if let Some(remainder) = remainder(&local, log) {
                    action(log);
                    found.push(Clean { stream: log.stream(), term: log.term().term, remainder });
                }
            }
            found
        })
    });
    join_all(shards).await.into_iter().flatten().flatten().collect()
}

/// What the layout must keep of a log; `None` unless it is an open partition that can be closed.
fn remainder(local: &Local, log: &Log) -> Option<ClosedLog> {
    if log.is_closed() || log.stream().is_named() {
        return None;
    }
    let records = local.user(None)?.closing_records(log.stream())?;
    if records.iter().map(|record| record.len()).sum::<usize>() > RECORD_BYTES_MAX {
        return None;
    }
    let remainder = ClosedLog {
        start: log.end(),
        records: records.into_iter().map(Vec::from).collect(),
        ..ClosedLog::default()
    };
    Some(remainder)
}
