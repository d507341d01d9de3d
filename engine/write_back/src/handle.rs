//! A node's write-back as the rest of the server sees it. Commands run on the first shard, which keeps the layout.
//! Readiness and metrics are read directly, and never wait for a shard.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use futures_util::future::join;
use nilas_cache::shard::Shard;
use nilas_durable::{Counter, Local, Mailboxes, Node};
use nilas_ec::mutation::Loss;
use nilas_ec::partition::{Backlog, Name, Selector};
use nilas_ec::store::Superblock;
use nilas_ec::{Geometry, StreamId};
use nilas_shards::File;
use tokio::sync::Semaphore;

use crate::bypass::Folders;
use crate::departure::Afterwards;
use crate::multipart::tee;
use crate::pace::Pace;
use crate::put::early;
use crate::service::Service;
use crate::{
    Commit, Error, LossForecast, Metrics, Settings, Status, commit, departure, loss, policy, status,
};

/// A node's write-back; clones share it. Its futures work on any executor.
#[derive(Clone)]
pub struct WriteBack(Arc<Shared>);

/// What the shards share.
pub(crate) struct Shared {
    pub(crate) settings: Settings,
    pub(crate) node: Arc<Node>,
    pub(crate) counters: Counters,
    /// A permit for each byte of the bodies that are sent to the origin while they are staged.
    pub(crate) tee_bytes: Arc<Semaphore>,
    /// A permit for each of those PUTs whose outcome an owner may be waiting for.
    pub(crate) finishing_puts: Semaphore,
    pub(crate) pace: Arc<Pace>,
    pub(crate) folders: Folders,
    /// Set once the origin has said whether the node may write the aliases of deferred uploads.
    pub(crate) may_write_aliases: OnceLock<bool>,
    /// The backlog of each partition that this node owns, as of its last tick.
    backlogs: Mutex<BTreeMap<(StreamId, u64), Backlog>>,
    mailboxes: Mailboxes<Service>,
}

/// See the fields of [`Metrics`].
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) puts_inline: Counter,
    pub(crate) puts_staged: Counter,
    pub(crate) puts_relayed: Counter,
    pub(crate) puts_failed: Counter,
    pub(crate) parts_staged: Counter,
    pub(crate) parts_relayed: Counter,
    pub(crate) completions: Counter,
    pub(crate) uploads: Counter,
    pub(crate) upload_retries: Counter,
}

impl Shared {
    /// By partition and term.
    pub(crate) fn backlogs(&self) -> MutexGuard<'_, BTreeMap<(StreamId, u64), Backlog>> {
        self.backlogs.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for WriteBack {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "WriteBack({})", self.0.node.superblock.store)
    }
}

impl WriteBack {
    /// For a formatted store. `seed` must differ at each start.
    pub fn new(
        settings: Settings,
        file: File,
        superblock: Superblock,
        shards: u16,
        seed: u64,
    ) -> WriteBack {
        let durable = nilas_durable::Settings {
            layout_bucket: settings.layout_bucket.clone(),
            layout_key: settings.layout_key.clone(),
            chunk_bytes: settings.chunk_bytes,
            repair_delay: settings.repair_delay,
        };
        WriteBack(Arc::new(Shared {
            settings,
            node: Node::new(durable, file, superblock, shards, seed),
            counters: Counters::default(),
            tee_bytes: Arc::new(Semaphore::new(tee::BYTES_MAX)),
            finishing_puts: Semaphore::new(early::FINISHING_MAX as usize),
            pace: Arc::default(),
            folders: Folders::default(),
            may_write_aliases: OnceLock::new(),
            backlogs: Mutex::default(),
            mailboxes: Mailboxes::new(shards),
        }))
    }

    /// Starts a shard's part, before any of the shard's tasks has run. The users of named logs add themselves to the result.
    pub fn start(&self, shard: &Rc<Shard>) -> Rc<Local> {
        let service = Service::start(Arc::clone(&self.0), shard);
        if shard.id.0 == 0 {
            shard.spawn(policy::advance(Rc::clone(&service)));
        }
        let local = Rc::clone(&service.local);
        self.0.mailboxes.serve(shard, service);
        local
    }

    /// The node's durable logs.
    pub fn durable(&self) -> &Arc<Node> {
        &self.0.node
    }

    /// Why the node should get no requests: it does not know the layout yet, is cut off from the other members or the
    /// origin, or its store hangs.
    pub fn unready_reason(&self) -> Option<String> {
        let view = self.0.node.view();
        match view.is_known {
            true => self
                .0
                .node
                .admission_problem()
                .or_else(|| self.0.node.isolation())
                .or_else(|| Some(self.0.node.impairment()?.explanation().to_owned())),
            false => status::problem(&view),
        }
    }

    /// This node's figures.
    pub fn metrics(&self) -> Metrics {
        status::metrics(&self.0)
    }

