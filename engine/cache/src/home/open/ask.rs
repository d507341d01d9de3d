//! Sends a flight's request to a peer or the origin, and acts on the response: installs the version that it proves,
//! follows it with another request, or passes it on.

use std::rc::Rc;
use std::sync::Arc;

use nilas_base::ByteRange;
use nilas_origin::{AnswerBody, OriginAnswer, OriginError, Signer, is_token_error};

use super::flight::Flight;
use super::install::{Shown, learn, needs_decryption, note_refusal};
use super::later::LaterParts;
use super::lookup::{self, at_hand, known};
use super::peer::{self, Asked, PeerLease};
use super::plan::Plan;
use super::tail::Tails;
use super::{findings, lacks_checksums, revalidation, spread, untagged};
use crate::call::{FillSource, OpenWant};
use crate::home::persist::Recovered;
use crate::home::written::{self, Written};
use crate::object::epoch::Moment;
use crate::object::freshness::Mutability;
use crate::object::identity::{HomeHash, ObjectName};
use crate::object::mapping::{EMPTY_ETAG, Mapping, Subject};
use crate::object::purge_log::Era;
use crate::owner::protect::WRITTEN_USES;
use crate::shard::Shard;
use crate::source::{Proven, Reply, is_failure};

#[expect(clippy::large_enum_variant, reason = "it is returned once, and never stored")]
pub(super) enum Outcome {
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

/// Requests the object's mapping, and installs it if the response proves a version.
pub(super) async fn ask(shard: &Rc<Shard>, name: &Arc<ObjectName>, flight: &Flight) -> Outcome {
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
            conclude(
                shard,
                Asking { lease, ..asking },
                plan,
                known,
                (Ok(reply), LaterParts::default()),
            )
            .await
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
pub(super) struct Asking<'a> {
    pub(super) name: &'a Arc<ObjectName>,
    pub(super) hash: HomeHash,
    pub(super) moment: Moment,
    /// The era of the resulting version.
    pub(super) era: Era,
    pub(super) signer: &'a Signer,
    pub(super) tails: Tails,
    /// What the first reader wants.
    pub(super) want: OpenWant,
    /// Whether a watched table listed the file before the request was sent.
    pub(super) was_listed: bool,
    /// Whether the owner node's mapping was in doubt too.
    pub(super) is_doubted: bool,
    /// Set once the owner node has provided the mapping.
    pub(super) lease: Option<PeerLease>,
    /// The body of a write that has just completed, so that only the headers are requested.
    pub(super) written: Option<&'a Written>,
}

async fn send_request(
    shard: &Rc<Shard>,
    asking: Asking<'_>,
    mut plan: Plan,
    known: Option<Arc<Mapping>>,
) -> Outcome {
    let Asking { name, hash, era, signer, .. } = asking;
    let subject = Subject { name, home_hash: hash, class: plan.class, era };
    let mut later = LaterParts::send(shard, asking, &mut plan);
    let reply = shard.sources.ask(&plan.question(subject, signer, asking.want.is_own)).await;
    if !matches!(&reply, Ok(Reply::Proven(proven)) if plan.is_served_by(proven.range)) {
        // They hold slots at the origin, which the next request may need.
        later = LaterParts::default();
    }
    conclude(shard, asking, plan, known, (reply, later)).await
}

/// Acts on the reply to `plan`.
async fn conclude(
    shard: &Rc<Shard>,
    asking: Asking<'_>,
    plan: Plan,
    known: Option<Arc<Mapping>>,
    (reply, later): (Result<Reply, OriginError>, LaterParts),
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
            let proven = untagged::separate(shard, proven, known).await;
            accept_response(shard, asking, proven, later).await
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

async fn accept_response(
    shard: &Rc<Shard>,
    asking: Asking<'_>,
    proven: Proven,
    later: LaterParts,
) -> Outcome {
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
    later.spread(shard, &mapping, asking.signer).await;
    if let Some(written) = asking.written {
        written.check_kept(shard, &mapping).await;
    }
    learn(shard, &mapping, asking, if range.is_empty() { Shown::Headers } else { Shown::Bytes });
    Outcome::Current(mapping, (!range.is_empty()).then_some(source))
}
