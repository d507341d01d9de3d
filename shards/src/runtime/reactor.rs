//! The reactor of one shard runs its tasks, submits their operations, reaps completions and fires timers. It belongs to
//! one thread, and other threads reach it through wakers and mailboxes. `ring` has the kernel interface, and `turn` has
//! the event loop.

pub(crate) mod alarm;
pub(crate) mod backlog;
mod pace;
mod paths;
pub(crate) mod sleep;
pub(crate) mod turn;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::net::{UnixListener, UnixStream};
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use nilas_base::{Clock, Monotonic};

use crate::io::buffer::Buffer;
use crate::io::doorbell::Doorbell;
use crate::io::endpoint::{DetachedSocket, Endpoint};
use crate::io::file::File;
use crate::io::gather::GatherList;
use crate::io::parts::{HeadBuffer, Parts, Pools};
use crate::io::zero_copy::LockedBudget;
use crate::ring::{Completion, Operation, Outcome, Ring, RingBody, Token};
use crate::runtime::executor::Executor;
use crate::runtime::listener::Listener;
use crate::runtime::operation::{Keeper, Operations};
use crate::runtime::socket::{Socket, SocketCore};
use crate::runtime::timer::Timers;
use sleep::{Sleep, Timeout};

/// A handle to one shard's reactor. Clones refer to the same reactor.
#[derive(Clone)]
pub struct Reactor(Rc<Core>);

pub(crate) struct Core {
    // Dropped first, because it waits until the kernel has released its buffers.
    ring: RefCell<Box<dyn Ring>>,
    // Dropped after the ring, because it keeps descriptors open until their operations have completed.
    operations: RefCell<Operations>,
    body: RingBody,
    doorbell: Doorbell,
    clock: Clock,
    turn_time: Cell<Monotonic>,
    executor: Executor,
    timers: RefCell<Timers>,
    pools: Rc<Pools>,
    locked_budget: RefCell<Rc<LockedBudget>>,
    /// Replaced as a whole, since a running hook may add another.
    hooks: RefCell<Rc<[Hook]>>,
    completions: Cell<Vec<Completion>>,
    starved: RefCell<VecDeque<Weak<SocketCore>>>,
    backlog: backlog::Backlog,
    spin: Cell<turn::Spin>,
    pacer: pace::Pacer,
    closing: Rc<Cell<bool>>,
}

/// Processes work from other threads, and returns whether there was any.
type Hook = Rc<dyn Fn() -> bool>;

impl Reactor {
    /// Creates a reactor on `ring`. It stays on the calling thread.
    pub fn new(ring: Box<dyn Ring>, clock: Clock) -> Reactor {
        let doorbell = ring.doorbell();
        Reactor(Rc::new(Core {
            body: ring.body(),
            ring: RefCell::new(ring),
            operations: RefCell::default(),
            executor: Executor::new(doorbell.clone()),
            doorbell,
            turn_time: Cell::new(clock.now()),
            clock,
            timers: RefCell::default(),
            pools: Rc::default(),
            locked_budget: RefCell::new(LockedBudget::unlimited()),
            hooks: RefCell::default(),
            completions: Cell::default(),
            starved: RefCell::default(),
            backlog: backlog::Backlog::default(),
            spin: Cell::default(),
            pacer: pace::Pacer::default(),
            closing: Rc::default(),
        }))
    }

    /// The I/O backend, which never changes.
    pub fn ring_body(&self) -> RingBody {
        self.0.body
    }

