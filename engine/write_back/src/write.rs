//! Sends the calls that change a key, each with a stamp that lets the owner recognise a late one (`owner::order`).

use std::time::Duration;

use nilas_ec::StreamId;
use nilas_ec::partition::{Call, Reply};

use crate::Error;
use crate::call::{CallV2, ReplyV2, Write};
use crate::service::{Service, reply_after_drain};

/// How long a call is repeated while other writes to its key overtake it.
const REPEAT_TIME_MAX: Duration = Duration::from_secs(10);

impl Service {
    /// As [`Service::call_partition`].
    pub(crate) async fn call_to_write(
        &self,
        stream: StreamId,
        call: &Call,
    ) -> Result<Reply, Error> {
        let mut stamp = self.stamps.borrow().get(&stream).copied().unwrap_or_default();
        let (patience, mut deadline) = (Service::patience(call), None);
        loop {
            let write = Write { call: call.clone(), stamp, is_repeated: deadline.is_some() };
            match self.call_partition_v2(stream, &CallV2::Write(write), patience).await? {
                ReplyV2::Written(reply, newest) => {
                    self.stamps.borrow_mut().insert(stream, newest);
                    return Ok(reply);
                }
                ReplyV2::Overtaken(newest) => stamp = newest,
                ReplyV2::NoLog => return Ok(reply_after_drain(call)),
                _ => return Ok(Reply::Unknown),
            }
            if self.local.now() >= *deadline.get_or_insert(self.local.now().after(REPEAT_TIME_MAX))
            {
                let message = "other writes to this key keep overtaking this one; try again";
                return Err(Error::Unavailable(message.to_owned()));
            }
        }
    }
}
