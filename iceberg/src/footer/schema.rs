//! Extracts the leaf columns of a footer's schema, each with its dotted path and field ID. The IDs
//! come from the table's name mapping if no field of the file has one.

use super::Column;
use super::error::{FooterError, Result};
use super::name_mapping::NameMapping;
use super::thrift::{Field, Kind, Thrift};

/// Nodes of a schema. The widest tables known have tens of thousands of columns.
const NODES_MAX: usize = 1 << 17;
/// Limit on the nesting of groups.
const DEPTH_MAX: usize = 1024;
/// Limit on all paths together. A long group name is repeated in the path of each of its leaves.
const PATHS_BYTES_MAX: usize = 16 << 20;

/// One schema element. The footer lists them depth first.
#[derive(Default)]
pub(super) struct Node<'a> {
    name: &'a [u8],
    children: i64,
    /// A group without children, which has no column chunk.
    is_empty_group: bool,
    field_id: Option<i32>,
    shape: Shape,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Shape {
    #[default]
    Plain,
    List,
    Map,
}

/// A group whose children are being read.
struct OpenGroup<'m> {
    children_left: i64,
    children_read: u32,
    path_bytes: usize,
    /// Inherited by leaves that have no ID of their own.
    field_id: Option<i32>,
    mapping: Option<&'m NameMapping>,
    naming: Naming,
}

/// How the name mapping names a group's children. The mapping uses `element`, `key` and `value`,
/// whereas files insert a repeated group and use names that differ between writers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Naming {
    Own,
    ListBody,
    Element,
    MapBody,
    KeyValue,
}

pub(super) fn read_nodes<'a>(thrift: &mut Thrift<'a>, field: Field) -> Result<Vec<Node<'a>>> {
    let mut nodes = Vec::new();
    thrift.structures(field, |thrift| {
        if nodes.len() == NODES_MAX {
            let (found, most) = (NODES_MAX as u64 + 1, NODES_MAX as u64);
            return Err(FooterError::TooLarge { what: "schema nodes", found, most });
        }
        nodes.push(read_node(thrift)?);
        Ok(())
    })?;
    Ok(nodes)
}

fn read_node<'a>(thrift: &mut Thrift<'a>) -> Result<Node<'a>> {
    let mut node = Node::default();
    let (mut has_type, mut children) = (false, None);
    thrift.fields(|thrift, field| {
        has_type |= field.id == 1;
        match (field.id, field.kind) {
            (4, Kind::Binary) => node.name = thrift.binary(field)?,
            (5, Kind::Integer) => children = Some(thrift.integer(field)?),
            (6, Kind::Integer) => match thrift.integer(field)? {
                1 | 2 => node.shape = Shape::Map,
                3 => node.shape = Shape::List,
                _ => {}
            },
            // Arrow writes -1 for a field that has none.
            (9, Kind::Integer) => {
                node.field_id = i32::try_from(thrift.integer(field)?).ok().filter(|id| *id >= 0)
            }
            (10, Kind::Structure) => thrift.structure(field, |thrift, variant| {
                match variant.id {
                    2 => node.shape = Shape::Map,
                    3 => node.shape = Shape::List,
                    _ => {}
                }
                thrift.skip(variant)
            })?,
            _ => thrift.skip(field)?,
        }
        Ok(())
    })?;
    node.children = children.unwrap_or(0);
    node.is_empty_group = children == Some(0) && !has_type;
    Ok(node)
}

