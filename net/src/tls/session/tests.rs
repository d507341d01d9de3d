//! Sessions against rustls's own record layer, in both roles and with every cipher, and against a peer that has the
//! keys but breaks the protocol.

use std::io::{Read, Write};
use std::net::Ipv4Addr;

use nilas_base::Clock;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::{
    AlertDescription, CipherSuiteCommon, ClientConnection, Connection, HandshakeKind,
    RootCertStore, ServerConnection, SignatureAlgorithm, SupportedCipherSuite, Tls12CipherSuite,
    Tls13CipherSuite,
};

use super::*;
use crate::tls::{Acceptor, ClientAuth, RECORD_BYTES_MAX, provider};

const AUTHORITY: &[u8] = include_bytes!("../../../tests/tls/authority.pem");
const CERTIFICATE: &[u8] = include_bytes!("../../../tests/tls/certificate.pem");
const KEY: &[u8] = include_bytes!("../../../tests/tls/key.pem");

fn acceptor() -> Acceptor {
    Acceptor::new(CERTIFICATE, KEY, ClientAuth::none(), Clock::system()).unwrap()
}

/// Three ciphers in two versions.
fn suites() -> Vec<SupportedCipherSuite> {
    let mut suites = provider().cipher_suites.clone();
    suites.retain(|suite| suite.usable_for_signature_algorithm(SignatureAlgorithm::ECDSA));
    assert_eq!(suites.len(), 6);
    suites
}

fn suite(is_tls13: bool) -> SupportedCipherSuite {
    suites().into_iter().find(|suite| suite.tls13().is_some() == is_tls13).unwrap()
}

fn client_config(suite: SupportedCipherSuite) -> Arc<ClientConfig> {
    let provider = CryptoProvider { cipher_suites: vec![suite], ..(*provider()).clone() };
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(AUTHORITY).unwrap()).unwrap();
    let builder = ClientConfig::builder_with_provider(provider.into());
    let builder = builder.with_protocol_versions(&[suite.version()]).unwrap();
    builder.with_root_certificates(roots).with_no_client_auth().into()
}

fn connect(config: Arc<ClientConfig>) -> Session {
    Session::connect(config, Ipv4Addr::LOCALHOST.into()).unwrap()
}

fn noise(length: usize) -> Vec<u8> {
    (0..length).map(|at| (at % 251) as u8).collect()
}

/// Pending output and the encrypted slices, through slabs of this size.
fn records(session: &mut Session, slices: &[&[u8]], slab_bytes: usize) -> Vec<u8> {
    let (mut plaintext, mut following, mut wire) = (&[][..], slices.iter().copied(), Vec::new());
    loop {
        let mut slab = BytesMut::with_capacity(slab_bytes);
        session.encrypt_chained(&mut plaintext, &mut following, &mut slab).unwrap();
        assert_eq!(slab.capacity(), slab_bytes, "a slab never grows");
        wire.extend_from_slice(&slab);
        if plaintext.is_empty() && !session.has_output() {
            return wire;
        }
    }
}

fn record_lengths(mut wire: &[u8]) -> Vec<usize> {
    let next = || {
        let length = crate::tls::record::payload_bytes(wire.first_chunk()?);
        wire = &wire[5 + length..];
        Some(length)
    };
    iter::from_fn(next).collect()
}

/// A session, and rustls as its peer.
struct Pair {
    session: Session,
    peer: Connection,
}

impl Pair {
    fn new(session: Session, peer: impl Into<Connection>) -> Pair {
        let mut pair = Pair { session, peer: peer.into() };
        pair.peer.set_buffer_limit(None);
        for _ in 0..3 {
            pair.send(&[], RECORD_BYTES_MAX);
            pair.receive(b"", 100);
        }
        assert!(!pair.session.is_handshaking() && !pair.peer.is_handshaking());
        pair
    }

    fn as_client(suite: SupportedCipherSuite) -> Pair {
        let peer = ServerConnection::new(acceptor().with_http2()).unwrap();
        Pair::new(connect(client_config(suite)), peer)
    }

    fn as_server(suite: SupportedCipherSuite) -> Pair {
        let peer = ClientConnection::new(client_config(suite), Ipv4Addr::LOCALHOST.into());
        Pair::new(acceptor().accept(), peer.unwrap())
    }

    /// Asserts that the slices reach the peer. Returns the lengths of the records.
    fn send(&mut self, slices: &[&[u8]], slab_bytes: usize) -> Vec<usize> {
        let wire = records(&mut self.session, slices, slab_bytes);
        assert!(self.deliver(&wire) == slices.concat());
        record_lengths(&wire)
    }

