//! The wire format, and TLS between nodes. The fuzz corpus holds one encoded conversation per sample below, so a
//! change of the format fails here until it gets a new [`VERSION`] and new files (`NILAS_UPDATE_CORPUS=1`).

use std::path::Path;

use bytes::{Bytes, BytesMut};

use super::read::OpenRange;
use super::*;
use crate::tls::{self, PeerKeys, Session};

const BODY: Body = Body { span: Span { start: 1, length: 3 }, is_from_origin: true };

fn handshake() -> Vec<Message> {
    let member = Member {
        name: "nilas-0".to_owned(),
        incarnation: 1,
        rank: 2,
        address: "[2001:db8::1]:7100".parse().unwrap(),
        weight: 3,
        state: MemberState::Draining,
        active_since_ms: 4,
    };
    let hello = Hello {
        origin_id: [7; 16],
        name: "a name that is not stored inline".to_owned(),
        incarnation: 5,
        expected_name: Some("nilas-0".to_owned()),
        purpose: Purpose::Control,
        timeout_ms: 500,
    };
    let others = vec![Member { address: "192.0.2.1:7100".parse().unwrap(), ..member.clone() }];
    let messages = [
        Handshake::Hello(hello),
        Handshake::Welcome { name: "b".to_owned(), incarnation: 6, rank_to_beat: Some(7) },
        Handshake::Introduce { member: member.clone(), rank_to_beat: None },
        Handshake::Resume { member, others, seen: Some(8), uptime_ms: 9 },
        Handshake::Rejected(Rejection::Duplicate("b".to_owned())),
    ];
    messages.map(Message::Handshake).into()
}

fn events() -> Vec<Message> {
    let scope =
        Scope { bucket: "lake".to_owned(), keys: Some(vec!["t/data/1.parquet".to_owned()]) };
    let messages = [
        Control::Hold(Scope { bucket: "lake".to_owned(), keys: None }, 1000),
        Control::Start { next: 1, head: 4 },
        Control::Event(1, Event::BeginWrite(scope.clone())),
        Control::Event(2, Event::EndWrite { begin: 1, scope, is_ambiguous: true }),
        Control::Event(
            3,
            Event::BeginPurge("lake".to_owned(), PurgeTarget::Prefix("t/".to_owned())),
        ),
        Control::Event(4, Event::EndPurge(3)),
        Control::Ack { seen: 4, failed_purge: 3 },
    ];
    messages.map(Message::Control).into()
}

fn gossip() -> Vec<Message> {
    let hint =
        Hint { catalog: "c".to_owned(), namespace: vec!["n".to_owned()], table: "t".to_owned() };
    let messages = [
        Control::Gossip(vec![1, 2, 3]),
        Control::Progress(vec![Progress { incarnation: 1, number: 2, age_ms: 3 }]),
        Control::Placement(4),
        Control::Layout(LayoutUse { id: [5; 16], has_policy: Some(true) }),
        Control::Hint(hint),
        Control::Leave,
    ];
    messages.map(Message::Control).into()
}

fn requests() -> Vec<Message> {
    let span = Span { start: 1, length: 2 };
    let open = Open {
        has_body: true,
        range: Some(OpenRange::Last(8)),
        is_whole: false,
        checksums: true,
        tail_start: Some(3),
        revalidate: false,
    };
    let fill = Fill { tag: "\"etag\"".to_owned(), length: 9, span, is_cache_only: true };
    let key = OriginKey {
        access_key: "access".to_owned(),
        secret_key: "not a real key".to_owned(),
        session_token: Some("token".to_owned()),
    };
    let credential = Credential::Vended(key, 5);
    let identity = Identity { credential, requester_pays: true, expected_owner: None };
    let request = |operation| {
        let (bucket, key, identity) = ("lake".to_owned(), "key".to_owned(), identity.clone());
        Message::Request(Request { bucket, key, identity, is_own: false, operation })
    };
    let operations = [Operation::Open(open), Operation::Fill(fill), Operation::Load(span, 2)];
    operations.map(request).into_iter().chain([Message::Cancel]).collect()
}

fn responses() -> Vec<Message> {
    let description = Description {
        etag: "\"etag\"".to_owned(),
        length: 9,
        last_modified: Some("Sat, 26 Dec 2026 00:00:00 GMT".to_owned()),
        headers: b"content-type: text/plain\r\n".to_vec(),
        checksums: None,
    };
    let span = Span { start: 1, length: 2 };
    let headers = vec![("content-length".to_owned(), b"2".to_vec())];
    let messages = [
        Response::Opened(description, Lifetime { fresh_ms: 1, allowed_ms: 2 }, BODY),
        Response::Refused { status: 404, headers, body: b"no".to_vec() },
        Response::Loaded { read_bytes: 1, object_bytes: 2, waited: true },
        Response::Resident(vec![span]),
        Response::Failed,
    ];
    messages.map(Message::Response).into_iter().chain([Message::KeepAlive]).collect()
}

