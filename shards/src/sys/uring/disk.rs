//! Fast paths for reading the cache devices.
//!
//! With a registered device and registered memory, the kernel need not look up the file or pin
//! pages for each read. A drive with poll queues also avoids the interrupt. A polling ring cannot
//! run socket operations, so polled reads use a second ring, and the shard does not sleep while one
//! is in flight, unless the drive stalls. Writes use neither path.

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::time::Duration;

use io_uring::types::Fd;
use io_uring::{EnterFlags, IoUring, cqueue, opcode, squeue};

use super::submission::room;
use super::{Held, InFlight, is_transient};
use crate::io::file::File;
use crate::io::paths::{IoPath, IoPaths, PathRequest, PathState};
use crate::ring::RingWait;
use crate::sys::memory::ArenaRange;

/// Polled reads in flight. Further ones go through the main ring.
const POLLED_READS_MAX: u32 = 128;
/// Consecutive polls without a completion (a few milliseconds) after which the drive counts as
/// stalled.
const EMPTY_POLLS_MAX: u32 = 10_000;
/// How long the shard may sleep between polls of a stalled drive.
const STALLED_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The paths that an operation has taken.
#[derive(Clone, Copy, Default)]
pub(super) struct Route {
    is_registered: bool,
    is_polled: bool,
}

#[derive(Default)]
pub(super) struct DiskPaths {
    /// The main ring's registrations.
    registered: Registered,
    polled: Option<Box<PolledRing>>,
}

/// What one ring has registered.
#[derive(Default)]
struct Registered {
    /// In the order of the ring's file table. Holding the files prevents their descriptors from
    /// being reused.
    devices: Vec<File>,
    memory: Option<ArenaRange>,
}

struct PolledRing {
    ring: IoUring,
    registered: Registered,
    devices: Vec<File>,
    in_flight: u32,
    empty_polls: u32,
}

impl DiskPaths {
    pub(super) fn new(main: &IoUring, request: &PathRequest) -> DiskPaths {
        let mut paths = DiskPaths::default();
        if request.wants(IoPath::PolledRead) {
            let polled = PolledRing::new(&request.devices);
            let state = polled.as_ref().err().copied().unwrap_or(PathState::On);
            request.paths.set_state(IoPath::PolledRead, state);
            paths.polled = polled.ok();
        }
        if request.wants(IoPath::RegisteredRead) {
            // Each registration counts as locked memory, so only the ring that gets most reads has one.
            let result = match &mut paths.polled {
                Some(polled) => polled.registered.add(&polled.ring, request),
                None => paths.registered.add(main, request),
            };
            let state = result.map_or_else(|error| PathState::of_error(&error), |()| PathState::On);
            request.paths.set_state(IoPath::RegisteredRead, state);
        }
        paths
    }

    /// Routes the entry of any operation. Returns the entry for the main ring, or `None` if it went
    /// to the polling ring.
    #[inline]
    pub(super) fn route(
        &mut self,
        held: &mut Held,
        entry: squeue::Entry,
        user_data: u64,
    ) -> (Route, Option<squeue::Entry>) {
        let Held::Read(file, ..) = held else {
            return (Route::default(), Some(entry.user_data(user_data)));
        };
        let polled = self.polled.as_mut().filter(|polled| {
            polled.in_flight < POLLED_READS_MAX && position(&polled.devices, file).is_some()
        });
        let registered = polled.as_ref().map_or(&self.registered, |polled| &polled.registered);
        let (entry, is_registered) = registered.read(held).unwrap_or((entry, false));
        let (entry, route) =
            (entry.user_data(user_data), Route { is_registered, is_polled: polled.is_some() });
        let Some(polled) = polled else { return (route, Some(entry)) };
        // SAFETY: the caller keeps what the entry points at in `in_flight` until the completion has been seen.
        unsafe { polled.ring.submission().push(&entry) }.expect("it has room for all in flight");
        polled.in_flight += 1;
        (route, None)
    }

