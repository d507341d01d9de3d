//! Lets the drain of a member of release 0.2.0 end.
//!
//! A device stays with a drained owner until that has stopped serving, which it does at the end of its warm window. An owner
//! of that release instead serves until its logs have been taken, so both sides would wait for ever. The others therefore
//! take the logs of a drain that has outlasted the window. They wait for a log's clients to leave, because that release
//! replies to them with errors once it has lost the log.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_ec::StreamId;

use crate::Local;

const INTERVAL: Duration = Duration::from_secs(2);

pub(super) async fn watch(local: Rc<Local>) {
    let Some(cluster) = &local.shard.cluster else { return };
    let window = cluster.shared.settings.warm_window + INTERVAL;
    let mut drained_since: BTreeMap<StreamId, Monotonic> = BTreeMap::new();
    loop {
        local.shard.reactor.sleep(INTERVAL).await;
        let (view, earlier) = (local.view(), std::mem::take(&mut drained_since));
        if view.directory.nodes.iter().any(|node| node.is_self && node.is_draining) {
            continue;
        }
        for (stream, log) in &view.layout.logs {
            let Some((name, term)) = log.name.as_ref().zip(log.active.as_ref()) else { continue };
            let stands_by = local.user(Some(name)).is_some_and(|it| it.standby(name).is_some());
            if !stands_by || !local.is_drained(&term.owner) {
                continue;
            }
            let since = earlier.get(stream).copied().unwrap_or(local.now());
            drained_since.insert(*stream, since);
            if local.now().since(since) >= window && local.is_owner_idle(name).await {
                local.request_takeover(*stream, Some(term.term));
            }
        }
    }
}
