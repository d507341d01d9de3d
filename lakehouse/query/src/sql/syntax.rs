//! Tokens, identifiers and walks of syntax trees.

mod brackets;
pub mod function_calls;
pub mod grammar;
pub mod spelling;
pub mod tables;
pub mod tokens;
pub mod walk;
pub mod words;

use datafusion::sql::sqlparser::tokenizer::Span;

use crate::error::{ErrorKind, QueryError};

/// `error` at the start of `span`, unless it has a position or the span is unknown.
pub fn located(error: QueryError, span: Span) -> QueryError {
    match error.position {
        None if span.start.line > 0 => error.at(span.start.line, span.start.column),
        _ => error,
    }
}

/// A mistake in the statement, at `span`.
pub fn invalid_at(message: impl Into<String>, span: Span) -> QueryError {
    located(ErrorKind::InvalidSql.error(message), span)
}

/// Valid SQL that is refused, at `span`.
pub fn unsupported_at(message: impl Into<String>, span: Span) -> QueryError {
    located(ErrorKind::Unsupported.error(message), span)
}
