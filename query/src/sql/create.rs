//! The grammar of `CREATE TABLE`, and its conversion to a table definition.
//! Iceberg enforces no constraint but `NOT NULL`, so the others are refused.

use std::sync::Arc;

use datafusion::arrow::datatypes::Schema;
use datafusion::sql::sqlparser::ast::{ColumnDef, ColumnOption, Ident, ObjectName, Value};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::Token;
use iceberg::spec::Transform;
use nilas_base::HashSet;

use super::located;
use super::parse::{Parsed, refuse};
use super::spelling::column_index;
use crate::error::{ErrorKind, Result};
use crate::write::TableDefinition;

/// `CREATE TABLE` up to `AS`.
pub struct CreateTable {
    pub name: ObjectName,
    pub if_not_exists: bool,
    pub columns: Vec<ColumnDef>,
    partitioning: Vec<(Ident, Transform)>,
    properties: Vec<(String, String)>,
}

impl CreateTable {
    /// The table with these columns.
    pub fn definition(&self, schema: Schema) -> Result<TableDefinition> {
        let mut names = HashSet::default();
        let mut fields = schema.fields().iter();
        if let Some(field) = fields.find(|field| !names.insert(field.name().to_lowercase())) {
            let message = format!("two columns are named {}; rename one", field.name());
            return Err(ErrorKind::InvalidSql.error(message));
        }
        let partitioning = self.partitioning.iter().map(|(column, transform)| {
            let field = schema.field(column_index(schema.fields(), column)?);
            Ok((field.name().clone(), *transform))
        });
        Ok(TableDefinition {
            partitioning: partitioning.collect::<Result<_>>()?,
            properties: self.properties.iter().cloned().collect(),
            schema: Arc::new(schema),
        })
    }
}

/// Parses `name [(columns)] [USING iceberg] [PARTITIONED BY (...)] [WITH | TBLPROPERTIES (...)]`.
pub fn parse_create_table(parser: &mut Parser, if_not_exists: bool) -> Parsed<CreateTable> {
    let name = parser.parse_object_name(false)?;
    let has_columns = parser.peek_token_ref().token == Token::LParen;
    let columns = if has_columns { list(parser, parse_column)? } else { Vec::new() };
    if parser.parse_keyword(Keyword::USING) && !parser.parse_keyword(Keyword::ICEBERG) {
        return refuse(parser, "only Iceberg tables can be created");
    }
    let (mut partitioning, mut properties) = (Vec::new(), Vec::new());
    if parser.parse_keywords(&[Keyword::PARTITIONED, Keyword::BY]) {
        partitioning = list(parser, partition_field)?;
    }
    if parser.parse_one_of_keywords(&[Keyword::WITH, Keyword::TBLPROPERTIES]).is_some() {
        properties = list(parser, property)?;
    }
    if has_columns && parser.peek_keyword(Keyword::AS) {
        return refuse(parser, "CREATE TABLE AS takes no list of columns; name them in the query");
    }
    Ok(CreateTable { name, if_not_exists, columns, partitioning, properties })
}

/// Parses items between parentheses, separated by commas.
pub fn list<T>(parser: &mut Parser, item: fn(&mut Parser) -> Parsed<T>) -> Parsed<Vec<T>> {
    parser.expect_token(&Token::LParen)?;
    let mut items = vec![item(parser)?];
    while parser.consume_token(&Token::Comma) {
        items.push(item(parser)?);
    }
    parser.expect_token(&Token::RParen)?;
    Ok(items)
}

/// Parses `name type [NOT NULL | NULL]`.
pub fn parse_column(parser: &mut Parser) -> Parsed<ColumnDef> {
    const ONLY: &str = "is not supported: a column can only be declared NOT NULL";
    let constraints =
        [Keyword::CONSTRAINT, Keyword::PRIMARY, Keyword::FOREIGN, Keyword::UNIQUE, Keyword::CHECK];
    if let Some(keyword) = constraints.into_iter().find(|keyword| parser.peek_keyword(*keyword)) {
        return refuse(parser, format!("the constraint {keyword:?} {ONLY}"));
    }
    let column = parser.parse_column_def()?;
    let mut options = column.options.iter().map(|definition| &definition.option);
    match options.find(|option| !matches!(option, ColumnOption::Null | ColumnOption::NotNull)) {
        Some(option) => {
            let error = ErrorKind::Unsupported.error(format!("{option} {ONLY}"));
            Err(located(error, column.name.span).into())
        }
        None => Ok(column),
    }
}

/// Parses `column`, `day(column)` or `bucket(16, column)`. Trino's order of arguments is accepted too.
fn partition_field(parser: &mut Parser) -> Parsed<(Ident, Transform)> {
    let name = parser.parse_identifier()?;
    if !parser.consume_token(&Token::LParen) {
        return Ok((name, Transform::Identity));
    }
    let mut number = None;
    if matches!(parser.peek_token_ref().token, Token::Number(..)) {
        number = Some(parser.parse_literal_uint()?);
        parser.expect_token(&Token::Comma)?;
    }
    let column = parser.parse_identifier()?;
    if number.is_none() && parser.consume_token(&Token::Comma) {
        number = Some(parser.parse_literal_uint()?);
    }
    parser.expect_token(&Token::RParen)?;
    const NUMBER_MAX: u64 = i32::MAX as u64;
    let transform = match (name.value.to_lowercase().as_str(), number) {
        ("identity", None) => Transform::Identity,
        ("year" | "years", None) => Transform::Year,
        ("month" | "months", None) => Transform::Month,
        ("day" | "days", None) => Transform::Day,
        ("hour" | "hours", None) => Transform::Hour,
        ("bucket", Some(count @ 1..=NUMBER_MAX)) => Transform::Bucket(count as u32),
        ("truncate", Some(width @ 1..=NUMBER_MAX)) => Transform::Truncate(width as u32),
        _ => {
            let message = "partition by a column, year(c), month(c), day(c), hour(c), \
                           bucket(N, c) or truncate(N, c), where N is at least 1";
            return Err(located(ErrorKind::InvalidSql.error(message), name.span).into());
        }
    };
    Ok((column, transform))
}

/// Parses `'key' = value`. A bare key is refused: it is one of Trino's options, which no property replaces.
fn property(parser: &mut Parser) -> Parsed<(String, String)> {
    let token = parser.next_token();
    let key = match token.token {
        Token::SingleQuotedString(key) => key,
        Token::Word(word) if word.quote_style.is_some() => word.value,
        _ => {
            return Ok(
                parser.expected("a table property in quotes, such as 'format-version'", token)?
            );
        }
    };
    parser.expect_token(&Token::Eq)?;
    let token = parser.peek_token();
    match parser.parse_value()?.value {
        Value::SingleQuotedString(value) | Value::Number(value, _) => Ok((key, value)),
        Value::Boolean(value) => Ok((key, value.to_string())),
        _ => Ok(parser.expected("a string, number or Boolean", token)?),
    }
}
