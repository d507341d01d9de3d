//! Finds the members whose clients read what a named log has uploaded. Such readers, as of a device's snapshot, need no
//! log, so the log's owner does not know of them.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use nilas_ec::LogName;
use nilas_ec::message::Refusal;

use super::{RETRY_INTERVAL, SendError, Target, v2};
use crate::{Local, LogError};

/// How long a member has for one response.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(2);
/// How long a silent member is asked. One that has died is no longer a member by then.
const SILENCE_MAX: Duration = Duration::from_secs(15);

impl Local {
    /// The name of a live member, possibly this one, for which [`crate::LogUser::has_readers`] is true. Fails if a member
    /// does not respond. A member without a store has no readers.
    pub async fn find_reader(
        self: &Rc<Self>,
        log: &LogName,
        part: Option<&str>,
    ) -> Result<Option<String>, LogError> {
        let request = v2::Request::HasReaders(log.clone(), part.map(str::to_owned));
        let view = self.view();
        let others = view.directory.nodes.iter().filter(|node| !node.is_self);
        let asking = others.clone().map(|node| self.ask_for_readers(&node.name, &request));
        for (node, has_readers) in others.zip(join_all(asking).await) {
            if has_readers? {
                return Ok(Some(node.name.clone()));
            }
        }
        let own = self.report_readers(log.clone(), part.map(str::to_owned)).await;
        Ok(matches!(own, Ok(v2::Response::Busy)).then(|| self.member_name().to_owned()))
    }

    async fn ask_for_readers(&self, member: &str, request: &v2::Request) -> Result<bool, LogError> {
        let deadline = self.now().after(SILENCE_MAX);
        while self.view().directory.nodes.iter().any(|node| node.name == member) {
            match self.send_v2_to_member(member, None, request.clone(), RESPONSE_TIME_MAX).await {
                Ok(v2::Response::Busy) => return Ok(true),
                Ok(v2::Response::Done) | Err(SendError::Refused(Refusal::Incompatible)) => break,
                _ if self.now() < deadline => self.shard.reactor.sleep(RETRY_INTERVAL).await,
                _ => {
                    return Err(LogError::Unavailable(format!(
                        "node {member} may have readers, and does not respond; try again once it \
                         responds or is stopped"
                    )));
                }
            }
        }
        Ok(false)
    }

    /// Handles [`v2::Request::HasReaders`].
    pub(super) async fn report_readers(
        self: &Rc<Self>,
        log: LogName,
        part: Option<String>,
    ) -> Result<v2::Response, SendError> {
        // A log's home shard depends on its name alone.
        let home = Target::Writer(log.stream(1));
        let asking = move |local: Rc<Local>| async move {
            Ok(local.user(Some(&log)).is_some_and(|user| user.has_readers(&log, part.as_deref())))
        };
        Ok(if self.run_at(home, asking).await? { v2::Response::Busy } else { v2::Response::Done })
    }
}
