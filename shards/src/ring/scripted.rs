//! A ring without I/O, for counting instructions: one connection whose requests the caller supplies and whose
//! responses are counted and dropped. Unlike the simulator it copies and allocates nothing, so what is counted
//! above it is the server's own work.

use std::cell::{Cell, RefCell};
use std::io;
use std::net::SocketAddr;
use std::os::unix::net::{UnixDatagram, UnixListener};
use std::rc::Rc;

use super::{Completion, Operation, Outcome, Ring, RingBody, RingOptions, RingWait, Token};
use crate::io::doorbell::Doorbell;
use crate::io::endpoint::{Endpoint, Transport};
use crate::io::parts::Parts;
use crate::io::received::Received;
use crate::sys::provided::BufferPool;

/// The ring, and the client of its one connection; clones are the same one.
#[derive(Clone)]
pub struct ScriptedRing(Rc<Script>);

struct Script {
    heads: Rc<BufferPool>,
    receiving: Cell<Option<Token>>,
    accepting: Cell<Option<Token>>,
    completions: RefCell<Vec<Completion>>,
    on_send: Box<dyn Fn(&Parts)>,
}

impl ScriptedRing {
    /// A ring that shows every send to `on_send`.
    pub fn new(on_send: impl Fn(&Parts) + 'static) -> ScriptedRing {
        ScriptedRing(Rc::new(Script {
            heads: BufferPool::listed(4, RingOptions::default().head_buffer_bytes),
            receiving: Cell::default(),
            accepting: Cell::default(),
            completions: RefCell::default(),
            on_send: Box::new(on_send),
        }))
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

/// Endpoints own a descriptor; this one is connected to nothing.
fn placeholder() -> io::Result<Endpoint> {
    Ok(Endpoint::accepted(UnixDatagram::unbound()?.into(), Transport::Unix))
}

impl Ring for ScriptedRing {
    fn body(&self) -> RingBody {
        RingBody::Simulated
    }

    fn doorbell(&self) -> Doorbell {
        Doorbell::unattached()
    }

    fn listen(&mut self, _: SocketAddr) -> io::Result<Endpoint> {
        placeholder()
    }

    fn listen_unix(&mut self, _: UnixListener) -> io::Result<Endpoint> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn start(&mut self, token: Token, operation: Operation) {
        match operation {
            Operation::Accept { .. } => {
                self.0.accepting.set(Some(token));
                self.complete(token, Outcome::Accepted(placeholder()), true);
            }
            Operation::ReceiveHeads { .. } => self.0.receiving.set(Some(token)),
            Operation::Send { parts, .. } => {
                (self.0.on_send)(&parts);
                self.complete(token, Outcome::Sent(Ok(parts.len()), parts), false);
            }
            other => panic!("a script has no request bodies, disks or peers: {other:?}"),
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
