//! A writer's Avro schema as a table of nodes, with Iceberg's field IDs. Names are used only to
//! resolve named types, and for fields that have no ID.

use nilas_base::HashMap;
use serde_json::Value;

use super::cursor::AvroError;

/// Iceberg's own schemas have about sixty nodes.
const NODES_MAX: usize = 1 << 14;

pub(super) type NodeId = usize;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Node {
    Null,
    Boolean,
    Int,
    Long,
    Float,
    Double,
    Bytes,
    Text,
    Fixed(usize),
    Enum(Vec<Box<str>>),
    Array(NodeId),
    Map(NodeId),
    Union(Vec<NodeId>),
    Record(Vec<Member>),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Member {
    pub(super) id: Option<i64>,
    pub(super) name: Box<str>,
    pub(super) node: NodeId,
}

/// An Avro logical type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Logical {
    None,
    Date,
    Time,
    TimestampMillis,
    TimestampMicros,
    TimestampNanos,
    Decimal { scale: u32 },
    Uuid,
}

#[derive(Debug)]
pub(super) struct Schema {
    nodes: Vec<(Node, Logical)>,
    pub(super) root: NodeId,
}

impl Schema {
    pub(super) fn parse(text: &[u8]) -> Result<Schema, AvroError> {
        let json: Value = serde_json::from_slice(text)
            .map_err(|error| AvroError::damaged(format!("invalid Avro schema: {error}")))?;
        let mut builder = SchemaBuilder { nodes: Vec::new(), named: HashMap::default() };
        let root = builder.node(&json, "")?;
        Ok(Schema { nodes: builder.nodes, root })
    }

    pub(super) fn node(&self, id: NodeId) -> &Node {
        &self.nodes[id].0
    }

    pub(super) fn logical(&self, id: NodeId) -> Logical {
        self.nodes[id].1
    }

    /// The members of a record, or of the only record in a union.
    pub(super) fn members(&self, id: NodeId) -> Result<&[Member], AvroError> {
        match self.node(id) {
            Node::Record(members) => Ok(members),
            Node::Union(branches) => {
                let mut records = branches.iter().filter_map(|branch| match self.node(*branch) {
                    Node::Record(members) => Some(members),
                    _ => None,
                });
                records.next().map(Vec::as_slice).ok_or_else(no_record)
            }
            _ => Err(no_record()),
        }
    }
}

fn no_record() -> AvroError {
    AvroError::damaged("invalid Avro schema: expected a record")
}

struct SchemaBuilder {
    nodes: Vec<(Node, Logical)>,
    named: HashMap<String, NodeId>,
}

impl SchemaBuilder {
    fn push(&mut self, node: Node) -> Result<NodeId, AvroError> {
        if self.nodes.len() == NODES_MAX {
            return Err(AvroError::TooLarge("nodes of the Avro schema", NODES_MAX));
        }
        self.nodes.push((node, Logical::None));
        Ok(self.nodes.len() - 1)
    }

    fn node(&mut self, json: &Value, space: &str) -> Result<NodeId, AvroError> {
        match json {
            Value::String(name) => self.by_name(name, space),
            Value::Array(branches) => {
                let branches: Result<_, _> =
                    branches.iter().map(|branch| self.node(branch, space)).collect();
                self.push(Node::Union(branches?))
            }
            Value::Object(_) => self.object(json, space),
            _ => Err(unknown(json)),
        }
    }

    fn by_name(&mut self, name: &str, space: &str) -> Result<NodeId, AvroError> {
        if let Some(node) = primitive(name) {
            return self.push(node);
        }
        let known = self.named.get(&full_name(name, space)).or_else(|| self.named.get(name));
        known.copied().ok_or_else(|| unknown(&Value::from(name)))
    }

    fn object(&mut self, json: &Value, space: &str) -> Result<NodeId, AvroError> {
        let Some(kind) = json["type"].as_str() else {
            return self.node(&json["type"], space); // A type wrapped in another.
        };
        let id = match kind {
            "record" | "error" => return self.record(json, space),
            "array" => {
                let items = self.node(&json["items"], space)?;
                self.push(Node::Array(items))?
            }
            "map" => {
                let values = self.node(&json["values"], space)?;
                self.push(Node::Map(values))?
            }
            "fixed" => {
                let size = json["size"].as_u64().and_then(|size| usize::try_from(size).ok());
                let size = size.ok_or_else(|| unknown(json))?;
                let id = self.push(Node::Fixed(size))?;
                self.name(json, space, id);
                id
            }
            "enum" => {
                let symbols = json["symbols"].as_array().ok_or_else(|| unknown(json))?;
                let symbols = symbols.iter().map(|symbol| symbol.as_str().unwrap_or("").into());
                let id = self.push(Node::Enum(symbols.collect()))?;
                self.name(json, space, id);
                id
            }
            other => self.by_name(other, space)?,
        };
        // A reference to a named type keeps the logical type of its definition.
        if logical(json) != Logical::None {
            self.nodes[id].1 = logical(json);
        }
        Ok(id)
    }

    fn record(&mut self, json: &Value, space: &str) -> Result<NodeId, AvroError> {
        // Register the record before parsing its fields, which may refer to it.
        let id = self.push(Node::Record(Vec::new()))?;
        let space = self.name(json, space, id);
        let fields = json["fields"].as_array().ok_or_else(|| unknown(json))?;
        let mut members = Vec::with_capacity(fields.len());
        for field in fields {
            members.push(Member {
                id: field["field-id"].as_i64(),
                name: field["name"].as_str().unwrap_or("").into(),
                node: self.node(&field["type"], &space)?,
            });
        }
        self.nodes[id].0 = Node::Record(members);
        Ok(id)
    }

    /// Registers a named type, and returns the namespace for the types inside it.
    fn name(&mut self, json: &Value, space: &str, id: NodeId) -> String {
        let name = json["name"].as_str().unwrap_or("");
        let full = full_name(name, json["namespace"].as_str().unwrap_or(space));
        let inside = full.rsplit_once('.').map_or("", |(space, _)| space).to_owned();
        self.named.insert(full, id);
        inside
    }
}

fn full_name(name: &str, space: &str) -> String {
    if name.contains('.') || space.is_empty() { name.into() } else { format!("{space}.{name}") }
}

fn primitive(name: &str) -> Option<Node> {
    Some(match name {
        "null" => Node::Null,
        "boolean" => Node::Boolean,
        "int" => Node::Int,
        "long" => Node::Long,
        "float" => Node::Float,
        "double" => Node::Double,
        "bytes" => Node::Bytes,
        "string" => Node::Text,
        _ => return None,
    })
}

fn logical(json: &Value) -> Logical {
    match json["logicalType"].as_str() {
        Some("date") => Logical::Date,
        Some("time-micros") => Logical::Time,
        Some("timestamp-millis" | "local-timestamp-millis") => Logical::TimestampMillis,
        Some("timestamp-micros" | "local-timestamp-micros") => Logical::TimestampMicros,
        Some("timestamp-nanos" | "local-timestamp-nanos") => Logical::TimestampNanos,
        Some("uuid") => Logical::Uuid,
        Some("decimal") => {
            let scale = json["scale"].as_u64().and_then(|scale| u32::try_from(scale).ok());
            Logical::Decimal { scale: scale.unwrap_or(0) }
        }
        _ => Logical::None,
    }
}

fn unknown(json: &Value) -> AvroError {
    let text: String = json.to_string().chars().take(60).collect();
    AvroError::damaged(format!("invalid Avro schema: unknown type {text}"))
}
