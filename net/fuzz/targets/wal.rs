//! What a Postgres server or a WAL archive can hand to a node: messages, file names, histories, markers and segment
//! headers. Messages must parse alike however they are split, and names must print as they were read.

use bytes::BytesMut;
use nilas_wal::archive::{Location, Marker};
use nilas_wal::history::History;
use nilas_wal::name::{FileName, Lsn, SegmentSize};
use nilas_wal::protocol::{MESSAGE_BYTES_MAX, Reply, parse};

pub fn run(data: &[u8]) {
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
