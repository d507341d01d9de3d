//! Adds the columns and struct fields that files have and their table lacks, with the types that a new table would get.
//! This is a commit of its own before the transaction. It changes no row, so it is harmless if the transaction fails.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, FieldRef, Fields};
use datafusion::sql::sqlparser::ast::Ident;
use futures::{FutureExt, TryStreamExt};
use iceberg::spec::NestedField;

use super::files::Files;
use crate::error::{ErrorKind, Result};
use crate::ingest::names::Names;
use crate::ingest::options::{Format, Options};
use crate::ingest::source::{Goal, Source};
use crate::lakehouse::TableName;
use crate::scan::arrow_schema;
use crate::service::Query;
use crate::write::{self, Alteration, ColumnChange, Position};

/// A field that the table lacks, in the struct at `parent`.
struct Missing {
    parent: Vec<Ident>,
    field: FieldRef,
}

/// Columns with `reserved` names are not added. Nor is one that has only nulls, since its type is not known yet.
pub(super) async fn add(
    query: &Arc<Query>,
    name: &TableName,
    files: &mut Files,
    reserved: &[&str],
) -> Result<()> {
    for format in [Format::Parquet, Format::Jsonl, Format::Json, Format::Csv, Format::Xlsx] {
        let Some(source) = survey(files, format).boxed().await? else { continue };
        let known = arrow_schema(write::load(query, name).await?.metadata.current_schema())?;
        let mut changes = Vec::new();
        for Missing { parent, field } in missing(known.fields(), source.schema.fields(), &[]) {
            if parent.is_empty() && reserved.contains(&field.name().as_str()) {
                continue;
            }
            if parent.is_empty() && is_untyped(&source, &field).await? {
                files.empty_columns.retain(|other| other.name() != field.name());
                files.empty_columns.push(field);
                continue;
            }
            let field = NestedField::optional(0, field.name(), write::field_type(&field, &mut 0)?);
            let position = Position::Last;
            changes.push(ColumnChange::Add { parent, field, position, if_not_exists: true });
        }
        if !changes.is_empty() {
            write::alter_table(query, name, &[Alteration::Columns(changes)]).boxed().await?;
        }
    }
    Ok(())
}

/// The files of one format, if there are any.
async fn survey(files: &Files, format: Format) -> Result<Option<Source>> {
    let mut inputs = Vec::new();
    for file in &files.all {
        if file.options.format == Some(format) {
            inputs.push(file.input.clone());
        }
    }
    if inputs.is_empty() {
        return Ok(None);
    }
    match Source::survey(inputs, &Options::with_column_names(format)?, &Goal::NewTable).await {
        // Files that could not make a new table may still fit this one. If not, the write says why.
        Err(error) if error.kind == ErrorKind::InvalidInput => Ok(None),
        surveyed => surveyed.map(Some),
    }
}

fn missing(known: &Fields, given: &Fields, parent: &[Ident]) -> Vec<Missing> {
    let (names, mut found) = (Names::new(known), Vec::new());
    for field in given {
        let Some(index) = names.get(field.name()) else {
            found.push(Missing { parent: parent.to_vec(), field: field.clone() });
            continue;
        };
        let mut path = [parent, &[Ident::with_quote('"', known[index].name())]].concat();
        let mut types = (known[index].data_type(), field.data_type());
        while let (DataType::List(known), DataType::List(given)) = types {
            path.push(Ident::new("element"));
            types = (known.data_type(), given.data_type());
        }
        if let (DataType::Struct(known), DataType::Struct(given)) = types {
            found.extend(missing(known, given, &path));
        }
    }
    found
}

/// Whether a column is text only for want of a value.
async fn is_untyped(source: &Source, field: &FieldRef) -> Result<bool> {
    if *field.data_type() != DataType::Utf8 {
        return Ok(false);
    }
    let mut batches = source.rows_to_write();
    while let Some(batch) = batches.try_next().await? {
        if batch.column_by_name(field.name()).is_some_and(|it| it.null_count() < it.len()) {
            return Ok(false);
        }
    }
    Ok(true)
}