    fn deliver(&mut self, mut wire: &[u8]) -> Vec<u8> {
        let mut arrived = Vec::new();
        while !wire.is_empty() {
            self.peer.read_tls(&mut wire).unwrap();
            self.peer.process_new_packets().unwrap();
            // Ends with WouldBlock unless the session has closed.
            let _ = self.peer.reader().read_to_end(&mut arrived);
        }
        arrived
    }

    fn peer_records(&mut self, plaintext: &[u8]) -> Vec<u8> {
        let mut wire = Vec::new();
        self.peer.writer().write_all(plaintext).unwrap();
        while self.peer.write_tls(&mut wire).unwrap() > 0 {}
        wire
    }

    /// Asserts that the peer's plaintext reaches the session when delivered in pieces of this size.
    fn receive(&mut self, plaintext: &[u8], piece_bytes: usize) {
        let mut arrived = Vec::new();
        for piece in self.peer_records(plaintext).chunks(piece_bytes) {
            self.session.decrypt(piece, &mut arrived).unwrap();
        }
        assert!(arrived == plaintext);
    }
}

fn all_pairs() -> impl Iterator<Item = Pair> {
    suites().into_iter().flat_map(|suite| [Pair::as_client(suite), Pair::as_server(suite)])
}

#[test]
fn data_and_closure_pass_however_slices_slabs_and_receives_are_cut() {
    for mut pair in all_pairs() {
        for length in [1, 16383, 16384, 16385, 70_000] {
            let data = noise(length);
            for cut in [3, 5, 100, RECORD_BYTES_MAX, 1 << 20] {
                let (head, body) = data.split_at(cut.min(length));
                pair.send(&[b"", head, b"", body, b""], cut.max(100));
                pair.receive(&data, cut);
            }
        }
        pair.session.close();
        pair.send(&[], 7);
        assert!(pair.peer.process_new_packets().unwrap().peer_has_closed());
        let mut slab = BytesMut::with_capacity(RECORD_BYTES_MAX);
        assert!(pair.session.encrypt(&mut &b"late"[..], &mut slab).is_err() && slab.is_empty());
        pair.receive(b"the other direction is still open", 9);
        pair.peer.send_close_notify();
        pair.receive(b"", 9);
        assert!(pair.session.peer_has_closed());
    }
}

/// Receives `wire` after `plaintext`, into buffers of this size, and decrypts it in place.
fn decrypt_in_place(
    session: &mut Session,
    wire: &[u8],
    buffer_bytes: usize,
    plaintext: &[u8],
) -> Result<Vec<u8>, Error> {
    let mut memory = [plaintext, &vec![0xAA; session.incomplete_bytes()], wire, b"unused"].concat();
    let start = plaintext.len() + session.incomplete_bytes();
    let mut buffers: Vec<_> = memory.chunks_mut(buffer_bytes).collect();
    let end = session.decrypt_in_place(&mut buffers, start..start + wire.len())?;
    memory.truncate(end);
    Ok(memory)
}

#[test]
fn records_are_decrypted_in_place_however_buffers_and_receives_are_cut() {
    let small = (1..70).flat_map(|buffer| [1, 4, 31, 999].map(|piece| (20, buffer, piece)));
    let large = [(40_000, 4096, 30_000), (70_000, 65_536, 100_000), (70_000, 1 << 20, 9000)];
    for suite in suites() {
        let mut pair = Pair::as_client(suite);
        for (length, buffer_bytes, piece_bytes) in small.clone().chain(large) {
            let data = noise(2 * length);
            let mut wire = pair.peer_records(&data[..1]);
            wire.extend(pair.peer_records(&data[1..length]));
            if suite.tls13().is_some() {
                pair.peer.refresh_traffic_keys().unwrap();
            }
            wire.extend(pair.peer_records(&data[length..]));
            let mut arrived = Vec::new();
            for piece in wire.chunks(piece_bytes) {
                arrived =
                    decrypt_in_place(&mut pair.session, piece, buffer_bytes, &arrived).unwrap();
            }
            assert!(arrived == data, "{suite:?} {length} {buffer_bytes} {piece_bytes}");
        }
    }
}

#[test]
fn a_changed_record_fails_in_place_also_if_it_is_split() {
    for suite in suites() {
        for buffer_bytes in [40, 1000] {
            let mut pair = Pair::as_client(suite);
            let [mut first, second] = [(); 2].map(|()| pair.peer_records(&noise(100)));
            first[50] ^= 1;
            for wire in [first, second] {
                let result = decrypt_in_place(&mut pair.session, &wire, buffer_bytes, b"");
                assert_eq!(result, Err(Error::DecryptError));
            }
        }
    }
}

