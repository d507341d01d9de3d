//! Revalidates mutable objects that are being read shortly before their mappings expire, so that no reader waits for
//! it. A refresh is an ordinary revalidation by HEAD with the identity of the last one. If it is skipped or fails, the
//! mapping expires on time.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_origin::{Class, Signer};

use super::{Flight, Purpose, is_void, may_share, run_flight};
use crate::call::OpenWant;
use crate::object::identity::ObjectName;
use crate::object::mapping::Freshness;
use crate::prefetch;
use crate::shard::Shard;

/// Refreshes that one shard has in flight.
pub const REFRESHES_MAX: usize = 32;
/// Mappings that one shard has scheduled. New keys take at most half, so that a scan cannot displace those in use.
const SCHEDULED_MAX: usize = 2048;
/// A shorter TTL leaves no time for a round trip.
const TTL_MIN: Duration = Duration::from_secs(1);
/// A refresh starts a fifth of the TTL before the expiry, but no earlier than this.
const LEAD_MAX: Duration = Duration::from_secs(2);
/// The wait for one of the refreshes in flight to end.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// One shard's refreshes.
#[derive(Default)]
pub(crate) struct Refreshes {
    /// By expiry, since all have the same TTL. A task runs while it is not empty.
    scheduled: RefCell<VecDeque<Refresh>>,
    in_flight: Cell<usize>,
}

struct Refresh {
    name: Arc<ObjectName>,
    signer: Signer,
    expires: Monotonic,
}

/// Schedules a check of a mapping that the origin has just confirmed.
pub(super) fn schedule(
    shard: &Rc<Shard>,
    name: &Arc<ObjectName>,
    signer: &Signer,
    expires: Monotonic,
) {
    let Some(prefetch) = prefetch::of(shard, signer) else { return };
    let mut scheduled = prefetch.refreshes.scheduled.borrow_mut();
    let mappings = shard.home.mappings.borrow();
    let is_known = mappings.entry(ObjectName::as_ref(name)).is_some_and(|it| it.was_unchanged);
    let scheduled_max = if is_known { SCHEDULED_MAX } else { SCHEDULED_MAX / 2 };
    if shard.settings.freshness.mutable_ttl < TTL_MIN || scheduled.len() >= scheduled_max {
        return;
    }
    scheduled.push_back(Refresh { name: Arc::clone(name), signer: signer.clone(), expires });
    if scheduled.len() == 1 {
        shard.spawn(run(Rc::clone(shard)));
    }
}

async fn run(shard: Rc<Shard>) {
    let Some(prefetch) = &shard.sources.prefetch else { return };
    let Refreshes { scheduled, in_flight } = &prefetch.refreshes;
    let lead = (shard.settings.freshness.mutable_ttl / 5).min(LEAD_MAX);
    loop {
        let Some(expires) = scheduled.borrow().front().map(|it| it.expires) else { return };
        let remaining = expires.since(shard.reactor.clock().now());
        shard.reactor.sleep(remaining.saturating_sub(lead)).await;
        while in_flight.get() == REFRESHES_MAX {
            shard.reactor.sleep(RETRY_INTERVAL).await;
        }
        let refresh = scheduled.borrow_mut().pop_front().expect("only this task removes any");
        if is_wanted(&shard, &refresh) {
            in_flight.set(in_flight.get() + 1);
            start(&shard, refresh);
        }
    }
}

fn is_wanted(shard: &Shard, refresh: &Refresh) -> bool {
    let (name, now) = (ObjectName::as_ref(&refresh.name), shard.reactor.clock().now());
    let is_in_use = shard.home.mappings.borrow().entry(name).is_some_and(|entry| {
        entry.freshness == Freshness::Until(refresh.expires)
            && entry.activity().is_ongoing(now, shard.settings.freshness.mutable_ttl)
            && !is_void(shard, &entry)
    });
    is_in_use
        && !shard.home.judge.borrow().is_immutable_by_rule(name)
        && may_share(shard, name)
        && prefetch::may_sign(shard, &refresh.signer, name)
        && !shard.home.flights.borrow().contains_key(&name)
        && shard.origin.of(name.bucket).has_spare_capacity(name)
}

fn start(shard: &Rc<Shard>, Refresh { name, signer, .. }: Refresh) {
    let flight = Flight::new(signer, Purpose::Refresh, Class::Background);
    shard.home.flights.borrow_mut().insert(Arc::clone(&name), Rc::clone(&flight));
    let home = Rc::clone(shard);
    shard.spawn(async move {
        run_flight(Rc::clone(&home), flight, name, OpenWant::HEAD).await;
        if let Some(prefetch) = &home.sources.prefetch {
            prefetch.refreshes.in_flight.update(|count| count - 1);
        }
    });
}
