//! Creates, finds, acquires and deletes named logs, from any shard. The first shard changes the layout and runs the
//! takeovers. A log is opened on its home shard, which also runs its lane.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nilas_ec::layout::{Layout, LogEntry};
use nilas_ec::message::{Request, Response};
use nilas_ec::placement::Presence;
use nilas_ec::{Durability, Holder, LogName, StreamId};

use crate::{LayoutError, Local, Log, Node, View};

/// Named logs in one layout, which every node reads in full.
const NAMED_LOGS_MAX: usize = 1024;
/// How long a takeover on request may take. A dead owner is declared dead within half of it.
const ACQUIRE_TIME_MAX: Duration = Duration::from_secs(20);
const ACQUIRE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long an owner has to say whether it is busy.
const OWNER_TIME_MAX: Duration = Duration::from_secs(2);
/// How long a request waits for the store's recovery at startup.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(20);

/// Why a log was not created, found, acquired or deleted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// The layout has no such log.
    #[error("the write-back layout has no such log")]
    NotFound,
    /// A live owner is using it.
    #[error("it is in use on node {owner}; connect to that node, or disconnect its clients first")]
    Busy {
        /// The owner's node name.
        owner: String,
    },
    /// The request or the origin is unsuitable.
    #[error("{0}")]
    Invalid(String),
    /// It may work later.
    #[error("{0}")]
    Unavailable(String),
}

impl From<LayoutError> for LogError {
    fn from(error: LayoutError) -> LogError {
        LogError::Unavailable(error.to_string())
    }
}

impl Node {
    /// The shard on which this node opens a named log, whether that exists yet or not.
    pub fn home_shard(&self, name: &LogName) -> usize {
        self.writer_shard(name.stream(1))
    }

    /// Whether a log was closed clean, and enough nodes exist to open it when it is needed.
    pub fn is_dormant(&self, stream: StreamId) -> bool {
        let (document, view) = (self.document(), self.view());
        let staying = view.directory.nodes.iter().filter(|it| it.is_responsive && !it.is_draining);
        let stores = staying.filter_map(|node| node.holder()).count();
        document.guards.closed.contains_key(&stream)
            && document.layout.logs.get(&stream).is_some_and(|log| stores > log.tolerate.into())
    }

    /// Whether a log exists, and its user has chosen no durability for it.
    pub fn follows_cluster(&self, name: &LogName) -> bool {
        let document = self.document();
        document.layout.find(name).is_some_and(|it| document.guards.following.contains(&it))
    }

    /// Starts `work` on that shard, as [`crate::Mailboxes::run`] does.
    pub fn run_at_home<R, F, W>(
        &self,
        name: &LogName,
        work: W,
    ) -> impl Future<Output = Option<R>> + use<R, F, W>
    where
        R: Send + 'static,
        F: Future<Output = R> + 'static,
        W: FnOnce(Rc<Local>) -> F + Send + 'static,
    {
        self.mailboxes.run(self.home_shard(name), work)
    }
}

impl Local {
    /// Adds a log to the layout, or changes the durability of one that exists. Its content will be uploaded under `bucket`
    /// and `prefix`, where the origin is probed first. The log has no owner until a node acquires it or stands by for it.
    /// Without a `choice`, it gets the cluster's tolerance.
    pub async fn create_log(
        self: &Rc<Self>,
        name: &LogName,
        choice: Option<Durability>,
        bucket: &str,
        prefix: &str,
    ) -> Result<StreamId, LogError> {
        self.check_bucket(bucket).map_err(LogError::Invalid)?;
        if choice == Some(Durability::Quorum) && self.shard.cluster.is_none() {
            return Err(LogError::Invalid(
                "quorum durability needs a cluster; form one, or choose local durability"
                    .to_owned(),
            ));
        }
        // A probe takes seconds at some origins. A log that is named after the location shows that it has passed one.
        let (known, location) = (self.change_layout(|_| {}).await?, format!("{bucket}/{prefix}"));
        let is_probed = known
            .named_logs(&name.kind)
            .any(|(_, other, _)| other == name || other.name.starts_with(&location));
        if !is_probed {
            self.probe_for_log(bucket, prefix).await?;
        }
        let created = name.clone();
        let layout = self.on_current_layout(move |first| async move {
            first.put_log(&created, choice, None).await
        });
        layout.await?.find(name).ok_or_else(|| {
            LogError::Invalid(format!(
                "a cluster has at most {NAMED_LOGS_MAX} WAL streams and block devices; delete one"
            ))
        })
    }

