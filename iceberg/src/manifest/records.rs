//! Whole records of a manifest or manifest list, each field with its Iceberg ID. The SQL process needs every
//! field of an entry, column statistics included, where the node keeps only a few.

use super::container::Container;
use super::cursor::AvroError;
use super::schema::{Logical, Node, NodeId};
use super::walk::{Primitive, Walker, too_many};
use crate::fault::Fault;

/// Iceberg's own records nest four levels deep.
const DEPTH_MAX: usize = 16;
/// The values of one record. An entry has about twenty for each column with statistics.
const VALUES_MAX: usize = 1 << 21;

/// An Avro value. A union is replaced by the branch that it holds.
#[derive(Clone, Debug, PartialEq)]
pub enum Value<'a> {
    Null,
    Boolean(bool),
    Int(i32),
    /// A `long`. Timestamps in milliseconds are converted to microseconds.
    Long(i64),
    Float(f32),
    Double(f64),
    /// A `bytes` or `fixed` value.
    Bytes(&'a [u8]),
    /// A `string`, or the symbol of an `enum`.
    Text(&'a str),
    /// An `array`.
    List(Vec<Value<'a>>),
    /// A `record`.
    Record(Vec<Field<'a>>),
    /// A `map` with string keys, which Iceberg's files do not use. Its content is skipped.
    Map,
}

/// One field of a record.
#[derive(Clone, Debug, PartialEq)]
pub struct Field<'a> {
    /// The `field-id` in the writer's schema, if it has one.
    pub id: Option<i64>,
    /// The name in the writer's schema, in which characters that Avro forbids are escaped.
    pub name: &'a str,
    pub value: Value<'a>,
}

/// Calls `visit` with the fields of each record of the Avro file at `path`.
/// If `visit` returns a reason, the file is reported as damaged for that reason.
pub fn read_records(
    path: &str,
    bytes: &[u8],
    visit: &mut dyn FnMut(&[Field<'_>]) -> Result<(), String>,
) -> Result<(), Fault> {
    let read = Container::open(bytes).and_then(|container| {
        container.each(|walker| {
            let mut values_left = VALUES_MAX;
            match value(walker, container.schema.root, 0, &mut values_left)? {
                Value::Record(fields) => visit(&fields).map_err(AvroError::damaged),
                _ => Err(AvroError::damaged("expected a record")),
            }
        })
    });
    read.map_err(|error| error.at(path))
}

fn value<'v, 's: 'v, 'a: 'v>(
    walker: &mut Walker<'s, 'a>,
    node: NodeId,
    depth: usize,
    values_left: &mut usize,
) -> Result<Value<'v>, AvroError> {
    if *values_left == 0 || depth == DEPTH_MAX {
        return Err(too_many());
    }
    *values_left -= 1;
    walker.count_visit()?;
    let schema = walker.schema();
    let Some(node) = walker.present(node)? else { return Ok(Value::Null) };
    Ok(match schema.node(node) {
        Node::Record(members) => {
            let mut fields = Vec::with_capacity(members.len());
            for member in members {
                let value = value(walker, member.node, depth + 1, values_left)?;
                fields.push(Field { id: member.id, name: &member.name, value });
            }
            Value::Record(fields)
        }
        Node::Array(item) => {
            let mut items = Vec::new();
            walker.each_item(|walker| {
                items.push(value(walker, *item, depth + 1, values_left)?);
                Ok(())
            })?;
            Value::List(items)
        }
        Node::Map(_) => {
            walker.skip(node)?;
            Value::Map
        }
        Node::Enum(symbols) => Value::Text(walker.symbol(symbols)?),
        kind => match walker.primitive(node)? {
            Primitive::Boolean(value) => Value::Boolean(value),
            Primitive::Integer(value) if *kind == Node::Int => Value::Int(value as i32),
            Primitive::Integer(value) if schema.logical(node) == Logical::TimestampMillis => {
                let microseconds = value.checked_mul(1000);
                Value::Long(
                    microseconds.ok_or_else(|| AvroError::damaged("a timestamp is too large"))?,
                )
            }
            Primitive::Integer(value) => Value::Long(value),
            Primitive::Float(bits) => Value::Float(f32::from_bits(bits)),
            Primitive::Double(bits) => Value::Double(f64::from_bits(bits)),
            Primitive::Text(text) => Value::Text(text),
            Primitive::Bytes(bytes) => Value::Bytes(bytes),
        },
    })
}
