//! A connection after its handshake: application data, and the few other messages that may still come (alerts, key
//! updates, session tickets, and requests to renegotiate, which are declined). rustls derives every key.
//! Records that this side originates are appended to `output` and must be sent before any later ones.

use std::ops::Range;

use bytes::{BufMut, BytesMut};
use rustls::{
    AlertDescription, ContentType, Error, ExtractedSecrets, HandshakeType, InvalidMessage,
    PeerMisbehaved, SupportedCipherSuite,
};

use super::handshake::{KeySchedule, MESSAGE_BYTES_MAX, Side};
use super::record::{HEADER_BYTES, Header, RecordKey, check_header, payload_bytes};

/// Consecutive records without application data. They cost the receiver work that no request accounts for.
/// Key updates are not counted: Java asks for one after every record that it reads until the update arrives
/// (JDK-8329548), which can be thousands of times. Each costs less than the handshakes that a peer may repeat anyway.
const IDLE_RECORDS_MAX: u32 = 32;
/// Records under one TLS 1.3 key: at most 2^36 bytes, so that Java, which asks for an update at 2^37, never has to.
const TLS13_RECORDS_PER_KEY_MAX: u64 = 1 << 22;
/// Records reserved at the end of a key's life, for a key update or for a warning and a closing
/// alert.
const RESERVED_RECORDS: u64 = 2;

const WARNING: u8 = 1;
const FATAL: u8 = 2;
/// A KeyUpdate message that does not ask the peer for one (RFC 8446, section 4.6.3).
const KEY_UPDATE: [u8; 5] = [24, 0, 0, 1, 0];

/// The keys and the state of an established connection.
pub(super) struct Traffic {
    schedule: KeySchedule,
    sending: RecordKey,
    receiving: RecordKey,
    is_tls13: bool,
    /// At most the cipher's confidentiality limit.
    records_per_key_max: u64,
    /// The beginning of an incomplete record.
    partial_record: Vec<u8>,
    /// The beginning of an incomplete handshake message.
    partial_message: Vec<u8>,
    idle_records: u32,
    /// Several requests share one update, so a peer that does not read cannot make output
    /// accumulate.
    is_update_requested: bool,
    has_declined_renegotiation: bool,
    /// Whether this side has sent its last record.
    is_closed: bool,
    peer_has_closed: bool,
}

impl Traffic {
    pub(super) fn new(secrets: ExtractedSecrets, schedule: KeySchedule) -> Result<Traffic, Error> {
        let suite = match &schedule {
            Side::Client(client) => client.negotiated_cipher_suite(),
            Side::Server(server) => server.negotiated_cipher_suite(),
        };
        let (is_tls13, common) = match suite {
            SupportedCipherSuite::Tls13(suite) => (true, &suite.common),
            SupportedCipherSuite::Tls12(suite) => (false, &suite.common),
        };
        Ok(Traffic {
            schedule,
            sending: RecordKey::new(secrets.tx, is_tls13)?,
            receiving: RecordKey::new(secrets.rx, is_tls13)?,
            is_tls13,
            records_per_key_max: match is_tls13 {
                true => common.confidentiality_limit.min(TLS13_RECORDS_PER_KEY_MAX),
                false => common.confidentiality_limit,
            },
            partial_record: Vec::new(),
            partial_message: Vec::new(),
            idle_records: 0,
            is_update_requested: false,
            has_declined_renegotiation: false,
            is_closed: false,
            peer_has_closed: false,
        })
    }

    pub(super) fn peer_has_closed(&self) -> bool {
        self.peer_has_closed
    }

    /// The key for the next record of application data, after a key update if one is due.
    pub(super) fn data_key(&mut self, output: &mut BytesMut) -> Result<&mut RecordKey, Error> {
        let is_used_up =
            self.sending.records() >= self.records_per_key_max.saturating_sub(RESERVED_RECORDS);
        if is_used_up && !self.is_tls13 {
            // TLS 1.2 cannot update a key.
            self.close(output);
        }
        if self.is_closed {
            return Err(Error::General("the session is closed".to_owned()));
        }
        if is_used_up || self.is_update_requested {
            let secrets = match &mut self.schedule {
                Side::Client(client) => client.update_tx_secret(),
                Side::Server(server) => server.update_tx_secret(),
            };
            let next = secrets.and_then(|secrets| RecordKey::new(secrets, true));
            let next = next.inspect_err(|error| self.abort(error, output))?;
            self.send(ContentType::Handshake, &KEY_UPDATE, output);
            (self.sending, self.is_update_requested) = (next, false);
        }
        Ok(&mut self.sending)
    }

    /// Sends `close_notify`, unless this side has closed already.
    pub(super) fn close(&mut self, output: &mut BytesMut) {
        self.send(ContentType::Alert, &[WARNING, AlertDescription::CloseNotify.into()], output);
        self.is_closed = true;
    }

