//! `iovec` arrays and `msghdr`s for vectored I/O. They point to memory that their owner keeps in
//! place. Building them is safe. Only `sys` passes them to the kernel, while it holds the owner.

use std::ptr;

use crate::io::buffer::Buffer;
use crate::io::gather::GatherList;

/// The memory of one vectored read or write.
#[derive(Default)]
pub(crate) struct IoVector(Vec<libc::iovec>);

impl IoVector {
    pub(crate) fn of_rooms(buffers: &mut [Buffer]) -> IoVector {
        let room = |buffer: &mut Buffer| {
            let room = buffer.unfilled_mut();
            libc::iovec { iov_base: room.as_mut_ptr().cast(), iov_len: room.len() }
        };
        IoVector(buffers.iter_mut().map(room).collect())
    }

    pub(crate) fn of_bytes(bytes: &GatherList) -> IoVector {
        let slice = |slice: &[u8]| libc::iovec {
            iov_base: slice.as_ptr().cast_mut().cast(),
            iov_len: slice.len(),
        };
        IoVector(bytes.slices().map(slice).collect())
    }

    /// The vector, valid while this value lives and the memory that it points at stays where it is.
    pub(crate) fn vector(&self) -> (*const libc::iovec, u32) {
        (self.0.as_ptr(), self.0.len() as u32)
    }
}

/// The message of one vectored receive. It may move, because the kernel is given only heap
/// addresses.
pub(crate) struct RoomsMessage {
    header: Box<libc::msghdr>,
    _rooms: IoVector,
}

impl RoomsMessage {
    pub(crate) fn of(buffers: &mut [Buffer]) -> RoomsMessage {
        let mut rooms = IoVector::of_rooms(buffers);
        let mut header = Box::new(Message::<0>::empty().header);
        header.msg_iov = rooms.0.as_mut_ptr();
        header.msg_iovlen = rooms.0.len() as _;
        RoomsMessage { header, _rooms: rooms }
    }

    /// The header, valid while this value lives and the buffers' memory stays where it is.
    pub(crate) fn header(&mut self) -> *mut libc::msghdr {
        &raw mut *self.header
    }
}

/// A message header and its vector of at most `N` slices.
pub(crate) struct Message<const N: usize> {
    header: libc::msghdr,
    slices: [libc::iovec; N],
}

impl<const N: usize> Message<N> {
    /// A message without bytes.
    pub(crate) fn empty() -> Message<N> {
        let nothing = libc::iovec { iov_base: ptr::null_mut(), iov_len: 0 };
        Message {
            // SAFETY: all fields of a message header may be zero: no name, no control, no slices.
            header: unsafe { std::mem::zeroed() },
            slices: [nothing; N],
        }
    }

    /// Points the message at `bytes`, without the first `skipped_bytes`. Empty slices are omitted.
    pub(crate) fn fill<'a>(
        &mut self,
        bytes: impl Iterator<Item = &'a [u8]>,
        mut skipped_bytes: usize,
    ) {
        let mut count = 0;
        for slice in bytes {
            let skipped = skipped_bytes.min(slice.len());
            skipped_bytes -= skipped;
            let rest = &slice[skipped..];
            if !rest.is_empty() {
                let iov_base = rest.as_ptr().cast_mut().cast();
                self.slices[count] = libc::iovec { iov_base, iov_len: rest.len() };
                count += 1;
            }
        }
        self.header.msg_iov = self.slices.as_mut_ptr();
        self.header.msg_iovlen = count as _;
    }

    /// What the last `fill` pointed at.
    pub(crate) fn slices(&self) -> &[libc::iovec] {
        let count: usize = self.header.msg_iovlen as _;
        &self.slices[..count]
    }

    /// The header, valid while neither this value nor the bytes it points at move.
    pub(crate) fn header(&self) -> *const libc::msghdr {
        &raw const self.header
    }
}
