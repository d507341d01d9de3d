//! Runs the body of the fuzz target on valid inputs with a few bytes changed, and checks the messages' wire forms.
//! Everything else is tested with real Postgres, in `test_wal.py`.

#[path = "../../../net/fuzz/targets/wal.rs"]
mod target;

use bytes::BytesMut;
use nilas_base::UnixMillis;
use proptest::prelude::*;

use crate::archive::{Checksum, GAP_NAME, GapNotice, Location, Marker, seal, unseal};
use crate::name::{Lsn, SegmentSize};
use crate::protocol::{Reply, parse, report};

fn message(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let body = parts.concat();
    [&[tag][..], &(body.len() as u32 + 4).to_be_bytes(), &body].concat()
}

fn conversation() -> Vec<u8> {
    let messages = [
        message(b'W', &[&[0; 3]]),
        message(b'd', &[b"w", &7_u64.to_be_bytes(), &9_u64.to_be_bytes(), &[0; 8], b"ab"]),
        message(b'd', &[b"k", &[0; 16], &[1]]),
        message(b'D', &[&[0, 2, 0, 0, 0, 1], b"x", &[255; 4]]),
        message(b'E', &[b"C58P01\0Mgone\n\0\0"]),
        message(b'R', &[&[0, 0, 0, 10], b"SCRAM-SHA-256\0\0"]),
    ];
    messages.concat()
}

fn marker() -> Marker {
    Marker::new(0x0102_0304_0506_0708, SegmentSize::try_from(16 << 20).unwrap(), false)
}

#[test]
fn messages_have_their_documented_form() {
    let mut input = BytesMut::from(&conversation()[..]);
    let mut next = || parse(&mut input).unwrap().unwrap();
    assert!(matches!(next(), Reply::CopyBoth));
    assert!(
        matches!(next(), Reply::Wal { start: Lsn(7), server_end: Lsn(9), bytes } if bytes == "ab")
    );
    assert!(matches!(next(), Reply::Keepalive { wants_report: true }));
    assert!(matches!(next(), Reply::Row(columns) if columns == ["x", ""]));
    assert!(matches!(next(), Reply::Error(it) if it.code == "58P01" && it.message == "gone "));
    let (flushed, micros) = (5_u64.to_be_bytes(), 1000_u64.to_be_bytes());
    let expected = message(b'd', &[b"r", &flushed, &flushed, &[0; 8], &micros, &[1]]);
    assert_eq!(report(Lsn(5), UnixMillis(946_684_800_001), true), expected);
    assert!(parse(&mut BytesMut::from("HTTP/1.1 400")).is_err());
}

#[test]
fn a_marker_of_format_1_is_read_and_a_later_one_is_refused() {
    let location: Location = "s3://b/p".parse().unwrap();
    let stored = r#"{"format":1,"system_identifier":"72623859790382856","segment_bytes":16777216,"is_streamed":false}"#;
    assert_eq!(marker().encode(), stored.as_bytes());
    assert_eq!(Marker::decode(stored.as_bytes(), &location), Ok(marker()));
    assert!(Marker::decode(br#"{"format":2}"#, &location).unwrap_err().contains("upgrade Nilas"));
}

#[test]
fn a_segment_header_is_read_in_either_byte_order() {
    let (size, system) = (marker().segment_bytes, 0x0102_0304_0506_0708_u64);
    let (start, length) = (3 * size.bytes(), size.bytes() as u32);
    let segment = size.segment(1, Lsn(start));
    for (start, system, length) in [
        (start.to_le_bytes(), system.to_le_bytes(), length.to_le_bytes()),
        (start.to_be_bytes(), system.to_be_bytes(), length.to_be_bytes()),
    ] {
        let header = [&[0; 8][..], &start, &[0; 8], &system, &length, &[0; 4]].concat();
        assert_eq!(Marker::of_segment(segment, &header, size.bytes()), Ok(marker()));
        assert!(Marker::of_segment(size.next(segment), &header, size.bytes()).is_err());
        assert!(Marker::of_segment(segment, &header, size.bytes() / 2).is_err());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn no_input_breaks_a_parser(
        mut input in prop::sample::select(vec![
            conversation(),
            marker().encode(),
            seal(&Checksum::of(b"content")),
            b"000000010000000000000002.00000028.backup".to_vec(),
            b"1\t0/3000000\treason\n".to_vec(),
            b"s3://bucket/a/b/".to_vec(),
            b"1A/B".to_vec(),
        ]),
        edits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
    ) {
        for (at, byte) in edits {
            *at.get_mut(&mut input) = byte;
        }
        target::run(&input);
    }
}

/// Release fbc96630 stores this only after a fault, so its recordings lack it. Never edit it to make a test pass.
const GAP_NOTICE: &str =
    r#"{"format":1,"crc64":"fdaab789efb9fec2","content":{"reached":[[2,"1/2A00000"]]}}"#;

#[test]
fn a_released_gap_notice_keeps_its_name_and_positions() {
    let notice: GapNotice = unseal(GAP_NOTICE.as_bytes()).expect("it is valid");
    assert_eq!(notice.reached, [(2, Lsn(0x1_02A0_0000))]);
    assert_eq!(GAP_NAME, "nilas-wal-gap.json");
}
