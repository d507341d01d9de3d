//! What every suite begins with: its tests stamped on both real ring bodies, and bytes to read back.

/// Stamps tests on every real ring body. On epoll, only the first runs in CI and the others are long tests.
macro_rules! on_both_bodies {
    ($first:ident $($name:ident)*) => {
        mod io_uring {
            #[test] fn $first() { super::$first(nilas_shards::RingBody::IoUring); }
            $(#[test] fn $name() { super::$name(nilas_shards::RingBody::IoUring); })*
        }
        mod epoll {
            #[test] fn $first() { super::$first(nilas_shards::RingBody::Epoll); }
            $(#[test] #[ignore = "long"] fn $name() { super::$name(nilas_shards::RingBody::Epoll); })*
        }
    };
}
pub(crate) use on_both_bodies;

/// Bytes that no other seed gives.
pub(crate) fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut rng = nilas_base::Rng::from_seed(seed);
    let mut bytes = Vec::with_capacity(length + 8);
    while bytes.len() < length {
        bytes.extend_from_slice(&rng.next_u64().to_le_bytes());
    }
    bytes.truncate(length);
    bytes
}
