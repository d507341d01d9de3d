//! One shard's write-back: the partitions that it owns, and its ways to the origin and to the owners of other keys.
//! It is both the cache's overlay (`overlay`) and the user of the shard's logs.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use nilas_cache::shard::Shard;
use nilas_cache::source::Overlay;
use nilas_durable::{CallFailure, Local, Log, LogUser, Patience};
use nilas_ec::layout::{Policy, PolicyState};
use nilas_ec::partition::{Call, Name, Reply, Selector, State};
use nilas_ec::{StreamId, wire};
use nilas_net::peer::LayoutUse;
use nilas_origin::{OriginRequest, OriginResult};
use tokio::sync::Semaphore;

use crate::call::{CallV2, ReplyV2, Stamp};
use crate::gate::Gate;
use crate::handle::Shared;
use crate::owner::{FLUSH_TIME_MAX, Partition};
use crate::{Error, LAYOUT_MISSING, commit, list, request, stale, status};

/// How long a request waits for the layout, or for a working owner.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// How long it waits for a known layout to be confirmed.
const STALE_WAIT_MAX: Duration = Duration::from_secs(3);
const LAYOUT_POLL_INTERVAL: Duration = Duration::from_millis(50);
const LAYOUT_UNCONFIRMED: &str = "this node cannot read the write-back layout and does not reach \
    all members, so it cannot tell which keys are dirty; check its access to the origin, and see \
    nilas cluster status";

/// See the module.
pub(crate) struct Service {
    pub(crate) shard: Rc<Shard>,
    pub(crate) local: Rc<Local>,
    pub(crate) shared: Arc<Shared>,
    /// Their tasks keep them alive.
    pub(crate) partitions: RefCell<BTreeMap<StreamId, Weak<Partition>>>,
    /// The last stamp from each partition's owner.
    pub(crate) stamps: RefCell<BTreeMap<StreamId, Stamp>>,
    /// Whether the cache revalidates all mutable objects, because the layout is stale.
    pub(crate) is_all_strict: Cell<bool>,
    /// A permit for each byte of the bodies that are copied while they are staged.
    pub(crate) body_copies: Arc<Semaphore>,
    /// The turns of uploads, by bucket.
    gates: RefCell<BTreeMap<String, Rc<Gate>>>,
    pub(crate) commits: commit::Memory,
    pub(crate) listing_turns: list::Turns,
}

impl Service {
    /// For a call that only reads the owner's state.
    pub(crate) const READ_PATIENCE: Patience =
        Patience { for_writer: WAIT_MAX, for_reply: WAIT_MAX, is_repeatable: true };
    /// For a call that the caller can do without.
    pub(crate) const BRIEF_PATIENCE: Patience = Patience {
        for_writer: Duration::ZERO,
        for_reply: Duration::from_secs(2),
        is_repeatable: true,
    };

    pub(crate) fn start(shared: Arc<Shared>, shard: &Rc<Shard>) -> Rc<Service> {
        let local = shared.node.start(shard);
        let (partitions, stamps, gates, commits, listing_turns) = Default::default();
        let body_copies = Arc::new(Semaphore::new(crate::content::COPIED_BYTES_MAX));
        let service = Rc::new(Service {
            shard: Rc::clone(shard),
            local,
            shared,
            partitions,
            stamps,
            is_all_strict: Cell::new(false),
            body_copies,
            gates,
            commits,
            listing_turns,
        });
        if shard.cluster.is_some() {
            shard.spawn(stale::watch(Rc::clone(&service)));
        }
        service.local.set_user(Rc::downgrade(&service) as Weak<dyn LogUser>);
        shard.origin.set_overlay(&(Rc::downgrade(&service) as Weak<dyn Overlay>));
        service.report_layout();
        service
    }

    /// Tells the members whether keys may be dirty. The first shard has the newest view.
    fn report_layout(&self) {
        if let Some(cluster) = self.shard.cluster.as_ref().filter(|_| self.shard.id.index() == 0) {
            let view = self.local.view();
            let has_policy = view.is_known.then_some(!view.layout.policies.is_empty());
            let id = self.shared.node.superblock.cluster;
            cluster.shared.set_layout(LayoutUse { id, has_policy });
        }
    }

