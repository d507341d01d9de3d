//! Tells whether a store has never held data, and so may be formatted again for other settings.
//! A replica's header stays in its lane for good, so a store that has ever had part of a log never counts as unused.

use std::cell::Cell;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use nilas_base::ByteRange;
use nilas_ec::store::{Key, LaneArea, Recovery, Superblock};
use nilas_ec::wire;

/// An unused lane gains a batch or two at each start. One that takes more reads has data, and is not read to its end.
const READS_MAX: u32 = 4096;

/// Whether all lanes are intact and hold nothing but the revision of a layout without logs. Any doubt counts as use.
pub(super) fn is_unused(file: &File, superblock: &Superblock) -> bool {
    (0..superblock.lanes).all(|lane| is_lane_unused(file, superblock.lane(lane)))
}

fn is_lane_unused(file: &File, lane: LaneArea) -> bool {
    let reads = Cell::new(0);
    let read = async |range: ByteRange| {
        reads.update(|reads| reads + 1);
        if reads.get() > READS_MAX {
            return Err(io::Error::other("the lane has many batches"));
        }
        let mut bytes = vec![0; range.len() as usize];
        file.read_exact_at(&mut bytes, range.start)?;
        Ok(Bytes::from(bytes))
    };
    let recovery = pin!(Recovery::run(lane, read));
    let Poll::Ready(recovery) = recovery.poll(&mut Context::from_waker(Waker::noop())) else {
        unreachable!("the reads block");
    };
    // The layout's ID and revision, and whether it had logs.
    let lacks_logs =
        |value: &Bytes| matches!(wire::decode::<(u64, u64, bool)>(value), Some((_, _, false)));
    recovery.damage.is_none()
        && recovery.ring.range(..).all(|(key, _)| key == Key::Layout)
        && recovery.headers.get(&Key::Layout).is_none_or(lacks_logs)
}
