//! An io_uring instance and its operations in flight.
//!
//! The kernel accesses an operation's memory asynchronously, so the ring takes ownership of that
//! memory at submission and returns it with the last completion. Nothing else can reach it in
//! between. Dropping the ring cancels all operations and waits for them; if the wait times out,
//! their memory is leaked.
//!
//! `submission` translates operations into queue entries, and `resubmit` retries disk I/O. `disk`
//! and `zero_copy` implement the optional fast paths.

mod disk;
mod resubmit;
mod submission;
mod work_hint;
mod zero_copy;

use std::collections::VecDeque;
use std::io;
use std::net::TcpStream;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use io_uring::types::{CancelBuilder, SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, cqueue, opcode, squeue};

use super::eventfd::EventFd;
use super::message::{IoVector, RoomsMessage};
use super::provided::BufferPool;
use super::socket::{self, SocketAddress};
use super::splice::Splicer;
use crate::io::buffer::{Buffer, advance_all};
use crate::io::doorbell::Doorbell;
use crate::io::endpoint::{Endpoint, EndpointKey, Transport};
use crate::io::file::File;
use crate::io::gather::GatherList;
use crate::io::parts::Parts;
use crate::io::paths::{IoPath, IoPaths, PathRequest};
use crate::io::received::Received;
use crate::ring::{Completion, Operation, Outcome, RingOptions, RingWait, Token};
use disk::{DiskPaths, Route};
use work_hint::WorkHint;
use zero_copy::{Release, Releases};

/// The buffer group for received heads.
const HEADS_GROUP: u16 = 0;
/// The completion queue is four times the size of the submission queue, because multishot
/// operations complete many times.
const COMPLETIONS_PER_SUBMISSION: u32 = 4;
/// User data of entries that belong to no operation. No token has these values.
const WAKE: u64 = u64::MAX;
const CANCEL: u64 = u64::MAX - 1;
/// Turns of 20 ms that a dropped ring waits for the kernel before it leaks the memory.
const DROP_TURNS_MAX: usize = 500;
const DROP_TURN: Duration = Duration::from_millis(20);

/// The step at which creating a ring failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// `io_uring_setup`.
    Setup,
    /// Registering the buffers for heads.
    Buffers,
    /// The doorbell's descriptor.
    Doorbell,
}

pub(crate) struct Uring {
    ring: IoUring,
    /// Indexed by `Token::index`.
    in_flight: Vec<Option<InFlight>>,
    in_flight_count: usize,
    /// Entries that did not fit into the submission queue.
    backlog: VecDeque<squeue::Entry>,
    heads: Rc<BufferPool>,
    doorbell: Doorbell,
    /// Where the kernel writes the doorbell's count.
    wake_count: Box<u64>,
    wake_is_armed: bool,
    /// Operations that finished without being submitted.
    ended: Vec<Completion>,
    splicer: Splicer,
    releases: Releases,
    disk: DiskPaths,
    paths: Arc<IoPaths>,
    /// Tracks whether `IORING_SQ_TASKRUN` is stale.
    work_hint: WorkHint,
}

struct InFlight {
    generation: u32,
    cancelled: bool,
    resubmissions: u16,
    route: Route,
    held: Held,
}