    /// Whether other members have a policy in another layout.
    pub(crate) fn is_layout_wrong(&self) -> bool {
        self.shard.cluster.as_ref().is_some_and(|it| it.shared.is_write_back_missing())
    }

    pub(crate) fn random(&self) -> u64 {
        self.local.random()
    }

    /// Within this time, a request takes effect at the origin or never does.
    pub(crate) fn hold(&self) -> Duration {
        self.shard.settings.ambiguous_write_hold
    }

    pub(crate) fn gate(&self, bucket: &str) -> Rc<Gate> {
        let mut gates = self.gates.borrow_mut();
        Rc::clone(
            gates
                .entry(bucket.to_owned())
                .or_insert_with(|| Gate::start(&self.shard, &self.shared.pace)),
        )
    }

    /// Sends a request straight to the origin.
    pub(crate) async fn forward(&self, request: OriginRequest, is_own: bool) -> OriginResult {
        self.shard.origin.of(&request.bucket).ask_directly(request, is_own).await
    }

    /// Waits until it is known which keys may be dirty.
    pub(crate) async fn wait_for_layout(&self) -> Result<(), Error> {
        self.wait_for_layout_while(|| self.local.is_layout_stale()).await
    }

    /// Waits until the layout is known, and then for as long as it is too old for the caller.
    pub(crate) async fn wait_for_layout_while(
        &self,
        is_too_old: impl Fn() -> bool,
    ) -> Result<(), Error> {
        let started = self.local.now();
        loop {
            let (view, waited) = (self.local.view(), self.local.now().since(started));
            match view.is_known {
                _ if self.is_layout_wrong() => {
                    return Err(Error::Unavailable(LAYOUT_MISSING.to_owned()));
                }
                true if !is_too_old() => return Ok(()),
                true if waited >= STALE_WAIT_MAX && self.local.layout_time_left().is_some() => {
                    return Err(Error::Unavailable(LAYOUT_UNCONFIRMED.to_owned()));
                }
                _ if waited >= WAIT_MAX => {
                    let problem = status::problem(&view);
                    return Err(Error::Unavailable(
                        problem.unwrap_or(LAYOUT_UNCONFIRMED.to_owned()),
                    ));
                }
                _ => self.local.next_view(LAYOUT_POLL_INTERVAL).await,
            }
        }
    }

    pub(crate) fn is_layout(&self, bucket: &str, key: &str) -> bool {
        let settings = &self.shared.settings;
        key == settings.layout_key && bucket == settings.layout_bucket
    }

    /// Whether a key may be dirty, so that its owner must be asked.
    pub(crate) fn is_managed(&self, bucket: &str, key: &str) -> bool {
        self.local.view().layout.policy(bucket, key).is_some()
            && request::can_be_dirty(key)
            && !self.is_layout(bucket, key)
    }

    /// Whether keys under a prefix may be dirty.
    pub(crate) fn overlaps_policy(&self, bucket: &str, prefix: &str) -> bool {
        self.local.view().layout.policies.iter().any(|policy| policy.overlaps(bucket, prefix))
            && !request::is_in_metadata_directory(prefix)
    }

    /// Whether a key's policy takes new writes, and allows `wanted`.
    pub(crate) fn is_writing_back(&self, name: &Name, wanted: impl Fn(&Policy) -> bool) -> bool {
        let view = self.local.view();
        let policy = view.layout.policy(&name.bucket, &name.key);
        view.problem.is_none()
            && policy.is_some_and(|it| it.state == PolicyState::Active && wanted(it))
    }

    fn open_partition(&self, stream: StreamId) -> Option<Rc<Partition>> {
        self.partitions.borrow().get(&stream)?.upgrade().filter(|it| !it.log.is_closed())
    }

    pub(crate) fn partition_of(&self, name: &Name) -> StreamId {
        self.local.view().layout.partition(&name.bucket, &name.key)
    }

