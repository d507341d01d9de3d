//! Makes the node the synchronous standby of a database while that is awake.
//!
//! The node forgets its streams when it restarts, so [`attach`] is repeated for as long as a server runs. The WAL stays in
//! the node's log meanwhile, and [`detach`] uploads it with or without a server. `leftovers` detaches what a failure or a
//! killed process has left behind.

mod leftovers;
mod node;

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nilas_http::AdminToken;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::Notify;

pub(crate) use self::leftovers::serve;
use self::node::{Node, State, Status};
use crate::databases::Databases;
use crate::shared::error::{ErrorKind, Result};
use crate::shared::platform::Platform;
use crate::shared::record::{Durability, Record};

/// Awake databases share a status of up to this age, because a busy node responds to few admin requests a second.
const STATUS_AGE_MAX: Duration = Duration::from_millis(1500);
/// How long a new stream may take to acknowledge WAL, and the pauses between the looks at it.
const START_TIME_MAX: Duration = Duration::from_secs(60);
const START_PAUSE_MIN: Duration = Duration::from_millis(20);
const START_PAUSE_MAX: Duration = Duration::from_secs(1);

/// How a database's WAL reaches the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Method {
    /// Each commit waits for the node.
    Streaming,
    /// Postgres runs `nilas wal archive`.
    Archiving,
}

/// The stream of one archive.
#[derive(Clone)]
pub(crate) struct Stream {
    /// `wal_ID_N`, which is also the replication role, the slot and the name of the standby.
    pub name: String,
    pub password: String,
    /// `s3://…/_nilas/databases/ID/N`.
    pub location: String,
    /// Without one, the log has the cluster's tolerance.
    pub durability: Option<Durability>,
}

/// The streams that this process wants.
pub(crate) struct Streams {
    node: Node,
    /// By name.
    attached: Mutex<BTreeMap<String, Attachment>>,
    may_have_leftovers: Notify,
}

#[derive(Default)]
struct Attachment {
    /// Until then, a stream of this name on the node may have the address or password of an earlier process.
    is_confirmed: bool,
    problem: Option<String>,
}

impl Streams {
    pub(crate) fn new(platform: &Platform, admin_token: AdminToken) -> Self {
        let node = Node::new(platform, admin_token);
        Self { node, attached: Mutex::default(), may_have_leftovers: Notify::new() }
    }

    fn attached(&self) -> MutexGuard<'_, BTreeMap<String, Attachment>> {
        self.attached.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// It follows from the configuration alone, so an outage never changes it.
pub(crate) fn method(databases: &Databases, record: &Record) -> Result<Method> {
    let config = &databases.platform.config;
    let is_quorum = record.database().durability == Durability::Quorum;
    if is_quorum && (config.write_back.is_none() || config.cluster.is_none()) {
        return Err(ErrorKind::InvalidInput.error(
            "the durability quorum needs [write_back] and [cluster] in the configuration of the \
             node and of nilas-platform; add them, or choose local",
        ));
    }
    Ok(if config.write_back.is_some() { Method::Streaming } else { Method::Archiving })
}

/// Attaches a stream unless the node has it. The node connects at once, but this does not wait for that.
/// [`ErrorKind::Conflict`] means that the stream has stopped, because the server's WAL does not continue the archive.
pub(crate) async fn attach(databases: &Databases, stream: &Stream) -> Result<()> {
    refresh(databases, stream, STATUS_AGE_MAX).await.map(drop)
}

/// Attaches a stream, and waits until the node acknowledges its WAL.
pub(crate) async fn streaming(databases: &Databases, stream: &Stream) -> Result<()> {
    let clock = &databases.platform.clock;
    let (deadline, mut pause) = (clock.now().after(START_TIME_MAX), START_PAUSE_MIN);
    loop {
        let status = refresh(databases, stream, pause).await?;
        if status.state == State::Streaming {
            return Ok(());
        }
        if clock.now() >= deadline {
            let cause = status.problem().unwrap_or_else(|| "the node receives no WAL".to_owned());
            return Err(ErrorKind::Unavailable.error(format!(
                "{cause}; check that the node reaches platform.postgres_listen at platform.host"
            )));
        }
        pause = START_PAUSE_MAX.min(pause * 3 / 2);
        tokio::time::sleep(pause).await;
    }
}

/// Succeeds once the bucket has all commits that were acknowledged before the call.
pub(crate) async fn flush(databases: &Databases, stream: &Stream) -> Result<()> {
    let Streams { node, .. } = &databases.streams;
    let is_attached = databases.streams.attached().contains_key(&stream.name);
    if is_attached && node.flush(&stream.location).await? {
        return Ok(());
    }
    // No node runs it, but its log may be left. If its server runs, the next `attach` restores it.
    node.detach(&stream.name, &stream.location).await
}

/// Succeeds once the bucket has all acknowledged commits, and the node accepts no more. It needs neither a server nor an
/// earlier [`attach`]. A failure loses nothing, and the rest is done in the background.
pub(crate) async fn detach(databases: &Databases, stream: &Stream) -> Result<()> {
    let streams = &databases.streams;
    streams.attached().remove(&stream.name);
    // Even if this succeeds, a request of a cancelled `attach` may still be on its way.
    streams.may_have_leftovers.notify_one();
    streams.node.detach(&stream.name, &stream.location).await
}

/// Why the commits of an awake database wait, or do not reach the bucket.
pub(crate) fn problem(databases: &Databases, database_id: &str) -> Option<String> {
    let (attached, prefix) = (databases.streams.attached(), format!("wal_{database_id}_"));
    let mut own = attached.iter().filter(|(name, _)| name.starts_with(&prefix));
    own.find_map(|(_, attachment)| attachment.problem.clone())
}

async fn refresh(databases: &Databases, stream: &Stream, age_max: Duration) -> Result<Status> {
    let streams = &databases.streams;
    let is_confirmed = streams.attached().entry(stream.name.clone()).or_default().is_confirmed;
    let finding = async {
        if is_confirmed {
            let page = streams.node.page(age_max).await?;
            let status = page.streams.iter().find(|it| it.name == stream.name);
            if let Some(status) = status.filter(|it| it.state != State::Waiting) {
                return Ok(status.clone());
            }
        }
        streams.node.attach(&stream.name, settings(&databases.platform, stream)).await
    };
    let result: Result<Status> = finding.await;
    if let Some(attachment) = streams.attached().get_mut(&stream.name) {
        attachment.is_confirmed |= result.is_ok();
        attachment.problem = match &result {
            Ok(status) => status.problem(),
            Err(error) => Some(error.message.clone()),
        };
    }
    let status = result?;
    if status.state == State::Stopped {
        return Err(ErrorKind::Conflict.error(status.problem().unwrap_or_default()));
    }
    Ok(status)
}

fn settings(platform: &Platform, stream: &Stream) -> Value {
    let (host, port) = platform.advertised(platform.settings.postgres_listen);
    let mode = if platform.acceptor.is_some() { "require" } else { "disable" };
    // The port ends TLS, so Postgres has no channel to bind the login to.
    let connection = format!(
        "postgres://{}@{host}:{port}?sslmode={mode}&channel_binding=disable&require_auth=scram-sha-256",
        stream.name
    );
    let mut settings = json!({
        "location": stream.location,
        "connection": connection,
        "password": stream.password,
    });
    if let Some(durability) = stream.durability {
        settings["durability"] = json!(durability);
    }
    settings
}
