//! The grammar of `ALTER TABLE` for names, columns, properties and partitioning.
//! Where Spark, Trino and DuckDB spell an action differently, each spelling is accepted.

use datafusion::common::ScalarValue;
use datafusion::sql::sqlparser::ast::ObjectName;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::Token;

use super::{Action, AlterTable, change, history};
use crate::error::Result;
use crate::sql::planning::planner::Planner;
use crate::sql::statements::columns::{default_value, parse_default, parse_definition, parse_type};
use crate::sql::statements::create::{
    Options, list, partition_field, partition_term, property_key,
};
use crate::sql::syntax::grammar::{Parsed, refuse};
use crate::sql::syntax::words::{consume_word, expect_word, is_word, path, string};
use crate::write::ReferenceKind::{Branch, Tag};
use crate::write::{Alteration, ColumnChange, Existing, PartitionChange, Position};

type Grammar = fn(&mut Parser) -> Parsed<Action>;

/// The words that begin each action, longer ones first.
const ACTIONS: [(&str, Grammar); 30] = [
    ("RENAME TO", |parser| Ok(Action::Rename(parser.parse_object_name(false)?))),
    ("RENAME", rename_column),
    ("ADD PARTITION FIELD", |parser| partitioning(PartitionChange::Add(partition_field(parser)?))),
    ("DROP PARTITION FIELD", |parser| partitioning(PartitionChange::Drop(partition_term(parser)?))),
    ("REPLACE PARTITION FIELD", replace_partition_field),
    ("SET PARTITIONED BY", set_partitioning),
    ("RESET PARTITIONED BY", |_| partitioning(PartitionChange::Set(Vec::new()))),
    ("CREATE TAG", |parser| history::set(parser, Tag, Existing::Refuse)),
    ("CREATE OR REPLACE TAG", |parser| history::set(parser, Tag, Existing::Replace)),
    ("REPLACE TAG", |parser| history::set(parser, Tag, Existing::Require)),
    ("DROP TAG", |parser| history::remove(parser, Tag)),
    ("CREATE BRANCH", |parser| history::set(parser, Branch, Existing::Refuse)),
    ("CREATE OR REPLACE BRANCH", |parser| history::set(parser, Branch, Existing::Replace)),
    ("REPLACE BRANCH", |parser| history::set(parser, Branch, Existing::Require)),
    ("DROP BRANCH", |parser| history::remove(parser, Branch)),
    ("FAST FORWARD", history::fast_forward),
    ("ROLLBACK TO", history::rollback),
    ("EXECUTE rollback_to_snapshot", history::execute_rollback),
    ("SET TBLPROPERTIES", set_properties),
    ("SET PROPERTIES", set_properties),
    ("SET LOCATION", unsupported),
    ("SET IDENTIFIER", unsupported),
    ("SET SORTED", unsupported),
    ("SET", set_properties),
    ("UNSET TBLPROPERTIES", unset_properties),
    ("RESET", unset_properties),
    ("ADD", add_columns),
    ("DROP", drop_columns),
    ("ALTER", alter_column),
    ("CHANGE", alter_column),
];

/// Parses what follows `ALTER`.
pub(crate) fn parse_alter(parser: &mut Parser) -> Parsed<AlterTable> {
    if !consume_word(parser, "TABLE") {
        return refuse(parser, "ALTER supports only ALTER TABLE and ALTER VIEW");
    }
    let if_exists = consume_word(parser, "IF EXISTS");
    let table = parser.parse_object_name(false)?;
    let found = ACTIONS.into_iter().find(|(words, _)| consume_word(parser, words));
    let action = found.map_or(unsupported as Grammar, |(_, grammar)| grammar)(parser)?;
    Ok(AlterTable { table, if_exists, action })
}

