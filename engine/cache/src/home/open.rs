//! Opens an object on its home shard: resolves the current version, and returns its first bytes if they are cached.
//!
//! A fresh mapping is used at once. Otherwise the reader needs an origin request, a [`Flight`]. Readers of an object that
//! is revalidated for every read each have their own, and others share one. `plan` and `revalidation` build the request,
//! and in a cluster `peer` tries other nodes first. `spread` distributes the response body to the block
//! owners, and `install` records the mapping. `table` detects table folders, and `tail` tracks which part of a file's
//! end is planning metadata.

mod ahead;
pub(crate) mod by_table;
mod findings;
mod install;
mod lookup;
mod peer;
mod plan;
mod request;
mod revalidation;
mod spread;
pub(crate) mod table;
mod tail;
mod torn;
mod untagged;
pub(crate) mod uploaded;

pub use ahead::{Arrival, SequentialReads};
pub use install::install;
pub(crate) use lookup::is_void;
pub(crate) use lookup::permit;
pub use plan::first_question;
pub(crate) use plan::{FIRST_BODY_BYTES_MAX, class_of};
pub(crate) use request::open;

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use nilas_base::ByteRange;
use nilas_net::peer::Lifetime;
use nilas_net::range::Resolved;
use nilas_origin::{AnswerBody, Class, OriginAnswer, OriginError, Signer, Ticket, is_token_error};
use nilas_shards::Delivered;
use nilas_shards::store::Leases;

use crate::call::{Call, FillSource, Found, OpenAnswer, OpenCall, OpenWant, Requester};
use crate::home::persist::Recovered;
use crate::home::written::{self, Written};
use crate::metrics::Tier;
use crate::mutation::Mutation;
use crate::object::epoch::Moment;
use crate::object::freshness::Mutability;
use crate::object::identity::{HomeHash, NameRef, ObjectName};
use crate::object::mapping::{EMPTY_ETAG, Mapping, Subject};
use crate::object::permits::Check;
use crate::object::purge_log::Era;
use crate::owner::fill;
use crate::owner::protect::WRITTEN_USES;
use crate::shard::Shard;
use crate::source::{Proven, Reply, is_failure};
use crate::upload::assemble::hold_back;
use install::{Shown, learn, needs_decryption, note_refusal};
use lookup::{at_hand, authoritative, believe, is_settled, known};
use peer::{Asked, PeerLease};
use plan::Plan;
use tail::Tails;

