//! The dialect, and the work on tokens before parsing: numbering parameters, accepting other engines' spellings
//! of time travel, telling JSON's `->` from a lambda's, and bounding the depth of the syntax tree, which is later
//! cloned and dropped recursively.

use std::any::TypeId;
use std::sync::LazyLock;

use datafusion::execution::SessionStateDefaults;
use datafusion::sql::sqlparser::ast::Expr;
use datafusion::sql::sqlparser::dialect::{Dialect, GenericDialect, Precedence};
use datafusion::sql::sqlparser::keywords::Keyword;
use datafusion::sql::sqlparser::parser::{Parser, ParserError};
use datafusion::sql::sqlparser::tokenizer::{Span, Token, TokenWithSpan, Tokenizer, Whitespace};

use super::words::{is_word, keyword};
use super::{brackets, invalid_at, unsupported_at};
use crate::error::{ErrorKind, Result};

/// Operators and keywords on one path through the syntax tree. Lists, such as `IN` and `VALUES`, add no depth.
const DEPTH_MAX: usize = 1000;
/// The same limit as PostgreSQL's.
const PARAMETERS_MAX: usize = 65_535;
/// Starts a placeholder that stands for the string in `VERSION AS OF 'name'`, where the parser allows no string.
pub(crate) const STRING_MARK: char = '\'';
/// The operator that `->` becomes where it does not belong to a lambda.
pub(crate) const JSON_ARROW: &str = "->";
/// The position given to the bracket that closes `AS MATERIALIZED (`, which the parser accepts only from PostgreSQL.
pub(crate) const MATERIALIZED: Span = Span::empty();

/// What the first word of an `INSERT ... BY NAME` becomes. The parser does not know the other two.
pub(crate) const INSERT_BY_NAME: &str = "INSERT BY NAME";

/// The generic dialect with time travel, and without the extensions that DataFusion parses but ignores.
#[derive(Debug)]
pub(crate) struct Sql;

macro_rules! enable {
    ($($feature:ident)*) => { $(fn $feature(&self) -> bool { true })* };
}

impl Dialect for Sql {
    fn dialect(&self) -> TypeId {
        TypeId::of::<GenericDialect>()
    }

    fn is_identifier_start(&self, character: char) -> bool {
        character.is_alphabetic() || character == '_'
    }

    fn is_identifier_part(&self, character: char) -> bool {
        character.is_alphanumeric() || character == '_' || character == '$'
    }

    /// The operators of JSON bind more tightly than `||` and arithmetic.
    fn get_next_precedence(&self, parser: &Parser) -> Option<Result<u8, ParserError>> {
        let token = &parser.peek_token_ref().token;
        match token {
            Token::LongArrow | Token::CustomBinaryOperator(_) => {
                Some(Ok(self.prec_value(Precedence::AtTz)))
            }
            // As in other engines, arithmetic binds more tightly than `||`, and comparisons less.
            Token::StringConcat => Some(Ok(self.prec_value(Precedence::PlusMinus) - 1)),
            _ if is_null_test(parser.peek_token_ref()) && !follows_non_null(parser) => {
                Some(Ok(self.prec_value(Precedence::Is)))
            }
            _ => None,
        }
    }

    fn parse_prefix(&self, parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
        brackets::parse(parser)
    }

    /// `x ISNULL` and `x NOTNULL`, as in PostgreSQL, DuckDB and SQLite.
    fn parse_infix(
        &self,
        parser: &mut Parser,
        expr: &Expr,
        _: u8,
    ) -> Option<Result<Expr, ParserError>> {
        if !is_null_test(parser.peek_token_ref()) {
            return None;
        }
        let (word, value) = (parser.next_token(), Box::new(expr.clone()));
        Some(Ok(if is_word(&word, "ISNULL") {
            Expr::IsNull(value)
        } else {
            Expr::IsNotNull(value)
        }))
    }

