//! Warm requests allocate nothing: counted by the allocator, over real sockets, on both real rings.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use nilas_perf::instructions::case::{CASES, Case};
use nilas_perf::instructions::rig::Rig;
use nilas_shards::{RingBody, RingOptions, open_ring};

/// Enough for sectors to become hot, so that zero-copy sends are counted too.
const REQUESTS: usize = 40;

/// More than a ring has receive buffers, and within the usual limit of 1,024 descriptors.
const CONNECTIONS: usize = 400;

#[test]
fn a_warm_request_allocates_nothing() {
    CASES.iter().for_each(|case| check(case, 1));
}

#[test]
fn hundreds_of_warm_requests_at_once_allocate_nothing() {
    for name in ["get-4k", "get-4k-other-shard"] {
        check(CASES.iter().find(|case| case.name == name).unwrap(), CONNECTIONS);
    }
}

fn check(case: &Case, connections: usize) {
    let mut buffer = vec![0; 1 << 20];
    for body in [RingBody::IoUring, RingBody::Epoll] {
        let ring = |_| open_ring(body, RingOptions::default()).expect("the ring is available");
        let rig = Rig::new(case, (0..case.shards).map(ring).collect()).expect("a node");
        let streams: Vec<_> = (0..connections).map(|_| connect(&rig)).collect();
        let mut requests = || {
            for _ in 0..REQUESTS {
                for mut stream in &streams {
                    stream.write_all(&rig.request).expect("a request fits the socket");
                }
                streams.iter().for_each(|stream| receive(&rig, case, stream, &mut buffer));
            }
        };
        assert!(allocation_counter::measure(&mut requests).count_total > 0, "a cold one does");
        assert_eq!(allocation_counter::measure(requests).count_total, 0, "{} on {body}", case.name);
    }
}

fn connect(rig: &Rig) -> TcpStream {
    let stream = TcpStream::connect(rig.address.expect("a real socket")).expect("it listens");
    stream.set_nonblocking(true).expect("it is open");
    rig.settle();
    stream
}

fn receive(rig: &Rig, case: &Case, mut stream: &TcpStream, buffer: &mut [u8]) {
    let mut left_bytes = None;
    while left_bytes != Some(0) {
        rig.settle();
        let count = match stream.read(buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
            read => read.ok().filter(|count| *count > 0).expect("the connection stays open"),
        };
        let before = left_bytes.unwrap_or_else(|| {
            assert!(buffer.starts_with(b"HTTP/1.1 20"), "{} was refused", case.name);
            let head_end = buffer.windows(4).position(|it| it == b"\r\n\r\n").expect("a head");
            head_end + 4 + case.body_bytes as usize
        });
        left_bytes = Some(before - count);
    }
}
