//! Decodes Avro values according to the writer's schema, reading the requested values and skipping
//! the rest. Work is bounded by the size of the input, because a malicious schema can describe
//! billions of zero-byte values.

use super::cursor::{AvroError, Cursor};
use super::schema::{Node, NodeId, Schema};

/// Limit on the nesting of skipped values.
const DEPTH_MAX: usize = 64;
/// Limit on node visits per input byte. Valid data needs few: a zero-byte value is normally a
/// union's branch, whose index takes a byte.
const VISITS_PER_BYTE_MAX: usize = 16;
/// Node visits that are allowed regardless of the block's size.
const VISITS_MIN: usize = 4096;

pub(super) struct Walker<'s, 'a> {
    schema: &'s Schema,
    cursor: Cursor<'a>,
    visits_left: usize,
}

impl<'s, 'a> Walker<'s, 'a> {
    pub(super) fn new(schema: &'s Schema, block: &'a [u8]) -> Walker<'s, 'a> {
        let visits_left = VISITS_MIN + VISITS_PER_BYTE_MAX * block.len();
        Walker { schema, cursor: Cursor::new(block), visits_left }
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.cursor.is_empty()
    }

    pub(super) fn schema(&self) -> &'s Schema {
        self.schema
    }

    /// Resolves a union to its branch. Returns `None` for a null.
    pub(super) fn present(&mut self, node: NodeId) -> Result<Option<NodeId>, AvroError> {
        let chosen = match self.schema.node(node) {
            Node::Union(branches) => self.branch(branches)?,
            _ => node,
        };
        Ok((*self.schema.node(chosen) != Node::Null).then_some(chosen))
    }

    fn branch(&mut self, branches: &[NodeId]) -> Result<NodeId, AvroError> {
        let index = usize::try_from(self.cursor.long()?).ok();
        let branch = index.and_then(|index| branches.get(index));
        branch.copied().ok_or_else(|| AvroError::damaged("a union index is out of range"))
    }

    /// An `int` or a `long`, if it is not null.
    pub(super) fn integer(&mut self, node: NodeId) -> Result<Option<i64>, AvroError> {
        let Some(node) = self.present(node)? else { return Ok(None) };
        match self.schema.node(node) {
            Node::Int => self.int().map(Some),
            Node::Long => self.cursor.long().map(Some),
            _ => Err(AvroError::damaged("expected an int or a long")),
        }
    }

    fn int(&mut self) -> Result<i64, AvroError> {
        let value = self.cursor.long()?;
        i32::try_from(value)
            .map(i64::from)
            .map_err(|_| AvroError::damaged("an int does not fit in 32 bits"))
    }

    /// A `string`, if it is not null.
    pub(super) fn text(&mut self, node: NodeId) -> Result<Option<&'a str>, AvroError> {
        let Some(node) = self.present(node)? else { return Ok(None) };
        match self.schema.node(node) {
            Node::Text | Node::Bytes => utf8(self.cursor.bytes()?).map(Some),
            _ => Err(AvroError::damaged("expected a string")),
        }
    }

    /// A `string` or the symbol of an `enum`, passed through `read`; a null is the empty string.
    pub(super) fn word<T>(&mut self, node: NodeId, read: fn(&str) -> T) -> Result<T, AvroError> {
        let Some(node) = self.present(node)? else { return Ok(read("")) };
        match self.schema.node(node) {
            Node::Enum(symbols) => self.symbol(symbols).map(read),
            _ => Ok(read(self.text(node)?.unwrap_or(""))),
        }
    }

    pub(super) fn symbol(&mut self, symbols: &'s [Box<str>]) -> Result<&'s str, AvroError> {
        let index = usize::try_from(self.cursor.long()?).ok();
        let symbol = index.and_then(|index| symbols.get(index));
        symbol.map(|it| &**it).ok_or_else(|| AvroError::damaged("an enum index is out of range"))
    }

    /// Skips a value, and returns whether it is neither null nor empty.
    pub(super) fn has_content(&mut self, node: NodeId) -> Result<bool, AvroError> {
        let Some(node) = self.present(node)? else { return Ok(false) };
        match self.schema.node(node) {
            Node::Bytes | Node::Text => Ok(!self.cursor.bytes()?.is_empty()),
            _ => Ok(!self.raw(node)?.is_empty()),
        }
    }

    /// Reads a primitive value that is not null.
    pub(super) fn primitive(&mut self, node: NodeId) -> Result<Primitive<'a>, AvroError> {
        Ok(match self.schema.node(node) {
            Node::Boolean => Primitive::Boolean(self.boolean()?),
            Node::Int => Primitive::Integer(self.int()?),
            Node::Long => Primitive::Integer(self.cursor.long()?),
            Node::Float => Primitive::Float(u32::from_le_bytes(self.array()?)),
            Node::Double => Primitive::Double(u64::from_le_bytes(self.array()?)),
            Node::Bytes => Primitive::Bytes(self.cursor.bytes()?),
            Node::Text => Primitive::Text(utf8(self.cursor.bytes()?)?),
            Node::Fixed(size) => Primitive::Bytes(self.cursor.take(*size)?),
            _ => return Err(AvroError::damaged("expected a primitive value")),
        })
    }

    fn boolean(&mut self) -> Result<bool, AvroError> {
        match self.cursor.byte()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(AvroError::damaged("a boolean is neither 0 nor 1")),
        }
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], AvroError> {
        let bytes = self.cursor.take(N)?;
        Ok(bytes.try_into().expect("as many were taken"))
    }

    /// Skips a value, and returns its encoded bytes.
    pub(super) fn raw(&mut self, node: NodeId) -> Result<&'a [u8], AvroError> {
        let from = self.cursor.rest();
        self.skip(node)?;
        Ok(&from[..from.len() - self.cursor.left()])
    }

    pub(super) fn skip(&mut self, node: NodeId) -> Result<(), AvroError> {
        self.skip_at(node, 0)
    }

    /// Charges one value to the block's bound on work.
    pub(super) fn count_visit(&mut self) -> Result<(), AvroError> {
        self.visits_left = self.visits_left.checked_sub(1).ok_or_else(too_many)?;
        Ok(())
    }

    fn skip_at(&mut self, node: NodeId, depth: usize) -> Result<(), AvroError> {
        if depth == DEPTH_MAX {
            return Err(too_many());
        }
        self.count_visit()?;
        match self.schema.node(node) {
            Node::Null => Ok(()),
            Node::Boolean => self.boolean().map(drop),
            Node::Int => self.int().map(drop),
            Node::Long => self.cursor.long().map(drop),
            Node::Float => self.cursor.take(4).map(drop),
            Node::Double => self.cursor.take(8).map(drop),
            Node::Bytes => self.cursor.bytes().map(drop),
            Node::Text => utf8(self.cursor.bytes()?).map(drop),
            Node::Fixed(size) => self.cursor.take(*size).map(drop),
            Node::Enum(symbols) => self.symbol(symbols).map(drop),
            Node::Union(branches) => {
                let branch = self.branch(branches)?;
                self.skip_at(branch, depth + 1)
            }
            Node::Record(members) => {
                members.iter().try_for_each(|member| self.skip_at(member.node, depth + 1))
            }
            Node::Array(items) => self.each_item(|walker| walker.skip_at(*items, depth + 1)),
            Node::Map(values) => self.each_item(|walker| {
                utf8(walker.cursor.bytes()?)?;
                walker.skip_at(*values, depth + 1)
            }),
        }
    }

    /// Calls `read` for each item of an array or map. Each block of items starts with a count, or
    /// with a negative count and a size in bytes. A count of 0 ends the items.
    pub(super) fn each_item(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Result<(), AvroError>,
    ) -> Result<(), AvroError> {
        loop {
            let mut count = self.cursor.long()?;
            if count == 0 {
                return Ok(());
            }
            if count < 0 {
                count = count
                    .checked_neg()
                    .ok_or_else(|| AvroError::damaged("a block count is out of range"))?;
                // The size is untrusted, so the block is decoded rather than skipped.
                self.cursor.long()?;
            }
            for _ in 0..count {
                read(self)?;
            }
        }
    }
}

/// A value that is no record, list or map.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Primitive<'a> {
    Boolean(bool),
    Integer(i64),
    /// The bits of a float.
    Float(u32),
    /// The bits of a double.
    Double(u64),
    Text(&'a str),
    Bytes(&'a [u8]),
}

pub(super) fn too_many() -> AvroError {
    AvroError::damaged("values are nested too deeply or are too many")
}

fn utf8(bytes: &[u8]) -> Result<&str, AvroError> {
    std::str::from_utf8(bytes).map_err(|_| AvroError::damaged("a string is not valid UTF-8"))
}
