//! The node's `[[wal]]` entries, for any thread, and their part on each shard. Every node with an entry stands by for
//! its log, and the one that owns the log runs the stream. A log is named after its location, so that two entries can
//! never write to one archive, and renaming an entry loses nothing. `attach` adds and removes entries at run time.

mod attach;
mod entry;
mod forward;
mod layout;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use nilas_durable::{Local, Log, LogError, LogUser, Mailboxes, Node};
use nilas_ec::placement::Urgency;
use nilas_ec::{LogName, StreamId};

use self::attach::Changes;
pub(crate) use self::entry::Entry;
use self::entry::idle_status;
use self::forward::Call;
use self::layout::KnownLogs;
use crate::archive::Location;
use crate::backlog::Backlog;
use crate::status::{Report, State};
use crate::stream::{RETRY_INTERVAL_MAX, RETRY_INTERVAL_MIN, Stream};
use crate::{StreamSettings, relief};

const KIND: &str = "wal";
/// How long a flush waits for the log to open, as after a restart or a takeover.
const OPEN_TIME_MAX: Duration = Duration::from_secs(15);
/// How long a flush may take in all. The command line waits for a minute.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(50);
/// The pause before a location that the origin's probe has refused is tried again.
const INVALID_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Why a request was not carried out. Each message says what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestError {
    /// This node has no entry for the location.
    Unknown(String),
    /// It does not apply to the stream's state.
    Invalid(String),
    /// It may work later, or on another node.
    Unavailable(String),
}

/// See the module. Clones reach the same streams.
#[derive(Clone)]
pub struct Wal(Arc<Shared>);

struct Shared {
    entries: Mutex<Vec<Arc<Entry>>>,
    node: Arc<Node>,
    mailboxes: Mailboxes<Streams>,
    /// Those that have passed the probe for an attached stream. Held during a probe.
    probed_buckets: tokio::sync::Mutex<BTreeSet<String>>,
}

impl Wal {
    /// For entries with different locations.
    pub fn new(entries: Vec<StreamSettings>, node: &Arc<Node>, shards: u16) -> Wal {
        let entries = Mutex::new(entries.into_iter().map(Entry::new).map(Arc::new).collect());
        let mailboxes = Mailboxes::new(shards);
        let probed_buckets = tokio::sync::Mutex::default();
        Wal(Arc::new(Shared { entries, node: Arc::clone(node), mailboxes, probed_buckets }))
    }

    /// Starts a shard's part, before the shard's tasks run.
    pub fn start(&self, local: &Rc<Local>) {
        let streams = Rc::new(Streams {
            wal: self.clone(),
            local: Rc::clone(local),
            open: RefCell::default(),
            changes: Changes::default(),
            known_logs: KnownLogs::default(),
        });
        local.add_user(KIND, Rc::downgrade(&streams) as Weak<dyn LogUser>);
        self.0.mailboxes.serve(&local.shard, streams);
        for entry in self.entries().iter() {
            if self.0.node.home_shard(&entry.log) == local.shard.id.index() {
                local.shard.spawn(watch_log(Rc::clone(local), Arc::clone(entry)));
                if local.shard.cluster.is_some() {
                    local.shard.spawn(relief::stand_by(Rc::clone(local), Arc::clone(entry)));
                }
            }
        }
    }

    /// The status and the server of each entry.
    pub fn reports(&self) -> Vec<Report> {
        self.entries().iter().map(|entry| entry.report()).collect()
    }

    /// The locations of the logs of all members, including those that no stream uses.
    pub fn logs(&self) -> Vec<String> {
        let view = self.0.node.view();
        view.layout.named_logs(KIND).map(|(_, log, _)| format!("s3://{}", log.name)).collect()
    }

    /// Uploads all acknowledged WAL of a location. For a `[[wal]]` entry, only the node that owns its log can do so.
    pub async fn flush(&self, location: &Location) -> Result<(), RequestError> {
        self.at_home(location, |streams, location| async move {
            match streams.entry(&log_name(&location)) {
                Some(entry) => streams.flush(&entry).await,
                None => {
                    let result = streams.forward(&location, Call::Flush).await;
                    result.unwrap_or_else(|| Err(RequestError::unknown(&location)))
                }
            }
        })
        .await
    }