    /// Sends the fatal alert for an error, unless that was the peer's alert.
    pub(super) fn abort(&mut self, error: &Error, output: &mut BytesMut) {
        let description = match error {
            Error::AlertReceived(_) => None,
            Error::DecryptError => Some(AlertDescription::BadRecordMac),
            Error::PeerSentOversizedRecord => Some(AlertDescription::RecordOverflow),
            Error::InvalidMessage(invalid) => Some((*invalid).into()),
            Error::PeerMisbehaved(_) => Some(AlertDescription::UnexpectedMessage),
            _ => Some(AlertDescription::InternalError),
        };
        if let Some(description) = description {
            self.send(ContentType::Alert, &[FATAL, description.into()], output);
        }
        self.is_closed = true;
    }

    pub(super) fn send(&mut self, kind: ContentType, message: &[u8], output: &mut BytesMut) {
        if !self.is_closed {
            self.sending.seal(kind, output, |output| output.put_slice(message));
        }
    }

    /// Appends the application data of the records that `received` completes. Each is copied to the end of
    /// `plaintext` and decrypted there.
    pub(super) fn receive(
        &mut self,
        mut received: &[u8],
        plaintext: &mut Vec<u8>,
        output: &mut BytesMut,
    ) -> Result<(), Error> {
        while let Some((header, rest)) = self.next_record(&mut received)? {
            let start = plaintext.len();
            plaintext.extend_from_slice(&self.partial_record[HEADER_BYTES..]);
            plaintext.extend_from_slice(rest);
            self.partial_record.clear();
            let opened = self.open(&header, &mut plaintext[start..], 0, output);
            plaintext.truncate(start + opened.as_ref().map_or(0, |&data_bytes| data_bytes));
            opened?;
        }
        Ok(())
    }

    pub(super) fn incomplete_bytes(&self) -> usize {
        self.partial_record.len()
    }

    /// See [`super::Session::decrypt_in_place`].
    pub(super) fn receive_in_place(
        &mut self,
        buffers: &mut [&mut [u8]],
        received: Range<usize>,
        output: &mut BytesMut,
    ) -> Result<usize, Error> {
        // A record is longer than its plaintext, so `written` never passes a byte that is still to be read.
        let written = received.start.checked_sub(self.incomplete_bytes());
        let mut written = written.expect("there is a gap for the incomplete record");
        let mut buffer_start = 0;
        for index in 0..buffers.len() {
            let length = buffers[index].len();
            let mut at = received.start.saturating_sub(buffer_start).min(length);
            let end = received.end.saturating_sub(buffer_start).min(length);
            loop {
                let mut unread = &buffers[index][at..end];
                let Some((header, rest)) = self.next_record(&mut unread)? else { break };
                at = end - unread.len();
                if self.partial_record.len() == HEADER_BYTES && written >= buffer_start {
                    let target = written - buffer_start;
                    let payload_at = at - rest.len() - target;
                    let bytes = &mut buffers[index][target..at];
                    written += self.open(&header, bytes, payload_at, output)?;
                } else {
                    // The cipher needs its input and output in one slice.
                    let mut record = std::mem::take(&mut self.partial_record);
                    record.extend_from_slice(rest);
                    let data_bytes = self.open(&header, &mut record, HEADER_BYTES, output)?;
                    copy_into(buffers, written, &record[..data_bytes]);
                    written += data_bytes;
                    self.partial_record = record;
                }
                self.partial_record.clear();
            }
            buffer_start += length;
        }
        assert!(received.end <= buffer_start, "the received bytes are in the buffers");
        Ok(written)
    }