    /// How many named logs of the cluster are in each [state](crate::LogStatus::state), as this node sees them.
    pub fn named_log_counts(&self) -> [(&'static str, u64); 4] {
        status::count_logs(&self.0.node)
    }

    /// The bucket and prefix of each policy that this node knows.
    pub fn prefixes(&self) -> Vec<(String, String)> {
        let view = self.0.node.view();
        view.layout.policies.iter().map(|it| (it.bucket.clone(), it.prefix.clone())).collect()
    }

    async fn run<R: Send + 'static, F: Future<Output = Result<R, Error>> + 'static>(
        &self,
        work: impl FnOnce(Rc<Service>) -> F + Send + 'static,
    ) -> Result<R, Error> {
        let stopping = || Error::Unavailable("the node is stopping".to_owned());
        self.0.mailboxes.run(0, work).await.ok_or_else(stopping)?
    }

    /// The state of the whole cluster's write-back. Every store in use completes a sync for it.
    pub async fn status(&self) -> Result<Status, Error> {
        self.run(|service| async move { Ok(status::report(&service).await) }).await
    }

    /// Only its fields up to `logs`. The simulator polls this, because the syncs and layout reads of a full status
    /// could hide the faults that it looks for.
    pub async fn passive_status(&self) -> Result<Status, Error> {
        self.run(|service| async move { Ok(status::gather(&service).await) }).await
    }

    /// Whether the backlogs in the nodes' [`WriteBack::metrics`] add up to the whole, as far as this node can tell.
    pub fn is_backlog_complete(&self) -> bool {
        status::is_own_backlog_complete(&self.0)
    }

    /// Probes the origin and announces a policy, which the nodes then activate. Returns warnings.
    pub async fn enable(
        &self,
        bucket: String,
        prefix: String,
        tolerate: u8,
        geometry: Option<Geometry>,
    ) -> Result<Vec<String>, Error> {
        let scope = Name { bucket, key: prefix };
        self.run(move |service| async move {
            policy::enable(&service, &scope, tolerate, geometry).await
        })
        .await
    }

    /// Waits until the origin has the writes so far, under a bucket and prefix or everywhere.
    pub async fn flush(&self, scope: Option<(String, String)>) -> Result<(), Error> {
        self.run(|service| async move { policy::flush(&service, name_of(scope)).await }).await
    }

    /// The same for the objects under a bucket and prefix and the data files elsewhere, or for all objects.
    pub async fn barrier(&self, location: Option<(String, String)>) -> Result<(), Error> {
        self.run(|service| async move {
            service.wait_for_layout().await?;
            service.flush(Selector::Commit(name_of(location))).await
        })
        .await
    }

    /// The same for the files that a commit names. If they are not all known, it waits for all objects. It returns true,
    /// which tells the caller that nothing is left to wait for.
    pub async fn commit_barrier(&self, commit: Commit) -> Result<bool, Error> {
        self.run(|service| async move {
            service.wait_for_layout().await?;
            commit::before_catalog_commit(&service, commit).await.map(|()| true)
        })
        .await
    }

    /// Stops new write-back under one policy or all. The nodes remove a policy once the origin has its writes.
    pub async fn drain(&self, scope: Option<(String, String)>) -> Result<(), Error> {
        self.run(|service| async move { policy::drain(&service, name_of(scope)).await }).await
    }

    /// Drops a stuck version. Caches may still hold it, so the caller purges the key.
    pub async fn discard(&self, bucket: String, key: String) -> Result<(), Error> {
        self.run(|service| async move { policy::discard(&service, Name { bucket, key }).await })
            .await
    }

    /// What [`WriteBack::accept_loss`] would do to each log that cannot be recovered. Either can take 15 s, to give the
    /// missing nodes time to object.
    pub async fn forecast_loss(&self) -> Result<Vec<LossForecast>, Error> {
        self.run(|service| async move { loss::forecast(&service).await }).await
    }

    /// Waits until nothing depends on the store of this node, whose clients are done, but not much longer than `limit`.
    /// Returns what still may. If that is nothing, the store can be erased. A node that exits afterwards in any case
    /// deposits the logs that have not moved in time with members that stay, which ends its part in them.
    pub async fn leave(&self, limit: Duration, then: Afterwards) -> Vec<String> {
        if Loss::StopLeavesBacklog.is_planted() {
            return Vec::new();
        }
        let leaving = move |service: Rc<Service>| async move {
            Ok(departure::leave(&service, limit, then).await)
        };
        self.run(leaving).await.unwrap_or_else(|error| vec![format!("whatever it holds ({error})")])
    }

    /// Prepares the node's exit, once its clients are done: its uploads in flight end, so that none stays unresolved.
    /// Takes 16 s at most.
    pub async fn stop(&self) {
        let early_puts = async {
            match self.0.finishing_puts.try_acquire_many(early::FINISHING_MAX) {
                Ok(all) => all.forget(),
                Err(_) => _ = self.0.mailboxes.run(0, early::stop).await,
            }
        };
        join(early_puts, self.0.node.stop()).await;
    }

    /// Lets an unavailable partition or named log go on with the replicas that remain. The caller purges the policies' prefixes.
    pub async fn accept_loss(&self, partition: u64) -> Result<(), Error> {
        self.run(move |service| async move { loss::accept(&service, StreamId(partition)).await })
            .await
    }

    /// Whether anything may depend on the store of this node, which is draining. Once not, it takes no log over again.
    pub async fn is_needed(&self) -> bool {
        self.run(|service| async move { Ok(departure::is_needed(&service).await) })
            .await
            .unwrap_or(true)
    }
}

fn name_of(scope: Option<(String, String)>) -> Option<Name> {
    scope.map(|(bucket, key)| Name { bucket, key })
}