    /// Adds a log unless the layout is full, under the number that it had `before` if there is one, and records the choice
    /// of its durability. Only for the first shard.
    pub async fn put_log(
        &self,
        name: &LogName,
        choice: Option<Durability>,
        before: Option<StreamId>,
    ) -> Result<Arc<Layout>, LayoutError> {
        let updating = self.update_document(|layout, guards| {
            let named = layout.logs.keys().filter(|stream| stream.is_named()).count();
            let new = before.unwrap_or(name.stream(layout.revision));
            if let Some(stream) = layout.find(name).or((named < NAMED_LOGS_MAX).then_some(new)) {
                layout.logs.entry(stream).or_default().name = Some(name.clone());
                self.apply_choice((layout, guards), stream, choice);
            }
        });
        Ok(Arc::clone(&updating.await?.layout))
    }

    /// The number of a log. The layout is read again before a name is declared unknown.
    pub async fn find_log(self: &Rc<Self>, name: &LogName) -> Result<StreamId, LogError> {
        match self.view().layout.find(name) {
            Some(stream) => Ok(stream),
            None => self.change_layout(|_| {}).await?.find(name).ok_or(LogError::NotFound),
        }
    }

    /// Removes a log from the layout, if it is there. Its writer closes it, and its replicas free its records.
    pub async fn delete_log(self: &Rc<Self>, name: &LogName) -> Result<(), LogError> {
        let name = Some(name.clone());
        let deleting = move |layout: &mut Layout| layout.logs.retain(|_, log| log.name != name);
        self.change_layout(deleting).await.map(drop)
    }

    /// Returns a log that is open here, and takes it over first if need be. Only for the log's home shard.
    pub async fn acquire_log(self: &Rc<Self>, name: &LogName) -> Result<Rc<Log>, LogError> {
        assert_eq!(self.node.home_shard(name), self.shard.id.index(), "not the home of {name}");
        if let Some(problem) = self.node.admission_problem().filter(|_| self.node.is_copy()) {
            return Err(LogError::Unavailable(problem));
        }
        let acquired = self.wait_for_takeover(name).await;
        // The request must not move the log after its client has been refused.
        if let Some(stream) = self.view().layout.find(name).filter(|_| acquired.is_err()) {
            drop(self.node.mailboxes.run(0, move |first| async move {
                first.requests.borrow_mut().remove(&stream);
            }));
        }
        acquired
    }

    async fn wait_for_takeover(self: &Rc<Self>, name: &LogName) -> Result<Rc<Log>, LogError> {
        let deadline = self.now().after(ACQUIRE_TIME_MAX);
        loop {
            let stream = self.find_log(name).await?;
            if let Some(log) = self.open_log(stream) {
                return Ok(log);
            }
            let view = self.view();
            let entry = view.layout.logs.get(&stream).ok_or(LogError::NotFound)?;
            if self.now() >= deadline {
                let can_recover = self.node.can_recover(stream);
                return Err(LogError::Unavailable(describe_obstacle(
                    &view,
                    name,
                    entry,
                    can_recover,
                )));
            }
            if self.may_take_over(&view, stream, entry).await? {
                let term = entry.active.as_ref().map(|active| active.term);
                drop(self.node.mailboxes.run(0, move |first| async move {
                    first.request_takeover(stream, term);
                }));
            }
            self.next_view(ACQUIRE_POLL_INTERVAL).await;
        }
    }

