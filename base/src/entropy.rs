//! Unpredictable bytes from the operating system, for secrets. Everything else uses the seeded `Rng`.

use std::io::{self, Read};

const RANDOM_DEVICE: &str = "/dev/urandom";

/// Returns cryptographically secure random bytes.
pub fn random_bytes<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    let read = std::fs::File::open(RANDOM_DEVICE).and_then(|mut it| it.read_exact(&mut bytes));
    read.map(|()| bytes).map_err(|error| {
        let cure = "give the process a /dev";
        io::Error::new(error.kind(), format!("{RANDOM_DEVICE} cannot be read: {error}; {cure}"))
    })
}
