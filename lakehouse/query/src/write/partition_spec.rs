//! Builds the first partition spec of a table, and later ones, with the names that Iceberg's Java library gives.
//! A field keeps one ID for all time, and no two IDs share a name: Spark joins the fields of all specs in one struct.

use datafusion::sql::sqlparser::ast::Ident;
use iceberg::spec::{
    FormatVersion, PartitionField, PartitionSpec, Schema, TableMetadata, Transform,
    UnboundPartitionSpec,
};
use serde_json::json;

use super::definition::invalid;
use super::fields;
use crate::error::{ErrorKind, Result};

/// A partition field as a statement gives it.
#[derive(Clone)]
pub(crate) struct PartitionTerm {
    /// The path of its column.
    pub source: Vec<Ident>,
    /// What is computed from the column.
    pub transform: Transform,
    /// Its name, unless one is to be generated.
    pub name: Option<String>,
}

impl PartitionTerm {
    /// A field of the top-level column with exactly this name.
    pub(crate) fn of_column(column: String, transform: Transform) -> Self {
        Self { source: vec![Ident::with_quote('"', column)], transform, name: None }
    }

    /// Whether a field of a spec has this source and transform.
    pub(crate) fn is(&self, schema: &Schema, field: &PartitionField) -> bool {
        let found = fields::find(schema.as_struct().fields(), &self.source);
        field.transform == self.transform && found.is_ok_and(|it| it.field.id == field.source_id)
    }

    /// The ID and full name of the source, if the transform can be applied to it.
    fn bind(&self, schema: &Schema) -> Result<(i32, String)> {
        let found = fields::find(schema.as_struct().fields(), &self.source)?;
        let (name, transform, kind) = (found.full_name(), self.transform, &*found.field.field_type);
        let is_in_structs = found.parents.iter().all(|parent| parent.field_type.is_struct());
        if !is_in_structs || !kind.is_primitive() {
            return Err(ErrorKind::InvalidInput.error(format!(
                "\"{name}\" cannot be a partition source: it must have a primitive type, and lie \
                 outside lists and maps"
            )));
        }
        if transform.result_type(kind).is_err() {
            let message =
                format!("the transform {transform} cannot be applied to \"{name}\" of type {kind}");
            return Err(ErrorKind::InvalidInput.error(message));
        }
        Ok((found.field.id, name))
    }
}

/// The name of a field in `CREATE TABLE`, unless the statement gives one.
pub(crate) fn default_name(column: &str, transform: Transform) -> String {
    match transform {
        Transform::Identity => column.to_owned(),
        Transform::Bucket(_) => format!("{column}_bucket"),
        Transform::Truncate(_) => format!("{column}_trunc"),
        other => format!("{column}_{other}"),
    }
}

/// The spec of a new table.
pub(crate) fn first(schema: &Schema, terms: &[PartitionTerm]) -> Result<UnboundPartitionSpec> {
    let mut spec = PartitionSpec::builder(schema.clone());
    for term in terms {
        let (_, column) = term.bind(schema)?;
        let name = term.name.clone().unwrap_or_else(|| default_name(&column, term.transform));
        spec = spec.add_partition_field(column, name, term.transform).map_err(invalid)?;
    }
    Ok(spec.build().map_err(invalid)?.into_unbound())
}

/// The next spec of an existing table.
pub(crate) struct NextSpec<'a> {
    metadata: &'a TableMetadata,
    schema: &'a Schema,
    fields: Vec<PartitionField>,
    last_id: i32,
    /// Version 1 identifies fields by position, so a dropped one stays, with the transform `void`.
    keeps_positions: bool,
}

impl<'a> NextSpec<'a> {
    /// Starts as the current spec. `schema` and `version` are those that it will be used with.
    pub(crate) fn new(
        metadata: &'a TableMetadata,
        schema: &'a Schema,
        version: FormatVersion,
    ) -> Self {
        let keeps_positions = version == FormatVersion::V1;
        let mut fields = metadata.default_partition_spec().fields().to_vec();
        fields.retain(|field| keeps_positions || field.transform != Transform::Void);
        Self { metadata, schema, fields, last_id: metadata.last_partition_id(), keeps_positions }
    }

    /// The fields that have not been dropped.
    pub(crate) fn active(&self) -> impl Iterator<Item = &PartitionField> {
        self.fields.iter().filter(|field| field.transform != Transform::Void)
    }

    /// Drops a field.
    pub(crate) fn remove(&mut self, field_id: i32) {
        self.fields.retain(|field| self.keeps_positions || field.field_id != field_id);
        for field in self.fields.iter_mut().filter(|field| field.field_id == field_id) {
            field.transform = Transform::Void;
            // Some catalogs allow a column's name only for an identity field.
            if self.schema.field_by_name(&field.name).is_some() {
                field.name = format!("{}_{field_id}", field.name);
            }
        }
    }

