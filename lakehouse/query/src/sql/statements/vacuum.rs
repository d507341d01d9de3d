//! `VACUUM t [ORPHANS] [DRY RUN]`: its grammar, and the rows of a dry run.
//! A dry run has a row for each reference, snapshot and file that the statement would remove.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, Int64Builder, RecordBatch, StringBuilder};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::sql::sqlparser::ast::ObjectName;
use datafusion::sql::sqlparser::parser::Parser;

use super::parse::{Command, Write};
use crate::error::Result;
use crate::service::Query;
use crate::sql::planning::names;
use crate::sql::syntax::words::consume_word;
use crate::write;

/// What is to be vacuumed.
pub(crate) struct Vacuum {
    pub table: ObjectName,
    pub with_orphans: bool,
}

/// Parses what follows the table's name.
pub(crate) fn parse(table: ObjectName, parser: &mut Parser) -> Command {
    let vacuum = Vacuum { table, with_orphans: consume_word(parser, "ORPHANS") };
    if consume_word(parser, "DRY RUN") {
        return Command::PreviewVacuum(vacuum);
    }
    Command::Write(Write::Vacuum(vacuum))
}

/// The columns of a dry run.
pub(crate) fn columns() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("kind", DataType::Utf8, false),
        Field::new("name", DataType::Utf8, false),
        Field::new("bytes", DataType::Int64, true),
    ]))
}

pub(crate) async fn preview(query: &Arc<Query>, vacuum: &Vacuum) -> Result<RecordBatch> {
    let name = names::target(query, &vacuum.table)?;
    let preview = write::preview_vacuum(query, &name, vacuum.with_orphans).await?;
    let (mut kinds, mut names) = (StringBuilder::new(), StringBuilder::new());
    let mut sizes = Int64Builder::new();
    let mut add = |kind: &str, name: String, bytes: u64| {
        kinds.append_value(kind);
        names.append_value(name);
        sizes.append_option((bytes > 0).then_some(bytes.cast_signed()));
    };
    for name in preview.references {
        add("reference", name, 0);
    }
    for id in preview.snapshot_ids {
        add("snapshot", id.to_string(), 0);
    }
    for file in preview.files.all {
        add("file", format!("s3://{}", file.path), file.bytes);
    }
    let arrays: Vec<ArrayRef> =
        vec![Arc::new(kinds.finish()), Arc::new(names.finish()), Arc::new(sizes.finish())];
    Ok(RecordBatch::try_new(columns(), arrays)?)
}