    /// Lets a stream that is stopped at a gap continue with the WAL that its server still has.
    pub async fn reset(&self, location: &Location) -> Result<(), RequestError> {
        self.at_home(location, |streams, location| async move {
            let entry = streams.entry(&log_name(&location));
            let entry = entry.ok_or_else(|| RequestError::unknown(&location))?;
            let stream = streams.find(&entry).ok_or_else(|| streams.not_open(&entry))?;
            let problem = "the stream is not stopped at a gap, so there is nothing to accept";
            stream.accept_gap().then_some(()).ok_or(RequestError::Invalid(problem.to_owned()))
        })
        .await
    }

    /// Stops receiving, and uploads each stream's WAL if that takes no longer than `limit`.
    pub async fn stop(&self, limit: Duration) {
        let stop = |entry: &Arc<Entry>| {
            let entry = Arc::clone(entry);
            self.0.mailboxes.run(self.0.node.home_shard(&entry.log), move |streams| async move {
                let Some(stream) = streams.find(&entry) else { return };
                stream.stop();
                let uploading =
                    streams.local.shard.reactor.timeout(limit, stream.upload_acknowledged());
                if !matches!(uploading.await, Ok(Some(_))) {
                    let stream = &entry.settings.name;
                    tracing::warn!(stream, "some WAL is only in the log; keep write_back.path");
                }
            })
        };
        let all: Vec<_> = self.entries().iter().map(stop).collect();
        for stopping in all {
            stopping.await;
        }
    }

    fn entries(&self) -> MutexGuard<'_, Vec<Arc<Entry>>> {
        self.0.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn at_home<T: Send + 'static, F: Future<Output = Result<T, RequestError>> + 'static>(
        &self,
        location: &Location,
        work: impl FnOnce(Rc<Streams>, Location) -> F + Send + 'static,
    ) -> Result<T, RequestError> {
        let (home, location) = (self.0.node.home_shard(&log_name(location)), location.clone());
        let result = self.0.mailboxes.run(home, move |streams| work(streams, location)).await;
        result.unwrap_or(Err(RequestError::Unavailable("the node is stopping".to_owned())))
    }
}

impl RequestError {
    /// For a node without an entry for the location.
    pub fn unknown(location: &Location) -> RequestError {
        RequestError::Unknown(format!(
            "this node has no [[wal]] entry for {location}; name the node that receives it"
        ))
    }
}

fn log_name(Location { bucket, prefix }: &Location) -> LogName {
    LogName::new(KIND, format!("{bucket}/{prefix}"))
}

/// A sealed log is uploaded even by a node that lacks its stream, as after a restart has forgotten an attached one.
fn entry_for_upload(log: &Log) -> Option<Arc<Entry>> {
    let (bucket, prefix) = log.name().name.split_once('/').filter(|_| log.is_sealed())?;
    let location = Location { bucket: bucket.to_owned(), prefix: prefix.to_owned() };
    Some(Arc::new(attach::entry_without_server(location.to_string(), &location)))
}

/// Adds the log to the layout, which needs the origin, and then reports what keeps it from opening.
async fn watch_log(local: Rc<Local>, entry: Arc<Entry>) {
    let (location, choice) = (&entry.settings.location, entry.settings.durability);
    let report = |problem: Option<String>| {
        if entry.status().state == State::Waiting {
            entry.set_state(State::Waiting, problem.as_deref());
        }
    };
    let (bucket, prefix) = (&location.bucket, location.key(""));
    loop {
        while let Err(error) = local.create_log(&entry.log, choice, bucket, &prefix).await {
            report(Some(format!("its log cannot be opened: {error}")));
            let is_refused = matches!(error, LogError::Invalid(_));
            let pause = if is_refused { INVALID_RETRY_INTERVAL } else { RETRY_INTERVAL_MAX };
            local.shard.reactor.sleep(pause).await;
        }
        // Another member removes the log if it is asked to detach this location.
        let mut had_problem = false;
        while local.view().layout.find(&entry.log).is_some() {
            // The view lags behind the members that have just joined, so one look is not enough.
            let problem = local.log_problem(&entry.log);
            let is_lasting = std::mem::replace(&mut had_problem, problem.is_some());
            report(problem.filter(|_| is_lasting));
            local.shard.reactor.sleep(RETRY_INTERVAL_MAX).await;
        }
    }
}

/// The streams whose logs are open on a shard.
struct Streams {
    wal: Wal,
    local: Rc<Local>,
    open: RefCell<BTreeMap<LogName, Rc<Stream>>>,
    changes: Changes,
    known_logs: KnownLogs,
}

impl Streams {
    fn entry(&self, name: &LogName) -> Option<Arc<Entry>> {
        self.wal.entries().iter().find(|entry| entry.log == *name).cloned()
    }

