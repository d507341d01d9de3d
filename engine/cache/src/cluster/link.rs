//! One connection between two nodes: frames over TLS. It needs a few KiB when idle. For bulk transfers it takes large
//! buffers from the shard's buffer budget, and works with small ones while that is exhausted.

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use nilas_net::peer::{
    FRAME_BYTES_MAX, Frame, FrameDecoder, Message, PAYLOAD_BYTES_MAX, PREAMBLE, data_header,
};
use nilas_net::tls::{PeerKeys, RECORD_BYTES_MAX, Session};
use nilas_shards::{Buffer, Socket};

use super::refusal::LinkError;
use super::send_queue::{Piece, SendQueue};
use super::spare_buffers::is_sparse;
use crate::shard::Shard;

/// The receive buffer of an idle connection.
const SMALL_RECEIVE_BYTES: usize = 4 << 10;
/// The least time that a peer has to take one send, before the leases that wait behind it are released.
const SEND_TIME_MIN: Duration = Duration::from_secs(2);

/// A connection. One task at a time may receive, and one at a time may write.
pub(crate) struct Link {
    shard: Rc<Shard>,
    pub socket: Socket,
    pub queue: Rc<SendQueue>,
    /// The session, and the keys against which its peer was last checked. `None` in the simulator.
    tls: Option<RefCell<(Session, Arc<PeerKeys>)>>,
    decoder: RefCell<FrameDecoder>,
    small_buffer: Cell<Option<Buffer>>,
    /// Whether the last receive filled its buffer, so that more is likely to be waiting.
    was_full: Cell<bool>,
    /// The length of the last receive if it filled only a small part of a large buffer, or else 0.
    sparse_bytes: Cell<usize>,
}

impl Link {
    /// Runs the TLS handshake and sends the preamble. `dialled` is the peer's address if this node connected to it.
    pub(crate) async fn establish(
        shard: &Rc<Shard>,
        socket: Socket,
        dialled: Option<IpAddr>,
        queue: Rc<SendQueue>,
    ) -> Result<Link, LinkError> {
        let tls = shard.member().shared.keys().map(|keys| {
            let session = dialled.map_or_else(|| keys.accept(), |address| keys.connect(address));
            RefCell::new((session, keys))
        });
        let link = Link {
            shard: Rc::clone(shard),
            socket,
            queue,
            tls,
            decoder: RefCell::default(),
            small_buffer: Cell::new(None),
            was_full: Cell::new(false),
            sparse_bytes: Cell::new(0),
        };
        while link.is_handshaking() {
            link.send_now(&[]).await?;
            if let Err(error) = link.receive_bytes().await {
                // The alert tells the other side why; the connection ends either way.
                let _ = link.send_now(&[]).await;
                return Err(error);
            }
        }
        link.send_now(&PREAMBLE).await?;
        Ok(link)
    }

    /// The next frame. If the future is dropped, the connection can only be closed.
    pub(crate) async fn receive(&self) -> Result<Frame, LinkError> {
        loop {
            if let Some(frame) = self.buffered()? {
                return Ok(frame);
            }
            self.receive_bytes().await?;
        }
    }

    /// The next frame, if it has already arrived.
    pub(crate) fn buffered(&self) -> Result<Option<Frame>, LinkError> {
        let mut frame = self.decoder.borrow_mut().decode()?;
        // Object bytes go into the cache at once, but a service may keep its payload, and with it the whole buffer.
        // A payload that is longer than the receive was assembled in memory of its own.
        if let Some(Frame::Opaque(_, payload)) = &mut frame
            && payload.len() <= self.sparse_bytes.get()
        {
            *payload = Bytes::copy_from_slice(payload);
        }
        Ok(frame)
    }

    /// Sends a message ahead of the queue, while the writer is not running.
    pub(crate) async fn send_message(&self, message: &Message) -> Result<(), LinkError> {
        self.send_now(&message.to_frame(0).ok_or(LinkError::Lost)?).await
    }

    /// Sends what is queued, until the connection fails.
    pub(crate) async fn write(&self) -> LinkError {
        loop {
            if let Err(error) = self.flush().await {
                return error;
            }
            self.queue.pushed.notified().await;
        }
    }

    /// Sends until the queue is empty.
    pub(crate) async fn flush(&self) -> Result<(), LinkError> {
        if self.queue.bytes() == 0 {
            return Ok(());
        }
        self.check_keys()?;
        let wanted = self.queue.bytes().min(FRAME_BYTES_MAX);
        let reserved = (wanted > RECORD_BYTES_MAX)
            .then(|| self.shard.buffers.try_reserve(wanted as u64))
            .flatten();
        let mut slab = Slab::new(RECORD_BYTES_MAX + reserved.as_ref().map_or(0, |_| wanted));
        while let Some(piece) = self.queue.pop() {
            match piece {
                Piece::Frame(frame) => self.encrypt(&frame, &mut slab).await?,
                Piece::Data(stream, lease) => {
                    for bytes in lease.chunks(PAYLOAD_BYTES_MAX) {
                        self.encrypt(&data_header(stream, bytes.len()), &mut slab).await?;
                        self.encrypt(bytes, &mut slab).await?;
                    }
                }
            }
        }
        self.send_slab(&mut slab).await
    }

