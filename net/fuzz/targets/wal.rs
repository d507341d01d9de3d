//! What a Postgres server or a WAL archive can hand to a node: messages, file names, histories, markers, checksums and
//! segments. Messages must parse alike however they are split, and names must print as they were read.

use bytes::BytesMut;
use nilas_wal::archive::{Checksum, Location, Marker, seal, unseal};
use nilas_wal::history::History;
use nilas_wal::name::{FileName, Lsn, SegmentSize};
use nilas_wal::protocol::{MESSAGE_BYTES_MAX, Reply, parse};
use nilas_wal::records::Extent;

pub(crate) fn run(data: &[u8]) {
    let step = data.first().map_or(1, |byte| 1 + usize::from(*byte % 7));
    assert_eq!(messages(data, step), messages(data, data.len().max(1)));
    let text = String::from_utf8_lossy(data);
    if let Ok(name) = text.parse::<FileName>() {
        assert_eq!(name.to_string(), text);
    }
    if let Ok(position) = text.parse::<Lsn>() {
        assert_eq!(position.to_string().parse(), Ok(position));
    }
    let location = text.parse().unwrap_or(Location { bucket: "b".into(), prefix: "p".into() });
    assert_eq!(location.to_string().parse().as_ref(), Ok(&location));
    if let Ok(marker) = Marker::decode(data, &location) {
        assert_eq!(Marker::decode(&marker.encode(), &location), Ok(marker));
    }
    let size = SegmentSize::try_from(1 << 20).expect("it is a valid size");
    let _ = Marker::of_segment(size.segment(1, Lsn(0)), data, size.bytes());
    let _ = History::parse(9, data);
    if let Ok(checksum) = unseal::<Checksum>(data) {
        assert_eq!(unseal(&seal(&checksum)), Ok(checksum));
    }
    read_segment(data, size);
}

/// Puts the data behind a valid beginning of a page header, which a fuzzer would take long to find.
fn read_segment(data: &[u8], size: SegmentSize) {
    let mut content = [&[0x10, 0xd1, 2, 0, 1][..], &[0; 29], &[0x10, 0, 0, 4, 0, 0], data].concat();
    if let Some(continued_bytes @ 1..) = data.first().map(|byte| byte / 8) {
        (content[2], content[16]) = (3, continued_bytes);
    }
    let extent = Extent::of(size.segment(1, Lsn(0)), size, &content);
    assert!(extent.records_end <= extent.end && extent.end as u64 <= size.bytes());
}

/// A description of each message, up to the first error.
fn messages(data: &[u8], step: usize) -> Vec<String> {
    let (mut input, mut found) = (BytesMut::new(), Vec::new());
    for piece in data.chunks(step) {
        input.extend_from_slice(piece);
        while let Some(reply) = parse(&mut input).transpose() {
            found.push(match reply {
                Ok(Reply::Wal { start, server_end, bytes }) => {
                    format!("{start} {server_end} {bytes:?}")
                }
                Ok(Reply::Keepalive { wants_report }) => wants_report.to_string(),
                Ok(Reply::Row(columns)) => format!("{columns:?}"),
                Ok(Reply::Error(error)) => format!("{error:?}"),
                Ok(Reply::CopyBoth | Reply::Other(_)) => String::new(),
                Err(error) => return [found, vec![error.to_string()]].concat(),
            });
        }
        assert!(input.len() < MESSAGE_BYTES_MAX);
    }
    found
}