fn decode(bytes: &[u8]) -> Result<Vec<Frame>, DecodeError> {
    let mut decoder = FrameDecoder::default();
    decoder.push(Bytes::copy_from_slice(bytes));
    std::iter::from_fn(|| decoder.decode().transpose()).collect()
}

#[test]
fn the_recorded_conversations_of_this_version_decode_to_their_messages() {
    let samples = [
        ("handshake", handshake()),
        ("events", events()),
        ("gossip", gossip()),
        ("requests", requests()),
        ("responses", responses()),
        ("bytes", vec![Message::Response(Response::Bytes(BODY))]),
    ];
    for (name, messages) in samples {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus/peer").join(name);
        let mut encoded = PREAMBLE.to_vec();
        messages.iter().for_each(|message| encoded.extend(message.to_frame(9).unwrap()));
        encoded.extend([&data_header(9, 3)[..], b"abc"].concat());
        if std::env::var_os("NILAS_UPDATE_CORPUS").is_some() {
            std::fs::write(&path, &encoded).unwrap();
        }
        let frames = messages.into_iter().map(|message| Frame::Message(9, message));
        let frames: Vec<Frame> = frames.chain([Frame::Data(9, "abc".into())]).collect();
        assert_eq!(decode(&encoded).unwrap(), frames, "{name}");
        assert_eq!(decode(&std::fs::read(path).unwrap()).unwrap(), frames, "{name}");
    }
}

#[test]
fn other_protocols_versions_and_oversized_frames_are_refused_at_their_first_bytes() {
    assert_eq!(decode(b"GET / HT"), Err(DecodeError::Magic));
    assert_eq!(decode(b"NILASP\x00\x01"), Err(DecodeError::Version(256)));
    let framed = |frame: &[u8]| decode(&[&PREAMBLE, frame].concat());
    assert_eq!(framed(&[0, 0, 4, 0, 0, 0, 0, 0, 0]), Err(DecodeError::Header));
    assert_eq!(framed(&[1, 0, 0, 0, 0, 0, 0, 0, 3]), Err(DecodeError::Header));
    assert_eq!(framed(&[1, 0, 64, 0, 0, 0, 0, 0, 2]), Err(DecodeError::Header));
    assert_eq!(framed(b"\x01\0\0\0\x07\0\0\0\x02x"), Ok(vec![Frame::Opaque(7, "x".into())]));
    assert_eq!(framed(&[1, 0, 0, 0, 0, 0, 0, 0, 0, 0xff]), Err(DecodeError::Message));
    assert_eq!(Message::Control(Control::Gossip(vec![0; PAYLOAD_BYTES_MAX])).to_frame(0), None);
}

/// Runs a TLS handshake and returns the acceptor's session.
fn connect(dialer: &PeerKeys, acceptor: &PeerKeys) -> Result<Session, tls::Error> {
    let (mut client, mut server) = (dialer.connect([127, 0, 0, 1].into()), acceptor.accept());
    let pass = |from: &mut Session, to: &mut Session| {
        let mut records = BytesMut::with_capacity(tls::RECORD_BYTES_MAX);
        from.take_output(&mut records);
        to.decrypt(&records, &mut Vec::new())
    };
    for _ in 0..2 {
        pass(&mut client, &mut server)?;
        pass(&mut server, &mut client)?;
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    Ok(server)
}

#[test]
fn each_side_requires_a_key_of_a_secret_that_it_has() {
    let (old, new) = (&[1; 32][..], &[2; 32][..]);
    let rotation = [(old, None), (old, Some(new)), (new, Some(old)), (new, None)];
    let keys = rotation.map(|(secret, accepted)| PeerKeys::new(secret, accepted));
    for (step, dialer) in keys.iter().enumerate() {
        for (other_step, acceptor) in keys.iter().enumerate() {
            match connect(dialer, acceptor) {
                Ok(_) => assert!(step.abs_diff(other_step) <= 1, "{step} to {other_step}"),
                Err(error) => {
                    assert!(step.abs_diff(other_step) > 1 && PeerKeys::is_wrong_secret(&error));
                }
            }
        }
    }
    let established = connect(&keys[0], &keys[0]).unwrap();
    assert!(keys[2].verify(&established).is_ok() && keys[3].verify(&established).is_err());
}
