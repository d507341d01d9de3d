//! Encoding throughput of one core: object bytes per second of CPU time in `nilas_ec::code::encode`,
//! on full stripes of an object that is larger than the CPU's caches.

use bytes::Bytes;
use nilas_base::{KIB, MIB, Rng};
use nilas_ec::code::{decode, encode};

use super::WriteBackOptions;
use crate::error::{Error, Result};
use crate::object::random_bytes;
use crate::processor::ProcessorTime;
use crate::run::Run;
use crate::statistic::median;

const OBJECT_BYTES: usize = 64 * MIB as usize;
const CHUNK_BYTES: usize = 128 * KIB as usize;
const GEOMETRIES: [(u8, u8); 2] = [(2, 2), (4, 2)];

pub(super) fn measure(options: &WriteBackOptions, run: &mut Run) -> Result<()> {
    let object = Bytes::from(random_bytes(&mut Rng::from_seed(0), OBJECT_BYTES));
    for (data, parity) in GEOMETRIES {
        let stripes = object.chunks(usize::from(data) * CHUNK_BYTES);
        let stripes: Vec<Bytes> = stripes.map(|stripe| object.slice_ref(stripe)).collect();
        verify(data, parity, &stripes[0])?;
        let mut rates = Vec::new();
        for _ in 0..options.rounds {
            let before_ns = ProcessorTime::of_this_thread()?;
            for stripe in &stripes {
                std::hint::black_box(encode(data, parity, stripe));
            }
            let used_ns = ProcessorTime::of_this_thread()? - before_ns;
            rates.push(OBJECT_BYTES as f64 * 1e3 / used_ns as f64);
        }
        run.add_figure(&format!("encode/{data}+{parity}/MBps-per-core"), median(&rates));
    }
    Ok(())
}

/// Fails unless the stripe can be rebuilt without as many of its first chunks as it has parity.
fn verify(data: u8, parity: u8, stripe: &Bytes) -> Result<()> {
    let mut chunks: Vec<_> = encode(data, parity, stripe).into_iter().map(Some).collect();
    chunks[..usize::from(parity)].fill(None);
    if decode(data, &chunks).is_some_and(|chunks| chunks.concat() == *stripe) {
        return Ok(());
    }
    Err(Error::Failed(format!("a stripe encoded at {data}+{parity} did not decode to its bytes")))
}