    fn find(&self, entry: &Entry) -> Option<Rc<Stream>> {
        self.open.borrow().get(&entry.log).cloned()
    }

    async fn flush(&self, entry: &Entry) -> Result<(), RequestError> {
        let reactor = &self.local.shard.reactor;
        let recovered = || self.find(entry).filter(|stream| stream.is_recovered.get());
        let deadline = reactor.clock().now().after(OPEN_TIME_MAX);
        while recovered().is_none() && reactor.clock().now() < deadline {
            if self.is_closed_clean(entry).await {
                return Ok(());
            }
            reactor.sleep(RETRY_INTERVAL_MIN).await;
        }
        let stream = recovered().ok_or_else(|| self.not_open(entry))?;
        let failure = match reactor.timeout(FLUSH_TIME_MAX, stream.flush()).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(problem)) => problem.message().to_owned(),
            Err(_) => "the origin is too slow; try again".to_owned(),
        };
        Err(RequestError::Unavailable(format!("the stream cannot upload its WAL: {failure}")))
    }

    /// Whether the bucket has all WAL of a log that cannot be opened now. If so, the status gets the end of that WAL, by
    /// which a restore tells whether the archive is complete.
    async fn is_closed_clean(&self, entry: &Entry) -> bool {
        let Some(records) = self.local.closed_log_records(&entry.log).await else { return false };
        let Ok(backlog) = Backlog::replay(0, &records) else { return false };
        if let Some(Backlog { timeline, end, .. }) = backlog {
            let mut status = entry.status();
            (status.timeline, status.received) = (timeline, end);
            (status.durable, status.archived) = (end, end);
        }
        true
    }

    fn not_open(&self, entry: &Entry) -> RequestError {
        let layout = &self.local.view().layout;
        let term = layout.find(&entry.log).and_then(|stream| layout.active(stream));
        let owner =
            term.map(|it| &it.owner).filter(|it| it.store != self.wal.0.node.superblock.store);
        let cause = match (&entry.status().error, owner) {
            (Some(error), _) => error.clone(),
            (None, Some(owner)) => format!("node {} owns its log; use that node", owner.node),
            (None, None) => "its log is not open; see `nilas write-back status`".to_owned(),
        };
        RequestError::Unavailable(format!("the stream does not run on this node: {cause}"))
    }
}

impl LogUser for Streams {
    fn view_changed(&self, is_new_layout: bool) {
        if is_new_layout {
            self.remove_moved_entries();
        }
    }

    fn opened(self: Rc<Self>, log: Rc<Log>, records: Vec<Bytes>) {
        // A later entry needs the records, and gets them only if the log is opened again.
        let entry = self.entry(log.name()).or_else(|| entry_for_upload(&log));
        let Some(entry) = entry else { return log.close() };
        let streams = Rc::clone(&self);
        let stream = Rc::new(Stream::new(Arc::clone(&entry), log, &self.local));
        self.open.borrow_mut().insert(entry.log.clone(), Rc::clone(&stream));
        self.local.shard.spawn(async move {
            stream.run(records).await;
            // The log may have been opened again meanwhile.
            if streams.find(&entry).is_some_and(|current| Rc::ptr_eq(&current, &stream)) {
                streams.open.borrow_mut().remove(&entry.log);
                *entry.status() = idle_status(&entry.settings);
            }
        });
    }

    fn call(
        self: Rc<Self>,
        log: StreamId,
        call: Bytes,
    ) -> Pin<Box<dyn Future<Output = Option<Bytes>>>> {
        Box::pin(async move { self.respond(log, &call).await })
    }

    fn upload_sealed(
        self: Rc<Self>,
        log: Rc<Log>,
    ) -> Pin<Box<dyn Future<Output = Option<Vec<Bytes>>>>> {
        let stream = self.open.borrow().get(log.name()).cloned();
        Box::pin(async move { stream?.upload_acknowledged().await })
    }

    fn is_busy(&self, name: &LogName) -> bool {
        // No member stands by for an attached stream, so it leaves a draining node only by being attached elsewhere.
        let view = self.local.view();
        let is_draining = view.directory.nodes.iter().any(|node| node.is_self && node.is_draining);
        if is_draining && self.entry(name).is_some_and(|entry| entry.is_attached) {
            return false;
        }
        self.open.borrow().get(name).is_some_and(|stream| !stream.is_cut_off())
    }

    fn standby(&self, name: &LogName) -> Option<Urgency> {
        self.entry(name).map(|_| Urgency::Now)
    }
}
