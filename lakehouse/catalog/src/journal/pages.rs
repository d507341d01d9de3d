//! Reads the journal in pages, newest first. A page ends at an event's time and ID, which no merge changes.

use std::collections::BTreeMap;

use futures::future::try_join_all;
use nilas_http::caller::NodeKey;
use nilas_service::access::Mode;

use super::Event;
use super::segments::{REQUESTS_IN_FLIGHT_MAX, Segments};
use crate::access::covers;
use crate::error::{Kind, Result};

/// How often merges may remove a segment between the listing and its read.
const ATTEMPTS_MAX: usize = 10;

/// An event's time and ID.
pub(crate) type Position = (i64, String);

/// Which events a page has.
pub(crate) struct Selection<'a> {
    /// It sees the tables that it could have dropped.
    pub(crate) key: &'a NodeKey,
    pub(crate) since_ms: i64,
    pub(crate) before: Position,
    /// The levels of a namespace and a name, with dots between them.
    pub(crate) table: Option<String>,
    /// A part of a file's location or of a snapshot's ID.
    pub(crate) text: Option<String>,
    /// A page ends with the event that reaches this many files and snapshots.
    pub(crate) items_min: usize,
}

#[derive(Default)]
pub(crate) struct Page {
    events: BTreeMap<Position, Event>,
    items: usize,
}

impl Selection<'_> {
    fn admits(&self, event: &Event) -> bool {
        let is_named =
            |name: &String| *name == format!("{}.{}", event.namespace.join("."), event.name);
        event.time_ms >= self.since_ms
            && (event.time_ms, &event.id) < (self.before.0, &self.before.1)
            && self.table.as_ref().is_none_or(is_named)
            && covers(self.key, &event.location, Mode::Admin)
    }
}

impl Page {
    /// Newest first.
    pub(crate) fn events(&self) -> impl Iterator<Item = &Event> {
        self.events.values().rev()
    }

    /// Where the next page begins, if this one is full.
    pub(crate) fn next(&self, selection: &Selection<'_>) -> Option<&Position> {
        self.events.keys().next().filter(|_| self.items >= selection.items_min)
    }

    fn add(&mut self, mut event: Event, selection: &Selection<'_>) {
        if !selection.admits(&event) {
            return;
        }
        if let Some(text) = &selection.text {
            event.keep_items_with(text);
        }
        let (count, position) = (event.items.len(), (event.time_ms, event.id.clone()));
        if count > 0 && self.events.insert(position, event).is_none() {
            self.items += count;
        }
        while let Some(oldest) = self.events.first_entry()
            && self.items - oldest.get().items.len() >= selection.items_min
        {
            self.items -= oldest.remove().items.len();
        }
    }

    /// Returns false if a segment has gone.
    async fn fill(&mut self, segments: &Segments, selection: &Selection<'_>) -> Result<bool> {
        let mut listed = segments.list().await?;
        listed.retain(|it| it.last_ms >= selection.since_ms && it.first_ms <= selection.before.0);
        listed.reverse();
        for batch in listed.chunks(REQUESTS_IN_FLIGHT_MAX) {
            if self.next(selection).is_some_and(|(time_ms, _)| batch[0].last_ms < *time_ms) {
                break;
            }
            let reads = Vec::from_iter(batch.iter().map(|it| segments.read(&it.path)));
            for (segment, content) in batch.iter().zip(try_join_all(reads).await?) {
                let Some(content) = content else { return Ok(false) };
                for line in content.split(|byte| *byte == b'\n').filter(|it| !it.is_empty()) {
                    match serde_json::from_slice(line) {
                        Ok(event) => self.add(event, selection),
                        Err(error) => tracing::warn!("{} lacks an event: {error}", segment.path),
                    }
                }
            }
        }
        Ok(true)
    }
}

pub(super) async fn read(
    segments: &Segments,
    selection: &Selection<'_>,
    waiting: Vec<Event>,
) -> Result<Page> {
    let mut page = Page::default();
    waiting.into_iter().for_each(|event| page.add(event, selection));
    for _ in 0..ATTEMPTS_MAX {
        if page.fill(segments, selection).await? {
            return Ok(page);
        }
    }
    Err(Kind::Unavailable.error("the journal is being merged; try again"))
}
