//! Passes a request for an attached stream to the member that runs it, so that clients can use a load balancer.
//! A call is a JSON string. The reply is `null`, or a string with the cause of the failure.

use std::time::Duration;

use bytes::Bytes;
use nilas_durable::{Patience, StreamId};
use serde::{Deserialize, Serialize};

use super::{FLUSH_TIME_MAX, RequestError, Streams, log_name};
use crate::archive::Location;

const PATIENCE: Patience =
    Patience { for_writer: Duration::ZERO, for_reply: FLUSH_TIME_MAX, is_repeatable: true };

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Call {
    Flush,
    Detach,
}

impl Streams {
    /// `None` if no member responds that has the location attached.
    pub(super) async fn forward(
        &self,
        location: &Location,
        call: Call,
    ) -> Option<Result<(), RequestError>> {
        let log = self.local.view().layout.find(&log_name(location))?;
        let call = serde_json::to_vec(&call).ok()?;
        let reply = self.local.call(log, call.into(), PATIENCE).await.ok()?;
        let failure: Option<String> = serde_json::from_slice(&reply).ok()?;
        Some(failure.map_or(Ok(()), |cause| Err(RequestError::Unavailable(cause))))
    }

    pub(super) async fn respond(&self, log: StreamId, call: &[u8]) -> Option<Bytes> {
        let name = self.local.view().layout.logs.get(&log)?.name.clone()?;
        let entry = self.entry(&name).filter(|entry| entry.is_attached)?;
        let result = match serde_json::from_slice(call).ok()? {
            Call::Flush => self.flush(&entry).await,
            Call::Detach => {
                self.detach(entry.settings.name.clone(), &entry.settings.location).await
            }
        };
        let failure = result.err().map(|error| match error {
            RequestError::Unknown(cause)
            | RequestError::Invalid(cause)
            | RequestError::Unavailable(cause) => cause,
        });
        serde_json::to_vec(&failure).ok().map(Bytes::from)
    }
}