    enable! {
        supports_table_versioning supports_group_by_expr supports_order_by_all
        supports_filter_during_aggregation supports_window_function_null_treatment_arg
        supports_window_clause_named_window_reference supports_lambda_functions
        supports_select_wildcard_except supports_select_wildcard_exclude
        supports_select_wildcard_replace supports_projection_trailing_commas
        supports_dictionary_syntax support_map_literal_syntax supports_struct_literal
        supports_array_typedef_with_brackets supports_map_literal_with_angle_brackets
        supports_numeric_literal_underscores supports_unicode_string_literal
        supports_string_escape_constant supports_nested_comments supports_comma_separated_trim
        supports_left_associative_joins_without_parens supports_parens_around_table_factor
        supports_values_as_table_factor
        allow_extract_custom allow_extract_single_quotes
    }
}

fn is_null_test(token: &TokenWithSpan) -> bool {
    is_word(token, "ISNULL") || is_word(token, "NOTNULL")
}

/// Whether the next token follows `IS [NOT] NULL`, or an item that is only `count(...)`. Neither is ever null, so
/// `isnull` there is an alias.
fn follows_non_null(parser: &Parser) -> bool {
    let earlier = (0..=parser.get_current_index()).rev().map(|at| &parser.token_at(at).token);
    let mut earlier = earlier.filter(|token| !matches!(token, Token::Whitespace(_)));
    let words: Vec<Keyword> = earlier.clone().take(3).map(keyword).collect();
    if matches!(
        words[..],
        [Keyword::NULL, Keyword::IS, _] | [Keyword::NULL, Keyword::NOT, Keyword::IS]
    ) {
        return true;
    }
    let (mut depth, mut is_call) = (0, false);
    while let Some(token) = earlier.next() {
        match token {
            Token::RParen => (depth, is_call) = (depth + 1, true),
            Token::LParen => depth -= 1,
            _ if depth > 0 || keyword(token) == Keyword::FILTER => {}
            _ => {
                let starts_item = earlier.next().is_some_and(|before| {
                    *before == Token::Comma
                        || matches!(
                            keyword(before),
                            Keyword::SELECT | Keyword::DISTINCT | Keyword::ALL
                        )
                });
                return is_call && keyword(token) == Keyword::COUNT && starts_item;
            }
        }
    }
    false
}

/// The tokens of `text`, and how many parameters it takes.
pub(crate) fn tokenize(text: &str) -> Result<(Vec<TokenWithSpan>, usize)> {
    let mut tokens = Tokenizer::new(&Sql, text).tokenize_with_location().map_err(|error| {
        ErrorKind::InvalidSql.error(error.message).at(error.location.line, error.location.column)
    })?;
    let mut visible: Vec<_> =
        tokens.iter_mut().filter(|token| !matches!(token.token, Token::Whitespace(_))).collect();
    check_depth(&visible)?;
    refuse_frame_exclusion(&visible)?;
    let parameters = number_parameters(&mut visible)?;
    accept_time_travel(&mut visible);
    accept_materialized(&mut visible);
    accept_by_name(&mut visible);
    mark_json_arrows(&mut visible);
    brackets::mark_operands(&mut visible);
    Ok((tokens, parameters))
}

/// The parser would only report an unexpected word.
fn refuse_frame_exclusion(tokens: &[&mut TokenWithSpan]) -> Result<()> {
    use Keyword::{EXCLUDE, FOLLOWING, PRECEDING, ROW};
    let found = tokens.windows(3).find(|it| {
        matches!(
            [keyword(&it[0].token), keyword(&it[1].token)],
            [PRECEDING | FOLLOWING | ROW, EXCLUDE]
        ) && ["CURRENT", "GROUP", "TIES", "NO"].iter().any(|word| is_word(it[2], word))
    });
    let message =
        "EXCLUDE in a window frame is not supported; use the frames before and after the row";
    found.map_or(Ok(()), |it| Err(unsupported_at(message, it[1].span)))
}

