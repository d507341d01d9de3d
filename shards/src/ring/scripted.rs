//! A ring without network I/O, for counting instructions. It has one connection, whose requests the
//! caller supplies and whose responses are counted and dropped. Unlike the simulator, it adds no
//! copies or allocations to a response, so the count reflects the server's own work. File
//! operations complete immediately, and `server` acts as the origin.

mod server;

use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::os::unix::net::{UnixDatagram, UnixListener};
use std::rc::Rc;

use super::{Completion, Operation, Outcome, Ring, RingBody, RingOptions, RingWait, Token};
use crate::io::buffer::Buffer;
use crate::io::doorbell::Doorbell;
use crate::io::endpoint::{Endpoint, Transport};
use crate::io::file::File;
use crate::io::parts::Parts;
use crate::io::received::Received;
use crate::sys::provided::BufferPool;

use server::Server;

/// The ring and the client of its one connection. Clones share the same state.
#[derive(Clone)]
pub struct ScriptedRing(Rc<Script>);

struct Script {
    heads: Rc<BufferPool>,
    receiving: Cell<Option<Token>>,
    accepting: Cell<Option<Token>>,
    completions: RefCell<Vec<Completion>>,
    on_send: Box<dyn Fn(&Parts)>,
    server: RefCell<Option<Server>>,
    transport: Cell<Transport>,
}

impl ScriptedRing {
    /// Creates a ring that passes every send to `on_send`.
    pub fn new(on_send: impl Fn(&Parts) + 'static) -> ScriptedRing {
        ScriptedRing(Rc::new(Script {
            heads: BufferPool::listed(4, RingOptions::default().head_buffer_bytes),
            receiving: Cell::default(),
            accepting: Cell::default(),
            completions: RefCell::default(),
            on_send: Box::new(on_send),
            server: RefCell::default(),
            transport: Cell::new(Transport::Unix),
        }))
    }

    /// Makes the client's connection count as TCP, which TLS needs. Call it before the first turn.
    pub fn use_tcp(&self) {
        self.0.transport.set(Transport::Tcp);
    }

    /// Accepts outgoing connections. For each request, `respond` appends the response's head to the
    /// vector and returns the length of its body, whose bytes are arbitrary.
    pub fn serve(&self, respond: impl Fn(&Parts, &mut Vec<u8>) -> usize + 'static) {
        self.0.server.replace(Some(Server::new(Box::new(respond))));
    }

    /// Delivers up to 8 KiB at the next turn. Panics unless the server waits for a request.
    pub fn deliver(&self, request: &[u8]) {
        let token = self.0.receiving.get().expect("the server receives");
        let mut buffer = self.0.heads.take().expect("earlier requests were read");
        buffer.bytes_mut()[..request.len()].copy_from_slice(request);
        buffer.truncate(request.len());
        self.complete(token, Outcome::Head(Ok(Received::new(buffer))), true);
    }

    fn complete(&self, token: Token, outcome: Outcome, more: bool) {
        self.0.completions.borrow_mut().push(Completion { token, outcome, more });
    }
}

/// An unconnected socket, since every endpoint must own a descriptor.
fn placeholder(transport: Transport) -> io::Result<Endpoint> {
    Ok(Endpoint::accepted(UnixDatagram::unbound()?.into(), transport))
}

fn read_at(file: &File, buffers: &mut [Buffer], offset_bytes: u64) -> io::Result<usize> {
    let mut count = 0;
    for buffer in buffers {
        let room = buffer.room();
        file.as_std()?.read_exact_at(buffer.unfilled_mut(), offset_bytes + count as u64)?;
        buffer.advance(room);
        count += room;
    }
    Ok(count)
}

impl Ring for ScriptedRing {
    fn body(&self) -> RingBody {
        RingBody::Simulated
    }

    fn doorbell(&self) -> Doorbell {
        Doorbell::unattached()
    }

    fn listen(&mut self, _: SocketAddr) -> io::Result<Endpoint> {
        placeholder(Transport::Unix)
    }

    fn listen_unix(&mut self, _: UnixListener) -> io::Result<Endpoint> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn start(&mut self, token: Token, operation: Operation) {
        let operation = match &mut *self.0.server.borrow_mut() {
            Some(server) => server.start(token, operation, |it, end| self.complete(it, end, false)),
            None => Some(operation),
        };
        let Some(operation) = operation else { return };
        match operation {
            Operation::Accept { .. } => {
                self.0.accepting.set(Some(token));
                self.complete(token, Outcome::Accepted(placeholder(self.0.transport.get())), true);
            }
            Operation::ReceiveHeads { .. } => self.0.receiving.set(Some(token)),
            Operation::Send { parts, .. } => {
                (self.0.on_send)(&parts);
                self.complete(token, Outcome::Sent(Ok(parts.len()), parts), false);
            }
            Operation::ReadAt { file, mut buffers, offset_bytes } => {
                let read = read_at(&file, &mut buffers, offset_bytes);
                self.complete(token, Outcome::Read(read, buffers), false);
            }
            Operation::WriteAt { file, bytes, offset_bytes } => {
                let all = bytes.to_vec();
                let written = file.as_std().and_then(|file| file.write_all_at(&all, offset_bytes));
                let outcome = Outcome::Written(written.map(|()| all.len()), bytes.into_buffer());
                self.complete(token, outcome, false);
            }
            Operation::Sync { .. } => self.complete(token, Outcome::Synced(Ok(())), false),
            other => panic!("a script has no request bodies or peers: {other:?}"),
        }
    }

    fn cancel(&mut self, token: Token) {
        let cancelled = io::Error::from_raw_os_error(libc::ECANCELED);
        if self.0.receiving.get() == Some(token) {
            self.0.receiving.set(None);
            self.complete(token, Outcome::Head(Err(cancelled)), false);
        } else if self.0.accepting.get() == Some(token) {
            self.0.accepting.set(None);
            self.complete(token, Outcome::Accepted(Err(cancelled)), false);
        } else if let Some(server) = &mut *self.0.server.borrow_mut()
            && let Some(buffers) = server.cancel(token)
        {
            self.complete(token, Outcome::Read(Err(cancelled), buffers), false);
        }
    }

    fn turn(&mut self, _: RingWait, completions: &mut Vec<Completion>) -> io::Result<()> {
        completions.append(&mut self.0.completions.borrow_mut());
        Ok(())
    }

    fn has_completions(&mut self) -> bool {
        !self.0.completions.borrow().is_empty()
    }

    fn free_head_buffers(&self) -> usize {
        self.0.heads.free_count()
    }

    fn head_buffers_are_scarce(&self) -> bool {
        false
    }
}
