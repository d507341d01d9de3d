//! TLS sessions. The first byte says how many handshake flights of a real client come before the
//! input, the second into what pieces it is cut. Forged bytes never become plaintext, and a session
//! that was left alone carries the same bytes unchanged.

use std::net::Ipv4Addr;
use std::sync::LazyLock;

use bytes::BytesMut;
use nilas_base::Clock;
use nilas_net::tls::{Acceptor, ClientAuth, RECORD_BYTES_MAX, Session, Trust, explain};

const AUTHORITY: &[u8] = include_bytes!("../../tests/tls/authority.pem");
const CERTIFICATE: &[u8] = include_bytes!("../../tests/tls/certificate.pem");
const KEY: &[u8] = include_bytes!("../../tests/tls/key.pem");

/// Requests client certificates, so that their parser is reached: TLS 1.2 sends them in the clear.
static ACCEPTOR: LazyLock<Acceptor> = LazyLock::new(|| {
    let clients = ClientAuth::new(trust(), false).expect("a verifier");
    Acceptor::new(CERTIFICATE, KEY, clients, Clock::system()).expect("a valid pair")
});

pub fn run(data: &[u8]) {
    let [flights, cut, input @ ..] = data else { return };
    let piece_bytes = 1 + usize::from(*cut).pow(2);
    let mut server = ACCEPTOR.accept();
    let config = trust().client_config().expect("a verifier");
    let mut client = Session::connect(config, Ipv4Addr::LOCALHOST.into()).expect("a session");
    for _ in 0..flights % 3 {
        carry(&mut client, &mut server, b"", piece_bytes);
        carry(&mut server, &mut client, b"", piece_bytes);
    }
    assert_eq!(server.is_handshaking(), flights % 3 < 2);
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
