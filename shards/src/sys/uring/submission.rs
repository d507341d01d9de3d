//! Translates operations into submission queue entries, each with the memory that must stay alive
//! until it completes.

use std::os::fd::AsRawFd;

use io_uring::types::{Fd, FsyncFlags};
use io_uring::{opcode, squeue};

use super::Held;
use super::zero_copy::{self, Release};
use crate::io::buffer::Buffer;
use crate::io::endpoint::{Endpoint, EndpointKey, Transport};
use crate::io::file::File;
use crate::io::parts::{Parts, SendPath};
use crate::ring::{Operation, Outcome};
use crate::sys::message::{IoVector, RoomsMessage};
use crate::sys::socket::{self, SocketAddress};
use crate::sys::splice::Splicer;
use crate::sys::uring::HEADS_GROUP;

/// The kernel's limit on one read or receive, rounded down to a page.
const BYTES_MAX: usize = 0x7FFF_F000;
pub(super) const SEND_FLAGS: u32 = (libc::MSG_WAITALL | libc::MSG_NOSIGNAL) as u32;
const SEND_AT_ONCE_FLAGS: u32 = (libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL) as u32;

/// An entry, and what it points at.
pub(super) struct Begun {
    pub(super) held: Held,
    pub(super) entry: squeue::Entry,
}

/// Builds the entry for an operation. Returns `Err` with the outcome if the operation finished
/// without one.
pub(super) fn begin(operation: Operation, splicer: &mut Splicer) -> Result<Begun, Outcome> {
    let begun = match operation {
        Operation::Accept { listener, transport } => {
            Begun { held: Held::Accept(transport), entry: accept(Fd(listener.0), transport) }
        }
        Operation::Connect { address } => return connect(address).map_err(Outcome::Connected),
        Operation::ReceiveHeads { socket, repeats } => {
            Begun { held: Held::Heads, entry: receive_heads(Fd(socket.0), repeats) }
        }
        Operation::Receive { socket, mut buffer } => {
            let (pointer, length) = room(&mut buffer);
            let flags = if buffer.discards() { libc::MSG_TRUNC } else { 0 };
            let entry = opcode::Recv::new(Fd(socket.0), pointer, length).flags(flags).build();
            Begun { held: Held::Receive(buffer), entry }
        }
        Operation::ReceiveVectored { socket, mut buffers } => {
            let mut message = RoomsMessage::of(&mut buffers);
            let entry = opcode::RecvMsg::new(Fd(socket.0), message.header()).build();
            Begun { held: Held::ReceiveVectored(buffers, message), entry }
        }
        Operation::Send { socket, mut parts } => {
            let sent_bytes = splicer.send(socket.0, &mut parts);
            if sent_bytes > 0 && sent_bytes == parts.len() {
                return Err(Outcome::Sent(Ok(sent_bytes), parts));
            }
            let (entry, release) = match parts.path() {
                SendPath::ZeroCopy(_) => (zero_copy::send(socket, &mut parts), Release::Asked),
                _ => (send(socket, &mut parts, sent_bytes), Release::None),
            };
            let held = Held::Send { socket, parts, sent_bytes, is_made_blocking: false, release };
            Begun { held, entry }
        }
        Operation::ReadAt { file, buffers, offset_bytes } => match file.descriptor() {
            Ok(descriptor) => read(Fd(descriptor), (file, buffers), offset_bytes),
            Err(error) => return Err(Outcome::Read(Err(error), buffers)),
        },
        Operation::WriteAt { file, bytes, offset_bytes } => {
            let descriptor = match file.descriptor() {
                Ok(descriptor) => Fd(descriptor),
                Err(error) => return Err(Outcome::Written(Err(error), bytes.into_buffer())),
            };
            let slices = IoVector::of_bytes(&bytes);
            let (pointer, count) = slices.vector();
            let entry =
                opcode::Writev::new(descriptor, pointer, count).offset(offset_bytes).build();
            Begun { held: Held::Write(file, bytes, slices, offset_bytes), entry }
        }
        Operation::Sync { file } => {
            let descriptor = file.descriptor().map_err(|error| Outcome::Synced(Err(error)))?;
            let entry = opcode::Fsync::new(Fd(descriptor)).flags(FsyncFlags::DATASYNC).build();
            Begun { held: Held::Sync(file), entry }
        }
    };
    Ok(begun)
}

fn read(descriptor: Fd, (file, mut buffers): (File, Vec<Buffer>), offset_bytes: u64) -> Begun {
    if let [buffer] = &mut buffers[..] {
        let (pointer, length) = room(buffer);
        let entry = opcode::Read::new(descriptor, pointer, length).offset(offset_bytes).build();
        return Begun { held: Held::Read(file, buffers, IoVector::default(), offset_bytes), entry };
    }
    let rooms = IoVector::of_rooms(&mut buffers);
    let (pointer, count) = rooms.vector();
    let entry = opcode::Readv::new(descriptor, pointer, count).offset(offset_bytes).build();
    Begun { held: Held::Read(file, buffers, rooms, offset_bytes), entry }
}

/// A Unix listener is shared by all rings, so it uses single-shot accepts: a ring that gets a
/// connection queues again behind the others. With multishot accepts, the first ring would get
/// every connection.
fn accept(listener: Fd, transport: Transport) -> squeue::Entry {
    let flags = libc::SOCK_CLOEXEC;
    match transport {
        Transport::Tcp => opcode::AcceptMulti::new(listener).flags(flags).build(),
        Transport::Unix => {
            let nowhere = std::ptr::null_mut();
            opcode::Accept::new(listener, nowhere, nowhere.cast()).flags(flags).build()
        }
    }
}

fn receive_heads(socket: Fd, repeats: bool) -> squeue::Entry {
    if repeats {
        return opcode::RecvMulti::new(socket, HEADS_GROUP).build();
    }
    // A length of zero stands for that of the buffer which the kernel selects.
    let receive = opcode::Recv::new(socket, std::ptr::null_mut(), 0).buf_group(HEADS_GROUP);
    receive.build().flags(squeue::Flags::BUFFER_SELECT)
}

/// The entry that sends all but the first `sent_bytes`.
pub(super) fn send(socket: EndpointKey, parts: &mut Parts, sent_bytes: usize) -> squeue::Entry {
    let flags = if parts.waits() { SEND_FLAGS } else { SEND_AT_ONCE_FLAGS };
    let message = parts.message(sent_bytes);
    match message.slices() {
        // This saves the kernel from copying and checking a message header and its vector.
        [only] => {
            let length = only.iov_len.min(BYTES_MAX) as u32;
            let send = opcode::Send::new(Fd(socket.0), only.iov_base.cast(), length);
            send.flags(flags as i32).build()
        }
        _ => opcode::SendMsg::new(Fd(socket.0), message.header()).flags(flags).build(),
    }
}

fn connect(address: std::net::SocketAddr) -> Result<Begun, std::io::Result<Endpoint>> {
    let socket = socket::unconnected(address, false).map_err(Err)?;
    let address = Box::new(SocketAddress::new(address));
    let entry =
        opcode::Connect::new(Fd(socket.as_raw_fd()), address.pointer(), address.len()).build();
    Ok(Begun { held: Held::Connect { socket, address }, entry })
}

pub(super) fn room(buffer: &mut Buffer) -> (*mut u8, u32) {
    let room = buffer.unfilled_mut();
    (room.as_mut_ptr(), room.len().min(BYTES_MAX) as u32)
}
