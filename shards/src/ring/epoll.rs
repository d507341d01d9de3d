//! The epoll backend, for machines that deny io_uring. Socket operations are attempted without
//! blocking (`attempt`), and retried when epoll reports that the socket is ready. File operations
//! run on a small thread pool (`disk`).

mod attempt;
mod disk;

use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::rc::Rc;
use std::time::Duration;

use nilas_base::HashMap;

use super::{Completion, Operation, Outcome, Ring, RingBody, RingOptions, RingWait, Token};
use crate::io::doorbell::Doorbell;
use crate::io::endpoint::{Endpoint, EndpointKey};
use crate::io::paths::PathRequest;
use crate::sys::epoll::{Poller, Readiness};
use crate::sys::eventfd::EventFd;
use crate::sys::provided::BufferPool;
use crate::sys::socket;
use crate::sys::splice::Splicer;
use attempt::{Attempt, Attempted};
use disk::DiskPool;

pub(crate) struct EpollRing {
    poller: Poller,
    doorbell: Doorbell,
    heads: Rc<BufferPool>,
    disk: DiskPool,
    splicer: Splicer,
    /// By descriptor. An entry outlives its socket until the descriptor is reused.
    sockets: HashMap<i32, Watched>,
    /// Indexed by `Token::index`.
    in_flight: Vec<Option<InFlight>>,
    /// Operations that may be able to make progress, each listed at most once.
    runnable: VecDeque<Token>,
    finished: Vec<Completion>,
    /// A field only so that its allocation is reused.
    changed: Vec<Readiness>,
}

/// A socket's readiness, and the operations that wait for it.
#[derive(Default)]
struct Watched {
    readable: bool,
    writable: bool,
    hung_up: bool,
    reading: Option<Token>,
    writing: Option<Token>,
}

struct InFlight {
    generation: u32,
    queued: bool,
    stage: Stage,
}

enum Stage {
    Socket(Attempt),
    /// Running on the disk threads.
    Disk,
}

impl EpollRing {
    pub(crate) fn new(options: RingOptions) -> io::Result<EpollRing> {
        let poller = Poller::new()?;
        let doorbell = Doorbell::with_event(true)?;
        poller.watch_readable(event_of(&doorbell).descriptor())?;
        Ok(EpollRing {
            poller,
            splicer: Splicer::default(),
            disk: DiskPool::new(doorbell.clone()),
            doorbell,
            heads: BufferPool::listed(options.head_buffers, options.head_buffer_bytes),
            sockets: HashMap::default(),
            in_flight: Vec::new(),
            runnable: VecDeque::new(),
            finished: Vec::new(),
            changed: Vec::new(),
        })
    }

    fn watch(&mut self, descriptor: i32) -> io::Result<()> {
        self.poller.watch_changes(descriptor)?;
        // Assume that the socket is ready. The first attempt finds out.
        let fresh = Watched { readable: true, writable: true, ..Watched::default() };
        self.sockets.insert(descriptor, fresh);
        Ok(())
    }

    fn insert(&mut self, token: Token, stage: Stage) {
        let index = token.index as usize;
        if self.in_flight.len() <= index {
            self.in_flight.resize_with(index + 1, || None);
        }
        let in_flight = InFlight { generation: token.generation, queued: false, stage };
        assert!(self.in_flight[index].replace(in_flight).is_none(), "a token is in flight once");
    }

    fn start_on_socket(&mut self, token: Token, attempt: Attempt) {
        let (key, writes) = attempt.waits_for();
        self.insert(token, Stage::Socket(attempt));
        let watched = self.watched(key);
        let (place, ready) = if writes {
            (&mut watched.writing, watched.writable)
        } else {
            (&mut watched.reading, watched.readable)
        };
        assert!(place.replace(token).is_none(), "one operation at a time in each direction");
        if ready {
            self.queue(token);
        }
    }

    /// Watches the socket only after `connect` has started, because epoll reports an unconnected
    /// socket as hung up.
    fn start_connect(&mut self, token: Token, address: SocketAddr) {
        let begun = socket::unconnected(address, true).and_then(|stream| {
            socket::begin_connect(&stream, address)?;
            self.watch(stream.as_raw_fd())?;
            Ok(stream)
        });
        match begun {
            Ok(stream) => {
                self.watched(EndpointKey(stream.as_raw_fd())).writable = false;
                self.start_on_socket(token, Attempt::Connect { stream });
            }
            Err(error) => {
                let outcome = Outcome::Connected(Err(error));
                self.finished.push(Completion { token, outcome, more: false });
            }
        }
    }

