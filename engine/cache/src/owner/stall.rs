//! Frees memory that stalled clients hold. While a request waits for memory that sends hold, the longest-stalled of
//! those connections are closed one at a time. A send's memory is released when the kernel has finished with it.
//! Without memory pressure, only the send timeout in `s3::client` applies.

use std::rc::Rc;
use std::time::Duration;

use nilas_base::ShardId;
use nilas_shards::Delivered;

use crate::call::{Call, RelieveCall, Scarce};
use crate::metrics::Failure;
use crate::object::mapping::StoreClass;
use crate::owner::fill::wait_queue;
use crate::shard::Shard;

/// The shortest pause between checks, in which a closed connection can release its memory.
const CHECK_PAUSE_MIN: Duration = Duration::from_millis(20);

/// Progress checks per `send_stall_max`.
const CHECKS_PER_STALL: u32 = 4;

/// How long a read waits for memory before it gets `SlowDown`: several times as long as it takes to close stalled
/// connections.
pub const MEMORY_WAIT_MAX: Duration = Duration::from_secs(30);

/// Starts the task that closes stalled sends, unless it is running.
pub(crate) fn begin(shard: &Rc<Shard>) {
    if !shard.owner.seeks_relief.replace(true) {
        shard.spawn(seek(Rc::clone(shard)));
    }
}

async fn seek(shard: Rc<Shard>) {
    let stall_max = shard.s3.limits.get().send_stall_max;
    let mut pause = CHECK_PAUSE_MIN;
    loop {
        shard.reactor.sleep(pause).await;
        wait_queue::refuse_overdue(&shard, MEMORY_WAIT_MAX);
        if shard.owner.lines.borrow().waiting() == 0 && !shard.buffers.is_waited_for() {
            break;
        }
        let mut longest = Duration::ZERO;
        for scarce in wanted(&shard) {
            longest = longest.max(relieve(&shard, scarce, stall_max).await);
        }
        // Wake when the longest stall reaches the limit, but often enough to observe progress.
        let due = stall_max.saturating_sub(longest);
        pause = due.min(stall_max / CHECKS_PER_STALL).max(CHECK_PAUSE_MIN);
    }
    shard.owner.seeks_relief.set(false);
}

/// The kinds of memory that requests wait for, and that sends can hold.
fn wanted(shard: &Shard) -> Vec<Scarce> {
    let lines = shard.owner.lines.borrow();
    let classes = [StoreClass::Metadata, StoreClass::Data].into_iter();
    let leases = classes.filter(|class| lines.wants_leases(*class));
    let mut wanted: Vec<Scarce> =
        leases.map(|class| Scarce::Leases { owner: shard.id, class }).collect();
    wanted.extend(shard.buffers.is_waited_for().then_some(Scarce::Buffers));
    wanted
}

/// Finds the longest stall on all shards, and closes that connection if it has reached `stall_max`. Returns the stall.
async fn relieve(shard: &Rc<Shard>, scarce: Scarce, stall_max: Duration) -> Duration {
    let (mut longest, mut at) = (Duration::ZERO, shard.id);
    for number in 0..shard.geometry.shards {
        let stall = ask(shard, ShardId(number), scarce, None).await;
        if stall > longest {
            (longest, at) = (stall, ShardId(number));
        }
    }
    if longest >= stall_max {
        ask(shard, at, scarce, Some(stall_max)).await;
    }
    longest
}

async fn ask(
    shard: &Rc<Shard>,
    to: ShardId,
    scarce: Scarce,
    cut_from: Option<Duration>,
) -> Duration {
    let call = RelieveCall { scarce, cut_from, longest: Duration::ZERO };
    match *shard.call(to, Box::new(Call::Relieve(call))).await {
        Call::Relieve(call) => call.longest,
        _ => Duration::ZERO,
    }
}

/// Handles [`Call::Relieve`].
pub(crate) fn serve(shard: &Rc<Shard>, mut delivered: Delivered<Call>) {
    let Call::Relieve(call) = &mut *delivered else { return };
    let now = shard.reactor.clock().now();
    let links = shard.s3.links.borrow();
    call.longest = links.longest_stall(call.scarce, now);
    if let Some(stall_min) = call.cut_from
        && links.cut_longest_stalled(call.scarce, now, stall_min)
    {
        shard.counters.failure(Failure::ClientStalled);
    }
    drop(links);
    delivered.reply();
}
