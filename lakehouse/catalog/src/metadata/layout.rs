//! Partition specs and sort orders, and whether they fit a schema.
//! Readers refuse a table whose current ones do not.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::field::whole_number;
use super::or_default;
use super::schema::Columns;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct PartitionSpec {
    #[serde(default, deserialize_with = "or_default")]
    pub(super) spec_id: i32,
    pub(super) fields: Vec<PartitionField>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct PartitionField {
    name: String,
    #[serde(flatten)]
    pub(super) term: Term,
    /// Requests and old documents may leave it out.
    pub(super) field_id: Option<i32>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct SortOrder {
    #[serde(default, deserialize_with = "or_default")]
    pub(super) order_id: i32,
    pub(super) fields: Vec<SortField>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct SortField {
    #[serde(flatten)]
    pub(super) term: Term,
    direction: Direction,
    null_order: NullOrder,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Direction {
    Asc,
    Desc,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum NullOrder {
    NullsFirst,
    NullsLast,
}

/// A transform of one column or, in version 3, of several.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Term {
    transform: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    source_id: Option<i32>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    source_ids: Vec<i32>,
}

impl PartitionSpec {
    pub(super) fn check(&self, columns: &Columns) -> Result<(), String> {
        let (mut names, mut ids) = (BTreeSet::new(), BTreeSet::new());
        for PartitionField { name, term, field_id } in &self.fields {
            if name.is_empty() || !names.insert(name) || !ids.insert(field_id) {
                return Err(format!(
                    "the partition field {name:?} needs a name and an ID of its own"
                ));
            }
            term.check(columns)
                .map_err(|problem| format!("the partition field {name:?} {problem}"))?;
        }
        Ok(())
    }
}

/// Java binds earlier specs to the current schema too, and refuses a field that is named after another column.
pub(super) fn check_names(specs: &[PartitionSpec], columns: &Columns) -> Result<(), String> {
    let ids: BTreeMap<_, _> = columns.iter().map(|(id, column)| (&column.path, *id)).collect();
    for PartitionField { name, term, .. } in specs.iter().flat_map(|spec| &spec.fields) {
        let source = term.source_id.filter(|id| columns.contains_key(id));
        if source.zip(ids.get(name)).is_some_and(|(source, named)| source != *named) {
            return Err(format!(
                "{name:?} would name both a column and a current or earlier partition field of \
                 another column; choose another name"
            ));
        }
    }
    Ok(())
}

impl SortOrder {
    pub(super) fn check(&self, columns: &Columns) -> Result<(), String> {
        let checked = self.fields.iter().try_for_each(|field| field.term.check(columns));
        checked.map_err(|problem| format!("the sort order {problem}"))
    }
}

impl Term {
    pub(super) fn sources_mut(&mut self) -> impl Iterator<Item = &mut i32> {
        self.source_id.iter_mut().chain(&mut self.source_ids)
    }

    /// Checks what does not depend on the schema. No transform of several columns is defined yet.
    pub(super) fn check_form(&self) -> Result<(), String> {
        let transform = &self.transform;
        let is_known =
            transform == "void" || applies(transform, "long") || applies(transform, "timestamp");
        if !is_known || self.source_id.is_none() {
            return Err(format!("{transform:?} must be an Iceberg transform, with a source-id"));
        }
        Ok(())
    }

    fn check(&self, columns: &Columns) -> Result<(), String> {
        // Version 1 keeps a dropped partition field as a `void` one, whose column may be dropped in turn.
        if self.transform == "void" {
            return Ok(());
        }
        for id in self.source_id.iter().chain(&self.source_ids) {
            let column = columns.get(id).ok_or_else(|| {
                format!("uses the field {id}, which the current schema lacks; keep that field")
            })?;
            if !column.scalar.is_some_and(|kind| applies(&self.transform, kind)) {
                return Err(format!("cannot apply {:?} to {}", self.transform, column.path));
            }
        }
        Ok(())
    }
}

/// The table of transforms in Iceberg's specification.
fn applies(transform: &str, kind: &str) -> bool {
    let is_timestamp = kind.starts_with("timestamp");
    let is_truncatable = matches!(kind, "int" | "long" | "decimal" | "string" | "binary");
    let with_width = transform.strip_suffix(']').and_then(|it| it.split_once('['));
    match with_width.filter(|(_, width)| whole_number(width).is_some_and(|width| width > 0)) {
        Some(("truncate", _)) => is_truncatable,
        Some(("bucket", _)) => {
            is_truncatable || is_timestamp || matches!(kind, "date" | "time" | "uuid" | "fixed")
        }
        _ => match transform {
            "identity" => !matches!(kind, "variant" | "geometry" | "geography"),
            "year" | "month" | "day" => is_timestamp || kind == "date",
            "hour" => is_timestamp,
            _ => false,
        },
    }
}