    fn queue(&mut self, token: Token) {
        if let Some(Some(pending)) = self.in_flight.get_mut(token.index as usize)
            && pending.generation == token.generation
            && !std::mem::replace(&mut pending.queued, true)
        {
            self.runnable.push_back(token);
        }
    }

    fn watched(&mut self, key: EndpointKey) -> &mut Watched {
        self.sockets.get_mut(&key.0).expect("watched since it was made")
    }

    /// Attempts each runnable operation once.
    fn attempt_all(&mut self, completions: &mut Vec<Completion>) {
        for _ in 0..self.runnable.len() {
            let Some(token) = self.runnable.pop_front() else { return };
            // The operation may have been cancelled, and its index reused.
            let Some(pending) = self.in_flight[token.index as usize]
                .take_if(|pending| pending.generation == token.generation)
            else {
                continue;
            };
            let Stage::Socket(attempt) = pending.stage else {
                unreachable!("the disk's threads try by themselves")
            };
            self.attempt(token, attempt, completions);
        }
    }

    fn attempt(&mut self, token: Token, attempt: Attempt, completions: &mut Vec<Completion>) {
        let (key, writes) = attempt.waits_for();
        let hung_up = self.watched(key).hung_up;
        let first = completions.len();
        let attempted = attempt.run(&self.heads, hung_up, |outcome, more| {
            completions.push(Completion { token, outcome, more });
        });
        for completion in &mut completions[first..] {
            if let Outcome::Accepted(result) = &mut completion.outcome
                && let Ok(endpoint) = result
                && let Err(error) = self.watch(endpoint.key().0)
            {
                *result = Err(error);
            }
        }
        let watched = self.watched(key);
        match attempted {
            Attempted::Ended if writes => watched.writing = None,
            Attempted::Ended => watched.reading = None,
            Attempted::Blocked(attempt) => {
                let ready = if writes { &mut watched.writable } else { &mut watched.readable };
                *ready = false;
                self.insert(token, Stage::Socket(attempt));
            }
            Attempted::HasMore(attempt) => {
                self.insert(token, Stage::Socket(attempt));
                self.queue(token);
            }
        }
    }

    /// Collects readiness events from epoll.
    fn poll(&mut self, longest: Option<Duration>) -> io::Result<()> {
        let bell = event_of(&self.doorbell).descriptor();
        let mut changed = std::mem::take(&mut self.changed);
        let waited = self.poller.wait(longest, |readiness| changed.push(readiness));
        for readiness in changed.drain(..) {
            if readiness.descriptor == bell {
                event_of(&self.doorbell).take();
            } else {
                self.note(readiness);
            }
        }
        self.changed = changed;
        waited
    }

    fn note(&mut self, readiness: Readiness) {
        let Some(watched) = self.sockets.get_mut(&readiness.descriptor) else { return };
        watched.readable |= readiness.readable;
        watched.writable |= readiness.writable;
        watched.hung_up |= readiness.hung_up;
        let reading = watched.reading.filter(|_| readiness.readable);
        let writing = watched.writing.filter(|_| readiness.writable);
        for token in [reading, writing].into_iter().flatten() {
            self.queue(token);
        }
    }

    fn take_disk(&mut self, completions: &mut Vec<Completion>) {
        while let Some((token, outcome)) = self.disk.take_done() {
            self.in_flight[token.index as usize] = None;
            completions.push(Completion { token, outcome, more: false });
        }
    }
}

impl Ring for EpollRing {
    fn body(&self) -> RingBody {
        RingBody::Epoll
    }

    fn doorbell(&self) -> Doorbell {
        self.doorbell.clone()
    }

    fn adopt_listener(&mut self, listener: TcpListener) -> io::Result<Endpoint> {
        listener.set_nonblocking(true)?;
        self.watch(listener.as_raw_fd())?;
        Ok(Endpoint::listener(listener))
    }

