//! Tokens, identifiers and walks of syntax trees.

mod brackets;
pub(crate) mod function_calls;
pub(crate) mod grammar;
pub(crate) mod spelling;
pub(crate) mod tables;
pub(crate) mod tokens;
pub(crate) mod walk;
pub(crate) mod words;

use datafusion::sql::sqlparser::tokenizer::Span;

use crate::error::{ErrorKind, QueryError};

/// `error` at the start of `span`, unless it has a position or the span is unknown.
pub(crate) fn located(error: QueryError, span: Span) -> QueryError {
    match error.position {
        None if span.start.line > 0 => error.at(span.start.line, span.start.column),
        _ => error,
    }
}

/// A mistake in the statement, at `span`.
pub(crate) fn invalid_at(message: impl Into<String>, span: Span) -> QueryError {
    located(ErrorKind::InvalidSql.error(message), span)
}

/// Valid SQL that is refused, at `span`.
pub(crate) fn unsupported_at(message: impl Into<String>, span: Span) -> QueryError {
    located(ErrorKind::Unsupported.error(message), span)
}
