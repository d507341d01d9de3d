//! Avro's binary encoding and its container file, as far as manifests and manifest lists need them.
//! `apache-avro` rewrites the schema that it is given, and drops or repeats parts that other readers need.

use std::io::Write;

use flate2::Compression;
use flate2::write::DeflateEncoder;

use super::container::{Container, MAGIC};

/// A block ends after the record with which it reaches this size, as with Avro's own writers.
const BLOCK_BYTES: usize = 64 << 10;
const CODEC_MEMBER: &[u8] = b"avro.codec";

/// Encoded values.
#[derive(Default)]
pub struct Encoder(pub(super) Vec<u8>);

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

    /// A `boolean`.
    pub fn boolean(&mut self, value: bool) {
        self.0.push(value.into());
    }

    /// A `fixed` value, or the bytes of a `float` or `double`.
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

/// Writes a container file with deflated blocks.
pub struct AvroWriter {
    file: Encoder,
    marker: Vec<u8>,
    compression: Compression,
    block: Encoder,
    block_records: i64,
}

impl AvroWriter {
    /// Starts a file whose header has `schema` and `properties`. `marker` separates the blocks, and should be random.
    pub fn new(schema: &str, properties: &[(&str, String)], marker: [u8; 16]) -> Self {
        let members = properties.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes()));
        let members = members.chain([(b"avro.schema".as_slice(), schema.as_bytes())]);
        Self::start(members.collect(), &marker, Compression::fast())
    }

    /// Starts a file with the header of `original`. Equal records give equal bytes, in every release.
    pub(super) fn like(original: &Container<'_>) -> Self {
        let members = original.members.iter().copied().filter(|(name, _)| *name != CODEC_MEMBER);
        Self::start(members.collect(), original.marker, Compression::default())
    }

    fn start(mut members: Vec<(&[u8], &[u8])>, marker: &[u8], compression: Compression) -> Self {
        members.push((CODEC_MEMBER, b"deflate"));
        let mut file = Encoder(MAGIC.to_vec());
        file.list(&members, |file, (name, value)| {
            file.bytes(name);
            file.bytes(value);
        });
        file.fixed(marker);
        let (marker, block) = (marker.to_vec(), Encoder::default());
        Self { file, marker, compression, block, block_records: 0 }
    }

    /// Adds the one record that `encode` writes, and returns its result. After a failure, the file is unusable.
    pub fn append<T>(&mut self, encode: impl FnOnce(&mut Encoder) -> T) -> T {
        let result = encode(&mut self.block);
        self.block_records += 1;
        if self.block.0.len() >= BLOCK_BYTES {
            self.end_block();
        }
        result
    }

    pub fn finish(mut self) -> Vec<u8> {
        if self.block_records > 0 {
            self.end_block();
        }
        self.file.0
    }

    fn end_block(&mut self) {
        let mut deflater = DeflateEncoder::new(Vec::new(), self.compression);
        let deflated = deflater.write_all(&self.block.0).and_then(|()| deflater.finish());
        self.file.long(self.block_records);
        self.file.bytes(&deflated.expect("writing to memory cannot fail"));
        self.file.fixed(&self.marker);
        self.block.0.clear();
        self.block_records = 0;
    }
}

#[cfg(test)]
mod tests {
    use apache_avro::types::Value;
    use proptest::prelude::*;

    use super::*;
    use crate::manifest::Record;

    const SCHEMA: &str = r#"{"type": "record", "name": "r", "fields": [
        {"name": "id", "type": "long"}, {"name": "flag", "type": ["null", "boolean"]},
        {"name": "texts", "type": {"type": "array", "items": "string"}},
        {"name": "pair", "type": {"type": "fixed", "name": "pair", "size": 2}}]}"#;

    type Row = (i64, Option<bool>, [String; 2], [u8; 2]);

    fn encode(rows: &[Row]) -> Vec<u8> {
        let mut writer = AvroWriter::new(SCHEMA, &[("content", "data".to_owned())], [7; 16]);
        for (id, flag, texts, pair) in rows {
            writer.append(|record| {
                record.long(*id);
                record.optional(*flag, Encoder::boolean);
                record.list(texts, |record, text| record.bytes(text.repeat(100).as_bytes()));
                record.fixed(pair);
            });
        }
        writer.finish()
    }

    fn expected((id, flag, texts, pair): &Row) -> Value {
        let value = flag.map_or(Value::Null, Value::Boolean);
        let texts = texts.iter().map(|it| Value::String(it.repeat(100)));
        Value::Record(vec![
            ("id".into(), Value::Long(*id)),
            ("flag".into(), Value::Union(flag.is_some().into(), value.into())),
            ("texts".into(), Value::Array(texts.collect())),
            ("pair".into(), Value::Fixed(2, pair.to_vec())),
        ])
    }

    fn values(file: &[u8]) -> Vec<Value> {
        apache_avro::Reader::new(file).unwrap().map(Result::unwrap).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn another_reader_finds_the_written_records_and_after_a_filter_the_kept_ones(rows in any::<Vec<Row>>()) {
            let file = encode(&rows);
            prop_assert_eq!(values(&file), Vec::from_iter(rows.iter().map(expected)));
            let even = Record::retain("f", &file, &mut |it| it.integer((0, "id")).unwrap() % 2 == 0);
            let kept = rows.iter().filter(|it| it.0 % 2 == 0);
            prop_assert_eq!(values(&even.unwrap()), Vec::from_iter(kept.map(expected)));
        }
    }
}