/// The leaves of the tree that `nodes` describe.
pub(super) fn leaves(nodes: &[Node<'_>], names: Option<&NameMapping>) -> Result<Vec<Column>> {
    let (root, nodes) = nodes.split_first().ok_or(FooterError::Damaged("it has no schema"))?;
    // Iceberg's readers use the mapping only where no field of the file has an id.
    let names = names.filter(|_| nodes.iter().all(|node| node.field_id.is_none()));
    let mut walk = Walk { path: String::new(), paths_bytes: 0, columns: Vec::new() };
    let mut open = vec![OpenGroup {
        children_left: root.children,
        children_read: 0,
        path_bytes: 0,
        field_id: None,
        mapping: names,
        naming: Naming::Own,
    }];
    for node in nodes {
        while open.last().is_some_and(|group| group.children_left <= 0) {
            open.pop();
        }
        // DuckDB ignores nodes after the end of the tree.
        let Some(group) = open.last_mut() else { break };
        if let Some(inner) = walk.visit(node, group)? {
            open.push(inner);
        }
        if open.len() > DEPTH_MAX {
            return Err(FooterError::Damaged("its schema is nested too deeply"));
        }
    }
    match open.iter().all(|group| group.children_left <= 0) {
        true => Ok(walk.columns),
        false => Err(FooterError::Damaged("its schema is incomplete")),
    }
}

struct Walk {
    path: String,
    paths_bytes: usize,
    columns: Vec<Column>,
}

impl Walk {
    /// Visits a child of `group`. Returns the child's own group if it is not a leaf.
    fn visit<'m>(
        &mut self,
        node: &Node<'_>,
        group: &mut OpenGroup<'m>,
    ) -> Result<Option<OpenGroup<'m>>> {
        let name = &*String::from_utf8_lossy(node.name);
        self.path.truncate(group.path_bytes);
        if !self.path.is_empty() {
            self.path.push('.');
        }
        self.path.push_str(name);
        if self.path.len() > PATHS_BYTES_MAX {
            return Err(too_much_text(self.path.len()));
        }
        let step = step(node, name, group);
        group.children_left -= 1;
        group.children_read += 1;
        let mapped = step.mapped_name.and_then(|mapped_name| group.mapping?.field(mapped_name));
        let field_id = node.field_id.or_else(|| mapped?.id).or(group.field_id);
        if node.children <= 0 && !node.is_empty_group {
            self.push(field_id)?;
            return Ok(None);
        }
        let mapping = match step.mapped_name {
            Some(_) => mapped.map(|field| &field.inner),
            None => group.mapping,
        };
        Ok(Some(OpenGroup {
            children_left: node.children,
            children_read: 0,
            path_bytes: self.path.len(),
            field_id,
            mapping,
            naming: step.naming,
        }))
    }

    fn push(&mut self, field_id: Option<i32>) -> Result<()> {
        self.paths_bytes += self.path.len();
        if self.paths_bytes > PATHS_BYTES_MAX {
            return Err(too_much_text(self.paths_bytes));
        }
        self.columns.push(Column { field_id, path: self.path.as_str().into() });
        Ok(())
    }
}

fn too_much_text(bytes: usize) -> FooterError {
    let (found, most) = (bytes as u64, PATHS_BYTES_MAX as u64);
    FooterError::TooLarge { what: "bytes of column paths", found, most }
}

/// How to look up a node in the name mapping.
struct Step<'n> {
    /// The node's name in the mapping. `None` for the repeated group of a list or map, which the
    /// mapping omits.
    mapped_name: Option<&'n str>,
    /// How its children are named.
    naming: Naming,
}

fn step<'n>(node: &Node<'_>, name: &'n str, group: &OpenGroup<'_>) -> Step<'n> {
    let mapped_name = match group.naming {
        Naming::Own => name,
        // Parquet's backward-compatibility rules for legacy lists.
        Naming::ListBody if node.children == 1 && name != "array" && !name.ends_with("_tuple") => {
            return Step { mapped_name: None, naming: Naming::Element };
        }
        Naming::MapBody => return Step { mapped_name: None, naming: Naming::KeyValue },
        Naming::ListBody | Naming::Element => "element",
        Naming::KeyValue if group.children_read == 0 => "key",
        Naming::KeyValue => "value",
    };
    let naming = match node.shape {
        Shape::Plain => Naming::Own,
        Shape::List => Naming::ListBody,
        Shape::Map => Naming::MapBody,
    };
    Step { mapped_name: Some(mapped_name), naming }
}
