//! Flights: the origin requests that open objects, and the readers that wait for them. Readers of an object that is
//! revalidated for every read each have their own flight, and others share one.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use nilas_origin::{Class, OriginAnswer, Signer, Ticket};
use nilas_shards::Delivered;

use super::ask::{Outcome, ask};
use super::install::needs_decryption;
use super::{ahead, first_bytes, lacks_checksums, lifetime, tail};
use crate::call::{Call, FillSource, Found, OpenAnswer, OpenCall, OpenWant, Requester};
use crate::mutation::Mutation;
use crate::object::identity::{NameRef, ObjectName};
use crate::object::mapping::Mapping;
use crate::object::permits::Check;
use crate::owner::fill;
use crate::shard::Shard;

/// One origin request and the readers that wait for it. Its task replies to all of them, even after a write has removed
/// the flight from the table so that later readers send a new request.
pub struct Flight {
    /// The identity of the request. The origin may allow one identity and deny another.
    pub(super) signer: Signer,
    waiters: RefCell<Vec<Delivered<Call>>>,
    /// The node's own reads that could not join it. They start again once it has ended, and find its bytes.
    followers: RefCell<Vec<Delivered<Call>>>,
    purpose: Purpose,
    /// What the first reader wants.
    pub(super) want: OpenWant,
    /// Whether later readers may wait for it too.
    is_shared: bool,
    /// Whether an earlier flight that cannot be shared is fetching the same range.
    pub(super) is_second: bool,
    /// Has the class of its most urgent waiter.
    ticket: Ticket,
    /// The checks by table that end with it.
    pub(super) checks: RefCell<Vec<Check>>,
}

/// Why a flight was started.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// A reader waits for it.
    Read,
    /// The object was just written. Readers that join the flight send their own request if it fails.
    AfterWrite,
}

impl Flight {
    fn new(signer: Signer, want: OpenWant, class: Class, is_shared: bool) -> Flight {
        let ticket = Ticket::for_cache(class);
        let (waiters, checks) = (RefCell::default(), RefCell::default());
        Flight {
            signer,
            waiters,
            followers: RefCell::default(),
            purpose: Purpose::Read,
            want,
            is_shared,
            is_second: false,
            ticket,
            checks,
        }
    }

    /// Whether this reader may wait for the response too.
    fn suits(&self, call: &OpenCall) -> bool {
        self.is_shared && self.signer == call.signer
    }

    /// Whether a reader needs a request of its own after all, because a HEAD has not shown that it may read the bytes.
    fn leaves_unproven(&self, mapping: &Mapping, call: &OpenCall) -> bool {
        call.want.body && !self.want.body && needs_decryption(mapping, &call.signer)
    }

    /// How many clients wait for it.
    pub fn clients(&self) -> usize {
        let is_clients = |call: &Call| matches!(call, Call::Open(open) if !open.want.is_own);
        self.waiters.borrow().iter().filter(|waiter| is_clients(waiter)).count()
    }
}

/// Joins the origin request in flight for this name, or starts one.
fn join_or_start(shard: &Rc<Shard>, delivered: Delivered<Call>) {
    join_flight(shard, delivered);
}

