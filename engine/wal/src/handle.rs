//! The node's `[[wal]]` entries, for any thread, and their part on each shard. Every node with an entry stands by for
//! its log, and the one that owns the log runs the stream. A log is named after its location, so that two entries can
//! never write to one archive, and renaming an entry loses nothing.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use nilas_durable::{Local, Log, LogError, LogName, LogUser, Mailboxes, Node, StreamId, Urgency};
use nilas_net::postgres::Host;
use tokio::runtime::Handle;

use crate::archive::Location;
use crate::status::{Report, State, Status};
use crate::stream::{RETRY_INTERVAL_MAX, RETRY_INTERVAL_MIN, Stream};
use crate::{Connector, StreamSettings, relief};

const KIND: &str = "wal";
/// How long a flush waits for the log to open, as after a restart or a takeover.
const OPEN_TIME_MAX: Duration = Duration::from_secs(15);
/// How long a flush may take in all. The command line waits for a minute.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(50);
/// The pause before a location that the origin's probe has refused is tried again.
const INVALID_RETRY_INTERVAL: Duration = Duration::from_secs(60);
const STANDBY_WARNING: &str = "the server is a standby, so a primary that names this stream as \
    its synchronous standby cannot commit; list the primary among the hosts, or set \
    target_session_attrs=any if this is intended";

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

/// One `[[wal]]` entry and its status.
pub(crate) struct Entry {
    pub(crate) settings: StreamSettings,
    pub(crate) connector: Connector,
    pub(crate) log: LogName,
    status: Mutex<Status>,
    /// The server of the latest connection, and whether it is a standby.
    source: Mutex<Option<(String, bool)>>,
}

impl Entry {
    fn new(settings: StreamSettings, connector: Connector) -> Entry {
        let Location { bucket, prefix } = &settings.location;
        Entry {
            log: LogName::new(KIND, format!("{bucket}/{prefix}")),
            status: Mutex::new(idle_status(&settings)),
            source: Mutex::default(),
            settings,
            connector,
        }
    }

    /// Logs each change of the server.
    pub(crate) fn set_source(&self, host: &Host, is_standby: bool) {
        let (source, stream) = (Some((host.to_string(), is_standby)), &self.settings.name);
        let mut known = self.source.lock().unwrap_or_else(PoisonError::into_inner);
        if *known != source {
            *known = source;
            match self.warning(is_standby) {
                Some(warning) => tracing::warn!(stream, "connected to {host}, but {warning}"),
                None => tracing::info!(stream, "connected to the {} {host}", role(is_standby)),
            }
        }
    }

    fn warning(&self, is_standby: bool) -> Option<&'static str> {
        (is_standby && self.connector.string.target.is_none()).then_some(STANDBY_WARNING)
    }

    fn report(&self) -> Report {
        let status = self.status().clone();
        let source = self.source.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let (server, is_standby) = source.filter(|_| status.state == State::Streaming).unzip();
        let warning = self.warning(is_standby == Some(true));
        Report { status, server, server_role: is_standby.map(role), warning }
    }

    pub(crate) fn status(&self) -> MutexGuard<'_, Status> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Logs each new error once, and the return to streaming.
    pub(crate) fn set_state(&self, state: State, error: Option<&str>) {
        let (mut status, stream) = (self.status(), &self.settings.name);
        let before = std::mem::replace(&mut status.state, state);
        let is_new = status.error.as_deref() != error;
        match (error, state) {
            (Some(error), State::Stopped) if is_new => {
                tracing::error!(stream, "the WAL stream is stopped: {error}");
            }
            (Some(error), _) if is_new => tracing::warn!(stream, "no WAL is received: {error}"),
            (None, State::Streaming)
                if is_new || !matches!(before, State::Streaming | State::Full) =>
            {
                tracing::info!(stream, "receiving WAL on timeline {}", status.timeline);
            }
            _ => {}
        }
        if is_new {
            status.error = error.map(str::to_owned);
        }
    }
}

fn role(is_standby: bool) -> &'static str {
    if is_standby { "standby" } else { "primary" }
}

fn idle_status(settings: &StreamSettings) -> Status {
    let (name, location) = (settings.name.clone(), settings.location.to_string());
    Status { name, location, ..Status::default() }
}

/// See the module. Clones reach the same streams.
#[derive(Clone)]
pub struct Wal(Arc<Shared>);

struct Shared {
    entries: Vec<Arc<Entry>>,
    node: Arc<Node>,
    mailboxes: Mailboxes<Streams>,
}

impl Wal {
    /// For entries with different locations. Host names are looked up on `runtime`.
    pub fn new(
        entries: Vec<StreamSettings>,
        node: &Arc<Node>,
        shards: u16,
        runtime: Handle,
    ) -> Wal {
        let with_connector = |settings: StreamSettings| {
            let connector = Connector::of_server(&settings.server, &runtime);
            (settings, connector)
        };
        Wal::with_connectors(entries.into_iter().map(with_connector).collect(), node, shards)
    }

    /// The same for entries that connect through a [`Connector`]. Their [`StreamSettings::server`] is not used.
    pub fn with_connectors(
        entries: Vec<(StreamSettings, Connector)>,
        node: &Arc<Node>,
        shards: u16,
    ) -> Wal {
        let entry = |(settings, connector)| Arc::new(Entry::new(settings, connector));
        let entries = entries.into_iter().map(entry).collect();
        let mailboxes = Mailboxes::new(shards);
        Wal(Arc::new(Shared { entries, node: Arc::clone(node), mailboxes }))
    }

