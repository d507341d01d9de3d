//! Runs work on a chosen shard, from any thread. Unlike `Exchange`, it has no slots to wait for, so the handlers of the
//! cache's calls can use it without a risk of deadlock. Its users bound what they have in flight.

use std::rc::Rc;
use std::sync::{Mutex, PoisonError};

use nilas_cache::shard::Shard;
use tokio::sync::{mpsc, oneshot};

type Job<T> = Box<dyn FnOnce(&Shard, Rc<T>) + Send>;

/// A queue to each shard's `T`.
pub struct Mailboxes<T> {
    senders: Vec<mpsc::UnboundedSender<Job<T>>>,
    receivers: Mutex<Vec<Option<mpsc::UnboundedReceiver<Job<T>>>>>,
}

impl<T: 'static> Mailboxes<T> {
    /// For so many shards.
    pub fn new(shards: u16) -> Mailboxes<T> {
        let channels = (0..shards).map(|_| mpsc::unbounded_channel());
        let (senders, receivers) = channels.map(|(sender, it)| (sender, Some(it))).unzip();
        Mailboxes { senders, receivers: Mutex::new(receivers) }
    }

    /// The number of shards.
    pub fn shards(&self) -> usize {
        self.senders.len()
    }

    /// Runs a shard's work from now on. That keeps `state` alive for as long as the shard runs.
    pub fn serve(&self, shard: &Rc<Shard>, state: Rc<T>) {
        let mut receivers = self.receivers.lock().unwrap_or_else(PoisonError::into_inner);
        let mut jobs = receivers[shard.id.index()].take().expect("a shard starts once");
        let serving = Rc::clone(shard);
        shard.spawn(async move {
            while let Some(job) = jobs.recv().await {
                job(&serving, Rc::clone(&state));
            }
        });
    }

    /// Starts `work` as a task of a shard, which goes on if the result is dropped. `None` if the shard has stopped.
    pub fn run<R, F, W>(
        &self,
        shard: usize,
        work: W,
    ) -> impl Future<Output = Option<R>> + use<T, R, F, W>
    where
        R: Send + 'static,
        F: Future<Output = R> + 'static,
        W: FnOnce(Rc<T>) -> F + Send + 'static,
    {
        let (reply, result) = oneshot::channel();
        let job: Job<T> = Box::new(move |shard, state| {
            let task = work(state);
            shard.spawn(async move { drop(reply.send(task.await)) });
        });
        // A job that cannot be sent is dropped, and `reply` with it.
        let _ = self.senders[shard].send(job);
        async { result.await.ok() }
    }
}