/// Turns each `?` into `$1`, `$2`... and returns the highest number.
fn number_parameters(tokens: &mut [&mut TokenWithSpan]) -> Result<usize> {
    let (mut anonymous, mut numbered) = (0, 0);
    for TokenWithSpan { token, span } in tokens.iter_mut().map(|token| &mut **token) {
        let Token::Placeholder(name) = token else { continue };
        let number = name.strip_prefix('$').and_then(|digits| digits.parse().ok());
        match number {
            Some(number @ 1..=PARAMETERS_MAX) if anonymous == 0 => numbered = number.max(numbered),
            None if name == "?" && numbered == 0 && anonymous < PARAMETERS_MAX => {
                anonymous += 1;
                *name = format!("${anonymous}");
            }
            _ => {
                let message = format!(
                    "invalid parameter {name}: use either $1 to ${PARAMETERS_MAX}, or only ?"
                );
                return Err(invalid_at(message, *span));
            }
        }
    }
    Ok(anonymous + numbered)
}

/// Accepts Trino's `FOR` before `VERSION AS OF` and `TIMESTAMP AS OF`, and a string as the version.
fn accept_time_travel(tokens: &mut [&mut TokenWithSpan]) {
    for start in 1..tokens.len().saturating_sub(3) {
        let words = [0, 1, 2].map(|offset| keyword(&tokens[start + offset].token));
        let [kind @ (Keyword::VERSION | Keyword::TIMESTAMP), Keyword::AS, Keyword::OF] = words
        else {
            continue;
        };
        if keyword(&tokens[start - 1].token) == Keyword::FOR {
            tokens[start - 1].token = Token::Whitespace(Whitespace::Space);
        }
        let value = &mut tokens[start + 3].token;
        if let (Keyword::VERSION, Token::SingleQuotedString(name)) = (kind, &*value) {
            *value = Token::Placeholder(format!("{STRING_MARK}{name}"));
        }
    }
}

/// Removes `[NOT] MATERIALIZED` from the definitions of `WITH`. See [`MATERIALIZED`].
fn accept_materialized(tokens: &mut [&mut TokenWithSpan]) {
    let mut open_brackets = Vec::new();
    for index in 0..tokens.len() {
        if tokens[index].token == Token::RParen && open_brackets.pop() == Some(true) {
            tokens[index].span = MATERIALIZED;
        }
        if tokens[index].token != Token::LParen {
            continue;
        }
        // Otherwise the word is a table's alias, before those of its columns.
        let has_query = tokens.get(index + 1).is_some_and(|next| {
            next.token == Token::LParen
                || matches!(keyword(&next.token), Keyword::SELECT | Keyword::WITH | Keyword::VALUES)
        });
        let words = match [3, 2, 1].map(|back| keyword(&tokens[index.saturating_sub(back)].token)) {
            [_, Keyword::AS, Keyword::MATERIALIZED] if has_query => 1,
            [Keyword::AS, Keyword::NOT, Keyword::MATERIALIZED] if has_query => 2,
            _ => 0,
        };
        for word in &mut tokens[index - words..index] {
            word.token = Token::Whitespace(Whitespace::Space);
        }
        open_brackets.push(words == 1);
    }
}

/// See [`INSERT_BY_NAME`]. Within the statement's query, the words mean something else.
fn accept_by_name(tokens: &mut [&mut TokenWithSpan]) {
    let mut insert = None;
    for at in 0..tokens.len().saturating_sub(1) {
        match keyword(&tokens[at].token) {
            Keyword::INSERT if at == 0 || tokens[at - 1].token == Token::RParen => {
                insert = Some(at)
            }
            Keyword::SELECT | Keyword::VALUES | Keyword::FROM => insert = None,
            Keyword::BY if is_word(tokens[at + 1], "NAME") => {
                if let Some(Token::Word(word)) = insert.take().map(|it| &mut tokens[it].token) {
                    word.value = INSERT_BY_NAME.to_owned();
                    tokens[at..at + 2]
                        .iter_mut()
                        .for_each(|it| it.token = Token::Whitespace(Whitespace::Space));
                }
            }
            _ => {}
        }
    }
}

fn takes_lambdas(function: &Token) -> bool {
    static NAMES: LazyLock<Vec<String>> = LazyLock::new(|| {
        let mut names = Vec::new();
        for function in SessionStateDefaults::default_higher_order_functions() {
            names.push(function.name().to_owned());
            names.extend(function.aliases().iter().cloned());
        }
        names
    });
    matches!(function, Token::Word(word) if NAMES.iter().any(|it| it.eq_ignore_ascii_case(&word.value)))
}