    /// Updates the path counters. Returns true if the result shows that the read's device does not
    /// support polling.
    #[inline]
    pub(super) fn note_result(
        &mut self,
        pending: &mut InFlight,
        result: i32,
        paths: &IoPaths,
    ) -> bool {
        let Held::Read(file, ..) = &pending.held else { return false };
        let Route { is_registered, is_polled } = std::mem::take(&mut pending.route);
        if is_registered && result > 0 {
            paths.count(IoPath::RegisteredRead);
        }
        let Some(polled) = self.polled.as_mut().filter(|_| is_polled) else { return false };
        if result > 0 {
            paths.count(IoPath::PolledRead);
        } else if result == -libc::EOPNOTSUPP {
            polled.devices.retain(|device| descriptor(device) != descriptor(file));
            if polled.devices.is_empty() {
                paths.set_state(IoPath::PolledRead, PathState::NoPollQueues);
            }
            return true;
        }
        false
    }

    /// Submits and polls, if reads are in flight. Returns how long the main ring may then wait.
    #[inline]
    pub(super) fn poll(&mut self, wait: RingWait) -> io::Result<RingWait> {
        match &mut self.polled {
            Some(polled) if polled.in_flight > 0 => polled.poll(wait),
            _ => Ok(wait),
        }
    }

    pub(super) fn is_busy_polling(&self) -> bool {
        self.polled.as_ref().is_some_and(|it| it.in_flight > 0 && !it.is_stalled())
    }

    /// Lets the next turn sleep, so that a count of turns bounds a wait.
    pub(super) fn stop_busy_polling(&mut self) {
        self.polled.iter_mut().for_each(|polled| polled.empty_polls = EMPTY_POLLS_MAX);
    }

    #[inline]
    pub(super) fn next_completion(&mut self) -> Option<cqueue::Entry> {
        let polled = self.polled.as_mut().filter(|polled| polled.in_flight > 0)?;
        let entry = polled.ring.completion().next()?;
        (polled.in_flight, polled.empty_polls) = (polled.in_flight - 1, 0);
        Some(entry)
    }

    /// Unregisters files and memory now. The kernel closes a ring in the background, and until then
    /// the filesystem would stay busy and the memory locked.
    pub(super) fn unregister(&self, main: &IoUring) {
        let polled = self.polled.iter().map(|polled| (&polled.ring, &polled.registered));
        for (ring, registered) in polled.chain([(main, &self.registered)]) {
            if !registered.devices.is_empty() || registered.memory.is_some() {
                // On failure, closing the ring does the same a moment later.
                let _ = ring.submitter().unregister_files();
                let _ = ring.submitter().unregister_buffers();
            }
        }
    }
}

impl Registered {
    /// After an error, the devices may be registered without the memory.
    fn add(&mut self, ring: &IoUring, request: &PathRequest) -> io::Result<()> {
        // A node that has changed its user may be unable to reopen its devices. Its reads then use
        // plain descriptors.
        if let Ok(copies) =
            request.devices.iter().map(open_unlocked).collect::<io::Result<Vec<_>>>()
        {
            ring.submitter()
                .register_files(&Vec::from_iter(copies.iter().map(AsRawFd::as_raw_fd)))?;
            self.devices.clone_from(&request.devices);
        }
        let Some(memory) = &request.read_memory else { return Ok(()) };
        let addresses = memory.addresses();
        let range = libc::iovec { iov_base: addresses.start as *mut _, iov_len: addresses.len() };
        // SAFETY: the range stays mapped while `self.memory` holds it, and its pages are never replaced. The kernel
        // writes only to the part of it that a read names, whose buffer that read holds.
        unsafe { ring.submitter().register_buffers(&[range]) }?;
        self.memory = Some(memory.clone());
        Ok(())
    }

