//! One TLS connection as a state machine: first a `handshake`, then `traffic`. Once it is established it holds no
//! plaintext between calls: only an incomplete incoming record or message, and output that the caller has not taken.
//! Application data is protected in the caller's buffers, and allocates nothing.

#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::ops::Range;
use std::sync::Arc;
use std::{fmt, io, iter, mem};

use bytes::{Buf, BufMut, BytesMut};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ContentType, Error, ServerConfig};

use super::handshake::Handshake;
use super::record::{OVERHEAD_BYTES_MAX, RECORD_PLAINTEXT_BYTES_MAX};
use super::traffic::Traffic;

/// Plaintext that may wait for the end of the handshake.
const WAITING_BYTES_MAX: usize = 64 << 10;

/// One side of a connection.
pub struct Session {
    state: State,
    /// Handshake messages, key updates and alerts. They precede all records that are not sealed yet.
    output: BytesMut,
    peer_certificates: Vec<CertificateDer<'static>>,
    failure: Option<Error>,
}

enum State {
    /// Holds the plaintext that waits for the handshake to finish.
    Handshake(Box<Handshake>, Vec<u8>),
    Traffic(Box<Traffic>),
    /// The handshake has failed or was cancelled.
    Abandoned,
}

impl Session {
    fn new(handshake: Handshake, output: BytesMut) -> Session {
        let state = State::Handshake(Box::new(handshake), Vec::new());
        Session { state, output, peer_certificates: Vec::new(), failure: None }
    }

    pub(super) fn accept(config: Arc<ServerConfig>) -> Session {
        Session::new(Handshake::accept(config), BytesMut::new())
    }

    /// Starts a client session. Its ClientHello is the first output.
    pub fn connect(config: Arc<ClientConfig>, server: IpAddr) -> Result<Session, Error> {
        Session::connect_to_name(config, server.into())
    }

    /// As `connect`, for a DNS name or an IP address given as text.
    pub fn connect_to_host(config: Arc<ClientConfig>, host: &str) -> Result<Session, Error> {
        let name = host.to_owned().try_into().map_err(|_| Error::UnsupportedNameType)?;
        Session::connect_to_name(config, name)
    }

    fn connect_to_name(
        config: Arc<ClientConfig>,
        name: ServerName<'static>,
    ) -> Result<Session, Error> {
        let mut output = BytesMut::new();
        Ok(Session::new(Handshake::connect(config, name, &mut output)?, output))
    }

    /// Whether the handshake has not succeeded yet.
    pub fn is_handshaking(&self) -> bool {
        !matches!(self.state, State::Traffic(_))
    }

    /// Whether the peer has sent `close_notify`.
    pub fn peer_has_closed(&self) -> bool {
        matches!(&self.state, State::Traffic(traffic) if traffic.peer_has_closed())
    }

    /// Whether records wait for [`Session::take_output`].
    pub fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    /// Consumes received bytes and appends the plaintext of the records that they complete.
    /// An error is final; the output may then hold an alert for the peer.
    pub fn decrypt(&mut self, mut received: &[u8], plaintext: &mut Vec<u8>) -> Result<(), Error> {
        self.failure.clone().map_or(Ok(()), Err)?;
        let result = self.drive_handshake(&mut received).and_then(|()| match &mut self.state {
            State::Traffic(traffic) => traffic.receive(received, plaintext, &mut self.output),
            State::Handshake(..) => Ok(()),
            State::Abandoned => Err(Error::HandshakeNotComplete),
        });
        result.inspect_err(|error| self.fail(error))
    }

    /// The bytes of an incomplete record that the established session holds from earlier receives.
    pub fn incomplete_bytes(&self) -> usize {
        match &self.state {
            State::Traffic(traffic) => traffic.incomplete_bytes(),
            State::Handshake(..) | State::Abandoned => 0,
        }
    }

    /// Like [`Session::decrypt`], for bytes that were received into the plaintext's destination after the handshake.
    /// Only a record that is split between two buffers or two receives is copied.
    ///
    /// Offsets count through all `buffers`. The plaintext starts [`Session::incomplete_bytes`] before `received`, and
    /// ends at the returned offset. Bytes after that offset, and after an error all bytes from the plaintext's start,
    /// are not authenticated and must not be used.
    ///
    /// # Panics
    /// If `received` starts too early for that, or ends beyond the buffers.
    pub fn decrypt_in_place(
        &mut self,
        buffers: &mut [&mut [u8]],
        received: Range<usize>,
    ) -> Result<usize, Error> {
        self.failure.clone().map_or(Ok(()), Err)?;
        let result = match &mut self.state {
            State::Traffic(traffic) => {
                traffic.receive_in_place(buffers, received, &mut self.output)
            }
            State::Handshake(..) | State::Abandoned => Err(Error::HandshakeNotComplete),
        };
        result.inspect_err(|error| self.fail(error))
    }

