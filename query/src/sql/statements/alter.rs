//! `ALTER TABLE` and the procedures for rollback. This module completes a statement with what needs the request:
//! the names of tables, the types of columns, and the values of expressions. `write` then plans and commits it.

mod grammar;
mod history;

use std::sync::Arc;

use datafusion::sql::sqlparser::ast::{Expr, Ident, ObjectName, ObjectNamePart};

pub use self::grammar::{parse_alter, parse_comment};
pub use self::history::parse_call;
use super::columns::{Column, default_value};
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Access, Freshness, TableName};
use crate::service::Query;
use crate::sql::planning::names::{self, View};
use crate::sql::planning::planner::{Parameters, Planner};
use crate::write::{self, Alteration, ColumnChange, Existing, Position, Reference, ReferenceKind};

/// A statement that changes one table.
pub struct AlterTable {
    table: ObjectName,
    if_exists: bool,
    action: Action,
}

enum Action {
    Rename(ObjectName),
    AddColumns(Vec<NewColumn>),
    SetType(Vec<Ident>, Column),
    SetDefault(Vec<Ident>, Box<Expr>),
    FastForward {
        branch: String,
        view: View,
    },
    SetReference {
        kind: ReferenceKind,
        name: String,
        view: View,
        retention_ms: Option<i64>,
        existing: Existing,
    },
    Rollback {
        view: View,
        only_to_ancestor: bool,
    },
    /// What needs nothing from the request.
    Complete(Vec<Alteration>),
}

struct NewColumn {
    parent: Vec<Ident>,
    column: Column,
    position: Position,
    if_not_exists: bool,
}

/// Returns when the change has been committed.
pub(crate) async fn execute(
    query: &Arc<Query>,
    statement: AlterTable,
    parameters: &Parameters,
) -> Result<()> {
    let name = names::target(query, &statement.table)?;
    if statement.if_exists {
        let lakehouse = &query.service.lakehouse;
        let loaded =
            lakehouse.load(&query.caller, &name, Access::Write, Freshness::Revalidate).await;
        if loaded.is_err_and(|error| error.kind == ErrorKind::NotFound) {
            return Ok(());
        }
    }
    let planner = Planner::new(query, parameters);
    let alterations = match statement.action {
        Action::Rename(to) => {
            return write::rename_table(query, &name, &new_name(query, &name, to)?).await;
        }
        Action::AddColumns(columns) => {
            let changes = columns.into_iter().map(|new| {
                let NewColumn { parent, column, position, if_not_exists } = new;
                let field = column.field(&planner)?;
                Ok(ColumnChange::Add { parent, field, position, if_not_exists })
            });
            vec![Alteration::Columns(changes.collect::<Result<_>>()?)]
        }
        Action::SetType(path, column) => {
            let wanted = *column.field(&planner)?.field_type;
            vec![Alteration::Columns(vec![ColumnChange::Widen(path, wanted)])]
        }
        Action::SetDefault(path, value) => {
            let value = default_value(&planner, &value)?;
            vec![Alteration::Columns(vec![ColumnChange::SetDefault(path, value)])]
        }
        Action::FastForward { branch, view } => {
            vec![Alteration::FastForward { branch, version: planner.version(view, true)? }]
        }
        Action::SetReference { kind, name, view, retention_ms, existing } => {
            let version = planner.version(view, true)?;
            vec![Alteration::SetReference(Reference {
                kind,
                name,
                version,
                retention_ms,
                existing,
            })]
        }
        Action::Rollback { view, only_to_ancestor } => {
            vec![Alteration::Rollback { version: planner.version(view, true)?, only_to_ancestor }]
        }
        Action::Complete(alterations) => alterations,
    };
    write::alter_table(query, &name, &alterations).await
}

/// What a new name leaves out is taken from the old one, and not from the request's defaults.
pub(super) fn new_name(query: &Query, old: &TableName, mut new: ObjectName) -> Result<TableName> {
    let missing = 3usize.saturating_sub(new.0.len());
    let outer = [old.catalog.clone(), old.namespace.join(".")].into_iter().take(missing);
    new.0.splice(..0, outer.map(|part| ObjectNamePart::Identifier(Ident::with_quote('"', part))));
    names::target(query, &new)
}
