//! `CREATE INDEX` and `DROP INDEX`. A column has at most one index, so indexes have no names.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, Int64Array, RecordBatch, StringArray};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::sql::sqlparser::ast::{Ident, ObjectName, Value};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::Token;

use super::create::list;
use crate::error::{ErrorKind, Result};
use crate::scan::{TableScan, Version};
use crate::service::Query;
use crate::sql::planning::names;
use crate::sql::syntax::grammar::{Parsed, refuse};
use crate::sql::syntax::spelling::column_index;
use crate::sql::syntax::words::consume_word;
use crate::{search, write};

/// `CREATE INDEX ON table USING vamana (column) [WITH (option = value, ...)]`.
pub(crate) struct CreateIndex {
    table: ObjectName,
    column: Ident,
    options: Vec<(String, String)>,
}

/// `DROP INDEX [IF EXISTS] ON table [(column)]`.
pub(crate) struct DropIndex {
    table: ObjectName,
    column: Option<Ident>,
    if_exists: bool,
}

/// Parses what follows `CREATE INDEX`.
pub(crate) fn parse_create(parser: &mut Parser) -> Parsed<CreateIndex> {
    const FORM: &str =
        "CREATE INDEX supports only the form CREATE INDEX ON table USING vamana (column)";
    if !parser.parse_keyword(Keyword::ON) {
        return refuse(parser, format!("{FORM}, without a name"));
    }
    let table = parser.parse_object_name(false)?;
    if !consume_word(parser, "USING") || !consume_word(parser, "vamana") {
        return refuse(parser, FORM);
    }
    let column = one_column(parser)?;
    let options =
        if parser.parse_keyword(Keyword::WITH) { list(parser, option)? } else { Vec::new() };
    Ok(CreateIndex { table, column, options })
}

/// Parses what follows `DROP INDEX`.
pub(crate) fn parse_drop(parser: &mut Parser) -> Parsed<DropIndex> {
    let if_exists = parser.parse_keywords(&[Keyword::IF, Keyword::EXISTS]);
    if !parser.parse_keyword(Keyword::ON) {
        return refuse(parser, "an index has no name; write DROP INDEX ON table (column)");
    }
    let table = parser.parse_object_name(false)?;
    let has_column = parser.peek_token_ref().token == Token::LParen;
    let column = has_column.then(|| one_column(parser)).transpose()?;
    Ok(DropIndex { table, column, if_exists })
}

fn one_column(parser: &mut Parser) -> Parsed<Ident> {
    parser.expect_token(&Token::LParen)?;
    let column = parser.parse_identifier()?;
    parser.expect_token(&Token::RParen)?;
    Ok(column)
}

fn option(parser: &mut Parser) -> Parsed<(String, String)> {
    let name = parser.parse_identifier()?.value.to_lowercase();
    parser.expect_token(&Token::Eq)?;
    let token = parser.peek_token();
    match parser.parse_value()?.value {
        Value::SingleQuotedString(value) | Value::Number(value, _) => Ok((name, value)),
        _ => Ok(parser.expected("a string or a number", token)?),
    }
}

/// The columns that `CREATE INDEX` returns.
pub(crate) fn columns() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("rows", DataType::Int64, false),
        Field::new("skipped_rows", DataType::Int64, false),
        Field::new("snapshot_id", DataType::Utf8, true),
        Field::new("build", DataType::Utf8, false),
    ]))
}

/// Returns when the index has been committed.
pub(crate) async fn create(query: &Arc<Query>, statement: CreateIndex) -> Result<RecordBatch> {
    let scan = load(query, &statement.table).await?;
    let column = column_index(scan.columns().fields(), &statement.column)?;
    let summary = search::create_index(query, scan, column, &statement.options).await?;
    let arrays: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from(vec![summary.rows.cast_signed()])),
        Arc::new(Int64Array::from(vec![summary.skipped_rows.cast_signed()])),
        Arc::new(StringArray::from(vec![summary.snapshot_id.map(|id| id.to_string())])),
        Arc::new(StringArray::from(vec![summary.build])),
    ];
    Ok(RecordBatch::try_new(columns(), arrays)?)
}

/// `IF EXISTS` tolerates a missing index, but not a missing table.
pub(crate) async fn drop(query: &Arc<Query>, statement: DropIndex) -> Result<()> {
    let scan = load(query, &statement.table).await?;
    let column = statement.column.map(|name| column_index(scan.columns().fields(), &name));
    match search::drop_index(query, &scan, column.transpose()?).await {
        Err(error) if error.kind == ErrorKind::NotFound && statement.if_exists => Ok(()),
        outcome => outcome,
    }
}

async fn load(query: &Arc<Query>, name: &ObjectName) -> Result<TableScan> {
    let table = write::load(query, &names::target(query, name)?).await?;
    TableScan::new(query, table, &Version::Current)
}
