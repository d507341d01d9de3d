//! The grammar of `CREATE TABLE`, with the partition fields and properties that `ALTER TABLE` shares.
//! An option that would have no effect is a syntax error.

use std::sync::Arc;

use datafusion::arrow::datatypes::Schema;
use datafusion::sql::sqlparser::ast::{ObjectName, Value};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::{Span, Token};
use iceberg::spec::{NestedFieldRef, Transform};
use nilas_base::HashSet;

use super::columns::{Column, parse_column};
use crate::error::{ErrorKind, Result};
use crate::sql::planning::planner::Planner;
use crate::sql::syntax::grammar::{Parsed, in_string, refuse};
use crate::sql::syntax::invalid_at;
use crate::sql::syntax::words::{consume_word, expect_word, items, path, string};
use crate::write::{self, Layout, PartitionTerm};

/// Trino's options that stand for a property. Its others have no equivalent.
const TRINO_OPTIONS: [(&str, &str); 3] = [
    ("format_version", "format-version"),
    ("format", "write.format.default"),
    ("comment", "comment"),
];

/// `CREATE TABLE` up to `AS`.
pub(crate) struct CreateTable {
    pub name: ObjectName,
    pub if_not_exists: bool,
    pub columns: Vec<Column>,
    options: Options,
}

/// A list of properties, in which Trino also gives the partitioning.
#[derive(Default)]
pub(crate) struct Options {
    /// `DEFAULT` gives no value.
    pub properties: Vec<(String, Option<String>)>,
    pub partitioning: Option<Vec<PartitionTerm>>,
}

enum Setting {
    Property(String, Option<String>),
    Partitioning(Vec<PartitionTerm>),
}

impl CreateTable {
    /// The table with its declared columns.
    pub(crate) fn declared(&self, planner: &Planner) -> Result<Layout> {
        let columns = self.columns.iter().map(|column| column.field(planner).map(Arc::new));
        Ok(self.layout(columns.collect::<Result<_>>()?))
    }

    /// The table with the columns of a query.
    pub(crate) fn for_query(&self, schema: &Schema) -> Result<Layout> {
        let mut names = HashSet::default();
        let mut fields = schema.fields().iter();
        if let Some(field) = fields.find(|field| !names.insert(field.name().to_lowercase())) {
            let message = format!("two columns are named {}; rename one", field.name());
            return Err(ErrorKind::InvalidSql.error(message));
        }
        Ok(self.layout(write::struct_fields(schema.fields(), &mut 0)?))
    }

    fn layout(&self, columns: Vec<NestedFieldRef>) -> Layout {
        let properties = self.options.properties.iter().cloned();
        Layout {
            columns,
            partitioning: self.options.partitioning.clone().unwrap_or_default(),
            properties: properties.filter_map(|(key, value)| Some((key, value?))).collect(),
        }
    }
}

impl Options {
    /// Parses `'key' = value, ...`, which may stand between parentheses.
    pub(crate) fn parse(&mut self, parser: &mut Parser) -> Parsed<()> {
        let span = parser.peek_token_ref().span;
        items(parser, setting)?.into_iter().try_for_each(|setting| self.add(setting, span))
    }

    fn add(&mut self, setting: Setting, span: Span) -> Parsed<()> {
        let repeated = match setting {
            Setting::Partitioning(terms) => {
                self.partitioning.replace(terms).map(|_| "the partitioning".to_owned())
            }
            Setting::Property(key, _) if self.properties.iter().any(|it| it.0 == key) => Some(key),
            Setting::Property(key, value) => {
                self.properties.push((key, value));
                None
            }
        };
        let Some(what) = repeated else { return Ok(()) };
        Err(invalid_at(format!("{what} is given twice"), span).into())
    }
}

/// Parses `name [(columns)] [USING iceberg]`, and then `PARTITIONED BY (...)`, `COMMENT 'text'` and
/// `WITH | TBLPROPERTIES (...)` in any order.
pub(crate) fn parse_create_table(parser: &mut Parser, if_not_exists: bool) -> Parsed<CreateTable> {
    let name = parser.parse_object_name(false)?;
    let has_columns = parser.peek_token_ref().token == Token::LParen;
    let columns = if has_columns { list(parser, parse_column)? } else { Vec::new() };
    if parser.parse_keyword(Keyword::USING) && !parser.parse_keyword(Keyword::ICEBERG) {
        return refuse(parser, "only Iceberg tables can be created");
    }
    let mut options = Options::default();
    loop {
        let span = parser.peek_token_ref().span;
        if consume_word(parser, "PARTITIONED BY") {
            options.add(Setting::Partitioning(list(parser, partition_field)?), span)?;
        } else if consume_word(parser, "COMMENT") {
            options.add(Setting::Property("comment".into(), Some(string(parser)?)), span)?;
        } else if consume_word(parser, "WITH") || consume_word(parser, "TBLPROPERTIES") {
            options.parse(parser)?;
        } else {
            break;
        }
    }
    if has_columns && parser.peek_keyword(Keyword::AS) {
        return refuse(parser, "CREATE TABLE AS takes no list of columns; name them in the query");
    }
    Ok(CreateTable { name, if_not_exists, columns, options })
}

