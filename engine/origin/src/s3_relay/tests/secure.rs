//! TLS: the origin's certificate is checked against the bundle, or against the usual public ones.
//! A modified, truncated or stalled record must never yield unauthenticated bytes.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nilas_shards::Buffer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::keys;
use super::transport::{Via, on_every_transport, on_shards};
use crate::test_request::get;
use crate::{Addressing, OriginError, S3Settings};

on_every_transport! {
    an_origin_of_the_bundles_authority_is_trusted
    an_origin_of_an_unknown_authority_is_not
}

mod rooms {
    use super::*;

    on_shards! {
        a_body_is_decrypted_into_buffers_of_any_size
        a_changed_cut_or_stalled_record_leaves_only_authentic_bytes_in_the_buffers
    }
}

/// Test certificates for `localhost` and 127.0.0.1. Their CA's key was discarded.
fn made(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../net/tests/tls").join(name)
}

fn acceptor() -> TlsAcceptor {
    let certificate =
        CertificateDer::from_pem_file(made("certificate.pem")).expect("a certificate");
    let key = PrivateKeyDer::from_pem_file(made("key.pem")).expect("a key");
    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("the usual versions")
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)
        .expect("they belong together");
    TlsAcceptor::from(Arc::new(config))
}

/// Starts a server that responds once on every connection, and returns its port.
async fn server() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let port = listener.local_addr().expect("it is bound").port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            // A client that does not trust us ends the handshake.
            let Ok(mut stream) = acceptor().accept(stream).await else { continue };
            // A response that precedes the request is an error to the client.
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n")
                && matches!(stream.read_buf(&mut request).await, Ok(1..))
            {}
            let answer = "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nsecret";
            let _ = stream.write_all(answer.as_bytes()).await;
            let _ = stream.shutdown().await;
        }
    });
    port
}

fn settings(port: u16, ca_bundle: Option<PathBuf>) -> S3Settings {
    S3Settings {
        endpoint: format!("https://127.0.0.1:{port}"),
        region: "eu-north-1".to_owned(),
        addressing: Addressing::Path,
        credentials: keys("origin-secret"),
        ca_bundle,
        write_timeout: std::time::Duration::from_secs(300),
    }
}

async fn an_origin_of_the_bundles_authority_is_trusted(via: Via) {
    let settings = settings(server().await, Some(made("authority.pem")));
    let told = get("/lake/k").expect(&via.relay(&settings), 200).await;
    assert_eq!(told.text(), "secret");
}

async fn an_origin_of_an_unknown_authority_is_not(via: Via) {
    let relay = via.relay(&settings(server().await, None));
    let error = get("/lake/k").fetch_whole(&relay).await.expect_err("nobody vouches for it");
    assert!(matches!(error, OriginError::Unreachable { .. }), "{error}");
    assert!(error.to_string().contains("certificate"), "{error}");
}

const BODY_BYTES: usize = 150_000;

/// What happens to the records of a response at a byte of the connection.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Changed(usize),
    Cut(usize),
    Stalled(usize),
}

/// Receives a body into buffers of these sizes. Checks that all filled bytes are the body's, and
/// returns their number.
async fn download(
    via: Via,
    record_bytes: usize,
    sizes: [usize; 3],
    fault: Option<Fault>,
) -> (usize, Result<(), OriginError>) {
    let body: Vec<u8> = (0..BODY_BYTES).map(|at| (at % 251) as u8).collect();
    let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {BODY_BYTES}\r\n\r\n");
    let response = [head.as_bytes(), &body, b"surplus"].concat();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        let mut stream = acceptor().accept(listener.accept().await.unwrap().0).await.unwrap();
        let (mut request, mut wire) = (Vec::new(), Vec::new());
        while !request.ends_with(b"\r\n\r\n") {
            assert_ne!(stream.read_buf(&mut request).await.unwrap(), 0);
        }
        let (mut socket, mut tls) = stream.into_inner();
        for record in response.chunks(record_bytes) {
            tls.writer().write_all(record).unwrap();
            while tls.write_tls(&mut wire).unwrap() > 0 {}
        }
        match fault {
            Some(Fault::Changed(at)) => wire[at] ^= 1,
            Some(Fault::Cut(at) | Fault::Stalled(at)) => wire.truncate(at),
            None => {}
        }
        // The client hangs up at a changed record.
        let _ = socket.write_all(&wire).await;
        if !matches!(fault, Some(Fault::Cut(_))) {
            let _ = socket.read_to_end(&mut request).await;
        }
    });
    let relay = via.relay(&settings(port, Some(made("authority.pem"))));
    let mut answer = get("/lake/k").begin(&relay).await.unwrap();
    let limit =
        Duration::from_millis(if let Some(Fault::Stalled(_)) = fault { 20 } else { 600_000 });
    let (mut received, mut result) = (Vec::<u8>::new(), Ok(()));
    while answer.body.can_receive_into() {
        let mut rooms = sizes.map(Buffer::with_capacity).into();
        (rooms, result) = answer.body.receive_into(rooms, limit).await.unwrap();
        assert!(rooms.windows(2).all(|pair| pair[0].room() == 0 || pair[1].is_empty()));
        rooms.iter().for_each(|room| received.extend_from_slice(room.filled()));
    }
    assert!(body.starts_with(&received), "{record_bytes} {sizes:?} {fault:?}");
    (received.len(), result)
}

async fn a_body_is_decrypted_into_buffers_of_any_size(via: Via) {
    for record_bytes in [1300, 16_384] {
        for sizes in [[1, 3000, 2], [4096; 3], [100, 65_536, 20_000], [1 << 20; 3]] {
            assert_eq!(download(via, record_bytes, sizes, None).await, (BODY_BYTES, Ok(())));
        }
    }
}

async fn a_changed_cut_or_stalled_record_leaves_only_authentic_bytes_in_the_buffers(via: Via) {
    for at in [40_000, 70_000, 100_000, BODY_BYTES] {
        for fault in [Fault::Changed(at), Fault::Cut(at), Fault::Stalled(at)] {
            let (bytes, result) = download(via, 16_384, [35_000; 3], Some(fault)).await;
            assert!(bytes < at && result.is_err(), "{fault:?}: {bytes} bytes");
        }
    }
}

#[test]
fn an_invalid_bundle_is_refused_with_its_path() {
    for bundle in [made("none.pem"), made("key.pem")] {
        let refused =
            super::S3Relay::new(&settings(1, Some(bundle.clone())), nilas_base::Clock::system());
        let error = refused.expect_err("it holds no certificate");
        assert!(error.contains(&bundle.display().to_string()), "{error}");
    }
}