    /// If `received` completes a record, returns its header and the bytes that `partial_record`
    /// lacks. Otherwise buffers `received`.
    fn next_record<'a>(
        &mut self,
        received: &mut &'a [u8],
    ) -> Result<Option<(Header, &'a [u8])>, Error> {
        if self.peer_has_closed {
            return Ok(None);
        }
        let partial = &mut self.partial_record;
        let header_bytes = HEADER_BYTES.saturating_sub(partial.len()).min(received.len());
        partial.extend_from_slice(&received[..header_bytes]);
        *received = &received[header_bytes..];
        let Some(&header) = partial.first_chunk() else { return Ok(None) };
        check_header(&header)?;
        let missing_bytes = HEADER_BYTES + payload_bytes(&header) - partial.len();
        let rest = received.split_off(..missing_bytes);
        if rest.is_none() {
            partial.reserve_exact(missing_bytes);
            partial.extend_from_slice(std::mem::take(received));
        }
        Ok(rest.map(|rest| (header, rest)))
    }

    /// Processes one record. Returns the length of the application data, which it leaves at the
    /// start of `bytes`.
    fn open(
        &mut self,
        header: &Header,
        bytes: &mut [u8],
        payload_at: usize,
        output: &mut BytesMut,
    ) -> Result<usize, Error> {
        let (kind, content) = self.receiving.open(header, bytes, payload_at)?;
        if kind != ContentType::Handshake && !self.partial_message.is_empty() {
            return Err(PeerMisbehaved::MessageInterleavedWithHandshakeMessage.into());
        }
        match (kind, content) {
            (ContentType::ApplicationData, [_, ..]) => {
                self.idle_records = 0;
                return Ok(content.len());
            }
            (ContentType::ApplicationData, []) => {}
            (ContentType::Alert, &[level, description]) => {
                self.receive_alert(level, description.into())?;
            }
            (ContentType::Handshake, [_, ..]) if self.is_tls13 => {
                let has_updated_key = self.receive_messages(content)?;
                if has_updated_key {
                    return Ok(0);
                }
            }
            (ContentType::Handshake, [_, ..]) => self.decline_renegotiation(output)?,
            _ => return Err(InvalidMessage::UnexpectedMessage("record").into()),
        }
        self.idle_records += 1;
        if self.idle_records > IDLE_RECORDS_MAX && !self.peer_has_closed {
            return Err(PeerMisbehaved::TooManyEmptyFragments.into());
        }
        Ok(0)
    }

    fn receive_alert(&mut self, level: u8, description: AlertDescription) -> Result<(), Error> {
        match (level, description) {
            (WARNING | FATAL, AlertDescription::CloseNotify) => self.peer_has_closed = true,
            // The only other warning of TLS 1.3. Java sends it before `close_notify`.
            (WARNING, AlertDescription::UserCanceled) => {}
            (WARNING, _) if !self.is_tls13 => {}
            _ => return Err(Error::AlertReceived(description)),
        }
        Ok(())
    }

    /// After a TLS 1.2 handshake, any handshake message is an attempt to renegotiate.
    fn decline_renegotiation(&mut self, output: &mut BytesMut) -> Result<(), Error> {
        if std::mem::replace(&mut self.has_declined_renegotiation, true) {
            return Err(PeerMisbehaved::TooManyRenegotiationRequests.into());
        }
        let alert = [WARNING, AlertDescription::NoRenegotiation.into()];
        self.send(ContentType::Alert, &alert, output);
        Ok(())
    }

    /// Processes TLS 1.3 handshake messages. A record may hold several, or part of one. Returns
    /// whether the record ends with a key update.
    fn receive_messages(&mut self, content: &[u8]) -> Result<bool, Error> {
        let mut messages = std::mem::take(&mut self.partial_message);
        messages.reserve_exact(content.len());
        messages.extend_from_slice(content);
        let mut rest = &messages[..];
        while let Some((&[kind, high, middle, low], after)) = rest.split_first_chunk() {
            let length = u32::from_be_bytes([0, high, middle, low]) as usize;
            match (HandshakeType::from(kind), &mut self.schedule) {
                (HandshakeType::KeyUpdate, _) => match (length, after) {
                    (1, []) => break,
                    (1, &[request @ (0 | 1)]) => {
                        self.receive_key_update(request == 1)?;
                        return Ok(true);
                    }
                    (1, [0 | 1, ..]) => {
                        return Err(PeerMisbehaved::KeyEpochWithPendingFragment.into());
                    }
                    _ => return Err(InvalidMessage::InvalidKeyUpdate.into()),
                },
                (HandshakeType::NewSessionTicket, Side::Client(client)) => {
                    if length > MESSAGE_BYTES_MAX {
                        return Err(InvalidMessage::HandshakePayloadTooLarge.into());
                    }
                    let Some((ticket, after)) = after.split_at_checked(length) else { break };
                    client.handle_new_session_ticket(ticket)?;
                    rest = after;
                }
                _ => return Err(InvalidMessage::UnexpectedMessage("handshake message").into()),
            }
        }
        self.partial_message = rest.to_vec();
        Ok(false)
    }

    fn receive_key_update(&mut self, requests_update: bool) -> Result<(), Error> {
        let secrets = match &mut self.schedule {
            Side::Client(client) => client.update_rx_secret(),
            Side::Server(server) => server.update_rx_secret(),
        };
        self.receiving = RecordKey::new(secrets?, true)?;
        self.is_update_requested |= requests_update;
        Ok(())
    }
}

/// Copies `bytes` to `offset` in the concatenation of `buffers`.
fn copy_into(buffers: &mut [&mut [u8]], mut offset: usize, mut bytes: &[u8]) {
    for buffer in buffers {
        let start = offset.min(buffer.len());
        offset -= start;
        let (fitting, rest) = bytes.split_at(bytes.len().min(buffer.len() - start));
        buffer[start..][..fitting.len()].copy_from_slice(fitting);
        bytes = rest;
    }
    assert!(bytes.is_empty(), "plaintext fits where its record was");
}