/// Parses items between parentheses, separated by commas.
pub(crate) fn list<T>(
    parser: &mut Parser,
    item: impl FnMut(&mut Parser) -> Parsed<T>,
) -> Parsed<Vec<T>> {
    parser.expect_token(&Token::LParen)?;
    parser.prev_token();
    items(parser, item)
}

/// Parses a [`partition_term`] and `[AS name]`.
pub(crate) fn partition_field(parser: &mut Parser) -> Parsed<PartitionTerm> {
    let mut term = partition_term(parser)?;
    if parser.parse_keyword(Keyword::AS) {
        let name = parser.parse_identifier()?;
        if name.value.is_empty() {
            return Err(
                invalid_at("the name of a partition field cannot be empty", name.span).into()
            );
        }
        term.name = Some(name.value);
    }
    Ok(term)
}

/// Parses `column`, `day(column)` or `bucket(16, column)`. Trino's order of arguments is accepted too.
pub(crate) fn partition_term(parser: &mut Parser) -> Parsed<PartitionTerm> {
    if parser.peek_nth_token_ref(1).token != Token::LParen {
        let source = path(parser)?;
        return Ok(PartitionTerm { source, transform: Transform::Identity, name: None });
    }
    let function = parser.parse_identifier()?;
    parser.expect_token(&Token::LParen)?;
    let mut number = None;
    if matches!(parser.peek_token_ref().token, Token::Number(..)) {
        number = Some(parser.parse_literal_uint()?);
        parser.expect_token(&Token::Comma)?;
    }
    let source = path(parser)?;
    if number.is_none() && parser.consume_token(&Token::Comma) {
        number = Some(parser.parse_literal_uint()?);
    }
    parser.expect_token(&Token::RParen)?;
    const NUMBER_MAX: u64 = i32::MAX as u64;
    let transform = match (function.value.to_lowercase().as_str(), number) {
        ("identity", None) => Transform::Identity,
        ("year" | "years", None) => Transform::Year,
        ("month" | "months", None) => Transform::Month,
        ("day" | "days" | "date", None) => Transform::Day,
        ("hour" | "hours" | "date_hour", None) => Transform::Hour,
        ("bucket", Some(count @ 1..=NUMBER_MAX)) => Transform::Bucket(count as u32),
        ("truncate", Some(width @ 1..=NUMBER_MAX)) => Transform::Truncate(width as u32),
        _ => {
            let message = "partition by a column, year(c), month(c), day(c), hour(c), \
                           bucket(N, c) or truncate(N, c), where N is at least 1";
            return Err(invalid_at(message, function.span).into());
        }
    };
    Ok(PartitionTerm { source, transform, name: None })
}

/// Parses the name of a property: in quotes, with dots as in Spark, or one of [`TRINO_OPTIONS`].
pub(crate) fn property_key(parser: &mut Parser) -> Parsed<String> {
    let token = parser.peek_token();
    let names = path(parser)?;
    let key = names.iter().map(|name| name.value.as_str()).collect::<Vec<_>>().join(".");
    if names.len() > 1 || names[0].quote_style.is_some() {
        return Ok(key);
    }
    match TRINO_OPTIONS.into_iter().find(|(option, _)| key.eq_ignore_ascii_case(option)) {
        Some((_, property)) => Ok(property.to_owned()),
        None => Ok(parser.expected("a table property in quotes, such as 'format-version'", token)?),
    }
}

fn setting(parser: &mut Parser) -> Parsed<Setting> {
    if consume_word(parser, "partitioning") {
        parser.expect_token(&Token::Eq)?;
        return Ok(Setting::Partitioning(partition_array(parser)?));
    }
    let key = property_key(parser)?;
    parser.expect_token(&Token::Eq)?;
    if parser.parse_keyword(Keyword::DEFAULT) {
        return Ok(Setting::Property(key, None));
    }
    let token = parser.peek_token();
    let value = match parser.parse_value()?.value {
        Value::SingleQuotedString(value) | Value::Number(value, _) => value,
        Value::Boolean(value) => value.to_string(),
        _ => return Ok(parser.expected("a string, number or Boolean", token)?),
    };
    Ok(Setting::Property(key, Some(value)))
}

/// Parses Trino's `ARRAY['day(placed)', ...]`.
fn partition_array(parser: &mut Parser) -> Parsed<Vec<PartitionTerm>> {
    let mut terms = Vec::new();
    if parser.parse_keyword(Keyword::DEFAULT) {
        return Ok(terms);
    }
    expect_word(parser, "ARRAY")?;
    parser.expect_token(&Token::LBracket)?;
    while !parser.consume_token(&Token::RBracket) {
        if !terms.is_empty() {
            parser.expect_token(&Token::Comma)?;
        }
        let span = parser.peek_token_ref().span;
        let mut term = in_string(&string(parser)?, span, partition_term)?;
        term.source.iter_mut().for_each(|name| name.span = span);
        terms.push(term);
    }
    Ok(terms)
}
