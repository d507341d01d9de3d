//! The bare server on epoll: one `recv` and one `sendmsg` for each request.
//! Sends block, which cannot stall for long, because the load always reads its responses.

use std::io::{self, IoSlice};
use std::net::{SocketAddr, TcpListener, TcpStream};

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendAncillaryBuffer, SendFlags, recv, sendmsg};

use super::{Objects, Response};

const EVENTS_MAX: usize = 256;
const REQUEST_BYTES_MAX: usize = 4096;
/// The listener's event. That of a connection is its index.
const LISTENER: u64 = u64::MAX;

pub(super) fn serve(objects: Objects, address: SocketAddr) -> io::Result<()> {
    let listener = TcpListener::bind(address)?;
    let poll = epoll::create(CreateFlags::CLOEXEC)?;
    epoll::add(&poll, &listener, EventData::new_u64(LISTENER), EventFlags::IN)?;
    let mut connections: Vec<Option<TcpStream>> = Vec::new();
    let mut events = Vec::with_capacity(EVENTS_MAX);
    let mut request = [0; REQUEST_BYTES_MAX];
    loop {
        match epoll::wait(&poll, spare_capacity(&mut events), None) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        for index in events.drain(..).map(|event| event.data.u64()) {
            if index == LISTENER {
                let (stream, _) = listener.accept()?;
                stream.set_nodelay(true)?;
                // Edge-triggered, so that the next wait does not poll the socket a second time.
                let data = EventData::new_u64(connections.len() as u64);
                epoll::add(&poll, &stream, data, EventFlags::IN | EventFlags::ET)?;
                connections.push(Some(stream));
            } else {
                let connection = &mut connections[index as usize];
                connection.take_if(|stream| serve_request(&objects, stream, &mut request).is_err());
            }
        }
    }
}

/// An error closes the connection.
fn serve_request(objects: &Objects, stream: &TcpStream, request: &mut [u8]) -> io::Result<()> {
    let length = match recv(stream, &mut *request, RecvFlags::DONTWAIT) {
        Err(Errno::AGAIN) => return Ok(()),
        received => received?.0,
    };
    let Response { head, body } =
        objects.respond(&request[..length]).ok_or(io::ErrorKind::InvalidData)?;
    let mut unsent = &mut [IoSlice::new(&head), IoSlice::new(&body)][..];
    while !unsent.is_empty() {
        let sent =
            sendmsg(stream, unsent, &mut SendAncillaryBuffer::default(), SendFlags::NOSIGNAL)?;
        IoSlice::advance_slices(&mut unsent, sent);
    }
    Ok(())
}