    fn listen_unix(&mut self, listener: UnixListener) -> io::Result<Endpoint> {
        listener.set_nonblocking(true)?;
        // A connection wakes every ring that watches the listener, and the first ring accepts it.
        self.watch(listener.as_raw_fd())?;
        Ok(Endpoint::unix_listener(listener))
    }

    fn adopt_unix(&mut self, stream: UnixStream) -> io::Result<Endpoint> {
        stream.set_nonblocking(true)?;
        self.watch(stream.as_raw_fd())?;
        Ok(Endpoint::unix_stream(stream))
    }

    fn detach(&mut self, connection: &Endpoint) -> io::Result<()> {
        self.sockets.remove(&connection.key().0);
        self.poller.unwatch(connection.key().0)
    }

    fn attach(&mut self, connection: &Endpoint) -> io::Result<()> {
        self.watch(connection.key().0)
    }

    fn enable_paths(&mut self, request: &PathRequest) {
        self.splicer.paths = std::sync::Arc::clone(&request.paths);
    }

    fn start(&mut self, token: Token, operation: Operation) {
        match operation {
            Operation::Accept { listener, transport } => {
                self.start_on_socket(token, Attempt::Accept { listener, transport });
            }
            Operation::Connect { address } => self.start_connect(token, address),
            Operation::ReceiveHeads { socket, repeats } => {
                self.start_on_socket(token, Attempt::Heads { socket, repeats });
            }
            Operation::Receive { socket, buffer } => {
                self.start_on_socket(token, Attempt::Receive { socket, buffer });
            }
            Operation::ReceiveVectored { socket, buffers } => {
                self.start_on_socket(token, Attempt::ReceiveVectored { socket, buffers });
            }
            Operation::Send { socket, mut parts } => {
                let sent_bytes = self.splicer.send(socket.0, &mut parts);
                if sent_bytes == parts.len() {
                    let outcome = Outcome::Sent(Ok(sent_bytes), parts);
                    return self.finished.push(Completion { token, outcome, more: false });
                }
                // No event will come for a send that does not wait, so it is always attempted.
                self.watched(socket).writable |= !parts.waits();
                self.start_on_socket(token, Attempt::Send { socket, parts, sent_bytes });
            }
            operation @ (Operation::ReadAt { .. }
            | Operation::WriteAt { .. }
            | Operation::Sync { .. }) => {
                self.insert(token, Stage::Disk);
                self.disk.start(token, operation);
            }
        }
    }

    fn cancel(&mut self, token: Token) {
        let Some(slot) = self.in_flight.get_mut(token.index as usize) else { return };
        let cancelled = slot.take_if(|pending| {
            pending.generation == token.generation && matches!(pending.stage, Stage::Socket(_))
        });
        // Disk operations are not cancelled. They finish soon anyway.
        let Some(InFlight { stage: Stage::Socket(attempt), .. }) = cancelled else { return };
        let (key, writes) = attempt.waits_for();
        let watched = self.watched(key);
        if writes {
            watched.writing = None;
        } else {
            watched.reading = None;
            // Bytes below a receive threshold may have arrived without an event.
            watched.readable = true;
        }
        let error = io::Error::from_raw_os_error(libc::ECANCELED);
        let outcome = attempt.fail(error);
        self.finished.push(Completion { token, outcome, more: false });
    }

    fn turn(&mut self, wait: RingWait, completions: &mut Vec<Completion>) -> io::Result<()> {
        self.attempt_all(completions);
        self.take_disk(completions);
        completions.append(&mut self.finished);
        let longest = match wait {
            RingWait::UpTo(longest) if completions.is_empty() && self.runnable.is_empty() => {
                longest
            }
            RingWait::UpTo(_) | RingWait::No => Some(Duration::ZERO),
        };
        self.poll(longest)?;
        self.attempt_all(completions);
        self.take_disk(completions);
        Ok(())
    }

    fn has_completions(&mut self) -> bool {
        // An error recurs in the next turn, which reports it.
        let _ = self.poll(Some(Duration::ZERO));
        !self.runnable.is_empty() || !self.finished.is_empty() || self.disk.has_done()
    }

    fn free_head_buffers(&self) -> usize {
        self.heads.free_count()
    }

    fn head_buffers_are_scarce(&self) -> bool {
        self.heads.is_scarce()
    }
}

fn event_of(doorbell: &Doorbell) -> &EventFd {
    doorbell.event().expect("made with one")
}
