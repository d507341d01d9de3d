//! Avro's binary encoding and its container file, as far as manifests need them.
//! `apache-avro` rewrites the schema that it is given, and drops or repeats parts that other readers need.

use std::io::Write;

use flate2::Compression;
use flate2::write::DeflateEncoder;

use super::random;
use crate::error::{ErrorKind, Result};

/// A block ends after the record with which it reaches this size.
const BLOCK_BYTES: usize = 256 << 10;

/// Encoded values.
#[derive(Default)]
pub struct Encoder(Vec<u8>);

impl Encoder {
    /// An `int` or a `long`.
    pub fn long(&mut self, value: i64) {
        let mut zigzag = ((value << 1) ^ (value >> 63)).cast_unsigned();
        while zigzag >= 0x80 {
            self.0.push(zigzag as u8 | 0x80);
            zigzag >>= 7;
        }
        self.0.push(zigzag as u8);
    }

    /// A `fixed` value, or the bytes of a `boolean`, `float` or `double`.
    pub fn fixed(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// A `bytes` or `string` value.
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.long(bytes.len() as i64);
        self.fixed(bytes);
    }

    /// A union of `null` and one other type, in that order.
    pub fn optional<T>(&mut self, value: Option<T>, encode: impl FnOnce(&mut Self, T)) {
        self.long(value.is_some().into());
        if let Some(value) = value {
            encode(self, value);
        }
    }

    /// An `array`, or a `map` if `encode` writes a key and a value.
    pub fn list<T>(&mut self, items: &[T], encode: impl Fn(&mut Self, &T)) {
        if !items.is_empty() {
            self.long(items.len() as i64);
            for item in items {
                encode(self, item);
            }
        }
        self.long(0);
    }
}

/// A container file with deflated blocks.
pub struct Container {
    file: Encoder,
    marker: [u8; 16],
    block: Encoder,
    block_records: i64,
}

impl Container {
    /// Starts a file whose header has `properties`.
    pub fn new(schema: String, mut properties: Vec<(&str, String)>) -> Result<Self> {
        properties.extend([("avro.schema", schema), ("avro.codec", "deflate".to_owned())]);
        let (mut file, marker) = (Encoder::default(), random()?);
        file.fixed(b"Obj\x01");
        file.list(&properties, |file, (name, value)| {
            file.bytes(name.as_bytes());
            file.bytes(value.as_bytes());
        });
        file.fixed(&marker);
        Ok(Self { file, marker, block: Encoder::default(), block_records: 0 })
    }

    /// Adds the one record that `encode` writes.
    pub fn append(&mut self, encode: impl FnOnce(&mut Encoder) -> Result<()>) -> Result<()> {
        encode(&mut self.block)?;
        self.block_records += 1;
        if self.block.0.len() >= BLOCK_BYTES { self.end_block() } else { Ok(()) }
    }

    /// The whole file.
    pub fn finish(mut self) -> Result<Vec<u8>> {
        if self.block_records > 0 {
            self.end_block()?;
        }
        Ok(self.file.0)
    }

    fn end_block(&mut self) -> Result<()> {
        let mut deflater = DeflateEncoder::new(Vec::new(), Compression::fast());
        let deflated = deflater.write_all(&self.block.0).and_then(|()| deflater.finish());
        let deflated = deflated.map_err(|error| {
            ErrorKind::Internal.error(format!("cannot compress a manifest: {error}"))
        })?;
        self.file.long(self.block_records);
        self.file.bytes(&deflated);
        self.file.fixed(&self.marker);
        self.block.0.clear();
        self.block_records = 0;
        Ok(())
    }
}
