//! Caches large and multipart uploads. Blocks are keyed by version and offset, and neither is known while a part
//! passes. So its bytes are first *staged* in the data stores, under an ID that no read can name. They are protected
//! like any written data and then evicted, which bounds their memory and disposes of abandoned uploads.
//!
//! When the origin has completed the object, its home shard on its owner node *assembles* it: it moves the staged bytes
//! from all members into the version's blocks. A byte gets there only if
//!
//! 1. the origin accepted its part, with the ETag that the completion lists for that number;
//! 2. the lengths of all listed parts before it, or of all after it, are known; and
//! 3. a HEAD shows the ETag of the completion, and a length that agrees with the parts.
//!
//! Whatever is missing is fetched by its first reader. Small PUTs take a shorter path, `home::written`.
//!
//! | Module | Job |
//! |---|---|
//! | `headers` | Which uploads a GET would return unchanged |
//! | `parts` | The node's table of parts, and where they lie in an object; no I/O |
//! | `staging` | Moves bytes into, between and out of the stores |
//! | `assemble` | The home's task for one object, and the reads that wait for it |
//! | `member` | Requests to the members that have parts, or own the key |

pub(crate) mod assemble;
pub(crate) mod headers;
pub(crate) mod member;
pub(crate) mod parts;
pub(crate) mod staging;

use std::cell::Cell;
use std::rc::{Rc, Weak};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use nilas_base::ShardId;
use tokio::sync::{mpsc, oneshot};

use crate::shard::Shard;
use assemble::Assemblies;
use parts::PartTable;

/// Jobs that wait for one shard.
const JOBS_MAX: usize = 256;

/// Work for another shard. It never waits, so a queue always drains.
type Job = Box<dyn FnOnce(&Rc<Shard>) + Send>;

/// The upload state that all shards of a node share.
pub struct Uploads {
    parts: Mutex<PartTable>,
    queues: Box<[OnceLock<mpsc::Sender<Job>>]>,
    pub(crate) caches_data_files: bool,
}

/// One shard's state.
pub(crate) struct ShardUploads {
    pub(crate) node: Arc<Uploads>,
    /// The memory of segments that wait for more bytes from their clients.
    open_bytes: Cell<u64>,
    assemblies: Assemblies,
}

impl Uploads {
    /// With `caches_data_files`, the node caches the data files of tables in addition to what
    /// `NodeSettings::write_allocate` selects.
    pub fn new(shards: u16, caches_data_files: bool) -> Uploads {
        let queues = (0..shards).map(|_| OnceLock::new()).collect();
        Uploads { parts: Mutex::default(), queues, caches_data_files }
    }

    /// Lets a shard take part. Without this, it caches only small PUTs.
    pub fn start(self: &Arc<Self>, shard: &Rc<Shard>) {
        let (queue, jobs) = mpsc::channel(JOBS_MAX);
        if self.queues[shard.id.index()].set(queue).is_ok() {
            shard.home.written.borrow_mut().uploads = Some(Rc::new(ShardUploads {
                node: Arc::clone(self),
                open_bytes: Cell::new(0),
                assemblies: Assemblies::default(),
            }));
            shard.spawn(run_jobs(Rc::downgrade(shard), jobs));
        }
    }

    /// For a purge. Parts do not know their keys, and their completion can reach its owner node after the purge has.
    pub(crate) fn discard_all(&self) {
        let parts = self.parts().take_all();
        staging::discard(self, &parts);
    }

    pub(crate) fn parts(&self) -> MutexGuard<'_, PartTable> {
        self.parts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn queue(&self, shard: ShardId) -> Option<&mpsc::Sender<Job>> {
        self.queues.get(shard.index())?.get()
    }

    /// Queues a job, unless the queue is full.
    fn try_run_on(&self, shard: ShardId, job: impl FnOnce(&Rc<Shard>) + Send + 'static) -> bool {
        self.queue(shard).is_some_and(|queue| queue.try_send(Box::new(job)).is_ok())
    }

    /// Runs a job after those that are queued; `None` if the shard is not running.
    async fn run_on<T: Send + 'static>(
        &self,
        shard: ShardId,
        job: impl FnOnce(&Rc<Shard>) -> T + Send + 'static,
    ) -> Option<T> {
        let (reply, result) = oneshot::channel();
        let job: Job = Box::new(move |shard| drop(reply.send(job(shard))));
        self.queue(shard)?.send(job).await.ok()?;
        result.await.ok()
    }
}

impl Shard {
    /// Runs a job on another shard; `None` if that is not running. The job cannot wait, so any task may wait for it.
    pub(crate) async fn run_on(
        &self,
        shard: ShardId,
        job: impl FnOnce(&Rc<Shard>) + Send + 'static,
    ) -> Option<()> {
        self.uploads()?.node.run_on(shard, job).await
    }

    pub(crate) fn uploads(&self) -> Option<Rc<ShardUploads>> {
        self.home.written.borrow().uploads.clone()
    }
}

async fn run_jobs(shard: Weak<Shard>, mut jobs: mpsc::Receiver<Job>) {
    while let Some(job) = jobs.recv().await {
        let Some(shard) = shard.upgrade() else { return };
        job(&shard);
    }
}
