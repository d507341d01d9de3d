//! File reads, writes and syncs for the epoll backend. They run on a few threads, because epoll
//! cannot wait for regular files. Buffers move to the thread and back, so dropping the waiting task
//! is safe.

use std::collections::VecDeque;
use std::io::{self, IoSlice, IoSliceMut};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;

use crossbeam_queue::SegQueue;

use crate::io::buffer::{Buffer, advance_all};
use crate::io::doorbell::Doorbell;
use crate::io::file::File;
use crate::io::gather::GatherList;
use crate::ring::{Operation, Outcome, Token};
use crate::sys::file::{read_vectored_at, write_vectored_at};

/// Concurrent disk operations per shard. More threads gain little on the machines that need this
/// backend.
const DISK_THREADS_MAX: usize = 4;

/// A lazily started thread pool with request and completion queues. The queues are bounded by the
/// shard's operations in flight.
pub(super) struct DiskPool {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

struct Shared {
    requests: Mutex<RequestQueue>,
    has_request: Condvar,
    done: SegQueue<(Token, Done)>,
    doorbell: Doorbell,
}

#[derive(Default)]
struct RequestQueue {
    waiting: VecDeque<(Token, DiskRequest)>,
    idle_threads: usize,
    closed: bool,
}

enum DiskRequest {
    Read(File, Vec<Buffer>, u64),
    Write(File, GatherList, u64),
    Sync(File),
}

enum Done {
    Read(io::Result<usize>, Vec<Buffer>),
    Written(io::Result<usize>, Buffer),
    Synced(io::Result<()>),
}

impl DiskPool {
    pub(super) fn new(doorbell: Doorbell) -> DiskPool {
        let shared = Arc::new(Shared {
            requests: Mutex::default(),
            has_request: Condvar::new(),
            done: SegQueue::new(),
            doorbell,
        });
        DiskPool { shared, threads: Vec::new() }
    }

    pub(super) fn start(&mut self, token: Token, operation: Operation) {
        let request = match operation {
            Operation::ReadAt { file, buffers, offset_bytes } => {
                DiskRequest::Read(file, buffers, offset_bytes)
            }
            Operation::WriteAt { file, bytes, offset_bytes } => {
                DiskRequest::Write(file, bytes, offset_bytes)
            }
            Operation::Sync { file } => DiskRequest::Sync(file),
            other => unreachable!("not a disk operation: {other:?}"),
        };
        let mut requests = self.shared.requests();
        requests.waiting.push_back((token, request));
        let all_busy = requests.idle_threads < requests.waiting.len();
        drop(requests);
        if all_busy && self.threads.len() < DISK_THREADS_MAX {
            let shared = Arc::clone(&self.shared);
            self.threads.push(std::thread::spawn(move || shared.work()));
        }
        self.shared.has_request.notify_one();
    }

    /// The next finished operation.
    pub(super) fn take_done(&self) -> Option<(Token, Outcome)> {
        let (token, done) = self.shared.done.pop()?;
        let outcome = match done {
            Done::Read(result, buffers) => Outcome::Read(result, buffers),
            Done::Written(result, buffer) => Outcome::Written(result, buffer),
            Done::Synced(result) => Outcome::Synced(result),
        };
        Some((token, outcome))
    }

    pub(super) fn has_done(&self) -> bool {
        !self.shared.done.is_empty()
    }
}

impl Drop for DiskPool {
    fn drop(&mut self) {
        self.shared.requests().closed = true;
        self.shared.has_request.notify_all();
        for thread in self.threads.drain(..) {
            let ended = thread.join();
            debug_assert!(ended.is_ok(), "a disk thread does not panic");
        }
    }
}

impl Shared {
    fn requests(&self) -> std::sync::MutexGuard<'_, RequestQueue> {
        self.requests.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn work(&self) {
        while let Some((token, request)) = self.next() {
            let done = request.execute();
            self.done.push((token, done));
            self.doorbell.ring();
        }
    }

    /// Waits for a request. Returns `None` when the pool is closed.
    fn next(&self) -> Option<(Token, DiskRequest)> {
        let mut requests = self.requests();
        loop {
            if requests.closed {
                return None;
            }
            if let Some(request) = requests.waiting.pop_front() {
                return Some(request);
            }
            requests.idle_threads += 1;
            requests = self.has_request.wait(requests).unwrap_or_else(PoisonError::into_inner);
            requests.idle_threads -= 1;
        }
    }
}

impl DiskRequest {
    fn execute(self) -> Done {
        match self {
            DiskRequest::Read(file, mut buffers, offset_bytes) => {
                let rooms = buffers.iter_mut().map(|buffer| IoSliceMut::new(buffer.unfilled_mut()));
                let mut rooms: Vec<IoSliceMut<'_>> = rooms.collect();
                let file = file.as_std();
                let read = file.and_then(|file| read_vectored_at(file, &mut rooms, offset_bytes));
                advance_all(&mut buffers, *read.as_ref().unwrap_or(&0));
                Done::Read(read, buffers)
            }
            DiskRequest::Write(file, bytes, offset_bytes) => {
                let slices: Vec<IoSlice<'_>> = bytes.slices().map(IoSlice::new).collect();
                let written =
                    file.as_std().and_then(|file| write_vectored_at(file, &slices, offset_bytes));
                Done::Written(written, bytes.into_buffer())
            }
            DiskRequest::Sync(file) => {
                Done::Synced(file.as_std().and_then(std::fs::File::sync_data))
            }
        }
    }
}
