//! The io_uring backend. Each turn makes one `io_uring_enter` call, which submits entries and runs
//! the kernel's deferred work, and then reaps completions. `sys::uring` owns the operations in
//! flight.

use std::io;
use std::net::TcpListener;
use std::os::unix::net::{UnixListener, UnixStream};

use super::{Completion, Operation, Ring, RingBody, RingOptions, RingWait, Token};
use crate::io::doorbell::Doorbell;
use crate::io::endpoint::Endpoint;
use crate::io::paths::PathRequest;
use crate::io::zero_copy;
use crate::sys::uring::{Stage, Uring};

pub(crate) struct KernelRing(Uring);

impl KernelRing {
    pub(crate) fn new(options: RingOptions) -> io::Result<KernelRing> {
        KernelRing::try_new(options).map_err(|(_, error)| error)
    }

    /// As `new`, but also returns the step that failed.
    pub(crate) fn try_new(options: RingOptions) -> Result<KernelRing, (Stage, io::Error)> {
        Uring::new(options).map(KernelRing)
    }
}

impl Ring for KernelRing {
    fn body(&self) -> RingBody {
        RingBody::IoUring
    }

    fn doorbell(&self) -> Doorbell {
        self.0.doorbell()
    }

    fn adopt_listener(&mut self, listener: TcpListener) -> io::Result<Endpoint> {
        // Sockets are blocking, because io_uring itself waits where a call would block.
        listener.set_nonblocking(false)?;
        Ok(Endpoint::listener(listener))
    }

    fn listen_unix(&mut self, listener: UnixListener) -> io::Result<Endpoint> {
        listener.set_nonblocking(false)?;
        Ok(Endpoint::unix_listener(listener))
    }

    fn adopt_unix(&mut self, stream: UnixStream) -> io::Result<Endpoint> {
        stream.set_nonblocking(false)?;
        Ok(Endpoint::unix_stream(stream))
    }

    fn enable_paths(&mut self, request: &PathRequest) {
        self.0.enable_paths(request);
    }

    fn zero_copy_bytes_min(&self) -> Option<usize> {
        self.0.sends_without_copy().then_some(zero_copy::BYTES_MIN)
    }

    fn start(&mut self, token: Token, operation: Operation) {
        self.0.start(token, operation);
    }

    fn cancel(&mut self, token: Token) {
        self.0.cancel(token);
    }

    fn turn(&mut self, wait: RingWait, completions: &mut Vec<Completion>) -> io::Result<()> {
        self.0.enter(wait)?;
        self.0.reap(completions);
        Ok(())
    }

    fn has_completions(&mut self) -> bool {
        self.0.has_completions()
    }

    fn free_head_buffers(&self) -> usize {
        self.0.free_head_buffers()
    }

    fn head_buffers_are_scarce(&self) -> bool {
        self.0.head_buffers_are_scarce()
    }
}
