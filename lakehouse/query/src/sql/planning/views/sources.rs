//! The tables and views of one statement. Each is loaded once, so the statement and all its views read the same snapshot.
//! The catalog is asked for a view only if it has no table of that name, so a table costs no further request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use datafusion::catalog::TableProvider;
use futures::future::try_join_all;

use super::StoredColumns;
use crate::error::{ErrorKind, Result};
use crate::lakehouse::{Access, NameDefaults, Table, TableName, ViewDefinition};
use crate::service::Query;
use crate::sql::planning::names::{Reference, View};
use crate::sql::syntax::{invalid_at, located};

/// Each level is analysed with all those within it.
const DEPTH_MAX: usize = 32;
const USES_MAX: usize = 1000;

/// What the planners of one statement share.
pub(crate) struct Sources {
    /// The snapshots that they read.
    pub snapshots: Vec<(TableName, Option<i64>)>,
    loaded: BTreeMap<TableName, Source>,
    request_defaults: NameDefaults,
    /// The views that are being planned, outermost first.
    open: Vec<ViewUse>,
    uses: usize,
}

enum Source {
    Table(Arc<Table>),
    View(Arc<ViewDefinition>),
}

struct ViewUse {
    name: TableName,
    defaults: NameDefaults,
    number: usize,
    stored: StoredColumns,
}

impl Sources {
    pub(crate) fn new(query: &Query) -> Self {
        Self {
            snapshots: Vec::new(),
            loaded: BTreeMap::new(),
            request_defaults: query.options.defaults.clone(),
            open: Vec::new(),
            uses: 0,
        }
    }

    /// Makes the statement read this version of a table.
    pub(crate) fn add_table(&mut self, table: &Arc<Table>) {
        self.loaded.insert(table.name.clone(), Source::Table(Arc::clone(table)));
    }

    /// What completes the names in the text that is being planned.
    pub(crate) fn defaults(&self) -> &NameDefaults {
        self.open.last().map_or(&self.request_defaults, |view| &view.defaults)
    }

    /// Loads what that text names.
    pub(crate) async fn load(&mut self, query: &Query, references: &[Reference]) -> Result<()> {
        let (mut loads, mut seen) = (Vec::new(), BTreeSet::new());
        for reference in references {
            let Reference { name, view, span, .. } = reference;
            if self.open.iter().any(|view| view.name == *name) {
                let message = format!("the view {name} refers to itself; break the cycle");
                return Err(invalid_at(message, *span));
            }
            if !matches!(view, View::Listing(_) | View::Journal)
                && !self.loaded.contains_key(name)
                && seen.insert(name)
            {
                loads.push(load_source(query, reference));
            }
        }
        self.loaded.extend(try_join_all(loads).await?);
        for Reference { name, view, span, call } in references {
            if self.view(name).is_some() && (*view != View::Current || call.is_some()) {
                let message = format!(
                    "{name} is a view, which has no snapshots, files or indexes; name a table"
                );
                return Err(invalid_at(message, *span));
            }
        }
        Ok(())
    }

    pub(crate) fn table(&self, name: &TableName) -> Result<Arc<Table>> {
        match self.loaded.get(name) {
            Some(Source::Table(table)) => Ok(Arc::clone(table)),
            _ => Err(ErrorKind::Internal.error("a table was not loaded")),
        }
    }

    pub(crate) fn view(&self, name: &TableName) -> Option<Arc<ViewDefinition>> {
        match self.loaded.get(name)? {
            Source::View(view) => Some(Arc::clone(view)),
            Source::Table(_) => None,
        }
    }

    /// Shows a view its sources with the columns that they had when it was defined, or notes those of a new view.
    pub(crate) fn adapt_to_view(
        &mut self,
        providers: &mut [(TableName, Arc<dyn TableProvider>)],
    ) -> Result<()> {
        let Some(view) = self.open.last_mut() else { return Ok(()) };
        for (index, (name, provider)) in providers.iter_mut().enumerate() {
            // DataFusion takes scans with the same name for the same rows, and each text numbers its scans from 1.
            name.table += &format!(" in view {}", view.number);
            view.stored.adapt(index, name, provider)?;
        }
        Ok(())
    }

    pub(crate) fn enter(
        &mut self,
        name: &TableName,
        defaults: &NameDefaults,
        stored: StoredColumns,
    ) -> Result<()> {
        self.uses += 1;
        if self.open.len() >= DEPTH_MAX || self.uses > USES_MAX {
            return Err(ErrorKind::InvalidSql.error(format!(
                "a statement can use views {USES_MAX} times, nested {DEPTH_MAX} deep; store a part \
                 with CREATE TABLE AS"
            )));
        }
        self.open.push(ViewUse {
            name: name.clone(),
            defaults: defaults.clone(),
            number: self.uses,
            stored,
        });
        Ok(())
    }

    pub(crate) fn leave(&mut self) -> StoredColumns {
        self.open.pop().map(|view| view.stored).unwrap_or_default()
    }
}

async fn load_source(query: &Query, reference: &Reference) -> Result<(TableName, Source)> {
    let name = reference.name.clone();
    let table = query.load(&name, Access::Read).await;
    let missing = match table {
        Err(error) if error.kind == ErrorKind::NotFound => error,
        table => return Ok((name, Source::Table(table?))),
    };
    let view = Box::pin(query.service.lakehouse.view(&query.caller, &name)).await;
    match view {
        Err(error) if error.kind == ErrorKind::NotFound => Err(located(missing, reference.span)),
        view => Ok((name, Source::View(Arc::new(view?.definition?)))),
    }
}
