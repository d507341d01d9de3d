//! Starts the shards' threads and opens their I/O backends, before any shard is assembled.
//! The probe opens a single ring, but the kernel may refuse a later one. Shards pass sockets to each other, so they
//! then all fall back to epoll together.

use std::io;
use std::sync::mpsc;
use std::thread::JoinHandle;

use nilas_config::ServerConfig;
use nilas_shards::{Ring, RingBody, RingChoice, RingOptions, go_first, open_ring, pin_to_core};

use super::{StartError, placement};

type Work = Box<dyn FnOnce(Box<dyn Ring>) + Send>;

/// A thread that has its core and its ring. It ends if this is dropped.
pub(super) struct IdleThread {
    thread: JoinHandle<()>,
    work: mpsc::Sender<Work>,
}

impl IdleThread {
    pub(super) fn run(self, work: impl FnOnce(Box<dyn Ring>) + Send + 'static) -> JoinHandle<()> {
        self.work.send(Box::new(work)).expect("an idle thread waits for its work");
        self.thread
    }
}

/// What a shard could not get.
enum Refused {
    Thread(io::Error),
    Core(io::Error),
    Ring(io::Error),
}

/// A thread for each shard, and the backend that they use: `wanted`, or epoll if `server.ring` allows that.
pub(super) fn open(
    server: &ServerConfig,
    wanted: RingBody,
) -> Result<(Vec<IdleThread>, RingBody), StartError> {
    let cores = placement::shard_cores(server).map_err(StartError::Placement)?;
    let mut threads = Vec::new();
    for shard in 0..server.shard_count {
        match spawn(shard, cores.get(usize::from(shard)).copied(), wanted) {
            Ok(thread) => threads.push(thread),
            Err(refused @ Refused::Ring(_))
                if wanted == RingBody::IoUring && server.ring == RingChoice::Auto =>
            {
                tracing::warn!(
                    "the node uses epoll, which costs more CPU time per request, because shard {shard} {}",
                    refused.explain(wanted)
                );
                // Their descriptors must be free before the next attempt.
                for IdleThread { thread, work } in threads {
                    drop(work);
                    let _ = thread.join();
                }
                return open(server, RingBody::Epoll);
            }
            Err(refused) => {
                let cause = io::Error::other(format!("it {}", refused.explain(wanted)));
                return Err(StartError::Shard { shard, cause });
            }
        }
    }
    Ok((threads, wanted))
}

fn spawn(shard: u16, core: Option<usize>, backend: RingBody) -> Result<IdleThread, Refused> {
    let (report, outcome) = mpsc::channel();
    let (work, next_work) = mpsc::channel::<Work>();
    let run = move || match prepare(shard, core, backend) {
        Ok(ring) => {
            if report.send(Ok(())).is_ok()
                && let Ok(work) = next_work.recv()
            {
                work(ring);
            }
        }
        Err(refused) => drop(report.send(Err(refused))),
    };
    let builder = std::thread::Builder::new().name(format!("nilas-shard-{shard}"));
    let thread = builder.spawn(run).map_err(Refused::Thread)?;
    outcome.recv().map_err(|ended| Refused::Thread(io::Error::other(ended)))??;
    Ok(IdleThread { thread, work })
}

fn prepare(shard: u16, core: Option<usize>, backend: RingBody) -> Result<Box<dyn Ring>, Refused> {
    if let Some(core) = core {
        pin_to_core(core).map_err(Refused::Core)?;
    }
    // Where the control threads share its core, what clients wait for goes before what is fetched.
    if let Err(error) = go_first() {
        tracing::debug!(shard, %error, "cannot raise the shard's scheduling priority");
    }
    open_ring(backend, RingOptions::default()).map_err(Refused::Ring)
}

impl Refused {
    /// The rest of a sentence about the shard.
    fn explain(&self, backend: RingBody) -> String {
        match self {
            Refused::Thread(error) => format!(
                "cannot get a thread ({error}); raise the limit of tasks (`ulimit -u`, TasksMax= in \
                 systemd, `--pids-limit` in Docker), or lower server.shards"
            ),
            Refused::Core(error) => {
                format!("cannot be pinned to its core ({error}); set server.pin = false")
            }
            Refused::Ring(error) if error.kind() == io::ErrorKind::OutOfMemory => format!(
                "cannot set up {backend} ({error}); raise the limit of locked memory, which all \
                 processes of a user share (`ulimit -l`, LimitMEMLOCK= in systemd, `--ulimit memlock=-1` \
                 in Docker), or lower server.shards"
            ),
            Refused::Ring(error) => format!(
                "cannot set up {backend} ({error}); check the limit of open files (`ulimit -n`, \
                 LimitNOFILE= in systemd), or lower server.shards"
            ),
        }
    }
}
