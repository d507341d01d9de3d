//! The counted requests beyond plain memory hits: disk hits, misses and TLS. All requests are signed
//! and encrypted beforehand, so that only the node's work is counted. The node's own counters must
//! confirm that every counted byte came from the tier that the case names.

use std::cell::RefCell;
use std::io::{self, Write};
use std::rc::Rc;
use std::time::Duration;

use bytes::BytesMut;
use nilas_base::{GIB, MIB};
use nilas_cache::metrics::Tier;
use nilas_cache::settings::DATA_SECTOR_BYTES;
use nilas_net::range::{Resolved, parse_range};
use nilas_net::tls::{RECORD_BYTES_MAX, Session};
use nilas_shards::Parts;
use nilas_shards::ring::scripted::ScriptedRing;

use super::case::Case;
use super::rig::{self, NOW, Rig};
use super::subject::{REPETITIONS, counted_section};
use crate::tls::TlsPeer;

/// The first half is not counted, and fills the node's memory.
const REQUESTS: u64 = 2 * REPETITIONS;
const OBJECT_BYTES: u64 = GIB;
/// Ranges begin in the middle of a page.
const SKEW_BYTES: u64 = 1234;
/// Memory may keep this much at each end of what is written to the disk, so no hit goes there.
const DISK_MARGIN_BYTES: u64 = 6 * MIB;
/// Longer than the node gathers records before it writes them.
const WRITE_DELAY: Duration = Duration::from_millis(100);

/// What the node has sent during a handshake; `None` at other times.
type Handshake = Rc<RefCell<Option<Vec<u8>>>>;

pub(super) fn serve(case: &Case) -> io::Result<()> {
    let handshake = Handshake::default();
    let received = Rc::clone(&handshake);
    let ring = ScriptedRing::new(move |parts| {
        if let Some(bytes) = &mut *received.borrow_mut() {
            parts.slices().for_each(|slice| bytes.extend_from_slice(slice));
        }
    });
    ring.use_tcp();
    ring.serve(respond_as_origin);
    let rig = Rig::new(case, vec![Box::new(ring.clone())])?;
    let send = |bytes: &[u8]| {
        ring.deliver(bytes);
        rig.settle();
    };
    if case.tier == Some(Tier::Disk) {
        let mut fill = *case;
        fill.body_bytes = MIB;
        // Backwards, or the node would read ahead.
        for start in (0..(start_of(case, REQUESTS) + DISK_MARGIN_BYTES) / MIB).rev() {
            send(&fill.request(start * MIB, &rig::key(), NOW));
            rig.wait(WRITE_DELAY);
        }
    }
    let mut session = case.is_tls.then(|| shake_hands(&send, &handshake)).transpose()?;
    let requests = (0..REQUESTS).map(|number| {
        let request = case.request(start_of(case, number), &rig::key(), NOW);
        session.as_mut().map_or(Ok(request.clone()), |session| encrypt(session, &request))
    });
    let requests = requests.collect::<io::Result<Vec<_>>>()?;
    let mut requests = requests.iter();
    let mut request = || send(requests.next().expect("each was prepared"));
    (0..REPETITIONS).for_each(|_| request());
    let tier = case.tier.unwrap_or(Tier::Data);
    let before = rig.sent_bytes(tier);
    counted_section(REPETITIONS, &mut request);
    let sent_bytes = rig.sent_bytes(tier) - before;
    assert_eq!(sent_bytes, REPETITIONS * case.body_bytes, "{} is sent from {tier:?}", case.name);
    Ok(())
}

/// No two disk hits or misses share a sector or are adjacent.
fn start_of(case: &Case, number: u64) -> u64 {
    match case.tier {
        Some(Tier::Disk) => {
            let stride = (SKEW_BYTES + case.body_bytes).next_multiple_of(DATA_SECTOR_BYTES);
            DISK_MARGIN_BYTES + number * stride + SKEW_BYTES
        }
        Some(_) => number * 4 * MIB + SKEW_BYTES,
        None => SKEW_BYTES,
    }
}

fn shake_hands(send: &dyn Fn(&[u8]), received: &Handshake) -> io::Result<Session> {
    let session = TlsPeer::of_node().and_then(|peer| peer.session());
    let mut session = session.map_err(io::Error::other)?;
    while session.has_output() {
        received.replace(Some(Vec::new()));
        send(&encrypt(&mut session, b"")?);
        let bytes = received.take().unwrap_or_default();
        session.decrypt(&bytes, &mut Vec::new()).map_err(io::Error::other)?;
    }
    Ok(session)
}

fn encrypt(session: &mut Session, mut plaintext: &[u8]) -> io::Result<Vec<u8>> {
    let mut records = BytesMut::with_capacity(RECORD_BYTES_MAX);
    session.encrypt(&mut plaintext, &mut records)?;
    Ok(records.to_vec())
}

/// Every name is the same object. This is counted with a miss, so it does little and allocates nothing.
fn respond_as_origin(request: &Parts, head: &mut Vec<u8>) -> usize {
    let mut headers = [httparse::EMPTY_HEADER; 16];
    let mut parsed = httparse::Request::new(&mut headers);
    parsed.parse(request.slices().next().unwrap_or_default()).expect("a valid request");
    let range = parsed.headers.iter().find(|header| header.name.eq_ignore_ascii_case("range"));
    let range = range.map(|header| parse_range(header.value).resolve(OBJECT_BYTES));
    let Some(Resolved::Slice(range)) = range else { unreachable!("the node reads ranges") };
    let (start, last, length) = (range.start, range.end - 1, range.len());
    let _ = write!(
        head,
        "HTTP/1.1 206 Partial Content\r\ncontent-length: {length}\r\n\
         content-range: bytes {start}-{last}/{OBJECT_BYTES}\r\n\
         etag: \"9b2cf535f27731c974343645a3985328\"\r\n\
         last-modified: Sat, 31 Jan 2026 00:00:00 GMT\r\n\r\n"
    );
    length as usize
}