    /// Consumes the bytes that belong to the handshake.
    fn drive_handshake(&mut self, received: &mut &[u8]) -> Result<(), Error> {
        let State::Handshake(handshake, _) = &mut self.state else { return Ok(()) };
        handshake.receive(received, &mut self.output)?;
        if handshake.is_complete()
            && let State::Handshake(handshake, waiting) =
                mem::replace(&mut self.state, State::Abandoned)
        {
            self.peer_certificates = handshake.peer_certificates().to_vec();
            let (secrets, schedule) = handshake.into_keys()?;
            let mut traffic = Box::new(Traffic::new(secrets, schedule)?);
            for record in waiting.chunks(RECORD_PLAINTEXT_BYTES_MAX) {
                traffic.send(ContentType::ApplicationData, record, &mut self.output);
            }
            self.state = State::Traffic(traffic);
        }
        Ok(())
    }

    fn fail(&mut self, error: &Error) {
        match &mut self.state {
            State::Traffic(traffic) => traffic.abort(error, &mut self.output),
            state => *state = State::Abandoned,
        }
        self.failure = Some(error.clone());
    }

    /// Appends pending output to `slab`, and then encrypts from the front of `plaintext` until that is empty or
    /// `slab` is full; `slab` never grows. Plaintext is refused once the session has failed or was closed; `slab`
    /// and the output may then still hold records for the peer.
    pub fn encrypt(&mut self, plaintext: &mut &[u8], slab: &mut BytesMut) -> io::Result<()> {
        self.encrypt_chained(plaintext, &mut iter::empty(), slab)
    }

    /// As `encrypt`, for `plaintext` and the slices in `following`, which share records.
    /// `plaintext` is refilled from `following`, so it is empty on return only if everything was
    /// consumed.
    pub fn encrypt_chained<'a>(
        &mut self,
        plaintext: &mut &'a [u8],
        following: &mut impl Iterator<Item = &'a [u8]>,
        slab: &mut BytesMut,
    ) -> io::Result<()> {
        let mut source = Source { current: plaintext, following };
        source.refill();
        self.take_output(slab);
        while !source.current.is_empty() {
            let key = match &mut self.state {
                State::Traffic(traffic) => traffic.data_key(&mut self.output),
                State::Handshake(_, waiting)
                    if waiting.len() + source.current.len() <= WAITING_BYTES_MAX =>
                {
                    source.copy_to(waiting, source.current.len());
                    continue;
                }
                State::Handshake(..) | State::Abandoned => Err(Error::HandshakeNotComplete),
            };
            let key = key.map_err(io::Error::other)?;
            move_output(&mut self.output, slab);
            // If pending output did not fit, the slab is full, so no record can overtake that
            // output.
            let free_bytes = (slab.capacity() - slab.len()).saturating_sub(OVERHEAD_BYTES_MAX);
            if free_bytes == 0 {
                break;
            }
            // One record at a time, so that the cipher finds the copy in the first-level cache.
            let bytes_max = free_bytes.min(RECORD_PLAINTEXT_BYTES_MAX);
            key.seal(ContentType::ApplicationData, slab, |slab| source.copy_to(slab, bytes_max));
        }
        Ok(())
    }

    /// Moves as much pending output to `slab` as fits into its capacity.
    pub fn take_output(&mut self, slab: &mut BytesMut) {
        move_output(&mut self.output, slab);
    }

    /// Adds `close_notify` to the output, unless the session has failed. A handshake ends without an alert.
    pub fn close(&mut self) {
        match &mut self.state {
            State::Traffic(traffic) => traffic.close(&mut self.output),
            state => *state = State::Abandoned,
        }
    }

    pub(super) fn peer_certificates(&self) -> &[CertificateDer<'static>] {
        &self.peer_certificates
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = formatter.debug_struct("Session");
        fields.field("is_handshaking", &self.is_handshaking()).field("failure", &self.failure);
        fields.finish_non_exhaustive()
    }
}

fn move_output(output: &mut BytesMut, slab: &mut BytesMut) {
    if output.is_empty() {
        return;
    }
    let count = output.len().min(slab.capacity() - slab.len());
    slab.put((&mut *output).take(count));
    if output.is_empty() {
        // Output is rare after the handshake, so free its memory.
        *output = BytesMut::new();
    }
}

/// Plaintext in several slices. `current` is empty only if nothing follows.
struct Source<'s, 'a, Following> {
    current: &'s mut &'a [u8],
    following: Following,
}

impl<'a, Following: Iterator<Item = &'a [u8]>> Source<'_, 'a, Following> {
    fn refill(&mut self) {
        if self.current.is_empty() {
            *self.current = self.following.find(|slice| !slice.is_empty()).unwrap_or_default();
        }
    }

    fn copy_to(&mut self, target: &mut impl BufMut, mut bytes_max: usize) {
        while bytes_max > 0 && !self.current.is_empty() {
            let (piece, rest) = self.current.split_at(self.current.len().min(bytes_max));
            target.put_slice(piece);
            bytes_max -= piece.len();
            *self.current = rest;
            self.refill();
        }
    }
}
