//! The grammar of tags, branches and rollback: actions of `ALTER TABLE`, and the procedures that Spark has for them.
//! A version is any constant expression, as in time travel, so it can be a parameter.

use datafusion::sql::sqlparser::ast::{Expr, Ident, ObjectName, Value};
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::{Span, Token};
use iceberg::spec::MAIN_BRANCH;

use super::{Action, AlterTable, change};
use crate::sql::planning::names::View;
use crate::sql::rewrites::rewrite;
use crate::sql::statements::create::list;
use crate::sql::syntax::grammar::{Failure, Parsed, in_string};
use crate::sql::syntax::words::{consume_word, expect_word, is_word, path};
use crate::sql::syntax::{invalid_at, unsupported_at};
use crate::write::{Alteration, Existing, Reference, ReferenceKind};

const UNITS_MS: [(&str, i64); 3] = [("DAY", 86_400_000), ("HOUR", 3_600_000), ("MINUTE", 60_000)];

pub(super) fn remove(parser: &mut Parser, kind: ReferenceKind) -> Parsed<Action> {
    let if_exists = consume_word(parser, "IF EXISTS");
    let name = reference_name(parser)?;
    change(move |_| Ok(Alteration::DropReference { kind, name, if_exists }))
}

/// Parses `[branch] TO version` after `FAST FORWARD`. The version may be just a name.
pub(super) fn fast_forward(parser: &mut Parser) -> Parsed<Action> {
    let is_main = is_word(parser.peek_token_ref(), "TO");
    let branch = if is_main { MAIN_BRANCH.to_owned() } else { reference_name(parser)? };
    expect_word(parser, "TO")?;
    let is_name = matches!(parser.peek_nth_token_ref(1).token, Token::EOF | Token::SemiColon);
    let view = if is_name { View::Named(reference_name(parser)?) } else { version(parser)? };
    forward(branch, view)
}

/// Parses what follows `ROLLBACK TO`.
pub(super) fn rollback(parser: &mut Parser) -> Parsed<Action> {
    back(version(parser)?, false)
}

/// Parses the argument of Trino's `EXECUTE rollback_to_snapshot`.
pub(super) fn execute_rollback(parser: &mut Parser) -> Parsed<Action> {
    let [id] = arguments(parser, [&["snapshot_id"]])?;
    back(View::Version(Box::new(id)), false)
}

fn forward(branch: String, to: View) -> Parsed<Action> {
    change(|planner| Ok(Alteration::FastForward { branch, version: planner.version(to, true)? }))
}

fn back(to: View, only_to_ancestor: bool) -> Parsed<Action> {
    change(move |it| Ok(Alteration::Rollback { version: it.version(to, true)?, only_to_ancestor }))
}

/// Parses what follows `CALL`.
pub(crate) fn parse_call(parser: &mut Parser) -> Parsed<AlterTable> {
    let span = parser.peek_token_ref().span;
    let mut name = path(parser)?;
    let last = name.split_off(name.len().saturating_sub(2));
    let procedure: Vec<String> = last.iter().map(|part| part.value.to_lowercase()).collect();
    let (table, action) = procedure_call(parser, &procedure.join("."), span)?;
    let mut table = table_in_string(table, span)?;
    // The procedure's catalog is that of a table whose name has a schema and no catalog.
    if table.len() == 2 {
        table.splice(..0, name);
    }
    Ok(AlterTable { table: ObjectName::from(table), if_exists: false, action })
}

/// Parses the arguments of a procedure, and returns the one that names the table.
fn procedure_call(parser: &mut Parser, procedure: &str, span: Span) -> Parsed<(Expr, Action)> {
    let (second, only_to_ancestor): (&[&str], _) = match procedure {
        "system.rollback_to_snapshot" => (&["snapshot_id"], true),
        "system.rollback_to_timestamp" => (&["timestamp"], true),
        "system.set_current_snapshot" => (&["snapshot_id", "ref"], false),
        "system.fast_forward" => {
            let [table, branch, to] = arguments(parser, [&["table"], &["branch"], &["to"]])?;
            let branch = name_in_string(branch, "branch", span)?;
            return Ok((table, forward(branch, View::Version(Box::new(to)))?));
        }
        _ => {
            let message = "CALL supports only system.rollback_to_snapshot, system.fast_forward, \
                           system.rollback_to_timestamp and system.set_current_snapshot";
            return Err(unsupported_at(message, span).into());
        }
    };
    let [table, target] = arguments(parser, [&["table"], second])?;
    let view = if second == ["timestamp"] { View::Time } else { View::Version }(Box::new(target));
    Ok((table, back(view, only_to_ancestor)?))
}

