//! `COPY ... TO`, which writes a table or a query's result to one file in a bucket.
//! An option that would have no effect is refused.

use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, Int64Array, RecordBatch};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::ScalarValue;
use datafusion::sql::sqlparser::ast::{Expr, ObjectName, SelectItem, SetExpr};
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::{Span, Token};
use futures::FutureExt;
use nilas_base::HashSet;

use super::create::list;
use crate::error::{ErrorKind, Result};
use crate::lakehouse::Access;
use crate::service::Query;
use crate::sql::passes::run;
use crate::sql::planning::planner::{Parameters, Planner, plan_select};
use crate::sql::rewrites::rewrite::{self, Select, select};
use crate::sql::rewrites::selects;
use crate::sql::syntax::grammar::{Parsed, refuse};
use crate::sql::syntax::unsupported_at;
use crate::sql::syntax::words::{consume_word, expect_word, is_word, path};
use crate::write::export::{Format, export};

/// Readers would expect a file with such a name to be compressed as a whole.
const COMPRESSED_EXTENSIONS: [&str; 5] = ["gz", "zst", "bz2", "xz", "zip"];

/// The statement.
pub(crate) struct CopyTo {
    pub select: Select,
    location: Expr,
    span: Span,
    format: Option<String>,
    has_header: Option<bool>,
}

/// Parses `table [(columns)] | (query)`, and `TO location [[WITH] (FORMAT name, HEADER [boolean])]`.
pub(crate) fn parse(parser: &mut Parser) -> Parsed<CopyTo> {
    let select = source(parser)?;
    if is_word(parser.peek_token_ref(), "FROM") {
        let message = "COPY FROM is not supported; use INSERT with read_parquet, read_csv or \
                       read_json, or `nilas ingest`";
        return refuse(parser, message);
    }
    expect_word(parser, "TO")?;
    let span = parser.peek_token_ref().span;
    let mut location = Expr::Value(parser.parse_value()?);
    rewrite::apply(&mut location)?;
    let mut copy = CopyTo { select, location, span, format: None, has_header: None };
    if consume_word(parser, "WITH") || parser.peek_token_ref().token == Token::LParen {
        list(parser, |parser| copy.parse_option(parser))?;
    }
    Ok(copy)
}

fn source(parser: &mut Parser) -> Parsed<Select> {
    if parser.consume_token(&Token::LParen) {
        let query = select(parser)?;
        parser.expect_token(&Token::RParen)?;
        return Ok(query);
    }
    let mut query = Box::new(selects::select_table(ObjectName::from(path(parser)?)));
    if parser.peek_token_ref().token == Token::LParen
        && let SetExpr::Select(select) = &mut *query.body
    {
        let names = list(parser, |parser| Ok(Expr::Identifier(parser.parse_identifier()?)))?;
        select.projection = names.into_iter().map(SelectItem::UnnamedExpr).collect();
    }
    Ok(Select::new(query)?)
}

impl CopyTo {
    fn parse_option(&mut self, parser: &mut Parser) -> Parsed<()> {
        if self.format.is_none() && consume_word(parser, "FORMAT") {
            self.format = Some(parser.parse_identifier()?.value.to_lowercase());
        } else if self.has_header.is_none() && consume_word(parser, "HEADER") {
            self.has_header = Some(consume_word(parser, "TRUE") || !consume_word(parser, "FALSE"));
        } else {
            return refuse(parser, "COPY supports only the options FORMAT and HEADER, each once");
        }
        Ok(())
    }

    fn format(&self, key: &str) -> Result<Format> {
        let extension = key.rsplit_once('.').map_or("", |(_, last)| last).to_lowercase();
        let problem = match (self.format.as_ref().unwrap_or(&extension).as_str(), self.has_header) {
            _ if COMPRESSED_EXTENSIONS.contains(&extension.as_str()) => {
                "COPY does not compress whole files; write Parquet, or choose another name"
            }
            ("csv", header) => return Ok(Format::Csv { has_header: header.unwrap_or(true) }),
            (_, Some(_)) => "the option HEADER of COPY needs FORMAT csv",
            ("parquet", _) => return Ok(Format::Parquet),
            ("json" | "jsonl" | "ndjson", _) => return Ok(Format::JsonLines),
            _ => "COPY needs FORMAT parquet, csv or jsonl, or a file with that extension",
        };
        Err(unsupported_at(problem, self.span))
    }
}

/// The columns that the statement returns.
pub(crate) fn columns() -> SchemaRef {
    let fields = ["rows", "bytes"].map(|name| Field::new(name, DataType::Int64, false));
    Arc::new(Schema::new(fields.to_vec()))
}

/// Writes the file. Returns the statement's result, and the number of rows in the file.
pub(crate) async fn execute(
    query: &Arc<Query>,
    copy: &CopyTo,
    parameters: &Parameters,
) -> Result<(RecordBatch, Option<u64>)> {
    query.permit(Access::Write)?;
    query.read_current_snapshots();
    let location = Planner::new(query, parameters).constant(copy.location.clone())?;
    let (bucket, key) = location.as_ref().and_then(bucket_and_key).ok_or_else(|| {
        let message = "COPY writes only one file in a bucket, such as 's3://bucket/folder/a.csv'";
        unsupported_at(message, copy.span)
    })?;
    let format = copy.format(key)?;
    let file = query.service.lakehouse.new_file(&query.caller, bucket, key).boxed().await?;
    let (planner, plan) = plan_select(query, copy.select.query.clone(), parameters).await?;
    let plan = run::analyze(&planner.state, plan)?;
    let rows = copy.select.labels.rename(run::start(planner.state, plan).await?);
    check_names(&rows.schema())?;
    let written = export(query, rows, format, &file).boxed().await?;
    let number = |value: u64| -> ArrayRef { Arc::new(Int64Array::from(vec![value.cast_signed()])) };
    let result =
        RecordBatch::try_new(columns(), vec![number(written.rows), number(written.bytes)])?;
    Ok((result, Some(written.rows)))
}

fn bucket_and_key(location: &ScalarValue) -> Option<(&str, &str)> {
    let (scheme, path) = location.try_as_str()??.split_once("://")?;
    path.split_once('/').filter(|_| matches!(scheme, "s3" | "s3a") && !path.ends_with('/'))
}

/// Readers keep only one of the columns with a name.
fn check_names(schema: &Schema) -> Result<()> {
    let mut names = HashSet::default();
    match schema.fields().iter().find(|field| !names.insert(field.name())) {
        Some(field) => {
            let message = format!("two columns are named {}; rename one", field.name());
            Err(ErrorKind::InvalidSql.error(message))
        }
        None => Ok(()),
    }
}