/// Parses `ON TABLE t IS text` or `ON COLUMN t.c IS text` after `COMMENT`. `NULL` or an empty text removes a comment.
pub(crate) fn parse_comment(parser: &mut Parser) -> Parsed<AlterTable> {
    expect_word(parser, "ON")?;
    let is_column = consume_word(parser, "COLUMN");
    if !is_column && !consume_word(parser, "TABLE") {
        return refuse(parser, "COMMENT ON supports only TABLE and COLUMN");
    }
    let start = parser.peek_token();
    let mut table = path(parser)?;
    let column = table.split_off(table.len() - usize::from(is_column));
    if table.is_empty() {
        return Ok(parser.expected("table.column", start)?);
    }
    expect_word(parser, "IS")?;
    let text = if consume_word(parser, "NULL") { String::new() } else { string(parser)? };
    let alteration = if is_column {
        Alteration::Columns(vec![ColumnChange::Comment(column, text)])
    } else {
        Alteration::Properties(vec![("comment".to_owned(), Some(text).filter(|it| !it.is_empty()))])
    };
    let action = change(|_| Ok(alteration))?;
    Ok(AlterTable { table: ObjectName::from(table), if_exists: false, action })
}

fn unsupported(parser: &mut Parser) -> Parsed<Action> {
    refuse(
        parser,
        "this form of ALTER TABLE is not supported; it can RENAME TO, ADD, DROP, RENAME or ALTER a \
         COLUMN, SET or UNSET TBLPROPERTIES, ADD, DROP or REPLACE a PARTITION FIELD, SET \
         PARTITIONED BY, CREATE or DROP a TAG or BRANCH, and FAST FORWARD or ROLLBACK TO a version",
    )
}

fn columns(changes: Vec<ColumnChange>) -> Parsed<Action> {
    change(|_| Ok(Alteration::Columns(changes)))
}

fn partitioning(new: PartitionChange) -> Parsed<Action> {
    change(|_| Ok(Alteration::Partitioning(new)))
}

/// Takes `COLUMN` or `COLUMNS`. Without them, returns whether what follows can be a column.
fn is_about_columns(parser: &mut Parser) -> bool {
    const OTHERS: [&str; 8] = [
        "PARTITION",
        "CONSTRAINT",
        "PRIMARY",
        "FOREIGN",
        "UNIQUE",
        "CHECK",
        "BRANCH",
        "IDENTIFIER",
    ];
    consume_word(parser, "COLUMN")
        || consume_word(parser, "COLUMNS")
        || !OTHERS.into_iter().any(|word| is_word(parser.peek_token_ref(), word))
}

/// Parses the columns after `ADD` or `DROP`, and after each repetition of that `verb`. The flag of `item` says whether its
/// clause has the `condition`.
fn column_clauses<T>(
    parser: &mut Parser,
    verb: &str,
    condition: &str,
    item: fn(&mut Parser, bool) -> Parsed<T>,
) -> Parsed<Vec<T>> {
    const VERBS: [&str; 4] = ["ADD", "DROP", "RENAME", "ALTER"];
    let mut items = Vec::new();
    let mut has_condition = consume_word(parser, condition);
    loop {
        if parser.peek_token_ref().token == Token::LParen {
            items.extend(list(parser, |parser| item(parser, has_condition))?);
        } else {
            items.push(item(parser, has_condition)?);
        }
        if !parser.consume_token(&Token::Comma) {
            return Ok(items);
        }
        if VERBS.into_iter().any(|word| is_word(parser.peek_token_ref(), word)) {
            if !(consume_word(parser, verb) && is_about_columns(parser)) {
                let message = "one ALTER TABLE can only add columns or only drop them; use several \
                               statements, or double quotes for a column with this name";
                return refuse(parser, message);
            }
            has_condition = consume_word(parser, condition);
        }
    }
}

fn add_columns(parser: &mut Parser) -> Parsed<Action> {
    if !is_about_columns(parser) {
        return unsupported(parser);
    }
    let added = column_clauses(parser, "ADD", "IF NOT EXISTS", |parser, if_not_exists| {
        let mut parent = path(parser)?;
        let name = parent.pop().expect("a path is not empty");
        let column = parse_definition(parser, name)?;
        let position = position(parser)?.unwrap_or(Position::Last);
        Ok(move |planner: &Planner| -> Result<ColumnChange> {
            Ok(ColumnChange::Add { parent, field: column.field(planner)?, position, if_not_exists })
        })
    })?;
    change(|planner| {
        let changes = added.into_iter().map(|complete| complete(planner));
        changes.collect::<Result<_>>().map(Alteration::Columns)
    })
}