    /// How long a call usually waits.
    pub(crate) fn patience(call: &Call) -> Patience {
        let for_reply = match call {
            Call::Flush(_) | Call::FlushUpload(..) | Call::OpenRelay(..) | Call::Delete(..) => {
                FLUSH_TIME_MAX + WAIT_MAX
            }
            _ => WAIT_MAX,
        };
        Patience { for_writer: WAIT_MAX, for_reply, is_repeatable: call.is_repeatable() }
    }

    /// Calls a partition's owner. [`Reply::Unknown`] stands for any outcome that is.
    pub(crate) async fn call_partition(
        &self,
        stream: StreamId,
        call: &Call,
        patience: Patience,
    ) -> Result<Reply, Error> {
        let bytes = wire::encode(call);
        let send = async |patience: Patience| {
            let reply = self.local.call(stream, bytes.clone(), patience).await?;
            Ok(ReplyV2::Plain(wire::decode(&reply).unwrap_or(Reply::Unknown)))
        };
        Ok(match self.call_until_known(stream, patience, send).await? {
            ReplyV2::Plain(reply) => reply,
            ReplyV2::NoLog => reply_after_drain(call),
            _ => Reply::Unknown,
        })
    }

    /// The same for a call of version 2.
    pub(crate) async fn call_partition_v2(
        &self,
        stream: StreamId,
        call: &CallV2,
        patience: Patience,
    ) -> Result<ReplyV2, Error> {
        let bytes = call.encode();
        let send = async |patience: Patience| {
            let reply = self.local.call(stream, bytes.clone(), patience).await?;
            Ok(wire::decode(&reply).unwrap_or(ReplyV2::Plain(Reply::Unknown)))
        };
        self.call_until_known(stream, patience, send).await
    }

    /// Repeats a call whose outcome is unknown, if that is allowed.
    async fn call_until_known(
        &self,
        stream: StreamId,
        mut patience: Patience,
        send: impl AsyncFn(Patience) -> Result<ReplyV2, CallFailure>,
    ) -> Result<ReplyV2, Error> {
        let deadline = self.local.now().after(patience.for_writer);
        loop {
            let reply = match send(patience).await {
                Ok(reply) => reply,
                Err(CallFailure::NoLog) => return Ok(ReplyV2::NoLog),
                Err(CallFailure::Ambiguous) => ReplyV2::Plain(Reply::Unknown),
                Err(CallFailure::Unavailable) => break,
            };
            patience.for_writer = deadline.since(self.local.now());
            match reply {
                ReplyV2::Plain(Reply::Unknown) if patience.is_repeatable => {
                    if patience.for_writer.is_zero() {
                        break;
                    }
                }
                ReplyV2::Plain(Reply::Timeout) => return Err(Error::Timeout),
                reply => return Ok(reply),
            }
        }
        Err(Error::Unavailable(format!(
            "write-back partition {} has no working owner; try again, and see nilas write-back status",
            stream.0
        )))
    }

    /// Calls a key's owner.
    pub(crate) async fn call(&self, name: &Name, call: &Call) -> Result<Reply, Error> {
        let stream = self.partition_of(name);
        match !call.is_repeatable() || matches!(call, Call::Discard(_)) {
            true => self.call_to_write(stream, call).await,
            false => self.call_partition(stream, call, Service::patience(call)).await,
        }
    }

    /// The same for a call of version 2.
    pub(crate) async fn call_v2(
        &self,
        name: &Name,
        call: &CallV2,
        patience: Patience,
    ) -> Result<ReplyV2, Error> {
        self.call_partition_v2(self.partition_of(name), call, patience).await
    }

    async fn call_all(&self, call: &Call) -> Result<Vec<Reply>, Error> {
        let partitions = status::partitions(&self.local.view());
        try_join_all(
            partitions.map(|stream| self.call_partition(stream, call, Service::patience(call))),
        )
        .await
    }

