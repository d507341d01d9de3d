//! Waits for a statement's response, shows its progress meanwhile, and stops at Ctrl-C.
//! The body is a blocking reader, so that output of any size passes through a small buffer.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use nilas_base::{Clock, counted};
use rustix::fs::{FileType, fstat};
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinHandle;

use super::client::Client;
use crate::admin::{number, text};
use crate::exit::{Exit, Failure};
use crate::output::{is_ansi_terminal, size_text};
use crate::progress::Progress;

/// A statement that takes less than this shows no progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
const PROGRESS_REQUEST_TIME_MAX: Duration = Duration::from_secs(2);

/// One statement in flight. Dropping its request or body closes the connection, which cancels it.
pub(super) struct Transfer<'a> {
    runtime: &'a Runtime,
    interrupt: Signal,
    progress: Option<JoinHandle<()>>,
}

impl<'a> Transfer<'a> {
    pub(super) fn start(runtime: &'a Runtime, client: &Arc<Client>, sql: &str) -> Transfer<'a> {
        let _context = runtime.enter();
        let interrupt = signal(SignalKind::interrupt()).expect("SIGINT can be caught");
        let progress = is_ansi_terminal(&io::stderr())
            .then(|| runtime.spawn(show_progress(Arc::clone(client), sql.to_owned())));
        Transfer { runtime, interrupt, progress }
    }

    pub(super) fn wait<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Failure> {
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                _ = self.interrupt.recv() => Err(Exit::Interrupted.because(
                    "cancelled; a write that was already committing may have completed",
                )),
                result = work => Ok(result),
            }
        })
    }

    /// The body of the response. Unless the rows go to a file, they may reach the terminal, so progress ends.
    pub(super) fn read(mut self, body: Incoming) -> ResponseReader<'a> {
        if !fstat(io::stdout()).is_ok_and(|it| FileType::from_raw_mode(it.st_mode).is_file()) {
            self.erase_progress();
        }
        ResponseReader { transfer: self, body, chunk: Bytes::new(), failure: None }
    }

    fn erase_progress(&mut self) {
        if let Some(task) = self.progress.take() {
            task.abort();
            drop(self.runtime.block_on(task));
        }
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        self.erase_progress();
    }
}

async fn show_progress(client: Arc<Client>, sql: String) {
    let (mut progress, clock) = (Progress::on_terminal(0), Clock::system());
    let start = clock.now();
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
        let state = state(&client, &sql).await;
        let seconds = clock.now().since(start).as_secs_f64();
        progress.draw(&format!("{seconds:.1} s, {state}; Ctrl-C cancels"));
    }
}

/// The query's ID arrives only with its first rows, so it is found by its text, which the list may cut short.
async fn state(client: &Client, sql: &str) -> String {
    let queries = tokio::time::timeout(PROGRESS_REQUEST_TIME_MAX, client.queries()).await;
    let queries = queries.ok().and_then(Result::ok).unwrap_or_default();
    let is_this = |listed: &str| sql.starts_with(listed.trim_end_matches(['…', '.']));
    let candidates = queries.iter().filter(|it| it["sql"].as_str().is_some_and(is_this));
    match candidates.min_by_key(|it| number(&it["elapsed_ms"])) {
        Some(query) if query["index_build"].is_object() => {
            let [done, total] = ["done", "total"].map(|name| number(&query["index_build"][name]));
            let percent = done.saturating_mul(100) / total.max(1);
            format!("indexing: {done} of {} ({percent} %)", counted(total, "vector"))
        }
        Some(query) => format!(
            "{}: {} and {} read",
            text(&query["state"]),
            counted(number(&query["files_read"]), "file"),
            size_text(number(&query["bytes_read"])),
        ),
        None => "waiting".to_owned(),
    }
}

/// A response body. After a read error, [`ResponseReader::failure`] has the reason.
pub(super) struct ResponseReader<'a> {
    transfer: Transfer<'a>,
    body: Incoming,
    chunk: Bytes,
    pub(super) failure: Option<Failure>,
}

impl ResponseReader<'_> {
    /// `None` at the end of a complete response.
    pub(super) fn next_chunk(&mut self) -> Result<Option<Bytes>, Failure> {
        let frame = self.transfer.wait(self.body.frame())?.transpose().map_err(|_| {
            "the result is incomplete: the query failed after its first rows, or the connection \
             was lost; the log of nilas-query has the reason"
                .to_owned()
        })?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
    }
}

impl Read for ResponseReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            match self.next_chunk() {
                Ok(Some(chunk)) => self.chunk = chunk,
                Ok(None) => return Ok(0),
                Err(failure) => {
                    self.failure.get_or_insert(failure);
                    return Err(io::ErrorKind::Other.into());
                }
            }
        }
        let part = self.chunk.split_to(buffer.len().min(self.chunk.len()));
        buffer[..part.len()].copy_from_slice(&part);
        Ok(part.len())
    }
}