/// Joins or starts an origin request for this name, and returns its flight. A follower has none yet.
pub(super) fn join_flight(shard: &Rc<Shard>, delivered: Delivered<Call>) -> Option<Rc<Flight>> {
    let Call::Open(call) = &*delivered else { return None };
    let name = NameRef { bucket: &call.name.bucket, key: &call.name.key };
    let shares = may_share(shard, name);
    let class = fill::schedule::class_of(call.want.is_own);
    let listed = shard.home.flights.borrow().get(&name).cloned();
    if let Some(flight) = &listed
        && shares
        && flight.suits(call)
        && !Mutation::SingleflightDropped.is_planted()
    {
        flight.ticket.promote(class);
        flight.waiters.borrow_mut().push(delivered);
        return Some(Rc::clone(flight));
    }
    // A client or a peer's warming asked for the file before this node saw it listed. Further warming and prefetch would
    // fetch the same bytes again.
    if let Some(flight) = listed.as_ref().filter(|it| !it.is_shared && it.want.body)
        && call.want.is_own
        && ((shares && shard.home.judge.borrow().is_vouched(name))
            || (flight.want.is_own && flight.want.range == call.want.range))
    {
        flight.followers.borrow_mut().push(delivered);
        return None;
    }
    let (want, signer, name) = (call.want, call.signer.clone(), name.to_name());
    let is_second =
        !shares && listed.is_some_and(|first| first.want.body && first.want.range == want.range);
    let flight = Rc::new(Flight { is_second, ..Flight::new(signer, want, class, shares) });
    flight.waiters.replace(vec![delivered]);
    if !is_second {
        shard.home.flights.borrow_mut().insert(Arc::clone(&name), Rc::clone(&flight));
    }
    shard.spawn(run_flight(Rc::clone(shard), Rc::clone(&flight), name));
    Some(flight)
}

/// Prepares a HEAD for an object that was just written, before any reader waits for it. Readers that arrive before the
/// response join the flight. The caller must run the returned future.
pub(crate) fn ask_beforehand(
    shard: &Rc<Shard>,
    name: &Arc<ObjectName>,
    signer: Signer,
) -> (Beforehand, impl Future<Output = ()> + 'static) {
    let want = OpenWant { checksums: true, ..OpenWant::HEAD };
    let shares = may_share(shard, name.as_ref().as_ref());
    let flight = Rc::new(Flight {
        purpose: Purpose::AfterWrite,
        ..Flight::new(signer, want, Class::Demand, shares)
    });
    if shares {
        shard.home.flights.borrow_mut().insert(Arc::clone(name), Rc::clone(&flight));
    }
    let asked = Beforehand(Rc::clone(&flight));
    (asked, run_flight(Rc::clone(shard), flight, Arc::clone(name)))
}

/// A flight that [`ask_beforehand`] started.
pub(crate) struct Beforehand(Rc<Flight>);

/// Releases a flight's waiters. Each starts its own request, or joins that of a later write.
pub(crate) fn let_go(shard: &Rc<Shard>, name: &ObjectName, asked: &Beforehand) {
    let Beforehand(flight) = asked;
    unlist(shard, name, flight);
    flight.waiters.take().into_iter().for_each(|waiter| join_or_start(shard, waiter));
}

/// Stops readers from joining this flight. A newer flight for the same name is unaffected.
fn unlist(shard: &Shard, name: &ObjectName, flight: &Rc<Flight>) {
    let mut flights = shard.home.flights.borrow_mut();
    if flights.get(&name.as_ref()).is_some_and(|listed| Rc::ptr_eq(listed, flight)) {
        flights.remove(&name.as_ref());
    }
}

/// Whether readers may share one origin request. While a write with an unknown outcome may still take effect, each
/// reader needs a request that was sent after its own arrived.
fn may_share(shard: &Shard, name: NameRef<'_>) -> bool {
    shard.home.judge.borrow().may_share(name)
        && !shard.is_held(name, shard.geometry.home_hash(name))
}

async fn run_flight(shard: Rc<Shard>, flight: Rc<Flight>, name: Arc<ObjectName>) {
    let outcome = flight.ticket.clone().scope(pin!(ask(&shard, &name, &flight))).await;
    unlist(&shard, &name, &flight);
    match outcome {
        // The waiters did not send this request, so they retry instead of failing.
        Outcome::Failed(_) if flight.purpose == Purpose::AfterWrite => {
            flight.waiters.take().into_iter().for_each(|waiter| join_or_start(&shard, waiter));
        }
        // The response to a HEAD that none of the waiters sent cannot be passed on.
        Outcome::PassOn(answer) if flight.purpose != Purpose::Read => {
            reply_to_waiters(&shard, &flight, Outcome::Refused(answer.status));
        }
        outcome => reply_to_waiters(&shard, &flight, outcome),
    }
    flight.followers.take().into_iter().for_each(|follower| join_or_start(&shard, follower));
}

