//! `ALTER TABLE` and the procedures for rollback. This module completes a statement with what needs the request:
//! the names of tables, the types of columns, and the values of expressions. `write` then plans and commits it.

mod grammar;
mod history;

use std::sync::Arc;

use datafusion::sql::sqlparser::ast::{Ident, ObjectName, ObjectNamePart};

pub(crate) use self::grammar::{parse_alter, parse_comment};
pub(crate) use self::history::parse_call;
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Access, Freshness, TableName};
use crate::service::Query;
use crate::sql::planning::names;
use crate::sql::planning::planner::{Parameters, Planner};
use crate::sql::syntax::grammar::Parsed;
use crate::write::{self, Alteration};

/// A statement that changes one table.
pub(crate) struct AlterTable {
    table: ObjectName,
    if_exists: bool,
    action: Action,
}

enum Action {
    Rename(ObjectName),
    Change(Completion),
}

/// Computes the types and values in a statement, which need the request.
type Completion = Box<dyn FnOnce(&Planner) -> Result<Vec<Alteration>> + Send + Sync>;

/// An action that makes one alteration.
fn change(
    complete: impl FnOnce(&Planner) -> Result<Alteration> + Send + Sync + 'static,
) -> Parsed<Action> {
    Ok(Action::Change(Box::new(|planner| Ok(vec![complete(planner)?]))))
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
    match statement.action {
        Action::Rename(to) => write::rename_table(query, &name, &new_name(query, &name, to)?).await,
        Action::Change(complete) => {
            let alterations = complete(&Planner::new(query, parameters))?;
            write::alter_table(query, &name, &alterations).await
        }
    }
}

/// What a new name leaves out is taken from the old one, and not from the request's defaults.
pub(super) fn new_name(query: &Query, old: &TableName, mut new: ObjectName) -> Result<TableName> {
    let missing = 3usize.saturating_sub(new.0.len());
    let outer = [old.catalog.clone(), old.namespace.join(".")].into_iter().take(missing);
    new.0.splice(..0, outer.map(|part| ObjectNamePart::Identifier(Ident::with_quote('"', part))));
    names::target(query, &new)
}