/// The memory that the kernel uses for an operation, and whatever its outcome needs.
enum Held {
    Accept(Transport),
    Heads,
    Connect {
        socket: TcpStream,
        #[expect(dead_code, reason = "the kernel reads it")]
        address: Box<SocketAddress>,
    },
    Receive(Buffer),
    ReceiveVectored(Vec<Buffer>, #[expect(dead_code, reason = "the kernel uses it")] RoomsMessage),
    Send {
        socket: EndpointKey,
        parts: Parts,
        sent_bytes: usize,
        /// Whether the nonblocking socket was made blocking for the rest of this send.
        is_made_blocking: bool,
        release: Release,
    },
    /// Reads and writes keep their offset for `resubmit`.
    Read(File, Vec<Buffer>, IoVector, u64),
    Write(File, GatherList, IoVector, u64),
    Sync(#[expect(dead_code, reason = "held for its descriptor")] File),
}

impl Uring {
    /// A ring for the calling thread.
    pub(crate) fn new(options: RingOptions) -> Result<Uring, (Stage, io::Error)> {
        let ring = set_up(options.entries).map_err(|error| (Stage::Setup, error))?;
        let heads = BufferPool::for_kernel(options.head_buffers, options.head_buffer_bytes);
        let address = heads.ring_address().expect("made for the kernel");
        // SAFETY: the pool's memory lives until the ring is closed (see `drop`), and its ring of
        // entries is page-aligned and of the given power of two.
        unsafe {
            let submitter = ring.submitter();
            submitter.register_buf_ring_with_flags(address, heads.count(), HEADS_GROUP, 0)
        }
        .map_err(|error| (Stage::Buffers, error))?;
        // Blocking, because io_uring would complete a read of an empty nonblocking eventfd
        // immediately.
        let doorbell = Doorbell::with_event(false).map_err(|error| (Stage::Doorbell, error))?;
        Ok(Uring {
            ring,
            in_flight: Vec::new(),
            in_flight_count: 0,
            backlog: VecDeque::new(),
            heads,
            doorbell,
            wake_count: Box::new(0),
            wake_is_armed: false,
            ended: Vec::new(),
            splicer: Splicer::default(),
            releases: Releases::default(),
            disk: DiskPaths::default(),
            paths: Arc::default(),
            work_hint: WorkHint::default(),
        })
    }

    /// Sets up the optional paths. Call it once, before any operation on a device.
    pub(crate) fn enable_paths(&mut self, request: &PathRequest) {
        self.paths = Arc::clone(&request.paths);
        self.splicer.paths = Arc::clone(&request.paths);
        self.disk = DiskPaths::new(&self.ring, request);
        if request.wants(IoPath::SendZc) {
            self.enable_zero_copy();
        }
    }

    pub(crate) fn doorbell(&self) -> Doorbell {
        self.doorbell.clone()
    }

    /// The number of free head buffers.
    pub(crate) fn free_head_buffers(&self) -> usize {
        self.heads.free_count()
    }

    /// Whether so few head buffers are free that received bytes should be copied out of them.
    pub(crate) fn head_buffers_are_scarce(&self) -> bool {
        self.heads.is_scarce()
    }

    /// Queues an operation, which the next `enter` submits.
    pub(crate) fn start(&mut self, token: Token, operation: Operation) {
        match submission::begin(operation, &mut self.splicer) {
            Ok(held) => self.submit(token, held),
            Err(outcome) => self.ended.push(Completion { token, outcome, more: false }),
        }
    }

    fn submit(&mut self, token: Token, held: submission::Begun) {
        let submission::Begun { mut held, entry } = held;
        let (route, entry) = self.disk.route(&mut held, entry, user_data(token));
        let index = token.index as usize;
        if self.in_flight.len() <= index {
            self.in_flight.resize_with(index + 1, || None);
        }
        let generation = token.generation;
        let before = self.in_flight[index].replace(InFlight {
            generation,
            cancelled: false,
            resubmissions: 0,
            route,
            held,
        });
        assert!(before.is_none(), "a token is in flight once");
        self.in_flight_count += 1;
        if let Some(entry) = entry {
            self.push(entry);
        }
    }

    /// Requests cancellation of an operation.
    pub(crate) fn cancel(&mut self, token: Token) {
        if let Some(Some(in_flight)) = self.in_flight.get_mut(token.index as usize)
            && in_flight.generation == token.generation
            && !in_flight.cancelled
        {
            in_flight.cancelled = true;
            self.push(opcode::AsyncCancel::new(user_data(token)).build().user_data(CANCEL));
        }
    }

    /// Whether `reap` or an `enter` without waiting would find something.
    pub(crate) fn has_completions(&mut self) -> bool {
        let (_, mut submissions, completions) = self.ring.split();
        submissions.sync();
        !self.ended.is_empty()
            || !completions.is_empty()
            || self.work_hint.indicates_work(submissions.taskrun())
            || submissions.cq_overflow()
            || self.disk.is_busy_polling()
    }

    /// Submits the queued entries, and waits for a completion as `wait` allows.
    pub(crate) fn enter(&mut self, wait: RingWait) -> io::Result<()> {
        self.arm_wake();
        let wait = self.disk.poll(wait)?;
        while let Some(entry) = self.backlog.pop_front() {
            if !self.try_push(&entry) {
                self.backlog.push_front(entry);
                break;
            }
        }
        let wait =
            if self.ended.is_empty() && self.backlog.is_empty() { wait } else { RingWait::No };
        let (submitter, submissions, completions) = self.ring.split();
        let queued = submissions.len();
        let work_waits = submissions.taskrun() || submissions.cq_overflow();
        drop(submissions);
        let wait = if completions.is_empty() { wait } else { RingWait::No };
        drop(completions);
        let entered = match wait {
            RingWait::No if queued == 0 && !work_waits => {
                self.work_hint.entered(false, false);
                return Ok(());
            }
            // SAFETY: no argument is passed, and what the queued entries point at is held here.
            RingWait::No => unsafe {
                let flags = EnterFlags::GETEVENTS.bits();
                submitter.enter::<libc::sigset_t>(queued as u32, 0, flags, None)
            },
            RingWait::UpTo(None) => submitter.submit_and_wait(1),
            RingWait::UpTo(Some(longest)) => {
                let time = Timespec::from(longest);
                submitter.submit_with_args(1, &SubmitArgs::new().timespec(&time))
            }
        };
        let (_, mut submissions, completions) = self.ring.split();
        submissions.sync();
        self.work_hint.entered(submissions.taskrun(), !completions.is_empty());
        match entered {
            Ok(_) => Ok(()),
            Err(error) if is_transient(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Appends the available completions.
    pub(crate) fn reap(&mut self, completions: &mut Vec<Completion>) {
        completions.append(&mut self.ended);
        while let Some(entry) = self.disk.next_completion() {
            self.complete(&entry, completions);
        }
        loop {
            let Some(entry) = self.ring.completion().next() else { return };
            match entry.user_data() {
                WAKE => self.wake_is_armed = false,
                CANCEL => {}
                _ if cqueue::notif(entry.flags()) => self.release(&entry),
                _ => self.complete(&entry, completions),
            }
        }
    }

    fn complete(&mut self, entry: &cqueue::Entry, completions: &mut Vec<Completion>) {
        let (data, token) = (entry.user_data(), token(entry.user_data()));
        let slot = &mut self.in_flight[token.index as usize];
        let Some(pending) = slot else { unreachable!("it completes while in flight") };
        assert_eq!(pending.generation, token.generation, "a token completes once");
        let is_refused = self.releases.note_result(&mut pending.held, entry, &self.paths)
            || self.disk.note_result(pending, entry.result(), &self.paths);
        let again = match rest_of_send(pending, entry.result(), is_refused) {
            None if is_refused || entry.result() == -libc::EAGAIN => resubmit::again(pending),
            again => again,
        };
        if let Some(again) = again {
            return self.backlog.push_back(again.user_data(data));
        }
        let more = pending.repeats() && cqueue::more(entry.flags());
        let outcome = if pending.repeats() {
            repeated(pending, entry, &self.heads)
        } else {
            let held = slot.take().expect("just seen").held;
            finished(held, result_of(entry.result()), (&mut self.releases, data))
        };
        if !more {
            *slot = None;
            self.in_flight_count -= 1;
        }
        completions.push(Completion { token, outcome, more });
    }

    fn arm_wake(&mut self) {
        if !self.wake_is_armed {
            self.wake_is_armed = true;
            let event = self.doorbell.event().map(EventFd::descriptor);
            let descriptor = io_uring::types::Fd(event.expect("made with one"));
            let into = (&raw mut *self.wake_count).cast();
            let length = size_of::<u64>() as u32;
            self.push(opcode::Read::new(descriptor, into, length).build().user_data(WAKE));
        }
    }

    fn push(&mut self, entry: squeue::Entry) {
        // In order: a cancellation must not overtake what it cancels.
        if !self.backlog.is_empty() || !self.try_push(&entry) {
            self.backlog.push_back(entry);
        }
    }

    fn try_push(&mut self, entry: &squeue::Entry) -> bool {
        // Submit a full queue immediately to free space. The kernel copies the entries.
        self.push_now(entry) || (self.ring.submit().is_ok() && self.push_now(entry))
    }

    fn push_now(&mut self, entry: &squeue::Entry) -> bool {
        // SAFETY: what the entry points at is held in `in_flight`, or is this ring's doorbell and
        // its count: all stay in place until the completion has been seen.
        unsafe { self.ring.submission().push(entry) }.is_ok()
    }
}

impl Drop for Uring {
    fn drop(&mut self) {
        if self.in_flight_count > 0 || self.wake_is_armed {
            let all = CancelBuilder::any();
            self.push(opcode::AsyncCancel2::new(all).build().user_data(CANCEL));
        }
        let mut completions = Vec::new();
        for _ in 0..DROP_TURNS_MAX {
            if self.in_flight_count == 0 && !self.wake_is_armed {
                return self.disk.unregister(&self.ring);
            }
            // `enter` would arm the doorbell again once it has been cancelled.
            let armed = std::mem::replace(&mut self.wake_is_armed, true);
            self.disk.stop_busy_polling();
            let entered = self.enter(RingWait::UpTo(Some(DROP_TURN)));
            self.wake_is_armed = armed;
            self.reap(&mut completions);
            completions.clear();
            if entered.is_err() {
                break;
            }
        }
        // The kernel may still use this memory, so leak it rather than free it too early.
        std::mem::forget(std::mem::take(&mut self.in_flight));
        std::mem::forget(Rc::clone(&self.heads));
        std::mem::forget(std::mem::take(&mut self.wake_count));
        std::mem::forget(self.doorbell.clone());
    }
}

impl InFlight {
    fn repeats(&self) -> bool {
        matches!(self.held, Held::Accept(_) | Held::Heads)
    }
}

fn set_up(entries: u32) -> io::Result<IoUring> {
    let completions = entries * COMPLETIONS_PER_SUBMISSION;
    let mut newest = IoUring::builder();
    newest.setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag().setup_submit_all();
    let mut older = IoUring::builder();
    older.setup_coop_taskrun().setup_taskrun_flag().setup_submit_all();
    let mut oldest = IoUring::builder();
    let mut refused = io::Error::from_raw_os_error(libc::EINVAL);
    for builder in [&mut newest, &mut older, &mut oldest] {
        match builder.setup_cqsize(completions).setup_clamp().build(entries) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => refused = error,
            result => return result,
        }
    }
    Err(refused)
}

/// Whether an error of `io_uring_enter` is transient: interrupted, timed out, or out of resources
/// until completions are reaped.
fn is_transient(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINTR | libc::ETIME | libc::EAGAIN | libc::EBUSY))
}

fn user_data(token: Token) -> u64 {
    u64::from(token.generation) << 32 | u64::from(token.index)
}

fn token(data: u64) -> Token {
    Token { index: data as u32, generation: (data >> 32) as u32 }
}

fn result_of(result: i32) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result))
}

