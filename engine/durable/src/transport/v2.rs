//! Version 2 of the requests between nodes. They travel beside those of [`nilas_ec::message`], with another first byte.
//! Variants are sent by number, so they are only added at the end, and retired ones keep their places. A node that does not
//! know a variant refuses it as `Incompatible`, without any effect.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use nilas_ec::message::{Append, Refusal, Report};
use nilas_ec::wire::{self, Payload};
use nilas_ec::{LogName, StoreId, StreamId};
use serde::{Deserialize, Serialize};

use super::expiring::WriterTime;
use super::room::Room;
use super::{SendError, Target};
use crate::Local;
use crate::fleet::MemberCondition;
use crate::lane::{Lane, RoomAction};
use crate::upkeep::{Destination, FinalCopy, Identity, LinkHealth, Upload};

/// Precedes the encoded [`Envelope`].
const VERSION: u8 = 2;

/// The same fields as [`nilas_ec::message::Envelope`].
#[derive(Serialize, Deserialize)]
pub(super) struct Envelope {
    cluster: [u8; 16],
    store: Option<StoreId>,
    revision: u64,
    request: Request,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Retired: the greeting of a member older than 0.3.0.
    Hello,
    /// To a writer: a message for the log's user, as 0.3.0 sends some of them. [`Response::Bytes`].
    Call(StreamId, Payload),
    /// To a store: [`Response::Holdings`] of a log. With a term, all lower ones are refused from now on.
    Survey(StreamId, Option<u64>),
    /// To a partition's writer: it is about to move. [`Response::Done`], or [`Response::Busy`] if it should not yet.
    Quiesce(StreamId),
    /// To a partition's writer: end this term. [`Response::Done`].
    Close(StreamId, u64),
    /// To a writer: [`Response::Time`].
    Time(StreamId),
    /// To a writer: a call that is void unless it arrives soon after that time. [`Response::Bytes`].
    CallSoon(StreamId, WriterTime, Payload),
    /// To any node: an envelope of either version for another member, which has `limit` for it. [`Response::Bytes`].
    Forward { to: String, envelope: Payload, limit: Duration },
    /// To any node: the content of the newest layout object that it knows. [`Response::Bytes`].
    Layout,
    /// To a store: reserve, renew or release the room for a fragment. [`Response::Done`].
    Room(RoomAction, Room),
    /// Retired: the greeting of a member older than 0.3.0.
    Greet { has_news: bool },
    /// To a store: [`Response::Done`] once it has completed a sync.
    Sync,
    /// To any node: [`Response::Identity`], also before its store is admitted.
    Identify,
    /// To any node: [`Response::Busy`] if [`crate::LogUser::has_readers`], or else [`Response::Done`].
    HasReaders(LogName, Option<String>),
    /// To any node: [`Response::PaddedGreeting`] with the same padding. `has_news` asks it to greet back at once.
    GreetPadded { has_news: bool, padding: Payload },
    /// To a store: records of a copy that is going away, and the final copies of that term. [`Response::End`].
    Deposit(Append, BTreeSet<FinalCopy>),
    /// To any node: [`Response::Done`] if a test upload succeeds, or else [`Response::Busy`].
    TestUpload(Destination),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    RetiredReport,
    Bytes(Payload),
    Holdings(Holdings),
    Done,
    Busy,
    Time(WriterTime),
    RetiredGreeting,
    Identity(Identity),
    PaddedGreeting(Box<(Report, Health, MemberCondition)>, BTreeSet<FinalCopy>, Payload),
    /// The position after the last record of a copy.
    End(u64),
}

/// What a store has of one log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Holdings {
    /// Whether the store has failed, or cannot be verified. Its copies may then lack records, and some may be unreadable.
    pub(crate) is_failed: bool,
    pub(crate) copies: Vec<Copy>,
}

/// A store's copy of one term.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Copy {
    pub(crate) term: u64,
    pub(crate) positions: Range<u64>,
    /// Whether it may lack records that the store has acknowledged.
    pub(crate) is_in_doubt: bool,
}

/// What a node says about itself beyond its [`Report`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Health {
    /// The logs of which its store may have lost acknowledged records.
    pub(crate) doubted: Vec<StreamId>,
    /// The members that it does not reach directly.
    pub(crate) links: LinkHealth,
    /// How long ago it confirmed that no member knew a newer layout than the one in its report.
    pub(crate) layout_age: Option<Duration>,
}

impl Envelope {
    /// `None` if the bytes are of another version or malformed.
    pub(super) fn decode(bytes: &[u8]) -> Option<Envelope> {
        wire::decode(bytes.strip_prefix(&[VERSION])?)
    }
}

impl Local {
    /// Sends a request once to the node that has a store.
    pub(crate) async fn send_v2(
        self: &Rc<Self>,
        store: StoreId,
        request: Request,
        limit: Duration,
    ) -> Result<Response, SendError> {
        if store == self.node.store_id() {
            let handled = self.shard.reactor.timeout(limit, self.handle_v2(request)).await;
            return handled.unwrap_or(Err(SendError::Lost));
        }
        let view = self.view();
        let node = view.directory.find(store).ok_or(SendError::Refused(Refusal::Unavailable))?;
        self.send_v2_to_member(&node.name, Some(store), request, limit).await
    }

