//! Decompresses Avro blocks, up to a limit, into one buffer that all blocks of a file share. A size
//! that a block declares is never trusted for an allocation without a check.

use std::io::Read;

use flate2::{Crc, Decompress, FlushDecompress, Status};
use zstd::stream::raw::Operation;

use super::BLOCK_BYTES_MAX;
use super::cursor::AvroError;

pub(super) enum Codec {
    Null,
    Bzip2,
    Deflate(Decompress),
    Snappy(snap::raw::Decoder),
    Zstandard(zstd::stream::raw::Decoder<'static>),
}

impl Codec {
    /// Looks up the codec that a file's header names.
    pub(super) fn named(name: &[u8]) -> Result<Codec, AvroError> {
        match name {
            b"" | b"null" => Ok(Codec::Null),
            b"bzip2" => Ok(Codec::Bzip2),
            b"deflate" => Ok(Codec::Deflate(Decompress::new(false))),
            b"snappy" => Ok(Codec::Snappy(snap::raw::Decoder::new())),
            b"zstandard" => {
                zstd::stream::raw::Decoder::new().map(Codec::Zstandard).map_err(not_zstandard)
            }
            other => {
                let name = String::from_utf8_lossy(&other[..other.len().min(40)]);
                Err(AvroError::Unsupported(format!("the Avro codec `{name}`").into()))
            }
        }
    }

    /// Returns `block` itself if it is not compressed, and otherwise decompresses it into `buffer`.
    pub(super) fn inflate<'a>(
        &mut self,
        block: &'a [u8],
        buffer: &'a mut Vec<u8>,
    ) -> Result<&'a [u8], AvroError> {
        buffer.clear();
        match self {
            Codec::Null => return Ok(block),
            Codec::Bzip2 => bzip2(block, buffer)?,
            Codec::Deflate(inflater) => deflate(inflater, block, buffer)?,
            Codec::Snappy(decoder) => snappy(decoder, block, buffer)?,
            Codec::Zstandard(decoder) => zstandard(decoder, block, buffer)?,
        }
        Ok(buffer)
    }
}

fn too_large() -> AvroError {
    AvroError::TooLarge("bytes of one block", BLOCK_BYTES_MAX)
}

fn bzip2(block: &[u8], buffer: &mut Vec<u8>) -> Result<(), AvroError> {
    let mut decoder = bzip2::bufread::MultiBzDecoder::new(block).take(BLOCK_BYTES_MAX as u64 + 1);
    decoder.read_to_end(buffer).map_err(|error| AvroError::damaged(format!("bzip2: {error}")))?;
    if buffer.len() > BLOCK_BYTES_MAX { Err(too_large()) } else { Ok(()) }
}

fn deflate(inflater: &mut Decompress, block: &[u8], buffer: &mut Vec<u8>) -> Result<(), AvroError> {
    inflater.reset(false);
    buffer.reserve(block.len().saturating_mul(4).clamp(4096, BLOCK_BYTES_MAX));
    loop {
        let (taken, held) = (inflater.total_in(), buffer.len());
        let status = inflater
            .decompress_vec(&block[taken as usize..], buffer, FlushDecompress::None)
            .map_err(|error| AvroError::damaged(format!("deflate: {error}")))?;
        if buffer.len() > BLOCK_BYTES_MAX {
            return Err(too_large());
        }
        if status == Status::StreamEnd {
            return Ok(());
        }
        if buffer.len() == buffer.capacity() {
            buffer.reserve(buffer.len());
        } else if inflater.total_in() == taken && buffer.len() == held {
            return Err(AvroError::damaged("deflate: a block is truncated"));
        }
    }
}

/// An Avro snappy block is the compressed bytes, then the big-endian CRC-32 of the uncompressed
/// bytes.
fn snappy(
    decoder: &mut snap::raw::Decoder,
    block: &[u8],
    buffer: &mut Vec<u8>,
) -> Result<(), AvroError> {
    let damaged = |error: snap::Error| AvroError::damaged(format!("snappy: {error}"));
    let Some((block, checksum)) = block.split_last_chunk::<4>() else {
        return Err(AvroError::damaged("snappy: a block without its checksum"));
    };
    let length = snap::raw::decompress_len(block).map_err(damaged)?;
    // One snappy element yields at most 64 bytes, so a larger declared length is false.
    if length > BLOCK_BYTES_MAX || length > block.len().saturating_mul(64) {
        return Err(too_large());
    }
    buffer.resize(length, 0);
    let inflated = decoder.decompress(block, buffer).map_err(damaged)?;
    buffer.truncate(inflated);
    let mut crc = Crc::new();
    crc.update(buffer);
    if crc.sum() != u32::from_be_bytes(*checksum) {
        return Err(AvroError::damaged("snappy: block checksum mismatch"));
    }
    Ok(())
}

/// All blocks share one context, because it takes a few hundred KiB and a block only a few KiB.
fn zstandard(
    decoder: &mut zstd::stream::raw::Decoder<'static>,
    block: &[u8],
    buffer: &mut Vec<u8>,
) -> Result<(), AvroError> {
    decoder.reinit().map_err(not_zstandard)?;
    buffer.resize(block.len().saturating_mul(4).clamp(4096, BLOCK_BYTES_MAX), 0);
    let (mut taken, mut held) = (0, 0);
    loop {
        let step =
            decoder.run_on_buffers(&block[taken..], &mut buffer[held..]).map_err(not_zstandard)?;
        taken += step.bytes_read;
        held += step.bytes_written;
        if held > BLOCK_BYTES_MAX {
            return Err(too_large());
        }
        if step.remaining == 0 && taken == block.len() {
            buffer.truncate(held);
            return Ok(());
        }
        if held == buffer.len() {
            buffer.resize((2 * held).min(BLOCK_BYTES_MAX + 1), 0);
        } else if step.bytes_read == 0 && step.bytes_written == 0 {
            return Err(AvroError::damaged("zstandard: a block is truncated"));
        }
    }
}

fn not_zstandard(error: std::io::Error) -> AvroError {
    AvroError::damaged(format!("zstandard: {error}"))
}
