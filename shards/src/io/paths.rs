//! A shard's optional I/O fast paths: which are requested, which are available, and how often each
//! was used. Each falls back to ordinary sends or reads if the kernel, the drive or a limit
//! prevents it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU64};

use crate::io::file::File;
use crate::policy::kind::named_kinds;
use crate::sys::memory::ArenaRange;

named_kinds! {
    /// A way to send or read that saves CPU time.
    pub enum IoPath {
        /// The network card reads a send from the cache's memory.
        SendZc = "send_zc",
        /// Passes page references to a socket that would otherwise copy the data.
        Splice = "splice",
        /// A read of a registered device into registered memory.
        RegisteredRead = "registered_read",
        /// A read whose completion is polled for.
        PolledRead = "polled_read",
    }
}

named_kinds! {
    /// Whether a path is available to a shard, and if not, why.
    pub enum PathState {
        /// The kernel or the I/O backend lacks it.
        Unsupported = "unsupported",
        /// It is used where it applies.
        On = "on",
        /// A setting has turned it off.
        Off = "off",
        /// `RLIMIT_MEMLOCK` is too low for it.
        LockedMemory = "locked_memory",
        /// No cache device has poll queues and direct I/O.
        NoPollQueues = "no_poll_queues",
        /// There is no cache device.
        NoDevice = "no_device",
    }
}

impl PathState {
    /// The state after the kernel has refused a path.
    pub(crate) fn of_error(error: &io::Error) -> PathState {
        match error.raw_os_error() {
            Some(libc::ENOMEM) => PathState::LockedMemory,
            _ => PathState::Unsupported,
        }
    }
}

/// One shard's paths. Only that shard writes; any thread may read.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct IoPaths {
    states: [AtomicU8; IoPath::ALL.len()],
    operations: [AtomicU64; IoPath::ALL.len()],
    copied_sends: AtomicU64,
}

impl IoPaths {
    pub fn state(&self, path: IoPath) -> PathState {
        PathState::ALL[usize::from(self.states[path as usize].load(Relaxed))]
    }

    /// The sends or reads that took a path.
    pub fn operations(&self, path: IoPath) -> u64 {
        self.operations[path as usize].load(Relaxed)
    }

    /// The sends that tried [`IoPath::SendZc`] but that the kernel copied anyway.
    pub fn copied_sends(&self) -> u64 {
        self.copied_sends.load(Relaxed)
    }

    pub fn set_state(&self, path: IoPath, state: PathState) {
        self.states[path as usize].store(state as u8, Relaxed);
    }

    pub(crate) fn count(&self, path: IoPath) {
        increment(&self.operations[path as usize]);
    }

    pub(crate) fn count_copied_send(&self) {
        increment(&self.copied_sends);
    }
}

/// There is only one writer, so an atomic addition is unnecessary.
fn increment(counter: &AtomicU64) {
    counter.store(counter.load(Relaxed) + 1, Relaxed);
}

/// What a ring needs to set up its paths; see `Reactor::enable_paths`.
pub struct PathRequest {
    /// The ring tries each path that is not [`PathState::Off`] or [`PathState::NoDevice`] here, and records the result.
    pub(crate) paths: Arc<IoPaths>,
    pub(crate) devices: Vec<File>,
    /// The memory that receives small device reads, if it can be registered.
    pub(crate) read_memory: Option<ArenaRange>,
}

impl PathRequest {
    pub(crate) fn wants(&self, path: IoPath) -> bool {
        !matches!(self.paths.state(path), PathState::Off | PathState::NoDevice)
    }
}