    /// Starts a shard's part, before the shard's tasks run.
    pub fn start(&self, local: &Rc<Local>) {
        let (wal, open) = (self.clone(), RefCell::default());
        let streams = Rc::new(Streams { wal, local: Rc::clone(local), open });
        local.add_user(KIND, Rc::downgrade(&streams) as Weak<dyn LogUser>);
        self.0.mailboxes.serve(&local.shard, streams);
        for entry in &self.0.entries {
            if self.0.node.home_shard(&entry.log) == local.shard.id.index() {
                local.shard.spawn(watch_log(Rc::clone(local), Arc::clone(entry)));
                if local.shard.cluster.is_some() {
                    local.shard.spawn(relief::stand_by(Rc::clone(local), Arc::clone(entry)));
                }
            }
        }
    }

    /// The status of each entry.
    pub fn statuses(&self) -> Vec<Status> {
        self.0.entries.iter().map(|entry| entry.status().clone()).collect()
    }

    /// The same, with the server of each stream.
    pub fn reports(&self) -> Vec<Report> {
        self.0.entries.iter().map(|entry| entry.report()).collect()
    }

    /// Uploads all acknowledged WAL of a location. Only the node that owns its log can do so.
    pub async fn flush(&self, location: &Location) -> Result<(), RequestError> {
        self.at_home(location, |streams, entry| async move {
            let reactor = &streams.local.shard.reactor;
            let recovered = || streams.find(&entry).filter(|stream| stream.is_recovered.get());
            let deadline = reactor.clock().now().after(OPEN_TIME_MAX);
            while recovered().is_none() && reactor.clock().now() < deadline {
                reactor.sleep(RETRY_INTERVAL_MIN).await;
            }
            let stream = recovered().ok_or_else(|| streams.not_open(&entry))?;
            let failure = match reactor.timeout(FLUSH_TIME_MAX, stream.flush()).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(problem)) => problem.message().to_owned(),
                Err(_) => "the origin is too slow; try again".to_owned(),
            };
            Err(RequestError::Unavailable(format!("the stream cannot upload its WAL: {failure}")))
        })
        .await
    }

    /// Lets a stream that is stopped at a gap continue with the WAL that its server still has.
    pub async fn reset(&self, location: &Location) -> Result<(), RequestError> {
        self.at_home(location, |streams, entry| async move {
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
                let flushing = streams.local.shard.reactor.timeout(limit, stream.flush_durable());
                if !stream.is_recovered.get() || !matches!(flushing.await, Ok(Ok(()))) {
                    let stream = &entry.settings.name;
                    tracing::warn!(stream, "some WAL is only in the log; keep write_back.path");
                }
            })
        };
        for stopping in self.0.entries.iter().map(stop).collect::<Vec<_>>() {
            stopping.await;
        }
    }

    async fn at_home<F: Future<Output = Result<(), RequestError>> + 'static>(
        &self,
        location: &Location,
        work: impl FnOnce(Rc<Streams>, Arc<Entry>) -> F + Send + 'static,
    ) -> Result<(), RequestError> {
        let entry = self.0.entries.iter().find(|entry| entry.settings.location == *location);
        let entry = Arc::clone(entry.ok_or_else(|| RequestError::unknown(location))?);
        let home = self.0.node.home_shard(&entry.log);
        let result = self.0.mailboxes.run(home, move |streams| work(streams, entry)).await;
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

/// Adds the log to the layout, which needs the origin, and then reports what keeps it from opening.
async fn watch_log(local: Rc<Local>, entry: Arc<Entry>) {
    let StreamSettings { location, durability, .. } = &entry.settings;
    let report = |problem: Option<String>| {
        if entry.status().state == State::Waiting {
            entry.set_state(State::Waiting, problem.as_deref());
        }
    };
    let (bucket, prefix) = (&location.bucket, location.key(""));
    while let Err(error) = local.create_log(&entry.log, *durability, bucket, &prefix).await {
        report(Some(format!("its log cannot be opened: {error}")));
        let is_refused = matches!(error, LogError::Invalid(_));
        let pause = if is_refused { INVALID_RETRY_INTERVAL } else { RETRY_INTERVAL_MAX };
        local.shard.reactor.sleep(pause).await;
    }
    loop {
        report(local.log_problem(&entry.log));
        local.shard.reactor.sleep(RETRY_INTERVAL_MAX).await;
    }
}

/// The streams whose logs are open on a shard.
struct Streams {
    wal: Wal,
    local: Rc<Local>,
    open: RefCell<BTreeMap<LogName, Rc<Stream>>>,
}

impl Streams {
    fn entry(&self, name: &LogName) -> Option<&Arc<Entry>> {
        self.wal.0.entries.iter().find(|entry| entry.log == *name)
    }

    fn find(&self, entry: &Entry) -> Option<Rc<Stream>> {
        self.open.borrow().get(&entry.log).cloned()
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
    fn opened(self: Rc<Self>, log: Rc<Log>, records: Vec<Bytes>) {
        let Some(entry) = self.entry(log.name()).cloned() else { return };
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

    fn call(self: Rc<Self>, _: StreamId, _: Bytes) -> Pin<Box<dyn Future<Output = Option<Bytes>>>> {
        Box::pin(async { None })
    }

    fn is_busy(&self, name: &LogName) -> bool {
        self.open.borrow().get(name).is_some_and(|stream| !stream.is_cut_off())
    }

    fn standby(&self, name: &LogName) -> Option<Urgency> {
        self.entry(name).map(|_| Urgency::Now)
    }
}
