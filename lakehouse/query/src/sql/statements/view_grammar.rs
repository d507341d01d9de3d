//! The grammar of the statements about views.
//! A view stores its query as it was written, since printing a syntax tree loses comments and can change its meaning.

use std::collections::BTreeMap;

use datafusion::sql::sqlparser::ast::ObjectName;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::{Location, Token};

use super::create::{Options, list};
use super::parse::{Command, Define};
use crate::sql::rewrites::rewrite::{Select, select};
use crate::sql::syntax::grammar::{Parsed, refuse};
use crate::sql::syntax::words::{consume_word, expect_word, is_word, string};

/// `CREATE [OR REPLACE] VIEW`.
pub(crate) struct CreateView {
    pub name: ObjectName,
    pub or_replace: bool,
    pub if_not_exists: bool,
    /// Names with their comments. Without any, the query names the columns.
    pub columns: Vec<(String, Option<String>)>,
    pub properties: BTreeMap<String, String>,
    pub select: Select,
    /// The text of `select`.
    pub sql: String,
}

/// Parses what follows `ALTER VIEW`.
pub(crate) fn alter(parser: &mut Parser) -> Parsed<Command> {
    let if_exists = consume_word(parser, "IF EXISTS");
    let name = parser.parse_object_name(false)?;
    if !consume_word(parser, "RENAME TO") {
        return refuse(parser, "ALTER VIEW supports only RENAME TO; use CREATE OR REPLACE VIEW");
    }
    Ok(Command::Define(Define::RenameView {
        name,
        to: parser.parse_object_name(false)?,
        if_exists,
    }))
}

/// Parses what follows `DROP VIEW`.
pub(crate) fn drop(parser: &mut Parser) -> Parsed<Command> {
    let if_exists = consume_word(parser, "IF EXISTS");
    let name = parser.parse_object_name(false)?;
    if ["CASCADE", "RESTRICT"].iter().any(|word| is_word(parser.peek_token_ref(), word)) {
        return refuse(parser, "the catalog does not know what uses a view; drop each by name");
    }
    Ok(Command::Define(Define::DropView { name, if_exists }))
}

/// Parses `[IF NOT EXISTS] name [(columns)] [COMMENT 'text'] [WITH | TBLPROPERTIES (...)] AS query`.
pub(crate) fn create(parser: &mut Parser, text: &str, or_replace: bool) -> Parsed<CreateView> {
    let if_not_exists = consume_word(parser, "IF NOT EXISTS");
    if or_replace && if_not_exists {
        return refuse(parser, "use either OR REPLACE or IF NOT EXISTS");
    }
    let name = parser.parse_object_name(false)?;
    let has_columns = parser.peek_token_ref().token == Token::LParen;
    let columns = if has_columns { list(parser, column)? } else { Vec::new() };
    let mut options = Options::default();
    if let Some(comment) = comment(parser)? {
        options.properties.push(("comment".to_owned(), Some(comment)));
    }
    if consume_word(parser, "WITH") || consume_word(parser, "TBLPROPERTIES") {
        options.parse(parser)?;
    }
    let properties: Option<BTreeMap<String, String>> =
        options.properties.into_iter().map(|(key, value)| Some((key, value?))).collect();
    let (Some(properties), None) = (properties, options.partitioning) else {
        return refuse(parser, "a view has no partitioning, and its properties have no DEFAULT");
    };
    expect_word(parser, "AS")?;
    let start = offset(text, parser.peek_token_ref().span.start);
    let select = select(parser)?;
    let end = offset(text, parser.peek_token_ref().span.start);
    let sql = text.get(start..end).unwrap_or_default().trim_end().to_owned();
    Ok(CreateView { name, or_replace, if_not_exists, columns, properties, select, sql })
}

fn column(parser: &mut Parser) -> Parsed<(String, Option<String>)> {
    Ok((parser.parse_identifier()?.value, comment(parser)?))
}

fn comment(parser: &mut Parser) -> Parsed<Option<String>> {
    consume_word(parser, "COMMENT").then(|| string(parser)).transpose()
}

/// The byte at which a token starts. The end of the text has no location.
fn offset(text: &str, token: Location) -> usize {
    let (mut line, mut column) = (1, 1);
    for (offset, character) in text.char_indices() {
        if (line, column) == (token.line, token.column) {
            return offset;
        }
        (line, column) = if character == '\n' { (line + 1, 1) } else { (line, column + 1) };
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::sql::statements::parse::statement;

    proptest! {
        #[test]
        fn the_query_is_stored_as_it_was_written(
            noise in "[aé😀;\r\n\t ]{0,6}",
            space in "[\r\n\t ]{1,3}",
            end in "(; ?(-- a)?)?",
        ) {
            let sql = format!("select{space}'{noise}' /* {noise} */ FROM t FOR VERSION AS OF 'a'");
            let text = format!("CREATE VIEW v COMMENT '{noise}' AS{space}{sql}{space}{end}");
            let Ok((Command::Define(Define::CreateView(view)), 0)) = statement(&text) else {
                panic!("{text}");
            };
            prop_assert_eq!(&view.sql, &sql);
        }
    }
}