/// One origin request and the readers that wait for it. Its task replies to all of them, even after a write has removed
/// the flight from the table so that later readers send a new request.
pub struct Flight {
    /// The identity of the request. The origin may allow one identity and deny another.
    signer: Signer,
    waiters: RefCell<Vec<Delivered<Call>>>,
    /// The node's own reads that could not join it. They start again once it has ended, and find its bytes.
    followers: RefCell<Vec<Delivered<Call>>>,
    purpose: Purpose,
    /// What the first reader wants.
    want: OpenWant,
    /// Whether later readers may wait for it too.
    is_shared: bool,
    /// Whether an earlier flight that cannot be shared is fetching the same range.
    is_second: bool,
    /// Has the class of its most urgent waiter.
    ticket: Ticket,
    /// The checks by table that end with it.
    checks: RefCell<Vec<Check>>,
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

/// Handles [`Call::Open`].
pub(crate) fn serve(shard: &Rc<Shard>, mut delivered: Delivered<Call>) {
    let Call::Open(call) = &mut *delivered else { return };
    let name = NameRef { bucket: &call.name.bucket, key: &call.name.key };
    match find(shard, name, &call.want, &call.signer) {
        Some(found) => {
            shard.counters.hit(Tier::Mapping, 0);
            call.answer = OpenAnswer::Found(found);
            delivered.reply();
        }
        None => {
            let Some(delivered) = hold_back(shard, delivered) else { return };
            by_table::serve_miss(shard, delivered, true);
        }
    }
}

/// Opens an object from its cached mapping, if that is fresh and sufficient for the request.
pub fn find(
    shard: &Rc<Shard>,
    name: NameRef<'_>,
    want: &OpenWant,
    signer: &Signer,
) -> Option<Found> {
    let mapping = authoritative(shard, name, signer).or_else(|| {
        if want.is_own && want.requester == Requester::Local && *signer == Signer::Node {
            return lookup::named_by_catalog(shard, name);
        }
        lookup::pinned(shard, name, signer, want.pinned?)
    })?;
    let is_passing = want.is_own && !is_settled(shard, name);
    if is_passing || lacks_checksums(&mapping, want) || want.requester == Requester::DoubtingPeer {
        return None;
    }
    let mapping = tail::note(shard, mapping, want.tail_start);
    let leases = first_bytes(shard, &mapping, want, signer);
    let is_missing = ahead::is_missing_here(shard, &mapping, want, signer, &leases);
    ahead::note(shard, &mapping, want, signer, is_missing);
    let lifetime = lifetime(shard, &mapping, want, signer);
    Some(Found { mapping, leases, waited: false, is_from_peer: false, is_replica: false, lifetime })
}

fn lifetime(shard: &Shard, mapping: &Mapping, want: &OpenWant, signer: &Signer) -> Lifetime {
    match want.requester {
        Requester::Local => Lifetime::default(),
        _ => lookup::lifetime(shard, mapping, signer),
    }
}

fn lacks_checksums(mapping: &Mapping, want: &OpenWant) -> bool {
    want.checksums && !mapping.is_complete()
}

fn first_bytes(shard: &Shard, mapping: &Arc<Mapping>, want: &OpenWant, signer: &Signer) -> Leases {
    if !want.body {
        return Leases::new();
    }
    let slice = match want.range.resolve(mapping.length) {
        Resolved::Whole => ByteRange::new(0, mapping.length),
        Resolved::Slice(slice) => slice,
        Resolved::Unsatisfiable | Resolved::Relay => return Leases::new(),
    };
    match fill::block_want(shard, mapping, signer, slice) {
        Some(want) if shard.geometry.owner(mapping.home_hash, want.index) == shard.id => {
            fill::read_now(shard, &want, fill::read_kind(slice)).unwrap_or_default()
        }
        _ => Leases::new(),
    }
}

/// Joins the origin request in flight for this name, or starts one.
fn join_or_start(shard: &Rc<Shard>, delivered: Delivered<Call>) {
    join_flight(shard, delivered);
}

/// Joins or starts an origin request for this name, and returns its flight. A follower has none yet.
fn join_flight(shard: &Rc<Shard>, delivered: Delivered<Call>) -> Option<Rc<Flight>> {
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
    // A client asked for the file before its table listed it. Warming and prefetch would fetch the same bytes again.
    if let Some(flight) = listed.as_ref().filter(|it| !it.is_shared && it.want.body)
        && shares
        && call.want.is_own
        && shard.home.judge.borrow().is_vouched(name)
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

#[expect(clippy::large_enum_variant, reason = "it is returned once, and never stored")]
enum Outcome {
    /// The current version, and the source of the bytes that came with it, if any.
    Current(Arc<Mapping>, Option<FillSource>),
    /// The cached version, because the origin is unavailable. It is served even if it lacks checksums.
    AtHand(Arc<Mapping>),
    PassOn(OriginAnswer),
    /// An error with this status, which each client has to get from the origin for its own request.
    Refused(u16),
    Relay,
    Failed(OriginError),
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

/// Requests the object's mapping, and installs it if the response proves a version.
async fn ask(shard: &Rc<Shard>, name: &Arc<ObjectName>, flight: &Flight) -> Outcome {
    let (want, signer) = (flight.want, &flight.signer);
    let hash = shard.geometry.home_hash(name.as_ref().as_ref());
    let known = known(shard, name);
    let moment = shard.moment(name.as_ref().as_ref(), hash);
    let written = written::find(shard, name, moment);
    let is_doubted = shard.cluster.as_deref().is_some_and(|local| local.is_doubted(hash));
    let mut era = moment.era();
    let plan = match known.as_ref() {
        _ if written.is_some() => Plan::of_facts(name),
        // An empty ETag cannot make a GET conditional, but the headers show whether the blocks are still valid.
        Some(known) if &*known.etag == EMPTY_ETAG && known.era == moment.era() && !is_doubted => {
            Plan::of_headers(name, want)
        }
        Some(known) if &*known.etag != EMPTY_ETAG => {
            let plan =
                Box::pin(revalidation::plan(shard, known, want, signer, flight.is_second)).await;
            if plan.is_some() {
                // The new mapping must find the blocks of the known one.
                era = known.era;
            }
            plan.unwrap_or_else(|| Plan::new(shard, name, want, Some(known)))
        }
        None if flight.is_second => Plan::of_revalidation(name, want),
        known => Plan::new(shard, name, want, known.map(|it| &**it)),
    };
    let tails = Tails::of(shard, want.tail_start, known.as_deref());
    let asking = Asking {
        name,
        hash,
        moment,
        era,
        signer,
        tails,
        want,
        was_listed: shard.home.judge.borrow().is_vouched(name.as_ref().as_ref()),
        is_doubted,
        lease: None,
        written: written.as_deref(),
    };
    let is_strict = || shard.home.judge.borrow().is_strict(name.as_ref().as_ref());
    let outcome = if written.is_none() && (shard.cluster.is_some() || is_strict()) {
        Box::pin(ask_in_cluster(shard, asking, plan, known)).await
    } else {
        send_request(shard, asking, plan, known).await
    };
    match outcome {
        Outcome::Current(mapping, _)
            if lacks_checksums(&mapping, &want) && needs_decryption(&mapping, signer) =>
        {
            Box::pin(add_checksums(shard, asking, mapping)).await
        }
        outcome => outcome,
    }
}

/// Requests the checksums of a version, after a range has shown that the identity may decrypt it. A new flight would only
/// request that range again.
async fn add_checksums(shard: &Rc<Shard>, asking: Asking<'_>, allowed: Arc<Mapping>) -> Outcome {
    let want = OpenWant { body: false, ..asking.want };
    let asking = Asking { want, era: allowed.era, written: None, ..asking };
    let version = allowed.version;
    match send_request(shard, asking, Plan::of_facts(asking.name), Some(allowed)).await {
        Outcome::Current(mapping, _) if mapping.version != version || !mapping.is_complete() => {
            Outcome::Relay
        }
        outcome => outcome,
    }
}

/// Tries other nodes before the origin, and requests new headers if a write may have gone unnoticed.
async fn ask_in_cluster(
    shard: &Rc<Shard>,
    mut asking: Asking<'_>,
    mut plan: Plan,
    known: Option<Arc<Mapping>>,
) -> Outcome {
    let Asking { name, want, .. } = asking;
    if let Some(known) = &known {
        // A rebuilt mapping must find the blocks of the known one, which was fetched after any purge of the key.
        // Without an ETag, `untagged` decides whether it may.
        let has_etag = &*known.etag != EMPTY_ETAG;
        if has_etag {
            asking.era = known.era;
        }
        // After a HEAD, a fill could take the doubted content from a peer.
        let needs_body = asking.is_doubted && !has_etag;
        if !needs_body
            && !plan.is_part()
            && lookup::needs_new_headers(shard, name.as_ref().as_ref())
        {
            plan = Plan::of_headers(name, want);
        }
    }
    match peer::ask(shard, asking, &plan, known.is_some()).await {
        Asked::Replied(reply, lease) => {
            conclude(shard, Asking { lease, ..asking }, plan, known, Ok(reply)).await
        }
        Asked::DonorHasBytes => {
            send_request(shard, asking, Plan::of_headers(name, want), known).await
        }
        Asked::Nothing if known.is_none() && !plan.is_head() && may_be_on_device(shard, name) => {
            send_request(shard, asking, Plan::of_headers(name, want), known).await
        }
        Asked::Nothing => send_request(shard, asking, plan, known).await,
    }
}

/// Whether a member that has just restarted may hold an object's bytes without its mapping. Only the mappings of
/// immutable objects are journaled.
fn may_be_on_device(shard: &Shard, name: &ObjectName) -> bool {
    let (Some(local), Some(persist)) = (&shard.cluster, &shard.home.persist) else { return false };
    persist.recovered.get() == Some(Recovered::Whole)
        && local.shared.uptime() < local.shared.settings.warm_window
        && shard.home.judge.borrow().mutability(name.as_ref()) != Mutability::Immutable
}

/// The context of a request for a mapping: the object, its moment when the request was sent, and the identity.
#[derive(Clone, Copy)]
struct Asking<'a> {
    name: &'a Arc<ObjectName>,
    hash: HomeHash,
    moment: Moment,
    /// The era of the resulting version.
    era: Era,
    signer: &'a Signer,
    tails: Tails,
    /// What the first reader wants.
    want: OpenWant,
    /// Whether a watched table listed the file before the request was sent.
    was_listed: bool,
    /// Whether the owner node's mapping was in doubt too.
    is_doubted: bool,
    /// Set once the owner node has provided the mapping.
    lease: Option<PeerLease>,
    /// The body of a write that has just completed, so that only the headers are requested.
    written: Option<&'a Written>,
}

async fn send_request(
    shard: &Rc<Shard>,
    asking: Asking<'_>,
    plan: Plan,
    known: Option<Arc<Mapping>>,
) -> Outcome {
    let Asking { name, hash, era, signer, .. } = asking;
    let subject = Subject { name, home_hash: hash, class: plan.class, era };
    let reply = shard.sources.ask(&plan.question(subject, signer, asking.want.is_own)).await;
    conclude(shard, asking, plan, known, reply).await
}

/// Acts on the reply to `plan`.
async fn conclude(
    shard: &Rc<Shard>,
    asking: Asking<'_>,
    plan: Plan,
    known: Option<Arc<Mapping>>,
    reply: Result<Reply, OriginError>,
) -> Outcome {
    let Asking { name, signer, .. } = asking;
    let is_silent = match &reply {
        Ok(Reply::Other(answer)) => is_failure(answer.status),
        Ok(_) => false,
        Err(error) => error.is_the_origins(),
    };
    if is_silent && let Some(mapping) = at_hand(shard, name.as_ref().as_ref(), signer) {
        return Outcome::AtHand(mapping);
    }
    let bodiless = match &reply {
        Ok(Reply::Proven(proven)) if proven.range.is_empty() => Some(&proven.mapping),
        Ok(Reply::Unchanged) => known.as_ref(),
        _ => None,
    };
    let is_unproven = |it: &Arc<Mapping>| asking.want.body && needs_decryption(it, signer);
    if bodiless.is_some_and(is_unproven) && !(plan.is_part() && asking.lease.is_none()) {
        drop(reply);
        let (asking, plan) =
            (Asking { lease: None, ..asking }, Plan::of_part(name, ByteRange::new(0, 1)));
        return Box::pin(send_request(shard, asking, plan, known)).await;
    }
    if let Ok(reply) = &reply {
        findings::count(shard, asking, known.as_deref(), reply);
    }
    match (reply, known) {
        (Err(error), _) => Outcome::Failed(error),
        (Ok(Reply::Proven(proven)), known) => {
            accept_response(shard, asking, untagged::separate(shard, proven, known).await).await
        }
        (Ok(Reply::Unchanged), Some(mapping)) => {
            let mapping = asking.tails.tailed(mapping);
            learn(shard, &mapping, asking, Shown::Etag);
            Outcome::Current(mapping, None)
        }
        (Ok(Reply::Unchanged), None) => Outcome::Relay,
        (Ok(Reply::Other(answer)), known) => {
            note_refusal(shard, asking, &answer).await;
            // An error that does not depend on the form of the request also applies to the client's request.
            let is_general = matches!(answer.status, 403 | 404 | 429 | 500..)
                || answer.error_code().is_some_and(is_token_error);
            if plan.is_as_asked && is_general {
                return Outcome::PassOn(answer);
            }
            let next = if plan.needs_head_after(&answer, asking.want.is_own) {
                Some(Plan::of_headers(name, asking.want))
            } else if plan.needs_get_after(&answer) {
                Some(Plan::new(shard, name, asking.want, known.as_deref()))
            } else {
                plan.without_range(answer.status)
            };
            match next {
                Some(plan) => {
                    // Its body holds a slot at the origin, which the next request may need.
                    drop(answer);
                    Box::pin(send_request(shard, asking, plan, known)).await
                }
                None if answer.status >= 400 => Outcome::Refused(answer.status),
                None => Outcome::Relay,
            }
        }
    }
}

async fn accept_response(shard: &Rc<Shard>, asking: Asking<'_>, proven: Proven) -> Outcome {
    let Proven { mapping, range, body, .. } = proven;
    let mapping = asking.tails.tailed(mapping);
    let at_hand = asking.written.and_then(|written| written.bytes_of(shard, &mapping));
    let uses = if at_hand.is_some() { WRITTEN_USES } else { 0 };
    let bytes = match at_hand {
        Some(bytes) => (ByteRange::new(0, bytes.len() as u64), AnswerBody::whole(bytes)),
        None => (range, body),
    };
    let source = asking.lease.map_or(FillSource::Origin, |lease| lease.source);
    // Offer the bytes before the mapping is installed. Otherwise a reader would fetch bytes that are already in flight.
    spread::spread(shard, &mapping, asking.signer, bytes, (source, uses)).await;
    if let Some(written) = asking.written {
        written.check_kept(shard, &mapping).await;
    }
    learn(shard, &mapping, asking, if range.is_empty() { Shown::Headers } else { Shown::Bytes });
    Outcome::Current(mapping, (!range.is_empty()).then_some(source))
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
