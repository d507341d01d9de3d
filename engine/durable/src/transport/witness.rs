//! A second opinion on an owner that this node takes for dead. A node that was cut off believes that of every member,
//! and learns better one member at a time. So it has the log's other replicas ask the owner, before it takes the log
//! from what may be a working owner with clients.

use std::time::Duration;

use futures_util::future::join_all;
use nilas_ec::StreamId;
use nilas_ec::layout::Term;
use nilas_ec::message::{Request, Response};
use nilas_ec::wire::Payload;

use super::route::decode_response;
use super::v2;
use crate::{Local, View};

impl Local {
    /// Whether any reachable replica finds the owner busy, which it has `limit` to say. `None` while one of them does not
    /// respond.
    pub(crate) async fn is_busy_for_replicas(
        &self,
        view: &View,
        (stream, term): (StreamId, &Term),
        limit: Duration,
    ) -> Option<bool> {
        let own = self.node.superblock.store;
        let others = term.replicas.iter().filter(|it| it.store != own);
        let asking =
            others.filter(|it| view.directory.is_reachable(it)).map(|replica| async move {
                let envelope =
                    Payload(self.envelope(Some(term.owner.store), Request::IsBusy(stream)));
                let request = v2::Request::Forward { to: term.owner.node.clone(), envelope, limit };
                match self.send_v2_to_member(&replica.node, None, request, 2 * limit).await {
                    Ok(v2::Response::Bytes(Payload(bytes))) => {
                        Some(decode_response(&bytes) == Ok(Response::Busy))
                    }
                    _ => None,
                }
            });
        let findings = join_all(asking).await;
        if findings.contains(&Some(true)) {
            return Some(true);
        }
        (!findings.contains(&None)).then_some(false)
    }
}