    async fn send_now(&self, plaintext: &[u8]) -> Result<(), LinkError> {
        let mut slab = Slab::new(RECORD_BYTES_MAX);
        self.encrypt(plaintext, &mut slab).await?;
        self.send_slab(&mut slab).await
    }

    /// Appends to the slab, and sends it whenever it is full.
    async fn encrypt(&self, mut plaintext: &[u8], slab: &mut Slab) -> Result<(), LinkError> {
        loop {
            let records = slab.bytes();
            let has_more = match &self.tls {
                Some(tls) => {
                    let session = &mut tls.borrow_mut().0;
                    session.encrypt(&mut plaintext, records)?;
                    session.has_output()
                }
                None => {
                    let room = records.capacity() - records.len();
                    let (fitting, rest) = plaintext.split_at(room.min(plaintext.len()));
                    records.extend_from_slice(fitting);
                    plaintext = rest;
                    false
                }
            };
            if plaintext.is_empty() && !has_more {
                return Ok(());
            }
            self.send_slab(slab).await?;
        }
    }

    async fn send_slab(&self, slab: &mut Slab) -> Result<(), LinkError> {
        if slab.bytes.is_empty() {
            return Ok(());
        }
        let reactor = &self.shard.reactor;
        let mut parts = reactor.parts();
        parts.push_bytes(slab.bytes.split().freeze());
        let limit = SEND_TIME_MIN.max(4 * self.shard.member().shared.settings.peer_timeout);
        reactor.timeout(limit, self.socket.send(parts)).await??;
        Ok(())
    }

    async fn receive_bytes(&self) -> Result<(), LinkError> {
        let expects_bulk = self.was_full.get() || self.decoder.borrow().is_within_frame();
        // The buffer, and a copy of up to half of it.
        let reserved = (expects_bulk && !self.is_handshaking())
            .then(|| self.shard.buffers.try_reserve(2 * FRAME_BYTES_MAX as u64))
            .flatten();
        let plaintext = match reserved {
            Some(_) => self.receive_large().await?,
            None => self.receive_small().await?,
        };
        let was_sparse = reserved.is_some() && is_sparse(plaintext.len());
        self.sparse_bytes.set(if was_sparse { plaintext.len() } else { 0 });
        self.decoder.borrow_mut().push(plaintext);
        self.check_keys()
    }

    /// Receives into a large buffer, and decrypts there.
    async fn receive_large(&self) -> Result<Bytes, LinkError> {
        let spares = &self.shard.member().spare_buffers;
        let gap_bytes = self.tls.as_ref().map_or(0, |tls| tls.borrow().0.incomplete_bytes());
        let mut buffer = spares.take();
        buffer.advance(gap_bytes);
        let mut buffer = self.receive_into(buffer).await?;
        if let Some(tls) = &self.tls {
            let received = gap_bytes..buffer.len();
            buffer.clear();
            let end =
                tls.borrow_mut().0.decrypt_in_place(&mut [buffer.unfilled_mut()], received)?;
            buffer.advance(end);
        }
        Ok(spares.share(buffer))
    }

    async fn receive_small(&self) -> Result<Bytes, LinkError> {
        let buffer = self.small_buffer.take();
        let buffer = buffer.unwrap_or_else(|| Buffer::with_capacity(SMALL_RECEIVE_BYTES));
        let mut buffer = self.receive_into(buffer).await?;
        let mut plaintext = Vec::with_capacity(buffer.len());
        match &self.tls {
            Some(tls) => tls.borrow_mut().0.decrypt(buffer.filled(), &mut plaintext)?,
            None => plaintext.extend_from_slice(buffer.filled()),
        }
        buffer.clear();
        self.small_buffer.set(Some(buffer));
        Ok(plaintext.into())
    }

    async fn receive_into(&self, buffer: Buffer) -> Result<Buffer, LinkError> {
        let (count, buffer) = self.socket.receive_into(buffer).await;
        if count? == 0 {
            return Err(LinkError::Lost);
        }
        self.queue.receives.set(self.queue.receives.get() + 1);
        self.was_full.set(buffer.room() == 0);
        Ok(buffer)
    }

    fn is_handshaking(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.borrow().0.is_handshaking())
    }

    /// A node whose secret was withdrawn must not stay a peer by keeping its connection open. Its key may have been
    /// rotated since, so this is not a refusal: the next connection shows that.
    fn check_keys(&self) -> Result<(), LinkError> {
        let (Some(tls), Some(current)) = (&self.tls, self.shard.member().shared.keys()) else {
            return Ok(());
        };
        let (session, checked) = &mut *tls.borrow_mut();
        if !Arc::ptr_eq(checked, &current) && !session.is_handshaking() {
            current.verify(session).map_err(|_| LinkError::Lost)?;
            *checked = current;
        }
        Ok(())
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.queue.close();
    }
}

/// The buffer that one flush encrypts into.
struct Slab {
    bytes: BytesMut,
    capacity: usize,
}

impl Slab {
    fn new(capacity: usize) -> Slab {
        Slab { bytes: BytesMut::new(), capacity }
    }

    /// Returns the buffer, whose memory is reused after a send.
    fn bytes(&mut self) -> &mut BytesMut {
        if self.bytes.is_empty() && !self.bytes.try_reclaim(self.capacity) {
            self.bytes = BytesMut::with_capacity(self.capacity);
        }
        &mut self.bytes
    }
}
