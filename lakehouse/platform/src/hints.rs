//! Tells the node of each commit to the built-in catalog, so that it need not wait for its next poll.
//! Each hint costs the node a load. So hints are paced, and one that waits covers all further commits to its table.

use std::collections::VecDeque;
use std::time::Duration;

use nilas_catalog::Catalog;
use nilas_http::{AdminToken, Hints};
use nilas_iceberg::catalog::TableName;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::Instant;

use crate::shared::platform::Platform;

/// The time between two hints, once a burst is used up.
const INTERVAL: Duration = Duration::from_millis(50);
const BURST_MAX: u32 = 64;
/// Further tables are left to the node's polls.
const WAITING_MAX: usize = 64;

/// The hints that have yet to be sent.
struct Pacer {
    waiting: VecDeque<TableName>,
    /// When a whole burst is allowed again.
    rested_at: Instant,
}

impl Pacer {
    fn add(&mut self, table: TableName) {
        if self.waiting.len() < WAITING_MAX && !self.waiting.contains(&table) {
            self.waiting.push_back(table);
        }
    }

    fn take_due(&mut self, now: Instant) -> Option<TableName> {
        if self.rested_at >= now + INTERVAL * BURST_MAX {
            return None;
        }
        let table = self.waiting.pop_front()?;
        self.rested_at = self.rested_at.max(now) + INTERVAL;
        Some(table)
    }
}

/// Starts the task that sends the hints.
pub(crate) fn start(platform: &Platform, catalog: &Catalog, admin_token: AdminToken) {
    // The entry's host can be a load balancer's, so only its path shows that it means this catalog. A hint for
    // another catalog with that path only makes the node look.
    let mut entries = platform.config.catalogs.clone();
    entries.retain(|entry| entry.url.trim_end_matches('/').ends_with("/catalog"));
    let hints = Hints::new(&platform.config, platform.transport.clone(), platform.clock.clone());
    hints.sign_with(admin_token);
    let mut changes = catalog.changes();
    tokio::spawn(async move {
        let mut pacer = Pacer { waiting: VecDeque::new(), rested_at: Instant::now() };
        loop {
            tokio::select! {
                change = changes.recv() => match change {
                    Ok(table) => pacer.add(table),
                    Err(RecvError::Lagged(_)) => {}
                    Err(RecvError::Closed) => return,
                },
                () = tokio::time::sleep(INTERVAL), if !pacer.waiting.is_empty() => {}
            }
            while let Some(table) = pacer.take_due(Instant::now()) {
                entries.iter().for_each(|entry| hints.send(entry, &table));
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_burst_one_hint_covers_many_commits() {
        let [busy, quiet] = ["a.busy", "a.quiet"].map(|it| TableName::from_dotted(it).unwrap());
        let now = Instant::now();
        let mut pacer = Pacer { waiting: VecDeque::new(), rested_at: now };
        for commit in 0..1000 {
            pacer.add(busy.clone());
            assert_eq!(pacer.take_due(now).is_some(), commit < BURST_MAX);
        }
        pacer.add(quiet.clone());
        let later = [1, 1, 2, 3].map(|turns| pacer.take_due(now + INTERVAL * turns));
        assert_eq!(later, [Some(busy), None, Some(quiet), None]);
    }
}
