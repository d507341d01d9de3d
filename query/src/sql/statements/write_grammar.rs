//! Parses `INSERT`, `DELETE`, `UPDATE` and `MERGE` with `sqlparser`'s grammar.
//! That grammar lacks `INSERT ... BY NAME`, so those two words are taken out first.

use datafusion::sql::sqlparser::ast::{Insert, Query, SetExpr, Statement, TableObject, With};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::Token;

use super::change;
use super::insert::Filled;
use super::parse::Write;
use crate::error::ErrorKind;
use crate::sql::rewrites::labels::Labels;
use crate::sql::rewrites::{rewrite, selects};
use crate::sql::syntax::grammar::{Parsed, template};
use crate::sql::syntax::tokens::Sql;
use crate::sql::syntax::words::is_word;

/// The tokens before `BY NAME`: a table and a `PARTITION` clause. Looking ahead takes quadratic time.
const HEAD_TOKENS_MAX: usize = 256;

/// Parses `WITH`, if a statement that changes rows follows it. Otherwise nothing is consumed.
pub fn with_before_write(parser: &mut Parser) -> Parsed<Option<With>> {
    Ok(parser.maybe_parse(|parser| {
        let with_token = parser.expect_keyword(Keyword::WITH)?.into();
        let recursive = parser.parse_keyword(Keyword::RECURSIVE);
        let cte_tables = parser.parse_comma_separated(Parser::parse_cte)?;
        parser.expect_one_of_keywords(&[
            Keyword::INSERT,
            Keyword::DELETE,
            Keyword::UPDATE,
            Keyword::MERGE,
        ])?;
        parser.prev_token();
        Ok(With { with_token, recursive, cte_tables })
    })?)
}

/// Parses a statement that changes rows.
pub fn change(parser: &mut Parser, with: Option<With>) -> Parsed<Write> {
    let by_name = find_by_name(parser);
    let mut statement = match by_name {
        Some(index) => parse_without_by_name(parser, index)?,
        None => parser.parse_statement()?,
    };
    let labels = match &statement {
        Statement::Insert(insert) if by_name.is_some() => insert.source.as_deref().map(Labels::of),
        _ => None,
    };
    rewrite::apply(&mut statement)?;
    let mut outer = Query { with, ..selects::select_one(Vec::new()) };
    rewrite::apply(&mut outer)?;
    let Statement::Insert(insert) = statement else {
        let target = change::target(&statement)?.to_string().replace('"', "");
        let mut names =
            outer.with.iter().flat_map(|with| &with.cte_tables).map(|it| &it.alias.name);
        if names.any(|name| name.value.to_lowercase() == target.to_lowercase()) {
            let message =
                "a WITH query has the name of the table that is changed; rename the query";
            return Err(ErrorKind::InvalidSql.error(message).into());
        }
        return Ok(Write::Change(Box::new(statement), outer.with));
    };
    let Insert { table, columns, source, overwrite, partitioned, assignments, .. } = insert;
    let incomplete = || ErrorKind::Unsupported.error("INSERT needs a table, and VALUES or a query");
    let TableObject::TableName(table) = table else { return Err(incomplete().into()) };
    let (columns, mut source) = match (labels, source) {
        (None, Some(source)) => (Filled::Listed(columns), source),
        (Some(labels), Some(source)) if columns.is_empty() => (Filled::ByName(labels), source),
        (Some(_), _) => {
            let message = "BY NAME takes no list of columns; name them in the query";
            return Err(ErrorKind::InvalidSql.error(message).into());
        }
        (None, None) if assignments.is_empty() => (Filled::First, template("VALUES (DEFAULT)")),
        (None, None) => return Err(incomplete().into()),
    };
    if outer.with.is_some() {
        source = Box::new(Query { body: Box::new(SetExpr::Query(source)), ..outer });
    }
    let overwrite = overwrite.then(|| partitioned.unwrap_or_default());
    Ok(Write::Insert { table, columns, source, overwrite })
}

/// How many tokens precede the `BY NAME` of an `INSERT`. Within its query, the words mean something else.
fn find_by_name(parser: &Parser) -> Option<usize> {
    let is = |index: usize, word: &str| is_word(parser.peek_nth_token_ref(index), word);
    if !is(0, "INSERT") {
        return None;
    }
    let mut head = (0..HEAD_TOKENS_MAX).take_while(|&index| {
        parser.peek_nth_token_ref(index).token != Token::SemiColon
            && !["SELECT", "VALUES", "FROM"].into_iter().any(|word| is(index, word))
    });
    head.find(|&index| is(index, "BY") && is(index + 1, "NAME"))
}

fn parse_without_by_name(parser: &mut Parser, index: usize) -> Parsed<Statement> {
    let mut tokens = Vec::new();
    while !matches!(parser.peek_token_ref().token, Token::EOF | Token::SemiColon) {
        tokens.push(parser.next_token());
    }
    tokens.drain(index..index + 2);
    let mut parser = Parser::new(&Sql).with_tokens_with_locations(tokens);
    let statement = parser.parse_statement()?;
    parser.expect_token(&Token::EOF)?;
    Ok(statement)
}
