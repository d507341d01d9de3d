//! Calls to a named log's writer that must not take effect late. A closed connection can still deliver its bytes long
//! afterwards. So the sender first reads the writer's clock and gives the call a deadline by that clock, and reports an
//! unknown outcome only once that deadline has passed.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use nilas_base::Monotonic;
use nilas_ec::message::Refusal;
use nilas_ec::wire::Payload;
use nilas_ec::{StoreId, StreamId};
use serde::{Deserialize, Serialize};

use super::{REQUEST_TIME_MAX, SendError, v2};
use crate::Local;

/// How long after the reading of the clock a call may start.
const VALID_TIME: Duration = Duration::from_secs(2);

/// A reading of a writer's clock. Another term may be another process, with another clock.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct WriterTime {
    term: u64,
    monotonic_ns: u64,
}

impl Local {
    /// Sends a call once.
    pub(super) async fn send_expiring(
        self: &Rc<Self>,
        owner: StoreId,
        stream: StreamId,
        call: Payload,
        limit: Duration,
    ) -> Result<Bytes, SendError> {
        let time = match self.send_v2(owner, v2::Request::Time(stream), REQUEST_TIME_MAX).await {
            Ok(v2::Response::Time(time)) => time,
            Err(SendError::Refused(refusal)) => return Err(SendError::Refused(refusal)),
            _ => return Err(SendError::Refused(Refusal::Unavailable)),
        };
        // The clocks may differ in speed.
        let expired = self.now().after(VALID_TIME + VALID_TIME / 16);
        match self.send_v2(owner, v2::Request::CallSoon(stream, time, call), limit).await {
            Ok(v2::Response::Bytes(reply)) => Ok(reply.0),
            Err(SendError::Refused(refusal)) => Err(SendError::Refused(refusal)),
            _ => {
                self.shard.reactor.sleep_until(expired).await;
                Err(SendError::Lost)
            }
        }
    }

    /// Handles [`v2::Request::Time`].
    pub(super) fn writer_time(&self, stream: StreamId) -> Result<WriterTime, Refusal> {
        let log = self.open_log(stream).ok_or(self.not_owner())?;
        Ok(WriterTime { term: log.term().term, monotonic_ns: self.now().0 })
    }

    /// Handles [`v2::Request::CallSoon`].
    pub(super) async fn call_user_soon(
        self: Rc<Self>,
        stream: StreamId,
        time: WriterTime,
        call: Bytes,
    ) -> Result<Bytes, Refusal> {
        let age = self.now().since(Monotonic(time.monotonic_ns));
        if self.writer_time(stream)?.term != time.term || age > VALID_TIME {
            return Err(Refusal::Unavailable);
        }
        self.call_user(stream, call).await
    }
}