#[test]
fn a_head_and_a_small_body_share_one_record() {
    let lengths = Pair::as_server(suite(true)).send(&[&noise(300), &noise(4096)], 1 << 20);
    assert_eq!(lengths, [300 + 4096 + 17]);
}

#[test]
fn no_changed_replayed_or_skipped_record_becomes_plaintext() {
    const RECORD_BYTES_MIN: usize = 5 + 4 + 16;
    for suite in suites() {
        for change in 0..RECORD_BYTES_MIN + 2 {
            let mut pair = Pair::as_server(suite);
            let [first, mut second, third] =
                [b"1111", b"2222", b"3333"].map(|it| pair.peer_records(it));
            match change.checked_sub(2) {
                Some(at) => second[at] ^= 1,
                None => second = [&first, &third][change].clone(),
            }
            // The zeros complete a record whose length was changed.
            let (wire, mut plaintext) = ([first, second, vec![0; 256]].concat(), Vec::new());
            assert!(pair.session.decrypt(&wire, &mut plaintext).is_err());
            assert!(pair.session.decrypt(&third, &mut plaintext).is_err(), "an error is final");
            assert_eq!(plaintext, b"1111");
        }
    }
}

/// The payload of a record that holds a KeyUpdate.
const KEY_UPDATE_BYTES: usize = 5 + 17;

#[test]
fn requests_for_a_key_update_get_one_before_the_next_data() {
    for mut pair in all_pairs() {
        if pair.peer.negotiated_cipher_suite().unwrap().tls13().is_none() {
            continue;
        }
        for requests in [1, 40, 2] {
            for _ in 0..requests {
                pair.peer.refresh_traffic_keys().unwrap();
                pair.receive(b"under a new key", 4);
                assert!(!pair.session.has_output());
            }
            assert_eq!(pair.send(&[b"x"], 40), [KEY_UPDATE_BYTES, 18]);
            assert_eq!(pair.send(&[b"x"], 40), [18]);
        }
    }
}

#[test]
fn any_number_of_key_updates_may_follow_each_other() {
    let mut pair = Pair::as_server(suite(true));
    for _ in 0..1000 {
        pair.peer.refresh_traffic_keys().unwrap();
        pair.receive(b"", 100);
    }
    pair.receive(b"request", 100);
    assert_eq!(pair.send(&[b"x"], 40), [KEY_UPDATE_BYTES, 18]);
}

fn with_limit(suite: SupportedCipherSuite, confidentiality_limit: u64) -> SupportedCipherSuite {
    let limited =
        |common: &CipherSuiteCommon| CipherSuiteCommon { confidentiality_limit, ..*common };
    match suite {
        SupportedCipherSuite::Tls13(suite) => {
            let suite = Tls13CipherSuite { common: limited(&suite.common), ..*suite };
            SupportedCipherSuite::Tls13(Box::leak(Box::new(suite)))
        }
        SupportedCipherSuite::Tls12(suite) => {
            let suite = Tls12CipherSuite { common: limited(&suite.common), ..*suite };
            SupportedCipherSuite::Tls12(Box::leak(Box::new(suite)))
        }
    }
}

#[test]
fn a_key_is_updated_before_its_confidentiality_limit() {
    let mut pair = Pair::as_client(with_limit(suite(true), 10));
    let lengths = pair.send(&[&noise(36 * RECORD_PLAINTEXT_BYTES_MAX)], 1 << 20);
    let per_key = lengths.split_inclusive(|&length| length == KEY_UPDATE_BYTES);
    assert_eq!(per_key.map(<[usize]>::len).collect::<Vec<_>>(), [9, 9, 9, 9, 4]);
}

#[test]
fn tls12_closes_before_the_confidentiality_limit() {
    let mut pair = Pair::as_client(with_limit(suite(false), 10));
    let (data, mut slab) =
        (noise(20 * RECORD_PLAINTEXT_BYTES_MAX), BytesMut::with_capacity(1 << 20));
    assert!(pair.session.encrypt(&mut &data[..], &mut slab).is_err());
    pair.session.take_output(&mut slab);
    // Finished was the key's first record.
    assert!(pair.deliver(&slab) == data[..7 * RECORD_PLAINTEXT_BYTES_MAX]);
    assert!(pair.peer.process_new_packets().unwrap().peer_has_closed());
}

