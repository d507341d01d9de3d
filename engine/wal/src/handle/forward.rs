//! Passes a request for an attached stream to the member that runs it, so that clients can use a load balancer.
//! Calls and replies are JSON. A member ignores a call that it does not know.

use std::time::Duration;

use bytes::Bytes;
use nilas_durable::Patience;
use nilas_ec::StreamId;
use serde::{Deserialize, Serialize};

use super::{Entry, FLUSH_TIME_MAX, RequestError, Streams, log_name};
use crate::archive::Location;
use crate::{Report, State, Status};

const PATIENCE: Patience =
    Patience { for_writer: Duration::ZERO, for_reply: FLUSH_TIME_MAX, is_repeatable: true };

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Call {
    Flush,
    Detach,
    Status,
}

/// The stream's state after a call.
#[derive(Serialize, Deserialize)]
struct Reply {
    /// Why the call failed.
    failure: Option<String>,
    state: State,
    error: Option<String>,
    upload_error: Option<String>,
}

impl Streams {
    /// `None` if no member responds that has the location attached.
    pub(super) async fn forward(
        &self,
        location: &Location,
        call: Call,
    ) -> Option<Result<(), RequestError>> {
        let reply = self.call_owner(location, call).await?;
        Some(reply.failure.map_or(Ok(()), |cause| Err(RequestError::Unavailable(cause))))
    }

    /// The report of an entry, with the state and the errors that its stream has on another member.
    pub(super) async fn remote_report(&self, entry: &Entry) -> Option<Report> {
        let Reply { state, error, upload_error, .. } =
            self.call_owner(&entry.settings.location, Call::Status).await?;
        let report = entry.report();
        Some(Report { status: Status { state, error, upload_error, ..report.status }, ..report })
    }

    async fn call_owner(&self, location: &Location, call: Call) -> Option<Reply> {
        let log = self.local.view().layout.find(&log_name(location))?;
        let call = serde_json::to_vec(&call).ok()?;
        serde_json::from_slice(&self.local.call(log, call.into(), PATIENCE).await.ok()?).ok()
    }

    pub(super) async fn respond(&self, log: StreamId, call: &[u8]) -> Option<Bytes> {
        let name = self.local.view().layout.logs.get(&log)?.name.clone()?;
        let entry = self.entry(&name).filter(|entry| entry.is_attached)?;
        let result = match serde_json::from_slice(call).ok()? {
            Call::Flush => self.flush(&entry).await,
            Call::Detach => {
                self.detach(entry.settings.name.clone(), &entry.settings.location).await
            }
            Call::Status => Ok(()),
        };
        let failure = result.err().map(|error| match error {
            RequestError::Unknown(cause)
            | RequestError::Invalid(cause)
            | RequestError::Unavailable(cause) => cause,
        });
        let Status { state, error, upload_error, .. } = entry.status().clone();
        serde_json::to_vec(&Reply { failure, state, error, upload_error }).ok().map(Bytes::from)
    }
}