    pub(crate) async fn send_v2_to_member(
        &self,
        name: &str,
        store: Option<StoreId>,
        request: Request,
        limit: Duration,
    ) -> Result<Response, SendError> {
        self.exchange(name, self.envelope_v2(store, request), limit).await
    }

    pub(super) fn envelope_v2(&self, store: Option<StoreId>, request: Request) -> Bytes {
        let (cluster, revision) = (self.node.superblock.cluster, self.view().layout.revision);
        let envelope = wire::encode(&Envelope { cluster, store, revision, request });
        Bytes::from([&[VERSION], &envelope[..]].concat())
    }

    pub(super) async fn receive_v2(
        self: &Rc<Self>,
        envelope: Envelope,
    ) -> Result<Response, SendError> {
        let _serving = self.admit(envelope.cluster, envelope.store, envelope.revision)?;
        self.handle_v2(envelope.request).await
    }

    fn greeting(&self, has_news: bool) -> Box<(Report, Health, MemberCondition)> {
        self.node.has_news.fetch_or(has_news, Ordering::Relaxed);
        let condition = self.node.condition().clone();
        let health = Health { layout_age: self.layout_age(), ..self.node.health() };
        Box::new((self.node.report(), health, condition))
    }

    async fn run_in_lane<T, F>(
        self: &Rc<Self>,
        number: u16,
        handler: impl FnOnce(Rc<Lane>) -> F + Send + 'static,
    ) -> Result<T, SendError>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Refusal>> + 'static,
    {
        let running = move |local: Rc<Local>| async move {
            let lane = local.lanes.borrow().get(&number).cloned();
            handler(lane.ok_or(Refusal::Unavailable)?).await
        };
        self.run_at(Target::Lane(number), running).await
    }

    async fn handle_v2(self: &Rc<Self>, request: Request) -> Result<Response, SendError> {
        match request {
            Request::Identify => Ok(Response::Identity(self.node.identity())),
            Request::HasReaders(log, part) => self.report_readers(log, part).await,
            _ if self.node.is_pending() => Err(SendError::Refused(Refusal::Unavailable)),
            // Not `Incompatible`; see `route`.
            Request::Hello | Request::Greet { .. } => Err(SendError::Refused(Refusal::Unavailable)),
            Request::GreetPadded { has_news, padding } => {
                let deposits = self.node.own_deposits();
                Ok(Response::PaddedGreeting(self.greeting(has_news), deposits, padding))
            }
            Request::Sync => {
                let syncing = |lane: Rc<Lane>| async move { lane.prove_sync().await };
                self.run_in_lane(0, syncing).await.map(|()| Response::Done)
            }
            Request::Deposit(append, copies) => {
                let number = append.stream.lane(self.node.superblock.lanes);
                let taking =
                    |lane: Rc<Lane>| async move { lane.take_deposit(append, copies).await };
                self.run_in_lane(number, taking).await.map(Response::End)
            }
            Request::TestUpload(destination) => {
                let testing =
                    |first: Rc<Local>| async move { Ok(first.test_upload(&destination).await) };
                let upload = self.run_at(Target::Lane(0), testing).await?;
                Ok(if upload == Upload::Accepted { Response::Done } else { Response::Busy })
            }
            Request::Forward { to, envelope: Payload(envelope), limit } => {
                Ok(Response::Bytes(Payload(self.forward(&to, envelope, limit).await)))
            }
            Request::Layout => Ok(Response::Bytes(Payload(self.node.document().encode().into()))),
            Request::Room(action, room) => {
                self.change_room(action, room).await.map(|()| Response::Done)
            }
            Request::Call(stream, Payload(call)) => {
                let calling = move |local: Rc<Local>| local.call_user(stream, call);
                Ok(Response::Bytes(Payload(self.run_at(Target::Writer(stream), calling).await?)))
            }
            Request::Survey(stream, fence) => {
                let number = stream.lane(self.node.superblock.lanes);
                let surveying =
                    move |lane: Rc<Lane>| async move { lane.survey(stream, fence).await };
                self.run_in_lane(number, surveying).await.map(Response::Holdings)
            }
            Request::Quiesce(stream) => {
                let quiescing = move |local: Rc<Local>| async move { Ok(local.quiesce(stream)) };
                let is_quiet = self.run_at(Target::Writer(stream), quiescing).await?;
                Ok(if is_quiet { Response::Done } else { Response::Busy })
            }
            Request::Close(stream, term) => {
                let closing = move |local: Rc<Local>| local.close_log(stream, term);
                self.run_at(Target::Writer(stream), closing).await.map(|()| Response::Done)
            }
            Request::Time(stream) => {
                let reading = move |local: Rc<Local>| async move { local.writer_time(stream) };
                self.run_at(Target::Writer(stream), reading).await.map(Response::Time)
            }
            Request::CallSoon(stream, time, Payload(call)) => {
                let calling = move |local: Rc<Local>| local.call_user_soon(stream, time, call);
                Ok(Response::Bytes(Payload(self.run_at(Target::Writer(stream), calling).await?)))
            }
        }
    }
}
