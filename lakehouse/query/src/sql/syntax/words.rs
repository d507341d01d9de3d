//! Small steps of the grammars that are written here, for words that `sqlparser` has no keyword for.

use datafusion::sql::sqlparser::ast::Ident;
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::{Token, TokenWithSpan};

use super::grammar::Parsed;

pub(crate) fn keyword(token: &Token) -> Keyword {
    match token {
        Token::Word(word) => word.keyword,
        _ => Keyword::NoKeyword,
    }
}

/// Whether a token is this word, without quotes and in any letter case.
pub(crate) fn is_word(token: &TokenWithSpan, word: &str) -> bool {
    matches!(&token.token, Token::Word(found)
        if found.quote_style.is_none() && found.value.eq_ignore_ascii_case(word))
}

/// Takes these words, which are separated by spaces, if they all come next.
pub(crate) fn consume_word(parser: &mut Parser, words: &str) -> bool {
    let mut expected = words.split(' ').enumerate();
    if !expected.all(|(index, word)| is_word(parser.peek_nth_token_ref(index), word)) {
        return false;
    }
    words.split(' ').for_each(|_| parser.advance_token());
    true
}

/// Takes these words, or fails.
pub(crate) fn expect_word(parser: &mut Parser, words: &str) -> Parsed<()> {
    if consume_word(parser, words) {
        return Ok(());
    }
    Ok(parser.expected(words, parser.peek_token())?)
}

/// Parses a text in single quotes.
pub(crate) fn string(parser: &mut Parser) -> Parsed<String> {
    let token = parser.next_token();
    match token.token {
        Token::SingleQuotedString(text) | Token::EscapedStringLiteral(text) => Ok(text),
        _ => Ok(parser.expected("a text in single quotes", token)?),
    }
}

/// Parses names with dots between them.
pub(crate) fn path(parser: &mut Parser) -> Parsed<Vec<Ident>> {
    let mut names = vec![parser.parse_identifier()?];
    while parser.consume_token(&Token::Period) {
        names.push(parser.parse_identifier()?);
    }
    Ok(names)
}

/// Parses items that are separated by commas, and may stand between parentheses.
pub(crate) fn items<T>(
    parser: &mut Parser,
    mut item: impl FnMut(&mut Parser) -> Parsed<T>,
) -> Parsed<Vec<T>> {
    let has_parentheses = parser.consume_token(&Token::LParen);
    let mut items = vec![item(parser)?];
    while parser.consume_token(&Token::Comma) {
        items.push(item(parser)?);
    }
    if has_parentheses {
        parser.expect_token(&Token::RParen)?;
    }
    Ok(items)
}