/// The parser takes every `x -> ...` for a lambda. Only the first arrow in a later argument of a function such as
/// `list_transform` is one.
fn mark_json_arrows(tokens: &mut [&mut TokenWithSpan]) {
    #[derive(Default)]
    struct Brackets {
        takes_lambdas: bool,
        expects_arrow: bool,
    }
    let (mut outer, mut inner) = (Vec::new(), Brackets::default());
    for index in 0..tokens.len() {
        match &tokens[index].token {
            Token::LParen | Token::LBracket | Token::LBrace => {
                let takes_lambdas = index > 0 && takes_lambdas(&tokens[index - 1].token);
                let opened = Brackets { takes_lambdas, expects_arrow: false };
                outer.push(std::mem::replace(&mut inner, opened));
            }
            Token::RParen | Token::RBracket | Token::RBrace => {
                inner = outer.pop().unwrap_or_default()
            }
            Token::Comma => inner.expects_arrow = inner.takes_lambdas,
            Token::Arrow if !inner.expects_arrow => {
                tokens[index].token = Token::CustomBinaryOperator(JSON_ARROW.to_owned());
            }
            // A colon ends the parameters of `lambda x: ...`.
            Token::Arrow | Token::Colon => inner.expects_arrow = false,
            _ => {}
        }
    }
}

/// The tokens between a pair of brackets, or between `CASE` and `END`.
#[derive(Default)]
struct Level {
    is_case: bool,
    set_operators: usize,
    /// Operators in the current list item, and the depth of its deepest brackets.
    operators: usize,
    nested: usize,
    /// The depth of the deepest earlier item.
    earlier: usize,
}

impl Level {
    fn item_depth(&self) -> usize {
        self.earlier.max(self.operators + self.nested)
    }

    fn next_item(&mut self) {
        (self.earlier, self.operators, self.nested) = (self.item_depth(), 0, 0);
    }
}

/// The parser limits nesting, but builds `a + b + c...` and `... UNION ...` in a loop, to any depth.
fn check_depth(tokens: &[&mut TokenWithSpan]) -> Result<()> {
    let (mut outer, mut level) = (Vec::<Level>::new(), Level::default());
    for token in tokens {
        match (&token.token, keyword(&token.token)) {
            (Token::LParen | Token::LBracket | Token::LBrace, word) | (_, word @ Keyword::CASE) => {
                let inner = Level { is_case: word == Keyword::CASE, ..Level::default() };
                outer.push(std::mem::replace(&mut level, inner));
            }
            (_, Keyword::END) if !level.is_case => level.operators += 1,
            (Token::RParen | Token::RBracket | Token::RBrace, _) | (_, Keyword::END) => {
                if let Some(parent) = outer.pop() {
                    let depth = level.set_operators + level.item_depth();
                    level = parent;
                    level.nested = level.nested.max(depth + 1);
                    // `INT[][]...` nests without any operator.
                    level.operators += usize::from(token.token == Token::RBracket);
                }
            }
            (Token::Comma, _) => level.next_item(),
            (_, Keyword::WHEN) if level.is_case => level.next_item(),
            (_, Keyword::UNION | Keyword::EXCEPT | Keyword::INTERSECT | Keyword::MINUS) => {
                level.set_operators += 1;
            }
            (_, Keyword::SELECT) => level.next_item(),
            _ if is_null_test(token) => level.operators += 1,
            (Token::Word(_), Keyword::NoKeyword)
            | (Token::Number(..) | Token::SingleQuotedString(_) | Token::Placeholder(_), _) => {}
            _ => level.operators += 1,
        }
        if outer.len() + level.set_operators + level.item_depth() > DEPTH_MAX {
            let message = format!(
                "the statement chains more than {DEPTH_MAX} operators; use IN (...), VALUES or a join"
            );
            return Err(invalid_at(message, token.span));
        }
    }
    Ok(())
}
