//! The views in the state. A view shares neither its name nor its folder with a table or another view.
//! Maintenance and purges delete only within the folders of tables, so they never meet a view's current file.

use std::sync::Arc;

use nilas_iceberg::catalog::{Namespace, TableName};

use super::{Entry, State, Swap, entries_under, full};
use crate::error::{Kind, Result, bad_request};
use crate::location::Location;

/// Each takes as much of the state as a table.
const VIEWS_MAX: usize = 10_000;

impl State {
    pub(crate) fn views(&self) -> impl Iterator<Item = (&TableName, &Entry)> {
        self.views.iter().map(|(name, entry)| (&**name, &**entry))
    }

    /// In the order of [`State::tables_under`].
    pub(crate) fn views_under(
        &self,
        namespace: &Namespace,
    ) -> impl Iterator<Item = (&TableName, &Entry)> {
        entries_under(&self.views, namespace)
    }

    pub(crate) fn view(&self, name: &TableName) -> Result<&Arc<Entry>> {
        let missing = || Kind::NoSuchView.error(format!("the view {name} does not exist"));
        self.views.get(name).ok_or_else(missing)
    }

    pub(crate) fn check_view_swap(&self, swap: &Swap) -> Result<()> {
        let Swap { name, expected, next } = swap;
        if expected.is_none() {
            self.check_vacant(name)?;
            if self.views.len() >= VIEWS_MAX {
                return Err(full(VIEWS_MAX, "views"));
            }
        } else if self.views.get(name) != expected.as_ref() {
            let message = format!("other commits keep changing the view {name}; try again");
            return Err(Kind::Overtaken.error(message));
        }
        let tables = self.tables().map(|it| it.1).chain(self.dropped.iter().map(|it| &it.entry));
        if tables.flat_map(Entry::folders).any(|it| it.overlaps(&next.location)) {
            return Err(bad_request(format!(
                "{} contains, or lies within, the location of a table or a dropped table; choose a \
                 folder of its own",
                next.location
            )));
        }
        self.check_no_view_in(&next.location, name)
    }

    /// Checks that the table or view `owner` would share `folder` with no other view.
    pub(super) fn check_no_view_in(&self, folder: &Location, owner: &TableName) -> Result<()> {
        if self.views().any(|(name, view)| name != owner && view.location.overlaps(folder)) {
            return Err(bad_request(format!(
                "{folder} contains, or lies within, a view's location; choose a folder of its own"
            )));
        }
        Ok(())
    }

    pub(crate) fn swap_view(&mut self, swap: &Swap) -> Result<()> {
        self.check_view_swap(swap)?;
        self.views.insert(swap.name.clone().into(), Arc::clone(&swap.next));
        Ok(())
    }

    pub(crate) fn rename_view(&mut self, from: &TableName, to: &TableName) -> Result<()> {
        let entry = Arc::clone(self.view(from)?);
        self.check_vacant(to)?;
        self.drop_view(from);
        self.views.insert(to.clone().into(), entry);
        Ok(())
    }

    pub(crate) fn drop_view(&mut self, name: &TableName) {
        self.views.remove(name);
    }
}
