//! Encrypts and decrypts single records in place (RFC 8446, section 5; for TLS 1.2, RFC 5288 and
//! RFC 7905). A key and its sequence number live in one value that cannot be cloned or rewound, so
//! no nonce is used twice.

use bytes::{BufMut, BytesMut};
use ring::aead::{self, Aad, LessSafeKey, UnboundKey};
use rustls::crypto::cipher::{Iv, Nonce, make_tls12_aad};
use rustls::{
    ConnectionTrafficSecrets, ContentType, Error, InvalidMessage, PeerMisbehaved, ProtocolVersion,
};

/// Plaintext in one record (RFC 8446, section 5.1).
pub const RECORD_PLAINTEXT_BYTES_MAX: usize = 16 << 10;
/// An outgoing record with its header, explicit nonce (TLS 1.2) and tag.
pub const RECORD_BYTES_MAX: usize = RECORD_PLAINTEXT_BYTES_MAX + OVERHEAD_BYTES_MAX;

pub(super) const OVERHEAD_BYTES_MAX: usize = HEADER_BYTES + EXPLICIT_NONCE_BYTES + TAG_BYTES;
pub(super) const HEADER_BYTES: usize = 5;
const EXPLICIT_NONCE_BYTES: usize = 8;
const TAG_BYTES: usize = 16;
/// Limit on the payload of an incoming record (RFC 8446, section 5.2).
const PAYLOAD_BYTES_MAX: usize = RECORD_PLAINTEXT_BYTES_MAX + 256;
/// The offset in the nonce of the explicit part, which TLS 1.2 with AES-GCM sends in each record.
const EXPLICIT_NONCE_AT: usize = aead::NONCE_LEN - EXPLICIT_NONCE_BYTES;

/// Content type, version and payload length.
pub(super) type Header = [u8; HEADER_BYTES];

pub(super) fn payload_bytes(header: &Header) -> usize {
    u16::from_be_bytes([header[3], header[4]]).into()
}

/// Refuses a header before any memory is spent on its payload.
pub(super) fn check_header(header: &Header) -> Result<(), Error> {
    use ContentType::{Alert, ApplicationData, Handshake};
    if !matches!(header[0].into(), Alert | ApplicationData | Handshake) {
        return Err(InvalidMessage::InvalidContentType.into());
    }
    if payload_bytes(header) > PAYLOAD_BYTES_MAX {
        return Err(Error::PeerSentOversizedRecord);
    }
    Ok(())
}

fn header(kind: ContentType, payload_bytes: usize) -> Header {
    let [high, low] = u16::try_from(payload_bytes).expect("one record").to_be_bytes();
    [kind.into(), 3, 3, high, low]
}

/// One direction's key, and the number of its next record.
pub(super) struct RecordKey {
    key: LessSafeKey,
    iv: Iv,
    sequence: u64,
    is_tls13: bool,
    explicit_nonce_bytes: usize,
}

impl RecordKey {
    /// Takes a sequence number and secrets as rustls exports them.
    pub(super) fn new(
        (sequence, secrets): (u64, ConnectionTrafficSecrets),
        is_tls13: bool,
    ) -> Result<RecordKey, Error> {
        use ConnectionTrafficSecrets::{Aes128Gcm, Aes256Gcm, Chacha20Poly1305};
        let gcm_nonce_bytes = if is_tls13 { 0 } else { EXPLICIT_NONCE_BYTES };
        let unsupported = || Error::General("the negotiated cipher is not supported".to_owned());
        let (algorithm, key, iv, explicit_nonce_bytes) = match secrets {
            Aes128Gcm { key, iv } => (&aead::AES_128_GCM, key, iv, gcm_nonce_bytes),
            Aes256Gcm { key, iv } => (&aead::AES_256_GCM, key, iv, gcm_nonce_bytes),
            Chacha20Poly1305 { key, iv } => (&aead::CHACHA20_POLY1305, key, iv, 0),
            _ => return Err(unsupported()),
        };
        let key = UnboundKey::new(algorithm, key.as_ref()).map_err(|_| unsupported())?;
        Ok(RecordKey { key: LessSafeKey::new(key), iv, sequence, is_tls13, explicit_nonce_bytes })
    }