fn position(parser: &mut Parser) -> Parsed<Option<Position>> {
    Ok(if consume_word(parser, "FIRST") {
        Some(Position::First)
    } else if consume_word(parser, "LAST") {
        Some(Position::Last)
    } else if consume_word(parser, "AFTER") {
        Some(Position::After(parser.parse_identifier()?))
    } else {
        None
    })
}

fn drop_columns(parser: &mut Parser) -> Parsed<Action> {
    if !is_about_columns(parser) {
        return unsupported(parser);
    }
    columns(column_clauses(parser, "DROP", "IF EXISTS", |parser, if_exists| {
        Ok(ColumnChange::Drop { path: path(parser)?, if_exists })
    })?)
}

fn rename_column(parser: &mut Parser) -> Parsed<Action> {
    let _optional = consume_word(parser, "COLUMN");
    let if_exists = consume_word(parser, "IF EXISTS");
    let path = path(parser)?;
    expect_word(parser, "TO")?;
    columns(vec![ColumnChange::Rename { path, name: parser.parse_identifier()?.value, if_exists }])
}

fn alter_column(parser: &mut Parser) -> Parsed<Action> {
    let _optional = consume_word(parser, "COLUMN");
    let path = path(parser)?;
    if ["TYPE", "SET DATA TYPE", "SET TYPE"].into_iter().any(|words| consume_word(parser, words)) {
        let name = path.last().expect("a path is not empty").clone();
        let column = parse_type(parser, name)?;
        return change(move |planner| {
            let wanted = *column.field(planner)?.field_type;
            Ok(Alteration::Columns(vec![ColumnChange::Widen(path, wanted)]))
        });
    }
    if consume_word(parser, "SET DEFAULT") {
        let default = parse_default(parser)?;
        return change(move |planner| {
            let value = default_value(planner, &default)?;
            Ok(Alteration::Columns(vec![ColumnChange::SetDefault(path, value)]))
        });
    }
    let change = if consume_word(parser, "DROP DEFAULT") {
        ColumnChange::SetDefault(path, ScalarValue::Null)
    } else if consume_word(parser, "DROP NOT NULL") {
        ColumnChange::DropNotNull(path)
    } else if consume_word(parser, "COMMENT") {
        ColumnChange::Comment(path, string(parser)?)
    } else if let Some(position) = position(parser)? {
        ColumnChange::Move(path, position)
    } else {
        let message = "ALTER COLUMN supports only TYPE, DROP NOT NULL, SET DEFAULT, DROP DEFAULT, \
                       COMMENT, FIRST and AFTER";
        return refuse(parser, message);
    };
    columns(vec![change])
}

fn replace_partition_field(parser: &mut Parser) -> Parsed<Action> {
    let old = partition_term(parser)?;
    expect_word(parser, "WITH")?;
    partitioning(PartitionChange::Replace(old, partition_field(parser)?))
}

fn set_partitioning(parser: &mut Parser) -> Parsed<Action> {
    let is_empty = parser.consume_tokens(&[Token::LParen, Token::RParen]);
    let terms = if is_empty { Vec::new() } else { list(parser, partition_field)? };
    partitioning(PartitionChange::Set(terms))
}

fn set_properties(parser: &mut Parser) -> Parsed<Action> {
    let mut options = Options::default();
    options.parse(parser)?;
    let mut alterations = vec![Alteration::Properties(options.properties)];
    alterations
        .extend(options.partitioning.map(PartitionChange::Set).map(Alteration::Partitioning));
    Ok(Action::Change(Box::new(|_| Ok(alterations))))
}

/// As in Spark, a property that is not set is no error, even without `IF EXISTS`.
fn unset_properties(parser: &mut Parser) -> Parsed<Action> {
    let _optional = consume_word(parser, "IF EXISTS");
    let removals = list(parser, property_key)?.into_iter().map(|key| (key, None));
    change(|_| Ok(Alteration::Properties(removals.collect())))
}