/// Replies to all waiters. Only the first may get the origin's own response, which is specific to its request; the
/// others relay theirs.
fn reply_to_waiters(shard: &Rc<Shard>, flight: &Flight, outcome: Outcome) {
    let is_at_hand = matches!(outcome, Outcome::AtHand(_));
    let mut outcome = Some(outcome);
    let mut mapping = None;
    for mut delivered in flight.waiters.take() {
        let Call::Open(call) = &mut *delivered else { continue };
        match &outcome {
            Some(Outcome::Current(current, source)) => {
                mapping = Some((Arc::clone(current), *source));
            }
            Some(Outcome::AtHand(current)) => mapping = Some((Arc::clone(current), None)),
            _ => {}
        }
        match &mapping {
            Some((mapping, _))
                if (lacks_checksums(mapping, &call.want)
                    || flight.leaves_unproven(mapping, call))
                    && !is_at_hand =>
            {
                join_or_start(shard, delivered);
                continue;
            }
            // The peer would treat the mapping as revalidated.
            Some(_) if is_at_hand && call.want.requester == Requester::DoubtingPeer => {
                call.answer = OpenAnswer::Relay;
            }
            Some((mapping, source)) => {
                let (waited, is_from_peer) = (source.is_some(), *source == Some(FillSource::Peer));
                let mapping = &tail::note(shard, Arc::clone(mapping), call.want.tail_start);
                let leases = first_bytes(shard, mapping, &call.want, &call.signer);
                let (want, signer) = (&call.want, &call.signer);
                let is_missing =
                    waited || ahead::is_missing_here(shard, mapping, want, signer, &leases);
                ahead::note(shard, mapping, want, signer, is_missing);
                let (lifetime, mapping) =
                    (lifetime(shard, mapping, want, signer), Arc::clone(mapping));
                call.answer = OpenAnswer::Found(Found {
                    mapping,
                    leases,
                    waited,
                    is_from_peer,
                    is_replica: false,
                    lifetime,
                });
            }
            None => call.answer = first_or_relay(&mut outcome, call.want.is_own),
        }
        delivered.reply();
    }
}

/// Only the waiter that started the flight gets the origin's response, because the object may have appeared before a
/// later one arrived. A failure to get a response applies to all. The node's own reads cannot be relayed, so they all
/// get the status, which shows whether to retry later.
fn first_or_relay(outcome: &mut Option<Outcome>, is_own: bool) -> OpenAnswer {
    let status = match outcome {
        Some(Outcome::Failed(error)) => return OpenAnswer::Failed(error.clone()),
        Some(Outcome::PassOn(OriginAnswer { status, .. }) | Outcome::Refused(status)) => *status,
        _ => return OpenAnswer::Relay,
    };
    match outcome.replace(Outcome::Refused(status)) {
        _ if is_own => OpenAnswer::PassOn(OriginAnswer::empty(status, http::HeaderMap::new())),
        Some(Outcome::PassOn(answer)) => OpenAnswer::PassOn(answer),
        _ => OpenAnswer::Relay,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_joined_a_flight_does_not_get_its_404() {
        for is_started_by_node in [false, true] {
            let missing = OriginAnswer::empty(404, http::HeaderMap::new());
            let mut outcome = Some(Outcome::PassOn(missing));
            let first = first_or_relay(&mut outcome, is_started_by_node);
            assert!(matches!(first, OpenAnswer::PassOn(OriginAnswer { status: 404, .. })));
            assert!(matches!(first_or_relay(&mut outcome, false), OpenAnswer::Relay));
        }
    }
}