    /// Waits until the origin has the selected writes that were acknowledged so far.
    pub(crate) async fn flush(&self, selector: Selector) -> Result<(), Error> {
        let flushing = async {
            match &selector {
                Selector::Key(name) => {
                    self.call(name, &Call::Flush(selector.clone())).await.map(drop)
                }
                _ => self.call_all(&Call::Flush(selector)).await.map(drop),
            }
        };
        self.shard.reactor.timeout(FLUSH_TIME_MAX, flushing).await.unwrap_or(Err(Error::Timeout))
    }

    pub(crate) async fn flush_prefix(&self, bucket: &str, prefix: &str) -> Result<(), Error> {
        match self.overlaps_policy(bucket, prefix) {
            true => self.flush(Selector::Prefix(Name::new(bucket, prefix))).await,
            false => Ok(()),
        }
    }
}

/// The logs are removed only when nothing is dirty.
pub(crate) fn reply_after_drain(call: &Call) -> Reply {
    match call {
        Call::Begin(..) | Call::Put(..) | Call::PutPart(..) | Call::Complete(..) => Reply::Relay,
        Call::Delete(..) | Call::OpenRelay(..) => Reply::Relay,
        Call::Lookup(..) => Reply::Clean,
        Call::Status(..) => Reply::Status(Default::default(), Vec::new()),
        Call::Discard(_) | Call::List(..) => Reply::Refused,
        Call::RenewRelay(..) | Call::EndRelay(..) | Call::Flush(_) => Reply::Done,
        Call::OpenUpload(..) | Call::FlushUpload(..) | Call::DropUpload(..) => Reply::Done,
    }
}

impl LogUser for Service {
    fn view_changed(&self, is_new_layout: bool) {
        self.report_layout();
        let view = self.local.view();
        let mut partitions = view.layout.logs.values().filter(|log| log.name.is_none());
        let is_takeover_due = partitions.any(|log| view.directory.awaits_takeover(log));
        self.gates.borrow().values().for_each(|gate| gate.set_yielding(is_takeover_due));
        if is_new_layout {
            self.set_strict_prefixes();
        }
    }

    fn quiesce(&self, stream: StreamId) -> bool {
        self.open_partition(stream).is_none_or(|partition| partition.quiesce())
    }

    fn closing_records(&self, stream: StreamId) -> Option<Vec<Bytes>> {
        self.open_partition(stream)?.closing_records()
    }

    fn lost_term_records(&self, records: &[Bytes]) -> Option<Vec<Bytes>> {
        let mut state = State::default();
        for record in records {
            state.apply(wire::decode(record)?);
        }
        let view = self.local.view();
        let buckets = view.layout.policies.iter().map(|policy| policy.bucket.as_str());
        Some(state.lost_term_records(buckets).iter().map(wire::encode).collect())
    }

    fn opened(self: Rc<Self>, log: Rc<Log>, records: Vec<Bytes>) {
        let stream = log.stream();
        match Partition::open(&self, Rc::clone(&log), &records) {
            Some(partition) => {
                drop(self.partitions.borrow_mut().insert(stream, Rc::downgrade(&partition)))
            }
            None => {
                tracing::error!(
                    partition = stream.0,
                    "a write-back log has a record that this release cannot read, so the partition \
                     is unavailable; run the newest release on all nodes"
                );
            }
        }
    }

    fn call(
        self: Rc<Self>,
        stream: StreamId,
        call: Bytes,
    ) -> Pin<Box<dyn Future<Output = Option<Bytes>>>> {
        Box::pin(async move {
            // The partition may close during the wait, so it is looked up again.
            let partition = async |written: Option<&Name>| {
                if let Some(name) = written {
                    self.open_partition(stream)?.wait_for_brief_relays(name).await;
                }
                self.open_partition(stream)
            };
            if let Some(call) = CallV2::decode(&call) {
                let partition = partition(call.written_key()).await?;
                return Some(wire::encode(&partition.handle_v2(call).await?));
            }
            let call: Call = wire::decode(&call)?;
            let partition = partition(crate::call::written_key(&call)).await?;
            Some(wire::encode(&partition.handle(call).await?))
        })
    }
}
