//! Finds a history file for `restore`. Postgres asks for them in order until one is missing, both to find the newest
//! timeline and to number its own. So a number that never reached the archive gets a stand-in if a later one did.

use nilas_wal::history::History;
use nilas_wal::name::FileName;
use serde_json::Value;

use super::super::index::{Index, timeline_of};
use super::server::Server;
use super::{Outcome, Restore};
use crate::exit::Failure;

impl Restore<'_> {
    pub(super) async fn find_history(&self, timeline: u32) -> Result<Outcome, Failure> {
        let marker = self.marker().await?;
        let mut stored = self.archive.load_history(timeline).await?;
        let mut stream = Value::Null;
        if stored.is_none() && !self.server.is_some_and(Server::is_standby) {
            stream = self.flush(&marker).await?;
        }
        let mut has_later = false;
        if stored.is_none() && timeline > 1 {
            let later = self.archive.list_after(&format!("{timeline:08X}")).await?;
            has_later = later.keys().any(|name| timeline_of(name).is_some())
                || stream["timeline"].as_u64() >= Some(timeline.into());
            // A stream archives a history before the WAL of its timeline, so this order misses none.
            stored = self.archive.load_history(timeline).await?;
        }
        let defect = match stored {
            Some(Ok((history, content))) => {
                return Ok(self.weigh_history(timeline, &history, content));
            }
            Some(Err(defect)) => Some(defect),
            None if has_later => None,
            None => return Ok(self.absent()),
        };
        let listing = self.archive.list_after("").await?;
        let mut index =
            Index::of_listing(&self.archive, marker.segment_bytes, listing, None).await?;
        index.add_stream(&stream);
        let timelines = index.timelines();
        let was_archived = timelines.contains(&timeline);
        let defect = defect.or_else(|| index.history(timeline).err().filter(|_| was_archived));
        if let Some(defect) = defect.filter(|_| !self.arguments.allow_incomplete) {
            return Ok(Outcome::Incomplete(defect));
        }
        if self.server.is_some_and(|server| server.can_do_without(self.arguments.name)) {
            return Ok(self.absent());
        }
        Ok(Outcome::Give(stand_in(&index, timeline).into_bytes(), 0))
    }

    fn weigh_history(&self, timeline: u32, archived: &History, content: Vec<u8>) -> Outcome {
        let local = self.server.and_then(|server| server.history(timeline));
        if local.is_some_and(|local| local.fork().is_some() && local != *archived) {
            let (name, location) = (FileName::History(timeline), &self.archive.location);
            return Outcome::Conflict(format!(
                "pg_wal/{name} and {location}/{name} describe different timelines with one number; \
                 check that this is the server's own archive"
            ));
        }
        Outcome::Give(content, 0)
    }
}

/// A history file with the timeline's ancestors, if the history of a later one shows them.
fn stand_in(index: &Index<'_>, timeline: u32) -> String {
    let mut later = index.timelines().into_iter().filter_map(|it| index.contents.history(it));
    let descendant = later.find(|history| history.end_of(timeline).is_some());
    let ancestors = descendant.map_or(&[][..], History::ancestors).iter();
    let lines =
        ancestors.filter(|(it, _)| *it < timeline).map(|(it, end)| format!("{it}\t{end}\t\n"));
    std::iter::once("# The archive does not have this timeline's own file.\n".to_owned())
        .chain(lines)
        .collect()
}
