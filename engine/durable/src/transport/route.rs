//! The way to another member: directly, or through a third member while the direct link is broken. The third member
//! passes the envelope on unread and over its own direct link, so a request takes two hops at most and cannot loop.
//! The greetings of the first shard find the routes.
//!
//! A member with a store that is older than 0.3.0 gets no report from this node, and its own report is ignored. Each side
//! then finds the other silent, as in a split of the network, which is safe. Its greetings must be refused as `Unavailable`:
//! `Incompatible` would say that this node has no store, and the member would treat this node's replicas as lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use nilas_cache::cluster::CallError;
use nilas_ec::message::{Refusal, Report, Request, Response};
use nilas_ec::wire::{self, Payload};
use serde::de::DeserializeOwned;

use super::{SendError, encode_response, v2};
use crate::Local;
use crate::fleet::MemberCondition;
use crate::upkeep::FinalCopy;

/// More than a jumbo frame holds, so a padded greeting needs packets of the largest size, as records and chunks do.
static PADDING: [u8; 10 << 10] = [0; _];

/// For each member that is not reached directly, the member that forwards to it.
pub(crate) type Routes = BTreeMap<String, String>;

/// A member, and the way to it.
#[derive(Clone, Copy)]
pub(crate) struct Route<'a> {
    pub(crate) to: &'a str,
    /// `None` for the direct link.
    pub(crate) via: Option<&'a str>,
}

/// What a greeting shows about a member that responds.
pub(crate) enum Greeted {
    Report(Box<MemberReport>),
    /// It has no store, or uses another layout.
    NotConfigured,
    /// It has a store, and runs a release older than 0.3.0.
    TooOld,
}

/// A member's response to a greeting.
pub(crate) struct MemberReport {
    pub(crate) report: Report,
    pub(crate) health: v2::Health,
    pub(crate) condition: MemberCondition,
    /// The final copies whose records its store has.
    pub(crate) deposits: BTreeSet<FinalCopy>,
}

impl Local {
    /// Sends an envelope of either version to a member, and decodes the response.
    pub(super) async fn exchange<T: DeserializeOwned>(
        &self,
        name: &str,
        envelope: Bytes,
        limit: Duration,
    ) -> Result<T, SendError> {
        let via = self.routes.borrow().get(name).cloned();
        self.exchange_on(Route { to: name, via: via.as_deref() }, envelope, limit).await
    }

    async fn exchange_on<T: DeserializeOwned>(
        &self,
        route: Route<'_>,
        envelope: Bytes,
        limit: Duration,
    ) -> Result<T, SendError> {
        let Some(via) = route.via else {
            return decode_response(&self.send_directly(route.to, envelope, limit).await?);
        };
        let request =
            v2::Request::Forward { to: route.to.to_owned(), envelope: Payload(envelope), limit };
        let response = self.send_directly(via, self.envelope_v2(None, request), limit).await;
        match response.and_then(|bytes| decode_response(&bytes)) {
            Ok(v2::Response::Bytes(Payload(bytes))) => decode_response(&bytes),
            // Nothing was forwarded, and the reason says nothing about the member that the request is for.
            Err(SendError::Refused(_)) => Err(SendError::Refused(Refusal::Unavailable)),
            Ok(_) | Err(SendError::Lost) => Err(SendError::Lost),
        }
    }

    async fn send_directly(
        &self,
        name: &str,
        envelope: Bytes,
        limit: Duration,
    ) -> Result<Bytes, SendError> {
        self.shard.call_member(name, envelope, limit).await.map_err(|error| match error {
            CallError::NotSent => SendError::Refused(Refusal::Unavailable),
            CallError::NoService => SendError::Refused(Refusal::Incompatible),
            CallError::Lost => SendError::Lost,
        })
    }

    /// Passes another member's envelope on. Returns the encoded outcome, which the sender decodes as a direct response.
    pub(super) async fn forward(&self, to: &str, envelope: Bytes, limit: Duration) -> Bytes {
        let response = self.send_directly(to, envelope, limit).await;
        response.unwrap_or_else(|error| encode_response(Err::<(), _>(error)))
    }

    /// Greets a member on a given route.
    pub(crate) async fn ask_for_report(
        &self,
        route: Route<'_>,
        has_news: bool,
        is_padded: bool,
        limit: Duration,
    ) -> Result<Greeted, SendError> {
        let padding = Payload(Bytes::from_static(if is_padded { &PADDING } else { &[] }));
        let request = v2::Request::GreetPadded { has_news, padding };
        match self.exchange_on(route, self.envelope_v2(None, request), limit).await {
            Ok(v2::Response::PaddedGreeting(greeting, deposits, _)) => {
                let (report, health, condition) = *greeting;
                let report = MemberReport { report, health, condition, deposits };
                return Ok(Greeted::Report(Box::new(report)));
            }
            Ok(_) => return Err(SendError::Lost),
            Err(SendError::Refused(Refusal::Incompatible)) => {}
            Err(error) => return Err(error),
        }
        // An old member refuses the greeting just as one without a store does, but only the old one responds to `Hello`.
        match self.exchange_on::<Response>(route, self.envelope(None, Request::Hello), limit).await
        {
            Ok(_) => Ok(Greeted::TooOld),
            Err(SendError::Refused(Refusal::Incompatible)) => Ok(Greeted::NotConfigured),
            Err(error) => Err(error),
        }
    }
}

pub(super) fn decode_response<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, SendError> {
    match wire::decode::<Option<Result<T, Refusal>>>(bytes).flatten() {
        Some(response) => response.map_err(SendError::Refused),
        None => Err(SendError::Lost),
    }
}
