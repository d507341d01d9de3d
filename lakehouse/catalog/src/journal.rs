//! The record of what has been expired, deleted, dropped and purged, with the time, the reason and the key that asked.
//!
//! An event is stored just before its step, and withdrawn if the step is refused. A process that is killed in between
//! therefore leaves an event too many, and never one too few. Events go into immutable objects (`segments`) and not
//! into the catalog's state, so a commit that retires nothing pays nothing.
//!
//! A step never fails for want of its event, since a full disk could then not be freed. The event waits in memory.

mod event;
mod pages;
mod segments;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use object_store::path::Path;

pub(crate) use self::event::{Action, Actor, Event, random_id};
pub(crate) use self::pages::{Page, Selection};
use self::segments::Segments;
use crate::error::{Kind, Result};
use crate::lake_clock::LakeClock;
use crate::storage::Storage;

const WRITE_TIME_MAX: Duration = Duration::from_secs(10);
/// Counts files and snapshots. Beyond it, the oldest events go to the log instead.
const ITEMS_WAITING_MAX: usize = 50_000;
const EVENTS_PER_FLUSH_MAX: usize = 2000;
/// Small segments are merged after this many writes.
const WRITES_PER_MERGE: usize = 16;

pub(crate) struct Journal {
    segments: Segments,
    waiting: Mutex<Waiting>,
    /// Held during a flush, so that a reader which waits for it misses nothing.
    flushing: tokio::sync::Mutex<()>,
    writes_since_merge: AtomicUsize,
}

#[derive(Default)]
struct Waiting {
    events: VecDeque<Event>,
    items: usize,
}

impl Journal {
    pub(crate) fn new(storage: Storage) -> Self {
        Self {
            segments: Segments::new(storage),
            waiting: Mutex::default(),
            flushing: tokio::sync::Mutex::default(),
            // A lake that is often restarted must merge too.
            writes_since_merge: AtomicUsize::new(WRITES_PER_MERGE - 1),
        }
    }

    /// Stores the events, and then takes the step. They stay unless it has certainly failed.
    pub(crate) async fn record<T>(
        &self,
        events: Vec<Event>,
        step: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        if events.is_empty() {
            return step.await;
        }
        let written = self.write(&events).await;
        let outcome = step.await;
        let is_refused = outcome.as_ref().is_err_and(|error| !error.may_have_applied());
        match written {
            Ok(segment) if is_refused => self.segments.delete(&segment).await.unwrap_or_default(),
            Err(error) if !is_refused => {
                tracing::warn!("a journal entry waits in memory: {}", error.message);
                events.into_iter().for_each(|event| self.defer(event));
            }
            _ => {}
        }
        outcome
    }

    /// Stores an event with the next flush.
    pub(crate) fn defer(&self, event: Event) {
        let mut waiting = self.waiting();
        waiting.items += event.items.len();
        waiting.events.push_back(event);
        while waiting.items > ITEMS_WAITING_MAX
            && let Some(oldest) = waiting.pop()
        {
            tracing::warn!("the journal cannot be written, and loses {}", oldest.to_json());
        }
    }

    /// The newest events that `selection` admits.
    pub(crate) async fn page(&self, selection: &Selection<'_>) -> Result<Page> {
        // Events that cannot be stored are read from memory.
        let _ = self.flush().await;
        let waiting = Vec::from_iter(self.waiting().events.iter().cloned());
        pages::read(&self.segments, selection, waiting).await
    }

    /// Stores the events that wait, and keeps the journal within its bounds. It never returns.
    pub(crate) async fn run(&self, clock: &LakeClock) {
        let mut has_failed = false;
        loop {
            tokio::time::sleep(clock.tick).await;
            let mut outcome = self.flush().await;
            if outcome.is_ok() && self.writes_since_merge.load(Relaxed) >= WRITES_PER_MERGE {
                self.writes_since_merge.store(0, Relaxed);
                outcome = self.segments.merge_and_trim(clock.latest_ms()).await;
            }
            if let Err(error) = &outcome
                && !has_failed
            {
                tracing::warn!("the journal is behind, and tries again: {}", error.message);
            }
            has_failed = outcome.is_err();
        }
    }

    pub(crate) async fn flush(&self) -> Result<()> {
        let _flushing = self.flushing.lock().await;
        let mut left = self.waiting().events.len();
        while left > 0 {
            let count = left.min(EVENTS_PER_FLUSH_MAX);
            let events = Vec::from_iter(self.waiting().events.iter().take(count).cloned());
            self.write(&events).await?;
            let mut waiting = self.waiting();
            for event in &events {
                // `defer` may have pushed it out meanwhile.
                if waiting.events.front().is_some_and(|it| it.id == event.id) {
                    waiting.pop();
                }
            }
            left = (left - count).min(waiting.events.len());
        }
        Ok(())
    }

    async fn write(&self, events: &[Event]) -> Result<Path> {
        self.writes_since_merge.fetch_add(1, Relaxed);
        let written = tokio::time::timeout(WRITE_TIME_MAX, self.segments.write(events)).await;
        written.unwrap_or_else(|_| Err(Kind::Unavailable.error("the node is too slow")))
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Waiting {
    fn pop(&mut self) -> Option<Event> {
        let event = self.events.pop_front()?;
        self.items -= event.items.len();
        Some(event)
    }
}
