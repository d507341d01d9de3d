//! Brackets that the parser would misread, because it decides what they hold without looking at what follows them.

use datafusion::sql::sqlparser::ast::Expr;
use datafusion::sql::sqlparser::keywords::Keyword::{self, CUBE, IN, ROLLUP, SETS};
use datafusion::sql::sqlparser::keywords::Keyword::{EXCEPT, INTERSECT, UNION};
use datafusion::sql::sqlparser::parser::{Parser, ParserError};
use datafusion::sql::sqlparser::tokenizer::Token::{self, Comma, LParen, RParen};
use datafusion::sql::sqlparser::tokenizer::TokenWithSpan;

use super::words::keyword;

/// Replaces a bracket that can only start an expression.
const OPERAND: Token = Token::Char('(');

/// Marks the inner brackets of `IN ((SELECT ...), 1)`, which are no query, and of `ROLLUP ((a + 1) * 2)`, which are no list.
pub(crate) fn mark_operands(tokens: &mut [&mut TokenWithSpan]) {
    let mut open = Vec::new();
    for at in 1..tokens.len().saturating_sub(1) {
        let next = &tokens[at + 1].token;
        if tokens[at].token == LParen {
            open.push(at);
        } else if tokens[at].token == RParen
            && let (Some(start), Some(&list)) = (open.pop(), open.last())
            && *next != RParen
            && match keyword(&tokens[list - 1].token) {
                IN => start == list + 1 && !continues_query(next),
                ROLLUP | CUBE | SETS => {
                    matches!(tokens[start - 1].token, LParen | Comma) && *next != Comma
                }
                _ => false,
            }
        {
            tokens[start].token = OPERAND;
        }
    }
}

fn continues_query(token: &Token) -> bool {
    use Keyword::{FETCH, LIMIT, MINUS, OFFSET, ORDER};
    matches!(keyword(token), UNION | EXCEPT | INTERSECT | MINUS | ORDER | LIMIT | OFFSET | FETCH)
}

/// Parses marked brackets, and the subquery within `((SELECT ...) UNION ...)`.
pub(crate) fn parse(parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
    if parser.consume_token(&OPERAND) {
        let inner = if parser.peek_one_of_keywords(&[Keyword::SELECT, Keyword::WITH]).is_some() {
            parser.parse_query().map(Expr::Subquery)
        } else {
            parser.parse_comma_separated(Parser::parse_expr).map(|mut items| match items.len() {
                1 => Expr::Nested(Box::new(items.remove(0))),
                _ => Expr::Tuple(items),
            })
        };
        return Some(inner.and_then(|inner| parser.expect_token(&RParen).map(|_| inner)));
    }
    let is_first = matches!(parser.get_current_token().token, LParen | Token::Char('('));
    (is_first && starts_set_operation(parser)).then(|| parser.parse_query().map(Expr::Subquery))
}

fn starts_set_operation(parser: &Parser) -> bool {
    let rest = (parser.index()..).map(|at| &parser.token_at(at).token);
    let (mut rest, mut depth) = (rest.filter(|it| !matches!(it, Token::Whitespace(_))), 0);
    let end = rest.find(|token| {
        depth +=
            i32::from(matches!(token, LParen | Token::Char('('))) - i32::from(**token == RParen);
        depth <= 0 || **token == Token::EOF
    });
    end == Some(&RParen) && matches!(rest.next().map(keyword), Some(UNION | EXCEPT | INTERSECT))
}
