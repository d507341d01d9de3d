//! An Avro object container file: a header with the writer's schema, then blocks of values, each
//! followed by the file's marker. Values themselves are read in `walk`.

use super::codec::Codec;
use super::cursor::{AvroError, Cursor};
use super::schema::Schema;
use super::walk::Walker;
use super::{HEADER_BYTES_MAX, INFLATED_BYTES_MAX};

pub(super) const MAGIC: &[u8] = b"Obj\x01";
/// The magic of Iceberg's encrypted files.
const ENCRYPTED_MAGIC: &[u8] = b"AGS1";
const MARKER_BYTES: usize = 16;

/// Limit on the entries of a header.
const MEMBERS_MAX: usize = 1024;

/// A name and its value.
type HeaderMember<'a> = (&'a [u8], &'a [u8]);

/// A file whose header has been read.
pub(super) struct Container<'a> {
    pub(super) schema: Schema,
    pub(super) members: Vec<HeaderMember<'a>>,
    pub(super) marker: &'a [u8],
    blocks: Cursor<'a>,
}

impl<'a> Container<'a> {
    pub(super) fn open(bytes: &'a [u8]) -> Result<Container<'a>, AvroError> {
        if bytes.starts_with(ENCRYPTED_MAGIC) {
            return Err(AvroError::Unsupported("an encrypted file".into()));
        }
        let Some(rest) = bytes.strip_prefix(MAGIC) else {
            return Err(AvroError::damaged("not an Avro file"));
        };
        let mut header = Cursor::new(&rest[..rest.len().min(HEADER_BYTES_MAX)]);
        let members = read_members(&mut header)?;
        let marker = header.take(MARKER_BYTES)?;
        let at = rest.len().min(HEADER_BYTES_MAX) - header.left();
        let text =
            find(&members, "avro.schema").ok_or_else(|| AvroError::damaged("no Avro schema"))?;
        let schema = Schema::parse(text)?;
        Ok(Container { schema, members, marker, blocks: Cursor::new(&rest[at..]) })
    }

    /// A member of the header.
    pub(super) fn member(&self, name: &str) -> Option<&'a [u8]> {
        find(&self.members, name)
    }

    /// Calls `read` for each value of the file. `read` must consume exactly that value.
    pub(super) fn each<R>(&self, mut read: R) -> Result<(), AvroError>
    where
        R: FnMut(&mut Walker<'_, '_>) -> Result<(), AvroError>,
    {
        let mut codec = Codec::named(self.member("avro.codec").unwrap_or(b""))?;
        let mut blocks = Cursor::new(self.blocks.rest());
        let mut buffer = Vec::new();
        let mut inflated_bytes = 0;
        // Engines ignore zeros after the last block.
        while blocks.rest().iter().any(|byte| *byte != 0) {
            let (count, block) = (blocks.long()?, blocks.bytes()?);
            let is_empty = count == 0 && block.is_empty();
            let block = if is_empty { block } else { codec.inflate(block, &mut buffer)? };
            if blocks.take(MARKER_BYTES)? != self.marker {
                return Err(AvroError::damaged(
                    "a block is not followed by the file's sync marker",
                ));
            }
            inflated_bytes += block.len();
            if inflated_bytes > INFLATED_BYTES_MAX {
                return Err(AvroError::TooLarge("decompressed bytes", INFLATED_BYTES_MAX));
            }
            read_block(&self.schema, block, count, &mut read)?;
        }
        Ok(())
    }
}

fn read_block<R>(schema: &Schema, block: &[u8], count: i64, read: &mut R) -> Result<(), AvroError>
where
    R: FnMut(&mut Walker<'_, '_>) -> Result<(), AvroError>,
{
    // A value takes at least one byte, so a false count cannot cause unbounded work.
    if count < 0 || count as u64 > block.len() as u64 {
        return Err(AvroError::damaged(format!(
            "invalid record count {count} for a block of length {}",
            block.len()
        )));
    }
    let mut walker = Walker::new(schema, block);
    for _ in 0..count {
        read(&mut walker)?;
    }
    if walker.is_at_end() { Ok(()) } else { Err(AvroError::damaged("a block has trailing bytes")) }
}

fn read_members<'a>(header: &mut Cursor<'a>) -> Result<Vec<HeaderMember<'a>>, AvroError> {
    let mut members = Vec::new();
    loop {
        let mut count = header.long()?;
        if count == 0 {
            return Ok(members);
        }
        if count < 0 {
            count = count.saturating_neg();
            header.long()?; // The size of the block, which is not needed.
        }
        for _ in 0..count {
            if members.len() == MEMBERS_MAX {
                return Err(AvroError::TooLarge("entries of the Avro header", MEMBERS_MAX));
            }
            members.push((header.bytes()?, header.bytes()?));
        }
    }
}

fn find<'a>(members: &[HeaderMember<'a>], name: &str) -> Option<&'a [u8]> {
    members.iter().find(|(member, _)| *member == name.as_bytes()).map(|(_, value)| *value)
}
