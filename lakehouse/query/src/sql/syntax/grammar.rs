//! Applies a grammar to a text, and turns its failures into errors with a position.

use datafusion::sql::sqlparser::ast::Query;
use datafusion::sql::sqlparser::parser::{Parser, ParserError};
use datafusion::sql::sqlparser::tokenizer::{Span, Token, TokenWithSpan};

use super::tokens::{Sql, tokenize};
use super::{located, unsupported_at};
use crate::error::{ErrorKind, QueryError, Result};

/// The result of a step of the grammar.
pub(crate) type Parsed<T> = Result<T, Failure>;

/// A syntax error, or a refusal of valid SQL.
pub(crate) enum Failure {
    Syntax(ParserError),
    Refused(QueryError),
}

impl From<ParserError> for Failure {
    fn from(error: ParserError) -> Self {
        Self::Syntax(error)
    }
}

impl From<QueryError> for Failure {
    fn from(error: QueryError) -> Self {
        Self::Refused(error)
    }
}

/// Applies `grammar` to all of `text`.
pub(crate) fn whole<T>(
    text: &str,
    grammar: impl FnOnce(&mut Parser) -> Parsed<T>,
) -> Result<(T, usize)> {
    let (tokens, parameters) = tokenize(text)?;
    let mut parser = Parser::new(&Sql).with_tokens_with_locations(tokens);
    let start = parser.peek_token_ref().span;
    let parsed = grammar(&mut parser).and_then(|value| match parser.peek_token() {
        TokenWithSpan { token: Token::EOF, .. } => Ok(value),
        found => Ok(parser.expected("the end of the statement", found)?),
    });
    match parsed {
        Ok(value) => Ok((value, parameters)),
        // Some nodes of the syntax tree have no position.
        Err(Failure::Refused(error)) => Err(located(error, start)),
        Err(Failure::Syntax(error)) => Err(syntax_error(error, text)),
    }
}

/// Applies `grammar` to a string at `span`. Positions within the string are not those of the statement.
pub(crate) fn in_string<T>(
    text: &str,
    span: Span,
    grammar: fn(&mut Parser) -> Parsed<T>,
) -> Result<T> {
    Ok(whole(text, grammar).map_err(|it| located(QueryError { position: None, ..it }, span))?.0)
}

/// A query whose text is part of this program.
pub(crate) fn template(text: &str) -> Box<Query> {
    whole(text, |parser| Ok(parser.parse_query()?)).expect("a template is valid SQL").0
}

/// `sqlparser` gives the position only as the end of its message, and none for the end of the text.
fn syntax_error(error: ParserError, text: &str) -> QueryError {
    let (ParserError::ParserError(message) | ParserError::TokenizerError(message)) = error else {
        let message = "the statement is nested too deeply; move subqueries into WITH";
        return ErrorKind::InvalidSql.error(message).at(1, 1);
    };
    let placed = message.rsplit_once(" at Line: ").and_then(|(message, place)| {
        let (line, column) = place.split_once(", Column: ")?;
        Some((message, line.parse().ok()?, column.parse().ok()?))
    });
    let (message, line, column) = placed.unwrap_or_else(|| {
        let lines = text.trim_end().split('\n');
        let width = lines.clone().next_back().map_or(0, |line| line.chars().count());
        (&message, lines.count() as u64, width as u64 + 1)
    });
    ErrorKind::InvalidSql.error(format!("syntax error: {message}")).at(line, column)
}

/// Refuses whatever starts at the next token. If there is none, the statement is incomplete.
pub(crate) fn refuse<T>(parser: &Parser, message: impl Into<String>) -> Parsed<T> {
    if matches!(parser.peek_token_ref().token, Token::EOF | Token::SemiColon) {
        return Ok(parser.expected("the rest of the statement", parser.peek_token())?);
    }
    Err(unsupported_at(message, parser.peek_token_ref().span).into())
}