    /// Whether another node owns a log, and says that it is not busy with it.
    pub async fn is_owner_idle(self: &Rc<Self>, name: &LogName) -> bool {
        let (view, own) = (self.view(), self.node.superblock.store);
        let is_elsewhere =
            |stream: &StreamId| view.layout.active(*stream).is_some_and(|it| it.owner.store != own);
        let Some(stream) = view.layout.find(name).filter(is_elsewhere) else { return false };
        self.ask_writer(stream, Request::IsBusy(stream), OWNER_TIME_MAX).await == Ok(Response::Done)
    }

    /// The records with which a log starts again, if it was closed clean and too few nodes exist to open it. That is
    /// checked at the origin, so the bucket has all that the log had acknowledged before this call.
    pub async fn closed_log_records(self: &Rc<Self>, name: &LogName) -> Option<Vec<Bytes>> {
        let records = || {
            let document = self.node.document();
            let stream = document.layout.find(name)?;
            let closed =
                document.guards.closed.get(&stream).filter(|_| !self.node.is_dormant(stream))?;
            Some(closed.records.iter().cloned().map(Bytes::from).collect())
        };
        records()?;
        self.change_layout(|_| {}).await.ok()?;
        records()
    }

    /// What to do about a log whose records are only in the stores of missing nodes.
    pub fn log_problem(&self, name: &LogName) -> Option<String> {
        let view = self.view();
        let stream = view.layout.find(name)?;
        let entry = view.layout.logs.get(&stream)?;
        // A restart of this node or of a member puts stores out of reach for a moment, and must not suggest a loss.
        let is_missing = |replica: &Holder| {
            replica.store != self.node.superblock.store
                && matches!(view.directory.presence(replica), Presence::Offline | Presence::Lost)
        };
        let has_missing = entry.active.as_ref()?.replicas.iter().any(is_missing);
        (has_missing && self.has_heard_members(&view) && !self.node.can_recover(stream))
            .then(|| describe_obstacle(&view, name, entry, false))
    }

    /// False while a live owner has not said whether it is busy.
    async fn may_take_over(
        self: &Rc<Self>,
        view: &View,
        stream: StreamId,
        entry: &LogEntry,
    ) -> Result<bool, LogError> {
        let Some(active) = &entry.active else { return self.may_reopen(view, stream).await };
        let (owner, presence) = (&active.owner, view.directory.presence(&active.owner));
        let is_joined = self.shard.cluster.as_ref().is_none_or(|it| it.shared.is_ready());
        if owner.store == self.node.superblock.store || (presence == Presence::Lost && is_joined) {
            return Ok(true);
        }
        if presence == Presence::Offline && is_joined {
            // A request made while this node is cut off would be granted as soon as one replica is back.
            if !view.directory.can_recover(entry) && !self.node.can_recover(stream) {
                return Ok(false);
            }
            return match self.is_busy_for_replicas(view, (stream, active), OWNER_TIME_MAX).await {
                Some(true) => Err(LogError::Busy { owner: owner.node.clone() }),
                finding => Ok(finding.is_some()),
            };
        }
        match self.ask_writer(stream, Request::IsBusy(stream), OWNER_TIME_MAX).await {
            Ok(Response::Busy) => Err(LogError::Busy { owner: owner.node.clone() }),
            response => Ok(response == Ok(Response::Done)),
        }
    }

    /// The writer that has closed a log clean may still have clients, which wait for the log's next term.
    async fn may_reopen(self: &Rc<Self>, view: &View, stream: StreamId) -> Result<bool, LogError> {
        let document = self.node.document();
        let is_other = |it: &&Holder| it.store != self.node.superblock.store;
        let writer = document.last_writer(stream).filter(is_other);
        let Some(writer) = writer.filter(|it| view.directory.presence(it) == Presence::Present)
        else {
            return Ok(true);
        };
        match self.send(writer.store, Request::IsBusy(stream), OWNER_TIME_MAX).await {
            Ok(Response::Busy) => Err(LogError::Busy { owner: writer.node.clone() }),
            _ => Ok(true),
        }
    }

