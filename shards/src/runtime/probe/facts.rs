//! Inspects the machine: whether an io_uring can be created and used, and the resource limits.

use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use super::RingChoice;
use crate::io::endpoint::EndpointKey;
use crate::ring::kernel::KernelRing;
use crate::ring::{Operation, Outcome, Ring, RingOptions, RingWait, Token};
use crate::runtime::pin::{cpu_quota_cores, usable_cores};
use crate::sys::limit::{self, Limit};
use crate::sys::uring::Stage;

/// The byte has already been sent, so this timeout matters only on a very busy machine.
const RECEIVE_WAIT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(super) struct Facts {
    /// `Ok` without a test if epoll is configured.
    pub(super) io_uring: Result<(), Denial>,
    /// `kernel.io_uring_disabled`, where the kernel has it.
    pub(super) io_uring_disabled: Option<u32>,
    pub(super) kernel: String,
    pub(super) locked_memory: Option<Limit>,
    /// The limit after it was raised.
    pub(super) open_files: Option<Limit>,
    pub(super) cores: Option<usize>,
    /// Set if a CPU quota allows fewer than `cores`.
    pub(super) quota_cores: Option<usize>,
}

/// The step at which io_uring failed, and the error number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Denial {
    pub(super) step: Step,
    pub(super) errno: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Make(Stage),
    /// A multishot receive into the ring's provided buffers.
    Receive,
}

pub(super) fn gather(choice: RingChoice) -> Facts {
    let read = |path: &str| std::fs::read_to_string(path).ok().map(|text| text.trim().to_owned());
    // Raise the limits first, because a low one can make the ring's creation fail.
    let open_files = limit::raise_open_files().or_else(|_| limit::open_files()).ok();
    let locked_memory = limit::raise_locked_memory().or_else(|_| limit::locked_memory()).ok();
    Facts {
        io_uring: if choice == RingChoice::Epoll { Ok(()) } else { try_io_uring() },
        io_uring_disabled: read("/proc/sys/kernel/io_uring_disabled")
            .and_then(|text| text.parse().ok()),
        kernel: read("/proc/sys/kernel/osrelease").unwrap_or_else(|| "unknown".to_owned()),
        locked_memory,
        open_files,
        cores: usable_cores().ok().map(|cores| cores.len()),
        quota_cores: cpu_quota_cores(),
    }
}

/// Creates a ring and receives one byte, as a shard does. Old kernels create a ring and then reject multishot receives.
fn try_io_uring() -> Result<(), Denial> {
    let make = |(stage, error): (Stage, io::Error)| denial(Step::Make(stage), &error);
    let mut ring = KernelRing::try_new(RingOptions::default()).map_err(make)?;
    receive_a_byte(&mut ring).map_err(|error| denial(Step::Receive, &error))
}

fn receive_a_byte(ring: &mut KernelRing) -> io::Result<()> {
    let (mut near, far) = UnixStream::pair()?;
    near.write_all(b"?")?;
    let socket = EndpointKey(far.as_raw_fd());
    let token = Token { index: 0, generation: 0 };
    ring.start(token, Operation::ReceiveHeads { socket, repeats: true });
    let mut completions = Vec::new();
    ring.turn(RingWait::UpTo(Some(RECEIVE_WAIT)), &mut completions)?;
    match completions.pop().map(|completion| completion.outcome) {
        Some(Outcome::Head(Ok(received))) if &received[..] == b"?" => Ok(()),
        Some(Outcome::Head(Err(error))) => Err(error),
        _ => Err(io::Error::from_raw_os_error(libc::ETIME)),
    }
}

fn denial(step: Step, error: &io::Error) -> Denial {
    Denial { step, errno: error.raw_os_error().unwrap_or(libc::EIO) }
}