/// Parses `[IF NOT EXISTS] name [AS OF version] [RETAIN number unit]`.
pub(super) fn set(parser: &mut Parser, kind: ReferenceKind, existing: Existing) -> Parsed<Action> {
    let span = parser.peek_token_ref().span;
    let existing = match existing {
        Existing::Refuse if consume_word(parser, "IF NOT EXISTS") => Existing::Keep,
        Existing::Replace if consume_word(parser, "IF NOT EXISTS") => {
            return Err(invalid("use either OR REPLACE or IF NOT EXISTS", span));
        }
        other => other,
    };
    let name = reference_name(parser)?;
    let view = if consume_word(parser, "AS OF") { version(parser)? } else { View::Current };
    let retention_ms = consume_word(parser, "RETAIN").then(|| retention_ms(parser)).transpose()?;
    change(move |planner| {
        let version = planner.version(view, true)?;
        Ok(Alteration::SetReference(Reference { kind, name, version, retention_ms, existing }))
    })
}

/// A tag or branch keeps its letter case, as in the string of `VERSION AS OF`.
fn reference_name(parser: &mut Parser) -> Parsed<String> {
    let span = parser.peek_token_ref().span;
    let name = parser.parse_identifier()?.value;
    if name.is_empty() {
        return Err(invalid("the name of a tag or branch cannot be empty", span));
    }
    Ok(name)
}

fn retention_ms(parser: &mut Parser) -> Parsed<i64> {
    let span = parser.peek_token_ref().span;
    let count = parser.parse_literal_uint()?;
    let token = parser.next_token();
    let is_unit = |unit: &str| is_word(&token, unit) || is_word(&token, &format!("{unit}S"));
    let Some((_, unit_ms)) = UNITS_MS.into_iter().find(|(unit, _)| is_unit(unit)) else {
        return Ok(parser.expected("DAYS, HOURS or MINUTES", token)?);
    };
    let total = i64::try_from(count).ok().and_then(|count| count.checked_mul(unit_ms));
    total
        .filter(|total| *total > 0)
        .ok_or_else(|| invalid("RETAIN needs a time from one minute to 100,000,000,000 days", span))
}

/// Parses `VERSION id`, `VERSION 'name'`, `TAG name`, `BRANCH name` or `TIMESTAMP time`.
fn version(parser: &mut Parser) -> Parsed<View> {
    if consume_word(parser, "TAG") || consume_word(parser, "BRANCH") {
        return Ok(View::Named(reference_name(parser)?));
    }
    let view = if consume_word(parser, "TIMESTAMP") {
        View::Time
    } else if consume_word(parser, "VERSION") || consume_word(parser, "SNAPSHOT") {
        View::Version
    } else {
        return Ok(parser.expected("BRANCH, VERSION, TAG or TIMESTAMP", parser.peek_token())?);
    };
    let _optional = consume_word(parser, "AS OF");
    Ok(view(Box::new(expression(parser)?)))
}

fn expression(parser: &mut Parser) -> Parsed<Expr> {
    let mut expr = parser.parse_expr()?;
    rewrite::apply(&mut expr)?;
    Ok(expr)
}

/// Parses a procedure's arguments, each given by its position or as `name => value` with one of its names.
fn arguments<const N: usize>(parser: &mut Parser, names: [&[&str]; N]) -> Parsed<[Expr; N]> {
    let span = parser.peek_token_ref().span;
    let mut given = list(parser, |parser| {
        let mut name = None;
        if parser.peek_nth_token_ref(1).token == Token::RArrow {
            name = Some(parser.parse_identifier()?.value.to_lowercase());
            parser.next_token();
        }
        Ok((name, expression(parser)?))
    })?;
    let place = |name: &String| names.iter().position(|known| known.contains(&name.as_str()));
    given.sort_by_key(|(name, _)| name.as_ref().map(place));
    let mut places = given.iter().enumerate();
    let is_placed =
        places.all(|(index, it)| it.0.as_ref().is_none_or(|it| place(it) == Some(index)));
    let values: Vec<Expr> = given.into_iter().map(|(_, value)| value).collect();
    values.try_into().ok().filter(|_| is_placed).ok_or_else(|| {
        let expected = names.map(|known| known.join(" or ")).join(", ");
        invalid(&format!("the procedure takes ({expected})"), span)
    })
}

fn name_in_string(argument: Expr, noun: &str, span: Span) -> Parsed<String> {
    let value = if let Expr::Value(value) = argument { value.value } else { Value::Null };
    let Value::SingleQuotedString(text) = value else {
        return Err(invalid(&format!("give the {noun}'s name as a text in single quotes"), span));
    };
    Ok(text)
}

fn table_in_string(argument: Expr, span: Span) -> Parsed<Vec<Ident>> {
    let mut names = in_string(&name_in_string(argument, "table", span)?, span, path)?;
    names.iter_mut().for_each(|name| name.span = span);
    Ok(names)
}

fn invalid(message: &str, span: Span) -> Failure {
    invalid_at(message, span).into()
}