    /// The name of the I/O backend: `io_uring`, `epoll` or `simulated`.
    pub fn ring_name(&self) -> &'static str {
        self.0.body.name()
    }

    /// The clock that drives the timers.
    #[inline]
    pub fn clock(&self) -> &Clock {
        &self.0.clock
    }

    /// When the current turn began. It saves a clock read where a slightly earlier time is good enough.
    #[inline]
    pub fn turn_time(&self) -> Monotonic {
        self.0.turn_time.get()
    }

    /// Returns a handle that wakes the reactor from any thread.
    pub fn doorbell(&self) -> Doorbell {
        self.0.doorbell.clone()
    }

    /// Starts a task of this shard. It is dropped unfinished by [`Reactor::close`].
    pub fn spawn(&self, future: impl Future<Output = ()> + 'static) {
        self.0.executor.spawn(future);
    }

    /// Tasks that have not ended.
    pub fn task_count(&self) -> usize {
        self.0.executor.task_count()
    }

    /// Operations that are in flight, or whose outcome has not been taken yet.
    pub fn operation_count(&self) -> usize {
        self.0.operations.borrow().len()
    }

    /// Timers that have not fired.
    pub fn timer_count(&self) -> usize {
        self.0.timers.borrow().len()
    }

    /// Calls `hook` at every turn, and once more before the shard sleeps. A thread that queues work for the hook must
    /// ring the doorbell afterwards. Hooks stay until the reactor is closed.
    pub fn add_hook(&self, hook: impl Fn() -> bool + 'static) {
        let mut hooks = self.0.hooks.borrow_mut();
        *hooks = hooks.iter().cloned().chain([Rc::new(hook) as Hook]).collect();
    }

    /// Takes an empty list of parts for a send from the pool.
    pub fn parts(&self) -> Parts {
        self.0.pools.parts()
    }

    /// Takes an empty head buffer from the pool.
    pub fn head_buffer(&self) -> HeadBuffer {
        self.0.pools.head_buffer()
    }

    /// Listens on an address that other shards may listen on too; port 0 lets the system choose.
    pub fn listen(&self, address: SocketAddr) -> io::Result<Listener> {
        let endpoint = self.0.ring.borrow_mut().listen(address)?;
        Ok(Listener::new(self, endpoint))
    }

    /// Accepts from a TCP socket that is listening already. The simulated backend returns `Unsupported`.
    pub fn adopt_listener(&self, listener: TcpListener) -> io::Result<Listener> {
        let endpoint = self.0.ring.borrow_mut().adopt_listener(listener)?;
        Ok(Listener::new(self, endpoint))
    }

    /// Accepts from a listening Unix socket, which other reactors with the same I/O backend share. The simulated
    /// backend returns `Unsupported`.
    pub fn listen_unix(&self, listener: UnixListener) -> io::Result<Listener> {
        let endpoint = self.0.ring.borrow_mut().listen_unix(listener)?;
        Ok(Listener::new(self, endpoint))
    }

    /// Takes over a connected Unix socket. The simulated backend returns `Unsupported`.
    pub fn adopt_unix(&self, stream: UnixStream) -> io::Result<Socket> {
        let endpoint = self.0.ring.borrow_mut().adopt_unix(stream)?;
        Ok(Socket::new(self, endpoint))
    }

    /// Gives up a connection that was just accepted. A simulated one cannot be detached.
    ///
    /// # Panics
    /// If an operation on it is in flight.
    pub fn detach(&self, socket: Socket) -> io::Result<DetachedSocket> {
        let endpoint = socket.into_endpoint();
        self.0.ring.borrow_mut().detach(&endpoint)?;
        endpoint.into_detached()
    }

    /// Takes over a connection from a reactor with the same I/O backend.
    pub fn attach(&self, socket: DetachedSocket) -> io::Result<Socket> {
        let endpoint = Endpoint::accepted(socket.descriptor, socket.transport);
        self.0.ring.borrow_mut().attach(&endpoint)?;
        Ok(Socket::new(self, endpoint))
    }

    /// Opens a connection.
    pub async fn connect(&self, address: SocketAddr) -> io::Result<Socket> {
        match self.operate(Operation::Connect { address }, Keeper::None).await {
            Outcome::Connected(endpoint) => Ok(Socket::new(self, endpoint?)),
            other => unreachable!("a connect gives a connection: {other:?}"),
        }
    }

    /// Reads into the buffer's spare capacity from `offset_bytes`. The read is short at the end of the file. Returns
    /// `InvalidInput` for a file of another I/O backend.
    pub async fn read_at(
        &self,
        file: &File,
        buffer: Buffer,
        offset_bytes: u64,
    ) -> (io::Result<usize>, Buffer) {
        let (read, mut buffers) = self.read_into(file, vec![buffer], offset_bytes).await;
        (read, buffers.pop().expect("it was given"))
    }

    /// As [`Reactor::read_at`], but fills several buffers in order with one operation. The read starts at once, and
    /// proceeds even while the future is not polled.
    pub fn read_into(&self, file: &File, buffers: Vec<Buffer>, offset_bytes: u64) -> Reading {
        let file = file.clone();
        let operation = Operation::ReadAt { file: file.clone(), buffers, offset_bytes };
        Reading(self.operate(operation, Keeper::File(file)))
    }

    /// Writes `bytes` at `offset_bytes`. The write may be short. Returns `InvalidInput` for a file of another I/O
    /// backend.
    pub async fn write_at(
        &self,
        file: &File,
        bytes: impl Into<GatherList>,
        offset_bytes: u64,
    ) -> (io::Result<usize>, Buffer) {
        let (file, bytes) = (file.clone(), bytes.into());
        let operation = Operation::WriteAt { file: file.clone(), bytes, offset_bytes };
        match self.operate(operation, Keeper::File(file)).await {
            Outcome::Written(result, buffer) => (result, buffer),
            other => unreachable!("a write gives its buffer back: {other:?}"),
        }
    }

    /// Makes earlier writes to the file durable. Returns `InvalidInput` for a file of another I/O backend. After an
    /// error it is unknown which writes are durable, even if a later sync succeeds.
    pub async fn sync(&self, file: &File) -> io::Result<()> {
        let file = file.clone();
        match self.operate(Operation::Sync { file: file.clone() }, Keeper::File(file)).await {
            Outcome::Synced(result) => result,
            other => unreachable!("a sync gives a result: {other:?}"),
        }
    }

    /// Completes after `duration`.
    pub fn sleep(&self, duration: Duration) -> Sleep {
        self.sleep_until(self.0.clock.now().after(duration))
    }

    /// Completes when the clock reaches `deadline`.
    pub fn sleep_until(&self, deadline: Monotonic) -> Sleep {
        Sleep::until(self.clone(), deadline)
    }

    /// Limits `future` to `duration`, counted from this call. `future` is dropped with the returned [`Timeout`].
    pub fn timeout<F: Future>(&self, duration: Duration, future: F) -> Timeout<F> {
        Timeout { future, sleep: self.sleep(duration) }
    }

    pub(crate) fn start_repeating(&self, operation: Operation, keeper: Keeper) -> Token {
        let token = self.0.operations.borrow_mut().insert_repeating(keeper);
        self.0.ring.borrow_mut().start(token, operation);
        token
    }

    pub(crate) fn cancel(&self, token: Token) {
        self.0.ring.borrow_mut().cancel(token);
    }

    /// Starts an operation and waits for it. The future may be dropped at any time.
    pub(crate) fn operate(&self, operation: Operation, keeper: Keeper) -> Operating {
        let token = self.0.operations.borrow_mut().insert(keeper);
        self.0.ring.borrow_mut().start(token, operation);
        Operating { reactor: self.clone(), token: Some(token) }
    }

    /// Whether both handles refer to the same reactor.
    pub(crate) fn is(&self, other: &Reactor) -> bool {
        Rc::ptr_eq(&self.0, &other.0)
    }

    /// Set once the reactor closes.
    pub(crate) fn closing_flag(&self) -> Rc<Cell<bool>> {
        Rc::clone(&self.0.closing)
    }
}