    /// Reads the layout and changes it on the first shard. This shard's view includes the result when it returns.
    pub(crate) async fn change_layout(
        self: &Rc<Self>,
        change: impl Fn(&mut Layout) + Send + 'static,
    ) -> Result<Arc<Layout>, LogError> {
        self.on_current_layout(|first| async move { first.update_layout(change).await }).await
    }

    async fn on_current_layout<F>(
        self: &Rc<Self>,
        update: impl FnOnce(Rc<Local>) -> F + Send + 'static,
    ) -> Result<Arc<Layout>, LogError>
    where
        F: Future<Output = Result<Arc<Layout>, LayoutError>> + 'static,
    {
        let changing = self.node.mailboxes.run(0, |first| async move {
            let deadline = first.now().after(RECOVERY_TIME_MAX);
            while !first.keeper.is_ready() && first.now() < deadline {
                first.next_view(ACQUIRE_POLL_INTERVAL).await;
            }
            // A change that seems to be in place already must be judged against the current layout.
            first.read_layout().await?;
            update(first).await
        });
        let stopping = || LogError::Unavailable("the node is stopping".to_owned());
        let layout = changing.await.ok_or_else(stopping)??;
        while self.view().layout.revision < layout.revision {
            self.next_view(ACQUIRE_POLL_INTERVAL).await;
        }
        Ok(layout)
    }

    /// Checks that this node may write to a bucket, and that it is at the layout's origin.
    pub fn check_bucket(&self, bucket: &str) -> Result<(), String> {
        let (settings, layout_bucket) = (&self.shard.settings, &self.node.settings.layout_bucket);
        if bucket.is_empty() || !settings.allows_bucket(bucket) {
            return Err(format!(
                "bucket {bucket:?} is not served here; name one that buckets.allow lists"
            ));
        }
        if settings.read_only_globs.iter().any(|glob| glob.matches(bucket)) {
            return Err(format!("bucket {bucket} is read-only; remove it from buckets.read_only"));
        }
        if settings.routes.origin_of(bucket) != settings.routes.origin_of(layout_bucket) {
            return Err(format!(
                "bucket {bucket} is at another origin than the layout in bucket {layout_bucket}; \
                 use a bucket at that origin"
            ));
        }
        Ok(())
    }
}

/// Why a takeover has not happened.
fn describe_obstacle(view: &View, name: &LogName, entry: &LogEntry, can_recover: bool) -> String {
    let stores = view.directory.ranked(0).into_iter().filter(|node| node.is_responsive).count();
    let cause = match (&view.problem, &entry.active) {
        (Some(problem), _) => problem.clone(),
        (None, Some(active)) if !can_recover => {
            let missing = active.replicas.iter().filter(|it| !view.directory.is_reachable(it));
            let nodes: Vec<&str> = missing.map(|replica| replica.node.as_str()).collect();
            let needed = match nodes.is_empty() {
                true => {
                    "the latest state of a write-back store that is outdated or damaged".to_owned()
                }
                false => format!("the write-back store of {}", nodes.join(" or ")),
            };
            format!(
                "it needs {needed}; bring that back, or run `nilas write-back accept-loss` if it \
                 is gone for good"
            )
        }
        _ if view.directory.nodes.iter().any(|node| node.is_self && node.is_draining) => {
            "this node is draining or cannot work (see `nilas write-back status`); use another one"
                .to_owned()
        }
        _ if stores <= entry.tolerate.into() => format!(
            "it needs {} nodes with working stores, and the cluster has {stores}; start more \
             nodes, or give it local durability",
            entry.tolerate + 1
        ),
        _ => "the takeover did not finish in time; check that the origin responds, and try again"
            .to_owned(),
    };
    format!("the log {name} cannot be opened: {cause}")
}
