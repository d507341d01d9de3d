//! Decides which tables are watched: those that `include` names, that a listing shows, or that a hint names.
//!
//! Incomplete information removes nothing: a table is dropped only after a 404, or after a complete
//! listing that lacks it.

use std::collections::BTreeSet;
use std::sync::Arc;

use nilas_base::Monotonic;
use nilas_iceberg::catalog::{Listed, Routes, TableName};

use super::{ChannelClosed, Known, SLEEP_MIN, Watcher};
use crate::catalog::event::CatalogEvent;
use crate::catalog::schedule::Task;
use crate::catalog::status::{CatalogCount, TableStatus};

impl Watcher {
    /// Starts to poll the named tables, ahead of the first listing.
    pub(super) async fn start_named(&mut self, routes: Routes) -> Result<(), ChannelClosed> {
        self.routes = Some(Arc::new(routes));
        let now = self.clock.now();
        self.schedule.set(Task::List, now.after(SLEEP_MIN));
        if self.named.clone().into_iter().all(|table| self.adopt(table, now)) {
            return Ok(());
        }
        let cause = "catalog.include names more tables than catalog.tables_max; raise that limit";
        self.report_error(None, cause.to_owned()).await
    }

    /// Polls the named tables whose existence may have changed: a listing can hide a table that loads.
    fn recheck_named(&mut self, listed: &Listed) {
        // If a level or name contains a dot, the listing shows where the namespace really ends.
        let unlisted = self.named.iter().filter(|name| !listed.tables.contains(name));
        let unlisted: BTreeSet<String> = unlisted.map(ToString::to_string).collect();
        let misread =
            listed.tables.iter().map(ToString::to_string).filter(|it| unlisted.contains(it));
        for guess in misread.filter_map(|text| TableName::from_dotted(&text)) {
            self.named.remove(&guess);
            if self.absent.remove(&guess) {
                self.schedule.forget(&Task::Load(guess));
            }
        }
        for table in &self.named {
            let is_seen = self.known.get(table).is_some_and(|known| known.state.is_some());
            if self.absent.contains(table) || (is_seen && listed.is_gone(table)) {
                self.schedule.expedite(Task::Load(table.clone()), self.clock.now());
            }
        }
    }

    pub(super) async fn listed(
        &mut self,
        routes: Routes,
        listed: Listed,
    ) -> Result<(), ChannelClosed> {
        self.status.count(CatalogCount::Listings);
        self.status.succeeded(None, self.clock.wall());
        self.recheck_named(&listed);
        let is_gone = |name: &&TableName| {
            listed.is_gone(name) && !self.named.contains(name) && !self.hinted.contains_key(*name)
        };
        let gone: Vec<TableName> = self.known.keys().filter(is_gone).cloned().collect();
        for table in gone {
            self.drop_table(table).await?;
        }
        let now = self.clock.now();
        for table in listed.tables {
            self.adopt(table, now);
        }
        for cause in &listed.troubles {
            self.report_error(None, cause.clone()).await?;
        }
        let mut shown = self.status.shown();
        let was_listed = shown.is_listed();
        shown.listed_at = Some(self.clock.wall());
        (shown.namespaces, shown.views) = (listed.namespaces, listed.views);
        shown.listing_troubles = listed.troubles;
        if shown.is_listed() && !was_listed {
            self.completed.notify_one();
        }
        self.routes = Some(Arc::new(routes));
        Ok(())
    }

    /// Starts to watch a table, unless it is already watched. Returns false if `tables_max` does not allow it.
    fn adopt(&mut self, table: TableName, now: Monotonic) -> bool {
        let task = Task::Load(table.clone());
        if self.schedule.has(&task) {
            return true;
        }
        if self.known.len() >= self.settings.tables_max && !self.known.contains_key(&table) {
            return false;
        }
        self.track(table);
        self.schedule.set(task, now);
        true
    }

    pub(super) fn track(&mut self, table: TableName) {
        self.status.shown().tables.insert(table.clone(), TableStatus::default());
        self.known.insert(table, Known::default());
    }

    pub(super) fn hint(&mut self, table: TableName) {
        let now = self.clock.now();
        if self.routes.is_none() {
            self.schedule.expedite(Task::List, now);
        } else if self.settings.wants(&table) && self.adopt(table.clone(), now) {
            self.hinted.insert(table.clone(), now);
            self.schedule.expedite(Task::Load(table), now);
        }
    }

    pub(super) async fn drop_table(&mut self, table: TableName) -> Result<(), ChannelClosed> {
        let was_seen = self.known.remove(&table).is_some_and(|known| known.state.is_some());
        if was_seen {
            self.changed(&table, None);
        }
        self.schedule.quick.forget(&table);
        if !self.named.contains(&table) {
            self.schedule.forget(&Task::Load(table.clone()));
        } else if self.absent.insert(table.clone()) {
            tracing::warn!(
                catalog = &*self.name,
                table = table.to_string(),
                "catalog.include names a table that does not exist; polling until it is created"
            );
        }
        self.hinted.remove(&table);
        self.schedule.forget(&Task::Renew(table.clone()));
        if self.status.shown().tables.remove(&table).is_some() {
            self.completed.notify_one();
        }
        if !was_seen {
            return Ok(());
        }
        self.status.count(CatalogCount::TablesGone);
        self.emit(CatalogEvent::TableGone { catalog: Arc::clone(&self.name), table }).await
    }
}