/// Waits for a read, or for a vectored receive.
pub struct Reading(pub(crate) Operating);

impl Reading {
    /// Requests cancellation. Unlike dropping the future, this returns the buffers: the future completes with the bytes
    /// read so far, or with `ECANCELED` if there are none.
    pub fn cancel(&self) {
        self.0.token.into_iter().for_each(|token| self.0.reactor.cancel(token));
    }
}

impl Future for Reading {
    type Output = (io::Result<usize>, Vec<Buffer>);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map(|outcome| match outcome {
            Outcome::Read(result, buffers) => (result, buffers),
            other => unreachable!("a read gives its buffers back: {other:?}"),
        })
    }
}

/// Waits for one operation.
pub(crate) struct Operating {
    reactor: Reactor,
    token: Option<Token>,
}

impl Future for Operating {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Outcome> {
        let token = self.token.expect("not polled after its end");
        let polled = self.reactor.0.operations.borrow_mut().poll(token, context.waker());
        if polled.is_ready() {
            self.token = None;
        }
        polled
    }
}

impl Drop for Operating {
    fn drop(&mut self) {
        let Some(token) = self.token else { return };
        let outcome = self.reactor.0.operations.borrow_mut().abandon(token);
        if outcome.is_none() {
            self.reactor.cancel(token);
        }
    }
}
