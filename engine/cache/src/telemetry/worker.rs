//! A thread for one consumer, so that a hung disk or collector stalls nothing else.

use std::sync::Mutex;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use nilas_shards::give_way;

/// How long shutdown waits for the last flush.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(2);

/// Flushes periodically, and once more when it is dropped.
pub(super) struct Worker {
    stop: Sender<()>,
    ended: Mutex<Receiver<()>>,
}

impl Worker {
    pub(super) fn start(
        name: &str,
        interval: Duration,
        mut flush: impl FnMut() + Send + 'static,
    ) -> Result<Worker, String> {
        let ((stop, stopped), (ending, ended)) = (mpsc::channel(), mpsc::channel());
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
            give_way_to_shards();
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                flush();
            }
            flush();
            drop(ending);
        });
        thread.map_err(|error| format!("the thread {name} cannot start: {error}"))?;
        Ok(Worker { stop, ended: Mutex::new(ended) })
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        if let (Ok(()), Ok(ended)) = (self.stop.send(()), self.ended.get_mut()) {
            let _ = ended.recv_timeout(FLUSH_TIME_MAX);
        }
    }
}

/// Lowers the priority of the calling control or admin thread, which shares the shards' cores if there are no others.
pub fn give_way_to_shards() {
    if let Err(error) = give_way() {
        tracing::debug!(%error, "cannot lower the scheduling priority of a control thread");
    }
}
