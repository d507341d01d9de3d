//! Changes how a table's new files are partitioned. Existing files keep the spec that they were written with.

use iceberg::spec::{Schema, Transform};

use super::commit::Commit;
use super::guards;
use crate::error::{ErrorKind, Result};
use crate::lakehouse::Table;
use crate::write::partition_spec::{NextSpec, PartitionTerm};

/// A change of the partition spec.
pub(crate) enum PartitionChange {
    /// Adds a field.
    Add(PartitionTerm),
    /// Drops a field.
    Drop(PartitionTerm),
    /// Drops the first field and adds the second.
    Replace(PartitionTerm, PartitionTerm),
    /// Makes these the fields.
    Set(Vec<PartitionTerm>),
}

/// Plans the change.
pub(super) fn plan(table: &Table, change: &PartitionChange) -> Result<Commit> {
    guards::refuse_for_vectors_api(table, "be partitioned")?;
    let (metadata, schema) = (&*table.metadata, &**table.metadata.current_schema());
    let mut next = NextSpec::new(metadata, schema, table.format_version);
    match change {
        PartitionChange::Add(term) => next.add(term)?,
        PartitionChange::Drop(term) => next.remove(field_id(&next, schema, term)?),
        PartitionChange::Replace(old, new) => {
            next.remove(field_id(&next, schema, old)?);
            next.add(new)?;
        }
        PartitionChange::Set(terms) => next.set(terms)?,
    }
    let mut commit = Commit::default();
    commit.assert_definition(metadata);
    commit.set_spec(metadata, &next.build()?);
    Ok(commit)
}

/// The field with a term's transform and source. A term that is only a name may also be the field's own.
fn field_id(spec: &NextSpec<'_>, schema: &Schema, term: &PartitionTerm) -> Result<i32> {
    let written: Vec<&str> = term.source.iter().map(|name| name.value.as_str()).collect();
    let name = (term.transform == Transform::Identity).then(|| written.join("."));
    let lower = name.as_ref().map(|name| name.to_lowercase());
    let found = (spec.active().find(|field| term.is(schema, field)))
        .or_else(|| spec.active().find(|field| Some(&field.name) == name.as_ref()))
        .or_else(|| spec.active().find(|field| Some(field.name.to_lowercase()) == lower));
    found.map(|field| field.field_id).ok_or_else(|| {
        let names: Vec<&str> = spec.active().map(|field| field.name.as_str()).collect();
        let known = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        ErrorKind::InvalidSql
            .error(format!("there is no such partition field; the table has {known}"))
    })
}
