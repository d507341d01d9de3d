//! The way to another member: directly, or through a third member while the direct link is broken. The third member
//! passes the envelope on unread and over its own direct link, so a request takes two hops at most and cannot loop.
//! The greetings of the first shard find the routes.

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

/// A member's response to a greeting.
pub(crate) struct MemberReport {
    pub(crate) report: Report,
    /// `None` from release 28b3ed13.
    pub(crate) health: Option<v2::Health>,
    /// `None` from release fbc96630 or earlier.
    pub(crate) condition: Option<MemberCondition>,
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

    /// Greets a member on a given route, in the newest form that it understands.
    pub(crate) async fn ask_for_report(
        &self,
        route: Route<'_>,
        has_news: bool,
        is_padded: bool,
        limit: Duration,
    ) -> Result<MemberReport, SendError> {
        let padding = Payload(Bytes::from_static(if is_padded { &PADDING } else { &[] }));
        let newest = v2::Request::GreetPadded { has_news, padding };
        for request in [newest, v2::Request::Greet { has_news }, v2::Request::Hello] {
            let (greeting, deposits) =
                match self.exchange_on(route, self.envelope_v2(None, request), limit).await {
                    Ok(v2::Response::PaddedGreeting(greeting, deposits, _)) => (greeting, deposits),
                    Ok(v2::Response::Greeting(greeting)) => (greeting, BTreeSet::new()),
                    Ok(v2::Response::Report(report, health)) => {
                        return Ok(MemberReport::of_older_release(report, Some(health)));
                    }
                    Err(SendError::Refused(Refusal::Incompatible)) => continue,
                    Ok(_) => return Err(SendError::Lost),
                    Err(error) => return Err(error),
                };
            let (report, health, condition) = *greeting;
            let (health, condition) = (Some(health), Some(condition));
            return Ok(MemberReport { report, health, condition, deposits });
        }
        match self.exchange_on(route, self.envelope(None, Request::Hello), limit).await? {
            Response::Report(report) => Ok(MemberReport::of_older_release(report, None)),
            _ => Err(SendError::Lost),
        }
    }
}

impl MemberReport {
    fn of_older_release(report: Report, health: Option<v2::Health>) -> MemberReport {
        MemberReport { report, health, condition: None, deposits: BTreeSet::new() }
    }
}

pub(super) fn decode_response<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, SendError> {
    match wire::decode::<Option<Result<T, Refusal>>>(bytes).flatten() {
        Some(response) => response.map_err(SendError::Refused),
        None => Err(SendError::Lost),
    }
}