/// The entry that sends the remainder after a short send. Older kernels make short sends even with
/// `MSG_WAITALL`, and all kernels do before an error, which the next attempt then reports. If the
/// kernel refused a zero-copy send, everything is sent again by copying.
fn rest_of_send(pending: &mut InFlight, result: i32, is_refused: bool) -> Option<squeue::Entry> {
    let Held::Send { socket, parts, sent_bytes, is_made_blocking, .. } = &mut pending.held else {
        return None;
    };
    *sent_bytes += usize::try_from(result).unwrap_or(0);
    if !parts.waits() {
        return None;
    }
    // If polling fails, as on a half-closed socket, a kernel worker does the send, and it waits
    // only on a blocking socket.
    let waits_now = result == -libc::EAGAIN
        && !std::mem::replace(is_made_blocking, true)
        && socket::set_nonblocking(socket.0, false).is_ok();
    ((result > 0 || waits_now || is_refused) && *sent_bytes < parts.len() && !pending.cancelled)
        .then(|| submission::send(*socket, parts, *sent_bytes))
}

/// The outcome of one completion of a multishot operation.
fn repeated(pending: &InFlight, entry: &cqueue::Entry, heads: &Rc<BufferPool>) -> Outcome {
    let result = result_of(entry.result());
    match pending.held {
        Held::Accept(transport) => Outcome::Accepted(
            result.map(|_| Endpoint::accepted(socket::adopt(entry.result()), transport)),
        ),
        Held::Heads => {
            let number = cqueue::buffer_select(entry.flags());
            let filled = *result.as_ref().unwrap_or(&0);
            let buffer = number.map(|number| heads.hold(number, filled));
            Outcome::Head(result.map(|count| match buffer {
                Some(buffer) if count > 0 => Received::new(buffer),
                _ => Received::end(),
            }))
        }
        _ => unreachable!("nothing else repeats"),
    }
}

