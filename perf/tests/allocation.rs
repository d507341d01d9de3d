//! Warm requests allocate nothing: counted by the allocator, over real sockets, on both real rings.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use nilas_perf::instructions::case::{CASES, Case};
use nilas_perf::instructions::rig::Rig;
use nilas_shards::{RingBody, RingOptions, open_ring};

/// Enough for sectors to become hot, so that zero-copy sends are counted too.
const REQUESTS: usize = 40;

#[test]
fn a_warm_request_allocates_nothing() {
    let mut buffer = vec![0; 1 << 20];
    for (body, case) in
        [RingBody::IoUring, RingBody::Epoll].map(|it| CASES.map(|case| (it, case))).concat()
    {
        let ring = |_| open_ring(body, RingOptions::default()).unwrap();
        let rig = Rig::new(&case, (0..case.shards).map(ring).collect()).unwrap();
        let stream = TcpStream::connect(rig.address.unwrap()).unwrap();
        stream.set_nonblocking(true).unwrap();
        let mut requests =
            || (0..REQUESTS).for_each(|_| request(&rig, &case, &stream, &mut buffer));
        assert!(allocation_counter::measure(&mut requests).count_total > 0, "a cold one does");
        assert_eq!(allocation_counter::measure(requests).count_total, 0, "{} on {body}", case.name);
    }
}

fn request(rig: &Rig, case: &Case, mut stream: &TcpStream, buffer: &mut [u8]) {
    stream.write_all(&rig.request).expect("a request fits the socket");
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
