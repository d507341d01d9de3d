//! Reed-Solomon coding of one stripe. The code is systematic: the data chunks are the stripe, cut into equal parts of an
//! even length and padded with zeros. With one data chunk, the parity chunks are copies.

use bytes::{Bytes, BytesMut};
use reed_solomon_simd::{ReedSolomonDecoder, ReedSolomonEncoder};

/// The length of each chunk of a stripe.
pub(crate) fn chunk_bytes(data: u8, stripe_bytes: usize) -> usize {
    stripe_bytes.div_ceil(data.into()).next_multiple_of(2)
}

/// The `data` data chunks of a stripe, followed by its `parity` parity chunks.
///
/// # Panics
/// If the stripe is empty or `data` is zero.
pub fn encode(data: u8, parity: u8, stripe: &Bytes) -> Vec<Bytes> {
    let length = chunk_bytes(data, stripe.len());
    let mut chunks: Vec<Bytes> =
        (0..usize::from(data)).map(|index| padded(stripe, index * length, length)).collect();
    if data == 1 || parity == 0 {
        chunks.resize(usize::from(data) + usize::from(parity), chunks[0].clone());
        return chunks;
    }
    let encode = || -> Result<Vec<Bytes>, reed_solomon_simd::Error> {
        let mut encoder = ReedSolomonEncoder::new(data.into(), parity.into(), length)?;
        chunks.iter().try_for_each(|chunk| encoder.add_original_shard(chunk))?;
        Ok(encoder.encode()?.recovery_iter().map(Bytes::copy_from_slice).collect())
    };
    let parity = encode().expect("the chunks are of one even length");
    chunks.extend(parity);
    chunks
}

fn padded(stripe: &Bytes, start: usize, length: usize) -> Bytes {
    let present = stripe.slice(start.min(stripe.len())..(start + length).min(stripe.len()));
    if present.len() == length {
        return present;
    }
    let mut chunk = BytesMut::zeroed(length);
    chunk[..present.len()].copy_from_slice(&present);
    chunk.freeze()
}

/// The data chunks of a stripe, from any `data` of its chunks; `None` if fewer are present or their lengths differ.
pub fn decode(data: u8, chunks: &[Option<Bytes>]) -> Option<Vec<Bytes>> {
    let (originals, parities) = chunks.split_at_checked(data.into())?;
    let any = chunks.iter().flatten().next()?;
    if chunks.iter().flatten().any(|chunk| chunk.len() != any.len()) {
        return None;
    }
    if data == 1 {
        return Some(vec![any.clone()]);
    }
    if originals.iter().all(Option::is_some) {
        return originals.iter().cloned().collect();
    }
    let mut decoder = ReedSolomonDecoder::new(originals.len(), parities.len(), any.len()).ok()?;
    for (index, chunk) in chunks.iter().enumerate() {
        match (chunk, index.checked_sub(originals.len())) {
            (Some(chunk), None) => decoder.add_original_shard(index, chunk).ok()?,
            (Some(chunk), Some(index)) => decoder.add_recovery_shard(index, chunk).ok()?,
            (None, _) => {}
        }
    }
    let decoded = decoder.decode().ok()?;
    let restored = |index: usize| decoded.restored_original(index).map(Bytes::copy_from_slice);
    let originals = originals.iter().enumerate();
    originals.map(|(index, chunk)| chunk.clone().or_else(|| restored(index))).collect()
}