/// The outcome of an operation that completes once.
fn finished(
    held: Held,
    result: io::Result<usize>,
    (releases, data): (&mut Releases, u64),
) -> Outcome {
    let filled = |mut buffer: Buffer, result: &io::Result<usize>| {
        buffer.advance(*result.as_ref().unwrap_or(&0));
        buffer
    };
    match held {
        Held::Accept(_) | Held::Heads => unreachable!("these repeat"),
        Held::Connect { socket, .. } => {
            Outcome::Connected(result.map(|_| Endpoint::stream(socket)))
        }
        Held::Receive(buffer) => {
            let buffer = filled(buffer, &result);
            Outcome::Received(result, buffer)
        }
        Held::Send { socket, mut parts, sent_bytes, is_made_blocking, release } => {
            let restored =
                if is_made_blocking { socket::set_nonblocking(socket.0, true) } else { Ok(()) };
            let whole = match restored.and(result) {
                Ok(_) if sent_bytes == parts.len() || !parts.waits() => Ok(sent_bytes),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && !parts.waits() => {
                    Ok(sent_bytes)
                }
                Ok(_) => Err(io::Error::from_raw_os_error(libc::ECANCELED)),
                Err(error) => Err(error),
            };
            releases.keep(data, &mut parts, release);
            Outcome::Sent(whole, parts)
        }
        Held::Read(_, mut buffers, ..) | Held::ReceiveVectored(mut buffers, _) => {
            advance_all(&mut buffers, *result.as_ref().unwrap_or(&0));
            Outcome::Read(result, buffers)
        }
        Held::Write(_, bytes, ..) => Outcome::Written(result, bytes.into_buffer()),
        Held::Sync(_) => Outcome::Synced(result.map(|_| ())),
    }
}
