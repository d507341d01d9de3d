//! TLS sessions. The first byte says how many handshake flights of a real client come before the
//! input, the second into what pieces it is cut. Forged bytes never become plaintext, and a session
//! that was left alone carries the same bytes unchanged. With a first byte of 3, the input is
//! instead the content of genuine records, which reaches the parsers behind the decryption.

use std::net::Ipv4Addr;
use std::sync::{Arc, LazyLock};

use bytes::BytesMut;
use nilas_base::Clock;
use nilas_net::tls::{Acceptor, ClientAuth, RECORD_BYTES_MAX, Session, Trust, explain};
use rustls::crypto::cipher::{MessageEncrypter, OutboundPlainMessage};
use rustls::{ClientConnection, Connection, ConnectionTrafficSecrets, ServerConnection};

const AUTHORITY: &[u8] = include_bytes!("../../tests/tls/authority.pem");
const CERTIFICATE: &[u8] = include_bytes!("../../tests/tls/certificate.pem");
const KEY: &[u8] = include_bytes!("../../tests/tls/key.pem");

/// Requests client certificates, so that their parser is reached: TLS 1.2 sends them in the clear.
static ACCEPTOR: LazyLock<Acceptor> = LazyLock::new(|| {
    let clients = ClientAuth::new(trust(), false).expect("a verifier");
    Acceptor::new(CERTIFICATE, KEY, clients, Clock::system()).expect("a valid pair")
});

pub(crate) fn run(data: &[u8]) {
    let [flights, cut, input @ ..] = data else { return };
    let piece_bytes = 1 + usize::from(*cut).pow(2);
    if flights % 4 == 3 {
        return run_authenticated(cut % 2 == 0, input, piece_bytes);
    }
    let mut server = ACCEPTOR.accept();
    let config = trust().client_config().expect("a verifier");
    let mut client = Session::connect(config, Ipv4Addr::LOCALHOST.into()).expect("a session");
    for _ in 0..flights % 4 {
        carry(&mut client, &mut server, b"", piece_bytes);
        carry(&mut server, &mut client, b"", piece_bytes);
    }
    assert_eq!(server.is_handshaking(), flights % 4 < 2);
    if !server.is_handshaking() {
        carry(&mut client, &mut server, input, piece_bytes);
        carry(&mut server, &mut client, input, piece_bytes);
    }
    let mut plaintext = Vec::new();
    for piece in input.chunks(piece_bytes) {
        if let Err(error) = server.decrypt(piece, &mut plaintext) {
            assert!(!explain(&error, "bundle").contains('\n'), "a peer cannot forge log lines");
            break;
        }
    }
    assert!(plaintext.is_empty(), "forged bytes were accepted");
    server.close();
    server.take_output(&mut BytesMut::with_capacity(RECORD_BYTES_MAX));
    assert!(!server.has_output(), "a peer cannot make output pile up");
}

/// `input` is a series of records, each as its content type, a length byte and its content.
fn run_authenticated(is_server: bool, mut input: &[u8], piece_bytes: usize) {
    let (mut session, mut encrypter, mut sequence) = establish(is_server);
    let mut failed = false;
    while let [kind, length, rest @ ..] = input {
        let content;
        (content, input) = rest.split_at(rest.len().min((*length).into()));
        let (typ, version) = ((*kind).into(), rustls::ProtocolVersion::TLSv1_2);
        let message = OutboundPlainMessage { typ, version, payload: content.into() };
        let record = encrypter.encrypt(message, sequence).expect("a short record").encode();
        sequence += 1;
        let is_open = !failed && !session.peer_has_closed();
        let mut plaintext = Vec::new();
        let mut pieces = record.chunks(piece_bytes);
        failed = pieces.any(|piece| session.decrypt(piece, &mut plaintext).is_err());
        // A content type of zero is padding, after the real one.
        let mut padded = [content, &[*kind]].concat();
        while padded.pop_if(|byte| *byte == 0).is_some() {}
        let is_data = padded.pop() == Some(rustls::ContentType::ApplicationData.into());
        assert_eq!(plaintext, if is_open && !failed && is_data { padded } else { Vec::new() });
    }
    session.close();
    session.take_output(&mut BytesMut::with_capacity(RECORD_BYTES_MAX));
    assert!(!session.has_output(), "a peer cannot make output pile up");
}

/// A session after its handshake, and its peer's key and next sequence number.
fn establish(is_server: bool) -> (Session, Box<dyn MessageEncrypter>, u64) {
    let mut client = trust().client_config().expect("a verifier");
    let (mut session, mut peer): (_, Connection) = if is_server {
        Arc::make_mut(&mut client).enable_secret_extraction = true;
        let peer = ClientConnection::new(client, Ipv4Addr::LOCALHOST.into());
        (ACCEPTOR.accept(), peer.expect("a connection").into())
    } else {
        let mut server = ACCEPTOR.without_client_auth();
        Arc::make_mut(&mut server).enable_secret_extraction = true;
        let session = Session::connect(client, Ipv4Addr::LOCALHOST.into()).expect("a session");
        (session, ServerConnection::new(server).expect("a connection").into())
    };
    while session.is_handshaking() || session.has_output() || peer.wants_write() {
        let mut flight = Vec::new();
        peer.write_tls(&mut flight).expect("memory takes it");
        session.decrypt(&flight, &mut Vec::new()).expect("a genuine flight");
        let mut reply = BytesMut::with_capacity(2048);
        session.take_output(&mut reply);
        if !reply.is_empty() {
            peer.read_tls(&mut &reply[..]).expect("it fits");
            peer.process_new_packets().expect("a genuine flight");
        }
    }
    let suite = peer.negotiated_cipher_suite().and_then(|suite| suite.tls13()).expect("TLS 1.3");
    let (sequence, secrets) = peer.dangerous_extract_secrets().expect("it is enabled").tx;
    let ConnectionTrafficSecrets::Aes128Gcm { key, iv } = secrets else {
        panic!("both sides prefer AES-128-GCM")
    };
    (session, suite.aead_alg.encrypter(key, iv), sequence)
}

fn trust() -> Trust {
    Trust::from_pem(AUTHORITY).expect("a bundle")
}

/// Delivers pending output and `sent`, which must arrive unchanged.
fn carry(from: &mut Session, to: &mut Session, sent: &[u8], piece_bytes: usize) {
    let (mut rest, mut arrived) = (sent, Vec::new());
    while !rest.is_empty() || from.has_output() {
        let mut slab = BytesMut::with_capacity(RECORD_BYTES_MAX);
        from.encrypt(&mut rest, &mut slab).expect("the session is open");
        assert_eq!(slab.capacity(), RECORD_BYTES_MAX, "a slab never grows");
        for piece in slab.chunks(piece_bytes) {
            to.decrypt(piece, &mut arrived).expect("genuine records");
        }
    }
    assert_eq!(arrived, sent);
}
