//! Frees the buffers that stalled clients of relayed responses hold. Unlike cached bytes, those of a relayed response
//! cannot be dropped and looked up again. So while a request waits for buffers, the longest-stalled of those connections
//! are closed one at a time. Otherwise only the send timeout in `client` applies.

use std::rc::Rc;
use std::time::Duration;

use nilas_base::ShardId;

use crate::call::{Call, RelieveCall};
use crate::metrics::Failure;
use crate::shard::Shard;

/// The shortest pause between checks, in which a closed connection can release its memory.
const CHECK_PAUSE_MIN: Duration = Duration::from_millis(20);

/// Progress checks per `send_stall_max`.
const CHECKS_PER_STALL: u32 = 4;

/// Starts the task that closes stalled sends, unless it is running.
pub(super) fn begin(shard: &Rc<Shard>) {
    if !shard.s3.seeks_relief.replace(true) {
        shard.spawn(seek(Rc::clone(shard)));
    }
}

async fn seek(shard: Rc<Shard>) {
    let stall_max = shard.s3.limits.get().send_stall_max;
    let mut pause = CHECK_PAUSE_MIN;
    loop {
        shard.reactor.sleep(pause).await;
        if !shard.buffers.is_waited_for() {
            break;
        }
        // Wake when the longest stall reaches the limit, but often enough to observe progress.
        let due = stall_max.saturating_sub(relieve(&shard, stall_max).await);
        pause = due.min(stall_max / CHECKS_PER_STALL).max(CHECK_PAUSE_MIN);
    }
    shard.s3.seeks_relief.set(false);
}

/// Finds the longest stall on all shards, and closes that connection if it has reached `stall_max`. Returns the stall.
async fn relieve(shard: &Rc<Shard>, stall_max: Duration) -> Duration {
    let (mut longest, mut at) = (Duration::ZERO, shard.id);
    for number in 0..shard.geometry.shards {
        let stall = ask(shard, ShardId(number), None).await;
        if stall > longest {
            (longest, at) = (stall, ShardId(number));
        }
    }
    if longest >= stall_max {
        ask(shard, at, Some(stall_max)).await;
    }
    longest
}

async fn ask(shard: &Rc<Shard>, to: ShardId, cut_from: Option<Duration>) -> Duration {
    let call = RelieveCall { cut_from, longest: Duration::ZERO };
    match *shard.call(to, Box::new(Call::Relieve(call))).await {
        Call::Relieve(call) => call.longest,
        _ => Duration::ZERO,
    }
}

/// Handles [`Call::Relieve`].
pub(crate) fn serve(shard: &Shard, call: &mut RelieveCall) {
    let now = shard.reactor.clock().now();
    let Some((stall, link)) = shard.s3.links.borrow().longest_stalled(now) else { return };
    call.longest = stall;
    if call.cut_from.is_some_and(|stall_min| stall >= stall_min) {
        link.cut();
        shard.counters.failure(Failure::ClientStalled);
    }
}