    /// The entry for a read that can use a registration, and whether its memory is registered.
    fn read(&self, held: &mut Held) -> Option<(squeue::Entry, bool)> {
        let Held::Read(file, buffers, rooms, offset) = held else { return None };
        let (target, flags) = match position(&self.devices, file) {
            Some(index) => (Fd(index as RawFd), squeue::Flags::FIXED_FILE),
            None if self.memory.is_some() => (Fd(descriptor(file)?), squeue::Flags::empty()),
            None => return None,
        };
        let [buffer] = &mut buffers[..] else {
            let (pointer, count) = rooms.vector();
            let entry = opcode::Readv::new(target, pointer, count).offset(*offset).build();
            return Some((entry.flags(flags), false));
        };
        let (pointer, length) = room(buffer);
        // A buffer lies within one slot, so it is enough to check its start.
        let is_registered =
            self.memory.as_ref().is_some_and(|it| it.addresses().contains(&pointer.addr()));
        let entry = match is_registered {
            true => opcode::ReadFixed::new(target, pointer, length, 0).offset(*offset).build(),
            false => opcode::Read::new(target, pointer, length).offset(*offset).build(),
        };
        Some((entry.flags(flags), is_registered))
    }
}

impl PolledRing {
    fn new(devices: &[File]) -> Result<Box<PolledRing>, PathState> {
        let devices: Vec<File> =
            devices.iter().filter(|it| can_poll(it).unwrap_or(false)).cloned().collect();
        if devices.is_empty() {
            return Err(PathState::NoPollQueues);
        }
        let ring = IoUring::builder().setup_iopoll().build(POLLED_READS_MAX);
        let ring = ring.map_err(|error| PathState::of_error(&error))?;
        let registered = Registered::default();
        Ok(Box::new(PolledRing { ring, registered, devices, in_flight: 0, empty_polls: 0 }))
    }

    fn poll(&mut self, wait: RingWait) -> io::Result<RingWait> {
        let queued = self.ring.submission().len() as u32;
        let flags = EnterFlags::GETEVENTS.bits();
        // SAFETY: no argument is passed, and what the queued entries point at is held by the main ring.
        match unsafe { self.ring.submitter().enter::<libc::sigset_t>(queued, 0, flags, None) } {
            Err(error) if !is_transient(&error) => return Err(error),
            _ => self.empty_polls = self.empty_polls.saturating_add(1),
        }
        Ok(match wait {
            RingWait::UpTo(longest) if self.is_stalled() && self.ring.completion().is_empty() => {
                RingWait::UpTo(Some(STALLED_POLL_INTERVAL.min(longest.unwrap_or(Duration::MAX))))
            }
            _ => RingWait::No,
        })
    }

    fn is_stalled(&self) -> bool {
        self.empty_polls >= EMPTY_POLLS_MAX
    }
}

/// Reopens a device for reading, without its lock. An unreleased send keeps the ring of a killed
/// node alive for minutes, along with its registered files, which must not lock out the next node.
fn open_unlocked(file: &File) -> io::Result<std::fs::File> {
    let flags = if is_direct(file)? { libc::O_DIRECT } else { 0 };
    let path = format!("/proc/self/fd/{}", file.descriptor()?);
    std::fs::File::options().read(true).custom_flags(flags).open(path)
}

fn is_direct(file: &File) -> io::Result<bool> {
    // SAFETY: this command takes no argument.
    let flags = unsafe { libc::fcntl(file.descriptor()?, libc::F_GETFL) };
    if flags < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(flags & libc::O_DIRECT != 0)
}

fn descriptor(file: &File) -> Option<RawFd> {
    file.descriptor().ok()
}

fn position(devices: &[File], file: &File) -> Option<usize> {
    devices.iter().position(|device| descriptor(device) == descriptor(file))
}

/// Whether a file has direct I/O on a drive with poll queues. Newer kernels accept polled reads without those too, but
/// complete them by interrupt, so the shard would spin for nothing.
fn can_poll(file: &File) -> io::Result<bool> {
    let metadata = file.as_std()?.metadata()?;
    let is_block_device = metadata.file_type().is_block_device();
    let number = if is_block_device { metadata.rdev() } else { metadata.dev() };
    let folder = format!("/sys/dev/block/{}:{}", libc::major(number), libc::minor(number));
    // A partition has the queue of its drive.
    let polls = std::fs::read_to_string(format!("{folder}/queue/io_poll"))
        .or_else(|_| std::fs::read_to_string(format!("{folder}/../queue/io_poll")))?;
    Ok(is_direct(file)? && polls.trim() == "1")
}