    /// How many records this key has protected.
    pub(super) fn records(&self) -> u64 {
        self.sequence
    }

    fn next_nonce(&mut self) -> (u64, [u8; aead::NONCE_LEN]) {
        let sequence = self.sequence;
        self.sequence = sequence.checked_add(1).expect("2^64 records take centuries");
        (sequence, Nonce::new(&self.iv, sequence).0)
    }

    /// Appends one record to `output`. `fill` appends the plaintext, which is then encrypted in
    /// place.
    pub(super) fn seal(
        &mut self,
        kind: ContentType,
        output: &mut BytesMut,
        fill: impl FnOnce(&mut BytesMut),
    ) {
        let (sequence, nonce) = self.next_nonce();
        let start = output.len();
        output.put_bytes(0, HEADER_BYTES);
        output.put_slice(&nonce[aead::NONCE_LEN - self.explicit_nonce_bytes..]);
        let plaintext_at = output.len();
        fill(output);
        let length = output.len() - plaintext_at;
        assert!(length <= RECORD_PLAINTEXT_BYTES_MAX);
        let nonce = aead::Nonce::assume_unique_for_key(nonce);
        let (header, tag) = if self.is_tls13 {
            output.put_u8(kind.into());
            let header = header(ContentType::ApplicationData, length + 1 + TAG_BYTES);
            let (aad, plaintext) = (Aad::from(header), &mut output[plaintext_at..]);
            (header, self.key.seal_in_place_separate_tag(nonce, aad, plaintext))
        } else {
            let header = header(kind, self.explicit_nonce_bytes + length + TAG_BYTES);
            let aad = Aad::from(make_tls12_aad(sequence, kind, ProtocolVersion::TLSv1_2, length));
            (header, self.key.seal_in_place_separate_tag(nonce, aad, &mut output[plaintext_at..]))
        };
        output[start..][..HEADER_BYTES].copy_from_slice(&header);
        output.put_slice(tag.expect("a record is far below the cipher's limit").as_ref());
    }

    /// Authenticates and decrypts the payload `bytes[payload_at..]`. The cipher writes the plaintext to the start of
    /// `bytes`, which costs no more than writing it over the payload.
    pub(super) fn open<'a>(
        &mut self,
        header: &Header,
        bytes: &'a mut [u8],
        payload_at: usize,
    ) -> Result<(ContentType, &'a [u8]), Error> {
        let (sequence, mut nonce) = self.next_nonce();
        let explicit_bytes = self.explicit_nonce_bytes;
        let payload = &bytes[payload_at..];
        let length = payload.len().checked_sub(explicit_bytes + TAG_BYTES);
        let length = length.ok_or(Error::DecryptError)?;
        if length > RECORD_PLAINTEXT_BYTES_MAX + usize::from(self.is_tls13) {
            return Err(Error::PeerSentOversizedRecord);
        }
        nonce[EXPLICIT_NONCE_AT..][..explicit_bytes].copy_from_slice(&payload[..explicit_bytes]);
        let nonce = aead::Nonce::assume_unique_for_key(nonce);
        let kind = ContentType::from(header[0]);
        if !self.is_tls13 {
            let version = u16::from_be_bytes([header[1], header[2]]).into();
            let aad = Aad::from(make_tls12_aad(sequence, kind, version, length));
            let opened = self.key.open_within(nonce, aad, bytes, payload_at + explicit_bytes..);
            return Ok((kind, opened.map_err(|_| Error::DecryptError)?));
        }
        if kind != ContentType::ApplicationData {
            return Err(Error::DecryptError);
        }
        let opened = self.key.open_within(nonce, Aad::from(header), bytes, payload_at..);
        let padded = opened.map_err(|_| Error::DecryptError)?;
        // The real content type is the last byte before the padding of zeros.
        let kind_at = padded.iter().rposition(|&byte| byte != 0);
        let kind_at = kind_at.ok_or(PeerMisbehaved::IllegalTlsInnerPlaintext)?;
        Ok((padded[kind_at].into(), &padded[..kind_at]))
    }
}
