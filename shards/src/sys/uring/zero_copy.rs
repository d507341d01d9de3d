//! `SEND_ZC` on io_uring; `io::zero_copy` decides when to use it.
//!
//! Such a send has two completions with the same user data: its result, and later a notification
//! that the kernel has released the memory. The result says whether a notification will follow. Any
//! remainder after the result is sent by copying, so the notification can arrive before or after
//! the operation ends.

use io_uring::types::Fd;
use io_uring::{Probe, cqueue, opcode, squeue};
use nilas_base::HashMap;

use super::submission::SEND_FLAGS;
use super::{Held, Uring, token};
use crate::io::endpoint::EndpointKey;
use crate::io::parts::{Parts, SendPath};
use crate::io::paths::{IoPath, IoPaths, PathState};

/// `IORING_SEND_ZC_REPORT_USAGE`, and the bit of a notification that it makes meaningful.
const REPORT_USAGE: u16 = 1 << 3;
const USAGE_COPIED: i32 = 1 << 31;

/// Whether the kernel still holds a send's memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Release {
    /// The kernel holds nothing beyond the operation.
    None,
    /// Submitted, and without a result yet.
    Asked,
    /// A notification will come. If nothing was sent, it says nothing about the connection.
    Awaited { has_sent: bool },
}

/// The sends that have ended and are not released yet.
#[derive(Default)]
pub(super) struct Releases {
    is_enabled: bool,
    /// By user data.
    kept: HashMap<u64, (Parts, Release)>,
}

/// The entry that sends all parts.
pub(super) fn send(socket: EndpointKey, parts: &mut Parts) -> squeue::Entry {
    let header = parts.message(0).header();
    opcode::SendMsgZc::new(Fd(socket.0), header).ioprio(REPORT_USAGE).flags(SEND_FLAGS).build()
}

impl Releases {
    /// Inspects the result of any operation. Returns true if the kernel refused a zero-copy send,
    /// which must be repeated by copying.
    #[inline]
    pub(super) fn note_result(
        &mut self,
        held: &mut Held,
        entry: &cqueue::Entry,
        paths: &IoPaths,
    ) -> bool {
        let Held::Send { parts, release: release @ Release::Asked, .. } = held else {
            return false;
        };
        *release = match cqueue::more(entry.flags()) {
            true => Release::Awaited { has_sent: entry.result() > 0 },
            false => Release::None,
        };
        match -entry.result() {
            // The pages of a send count as locked memory until their release.
            libc::ENOMEM | libc::ENOBUFS => {
                paths.set_state(IoPath::SendZc, PathState::LockedMemory)
            }
            // The kernel supports the operation, but cannot report whether it copied.
            libc::EINVAL => {
                self.is_enabled = false;
                paths.set_state(IoPath::SendZc, PathState::Unsupported);
            }
            libc::EOPNOTSUPP => report(parts, true),
            _ => return false,
        }
        true
    }

    /// Takes the parts of a send that has ended, if the kernel still reads them.
    #[inline]
    pub(super) fn keep(&mut self, data: u64, parts: &mut Parts, release: Release) {
        if release != Release::None {
            let before = self.kept.insert(data, (parts.take_until_release(), release));
            assert!(before.is_none(), "a send is released before its token's generations wrap");
        }
    }
}

impl Drop for Releases {
    /// A stalled peer can delay a release for minutes, so this memory is leaked instead of waited for.
    fn drop(&mut self) {
        self.kept.drain().for_each(std::mem::forget);
    }
}

fn report(parts: &Parts, was_copied: bool) {
    if let SendPath::ZeroCopy(hold) = parts.path() {
        hold.report(was_copied);
    }
}

impl Uring {
    pub(super) fn enable_zero_copy(&mut self) {
        let mut probe = Probe::new();
        self.releases.is_enabled = self.ring.submitter().register_probe(&mut probe).is_ok()
            && probe.is_supported(opcode::SendMsgZc::CODE);
        if self.releases.is_enabled {
            self.paths.set_state(IoPath::SendZc, PathState::On);
        }
    }

    pub(crate) fn sends_without_copy(&self) -> bool {
        self.releases.is_enabled
    }

    /// Handles a notification.
    pub(super) fn release(&mut self, entry: &cqueue::Entry) {
        let mut ended = self.releases.kept.remove(&entry.user_data());
        let token = token(entry.user_data());
        let (parts, release) = match (&mut ended, &mut self.in_flight[token.index as usize]) {
            (Some((parts, release)), _) => (parts, release),
            (None, Some(pending)) if pending.generation == token.generation => {
                match &mut pending.held {
                    Held::Send { parts, release, .. } => (parts, release),
                    _ => unreachable!("only a send is released"),
                }
            }
            (None, _) => unreachable!("a send is kept until its release"),
        };
        let Release::Awaited { has_sent } = std::mem::replace(release, Release::None) else {
            unreachable!("a notification follows the result that announces it")
        };
        let was_copied = entry.result() & USAGE_COPIED != 0;
        if has_sent {
            report(parts, was_copied);
            if was_copied {
                self.paths.count_copied_send()
            } else {
                self.paths.count(IoPath::SendZc)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::AsRawFd;
    use std::rc::Rc;

    use bytes::Bytes;

    use super::*;
    use crate::io::parts::Pools;
    use crate::io::zero_copy::{LockedBudget, Verdict, ZeroCopySends};
    use crate::ring::{Operation, Outcome, RingOptions, RingWait, Token};

    /// More than the peer's window, so that the socket keeps the rest until the peer reads.
    const BYTES: usize = 512 << 10;

    #[test]
    fn memory_is_kept_until_the_peer_has_it_and_loopback_reports_a_copy() {
        let mut ring = Uring::new(RingOptions::default()).unwrap();
        ring.enable_zero_copy();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut peer = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, _) = listener.accept().unwrap();
        let (bytes, sends) = (
            Bytes::from(vec![7; BYTES]),
            ZeroCopySends::new(Verdict::Unknown, LockedBudget::unlimited()),
        );
        let mut parts = Rc::new(Pools::default()).parts();
        parts.push_spare_bytes(bytes.clone());
        parts.set_path(SendPath::ZeroCopy(sends.hold(BYTES).unwrap()));
        let socket = EndpointKey(stream.as_raw_fd());
        ring.start(Token { index: 0, generation: 0 }, Operation::Send { socket, parts });
        let mut completions = Vec::new();
        while completions.is_empty() {
            ring.enter(RingWait::UpTo(None)).unwrap();
            ring.reap(&mut completions);
        }
        assert!(matches!(completions.remove(0).outcome, Outcome::Sent(Ok(BYTES), _)));
        // Other processes of this user may have taken the locked memory.
        let is_used =
            ring.sends_without_copy() && ring.paths.state(IoPath::SendZc) == PathState::On;
        assert!(!is_used || !bytes.is_unique());
        let mut received = vec![0; BYTES];
        peer.read_exact(&mut received).unwrap();
        while !bytes.is_unique() {
            ring.enter(RingWait::UpTo(None)).unwrap();
            ring.reap(&mut completions);
        }
        assert_eq!(received, bytes);
        assert_eq!(ring.paths.copied_sends(), u64::from(is_used));
        assert_eq!(sends.verdict() == Verdict::Copied, is_used);
    }
}
