//! Resubmits disk reads and writes that end with `EAGAIN`, and reads that a drive cannot poll. The kernel first tries them without blocking,
//! and some filesystems and block drivers report that this failed instead of trying again.

use io_uring::types::Fd;
use io_uring::{opcode, squeue};

use super::{Held, InFlight};
use crate::sys::message::IoVector;

/// After this many resubmissions, the caller gets the error.
const RESUBMISSIONS_MAX: u16 = 1000;

/// The entry that repeats an operation after `EAGAIN`, if it is to be repeated.
#[cold]
pub(super) fn again(pending: &mut InFlight) -> Option<squeue::Entry> {
    if pending.cancelled || pending.resubmissions == RESUBMISSIONS_MAX {
        return None;
    }
    let entry = match &mut pending.held {
        Held::Read(file, buffers, rooms, offset) => {
            *rooms = IoVector::of_rooms(buffers);
            let (pointer, count) = rooms.vector();
            opcode::Readv::new(Fd(file.descriptor().ok()?), pointer, count).offset(*offset).build()
        }
        Held::Write(file, _, slices, offset) => {
            let (pointer, count) = slices.vector();
            opcode::Writev::new(Fd(file.descriptor().ok()?), pointer, count).offset(*offset).build()
        }
        _ => return None,
    };
    pending.resubmissions += 1;
    // A kernel worker may block, so it does not fail in the same way.
    Some(entry.flags(squeue::Flags::ASYNC))
}

#[cfg(test)]
mod tests {
    use super::super::submission::{Begun, begin};
    use super::super::{Buffer, File, Operation, Outcome, RingOptions, RingWait, Token, Uring};
    use super::*;

    /// Runs only the last entry that would repeat the operation.
    fn repeat(operation: Operation) -> Outcome {
        let mut ring = Uring::new(RingOptions::default()).unwrap();
        let held = begin(operation, &mut ring.splicer).unwrap().held;
        let mut pending = InFlight {
            generation: 0,
            cancelled: true,
            resubmissions: 0,
            route: Default::default(),
            held,
        };
        assert!(again(&mut pending).is_none(), "it was cancelled");
        pending.cancelled = false;
        let (number, entry) = (1..).zip(std::iter::from_fn(|| again(&mut pending))).last().unwrap();
        assert_eq!(RESUBMISSIONS_MAX, number);
        ring.submit(Token { index: 0, generation: 0 }, Begun { held: pending.held, entry });
        let mut completions = Vec::new();
        while completions.is_empty() {
            ring.enter(RingWait::UpTo(None)).unwrap();
            ring.reap(&mut completions);
        }
        completions.remove(0).outcome
    }

    #[test]
    fn a_repeated_operation_moves_the_same_bytes() {
        let file = File::from(tempfile::tempfile().unwrap());
        let mut bytes = Buffer::aligned(4096, 4096);
        bytes.extend_from_slice(b"cache");
        let write = Operation::WriteAt { file: file.clone(), bytes: bytes.into(), offset_bytes: 7 };
        assert!(matches!(repeat(write), Outcome::Written(Ok(5), _)));
        let buffers = vec![Buffer::aligned(4096, 4096)];
        let read = repeat(Operation::ReadAt { file, buffers, offset_bytes: 8 });
        assert!(matches!(read, Outcome::Read(Ok(4), buffers) if buffers[0].filled() == b"ache"));
    }
}