    /// Adds a field after the others.
    pub(crate) fn add(&mut self, term: &PartitionTerm) -> Result<()> {
        let (source_id, column) = term.bind(self.schema)?;
        let transform = term.transform;
        self.check_not_redundant(source_id, transform)?;
        let earlier = self.earlier_field(term).cloned();
        self.last_id += i32::from(earlier.is_none());
        let field_id = earlier.as_ref().map_or(self.last_id, |field| field.field_id);
        let mut field = PartitionField { source_id, field_id, name: String::new(), transform };
        let generated = match transform {
            Transform::Bucket(number) | Transform::Truncate(number) => {
                format!("{}_{number}", default_name(&column, transform))
            }
            _ => default_name(&column, transform),
        };
        let names = match &term.name {
            Some(name) => vec![name.clone()],
            None => {
                let numbered = format!("{generated}_{field_id}");
                earlier.map(|field| field.name).into_iter().chain([generated, numbered]).collect()
            }
        };
        for name in names {
            field.name = name;
            self.free_name_of_dropped(&field.name);
            if self.is_free(&field) {
                self.fields.push(field);
                return Ok(());
            }
        }
        Err(ErrorKind::Conflict.error(format!(
            "the name \"{}\" belongs to a column, or to another partition field that the table has \
             or had; choose another with AS",
            field.name
        )))
    }

    /// Makes these the fields. In version 1, those that the table has already keep their positions.
    pub(crate) fn set(&mut self, terms: &[PartitionTerm]) -> Result<()> {
        let mut added: Vec<&PartitionTerm> = terms.iter().collect();
        for field in self.active().cloned().collect::<Vec<_>>() {
            let is_same = |term: &&PartitionTerm| {
                term.is(self.schema, &field)
                    && term.name.as_ref().is_none_or(|it| *it == field.name)
            };
            match added.iter().position(is_same) {
                Some(index) if self.keeps_positions => _ = added.remove(index),
                _ => self.remove(field.field_id),
            }
        }
        added.into_iter().try_for_each(|term| self.add(term))
    }

    /// The table's spec with these fields if it has one, as a catalog would find it, or else a new one.
    pub(crate) fn build(self) -> Result<PartitionSpec> {
        let mut sources = self.fields.iter();
        if let Some(field) = sources.find(|it| self.schema.field_by_id(it.source_id).is_none()) {
            return Err(ErrorKind::InvalidInput.error(format!(
                "in format version 1, the column of the partition field \"{}\" must stay; set the \
                 table property 'format-version' = 2",
                field.name
            )));
        }
        let specs = || self.metadata.partition_specs_iter();
        let id = specs().map(|spec| spec.spec_id() + 1).max().unwrap_or(0);
        // `iceberg`'s builder refuses two void fields of one column, which version 1 needs.
        let new = serde_json::from_value(json!({"spec-id": id, "fields": self.fields}));
        let new: PartitionSpec = new.map_err(|it| ErrorKind::Internal.error(it.to_string()))?;
        let mut known = [self.metadata.default_partition_spec()].into_iter().chain(specs());
        let same = known.find(|spec| spec.is_compatible_with(&new));
        Ok(same.map_or(new, |spec| PartitionSpec::clone(spec)))
    }

    fn check_not_redundant(&self, source_id: i32, transform: Transform) -> Result<()> {
        let is_alike = |field: &&PartitionField| {
            field.source_id == source_id && field.transform.dedup_name() == transform.dedup_name()
        };
        match self.active().find(is_alike) {
            None => Ok(()),
            Some(field) if field.transform == transform => Err(ErrorKind::Conflict
                .error(format!("the table already has the partition field \"{}\"", field.name))),
            Some(field) => Err(ErrorKind::InvalidInput.error(format!(
                "a column can have only one partition field for time, and this one has \"{}\"; use \
                 REPLACE PARTITION FIELD",
                field.name
            ))),
        }
    }

    /// The field of the current or else the newest spec that a term repeats.
    fn earlier_field(&self, term: &PartitionTerm) -> Option<&'a PartitionField> {
        let current = self.metadata.default_partition_spec_id();
        let mut specs: Vec<_> = self.metadata.partition_specs_iter().collect();
        specs.sort_by_key(|spec| (spec.spec_id() == current, spec.spec_id()));
        let mut fields = specs.into_iter().rev().flat_map(|spec| spec.fields());
        fields.find(|field| !self.keeps_positions && term.is(self.schema, field))
    }

    fn free_name_of_dropped(&mut self, name: &str) {
        for field in &mut self.fields {
            if field.transform == Transform::Void && field.name == name {
                field.name = format!("{name}_{}", field.field_id);
            }
        }
    }

    fn is_free(&self, new: &PartitionField) -> bool {
        let is_own_column = |id| new.transform == Transform::Identity && id == new.source_id;
        // A field of the new spec is known by its name there.
        let is_gone =
            |old: &&PartitionField| self.fields.iter().all(|it| it.field_id != old.field_id);
        let gone = self.metadata.partition_specs_iter().flat_map(|it| it.fields()).filter(is_gone);
        let mut others = gone.chain(&self.fields).filter(|other| other.field_id != new.field_id);
        self.schema.field_id_by_name(&new.name).is_none_or(is_own_column)
            && others.all(|other| other.name != new.name)
    }
}

/// Iceberg's Java library cannot load a table in which a column has the name of another column's partition field,
/// in whichever spec.
pub(crate) fn check_column_names(metadata: &TableMetadata, next: &Schema) -> Result<()> {
    for field in metadata.partition_specs_iter().flat_map(|spec| spec.fields()) {
        let Some(id) = next.field_id_by_name(&field.name) else { continue };
        let is_new = metadata.current_schema().field_id_by_name(&field.name) != Some(id);
        let is_identity = matches!(field.transform, Transform::Identity | Transform::Void);
        if is_new && !(is_identity && id == field.source_id) {
            return Err(ErrorKind::InvalidInput.error(format!(
                "a column cannot be named \"{}\", because the table has or had a partition field \
                 of that name; choose another",
                field.name
            )));
        }
    }
    Ok(())
}