#[test]
fn a_client_resumes_its_session() {
    for is_tls13 in [true, false] {
        let (client, server) = (client_config(suite(is_tls13)), acceptor().with_http2());
        for kind in [HandshakeKind::Full, HandshakeKind::Resumed] {
            let peer = ServerConnection::new(Arc::clone(&server)).unwrap();
            let mut pair = Pair::new(connect(Arc::clone(&client)), peer);
            assert_eq!(pair.peer.handshake_kind(), Some(kind));
            pair.send(&[b"request"], 100);
            pair.receive(b"response", 100);
        }
    }
}

/// Two sessions after their handshake, in which the client's first plaintext has waited and then
/// arrived together with its last flight.
fn sessions(is_tls13: bool) -> (Session, Session) {
    let (mut client, mut server) = (connect(client_config(suite(is_tls13))), acceptor().accept());
    let mut arrived = Vec::new();
    for slices in [&[&b"early"[..]][..], &[], &[]] {
        server.decrypt(&records(&mut client, slices, 100), &mut arrived).unwrap();
        client.decrypt(&records(&mut server, &[], 100), &mut arrived).unwrap();
    }
    assert_eq!(arrived, b"early");
    (client, server)
}

/// Delivers genuine records with any content.
fn inject(
    from: &mut Session,
    to: &mut Session,
    sent: &[(ContentType, &[u8])],
) -> Result<(), Error> {
    let State::Traffic(traffic) = &mut from.state else { panic!("it is established") };
    sent.iter().for_each(|(kind, content)| traffic.send(*kind, content, &mut from.output));
    to.decrypt(&records(from, &[], 100), &mut Vec::new())
}

#[test]
fn a_peer_that_breaks_the_protocol_gets_a_fatal_alert() {
    use AlertDescription::{DecodeError, UnexpectedMessage};
    use ContentType::{Alert, ApplicationData, ChangeCipherSpec, Handshake};
    type Records<'a> = &'a [(ContentType, &'a [u8])];
    let cases: [(Records<'_>, _); 11] = [
        (&[(Handshake, &[24, 0, 0, 1, 2])], DecodeError),
        (&[(Handshake, &[24, 0, 0, 2, 0, 0])], DecodeError),
        (&[(Handshake, &[24, 0, 0, 1, 0, 24])], UnexpectedMessage),
        (&[(Handshake, &[24, 0]), (ApplicationData, b"x")], UnexpectedMessage),
        (&[(Handshake, &[4, 1, 0, 0])], DecodeError),
        (&[(Handshake, &[1, 0, 0, 9])], DecodeError),
        (&[(Handshake, &[])], DecodeError),
        (&[(Alert, &[1])], DecodeError),
        (&[(ChangeCipherSpec, &[1])], DecodeError),
        (&[(ContentType::Unknown(0), &[0])], UnexpectedMessage),
        (&[(ApplicationData, &[][..]); 33], UnexpectedMessage),
    ];
    for (sent, alert) in cases {
        for (mut from, mut to) in [sessions(true), {
            let (a, b) = sessions(true);
            (b, a)
        }] {
            assert!(inject(&mut from, &mut to, sent).is_err(), "{sent:?}");
            to.close();
            let reply = records(&mut to, &[], 100);
            assert_eq!(record_lengths(&reply).len(), 1, "nothing follows a fatal alert");
            assert_eq!(from.decrypt(&reply, &mut Vec::new()), Err(Error::AlertReceived(alert)));
            assert!(from.encrypt(&mut &b"x"[..], &mut BytesMut::with_capacity(100)).is_err());
        }
    }
}

#[test]
fn renegotiation_is_declined_once() {
    let (mut client, mut server) = sessions(false);
    let hello = [(ContentType::Handshake, &[1, 0, 0, 0][..])];
    inject(&mut client, &mut server, &hello).unwrap();
    let (reply, mut arrived) = (records(&mut server, &[b"data"], 100), Vec::new());
    client.decrypt(&reply, &mut arrived).unwrap();
    assert_eq!((record_lengths(&reply).len(), &arrived[..]), (2, &b"data"[..]));
    assert!(inject(&mut client, &mut server, &hello).is_err());
}

#[test]
fn a_handshake_message_in_tiny_records_cannot_exceed_the_memory_limit() {
    let mut server = acceptor().accept();
    server.decrypt(&[22, 3, 1, 0, 4, 1, 0, 255, 0], &mut Vec::new()).unwrap();
    let error = server.decrypt(&[22, 3, 1, 0, 1, 0].repeat(11 << 10), &mut Vec::new());
    assert_eq!(error, Err(rustls::InvalidMessage::HandshakePayloadTooLarge.into()));
}
