//! Compares the bucket with the database. On each timeline, the archive must hold every byte up to the highest position
//! that a node has reported as flushed, and no file may hold anything else than that timeline's WAL.

use bytes::Bytes;
use nilas_wal::name::{FileName, SegmentSize};

use super::database::{Database, SEGMENT_BYTES};
use super::location;

/// The content of an archived file. Nothing else here knows how files are stored.
fn read(database: &Database, name: FileName) -> Option<Bytes> {
    let bucket = database.model.bucket.borrow();
    bucket.objects.get(&location().key(name)).map(|object| object.bytes.clone())
}

pub(crate) fn check(database: &Database) -> Result<(), String> {
    let (size, mut complete) = (SegmentSize::try_from(SEGMENT_BYTES)?, 0);
    for (number, timeline) in (1..).zip(database.timelines.borrow().iter()) {
        let mut start = size.round_down(timeline.fork);
        let history = read(database, FileName::History(number));
        let has_history = history.is_some_and(|it| it == database.history(number as usize));
        if number > 1 && timeline.acknowledged > start && !has_history {
            return Err(format!("the archive lacks the history of timeline {number}"));
        }
        while start < timeline.end() {
            let (segment, wal) = (size.segment(number, start), timeline.since(start));
            let files = [FileName::Segment(segment), FileName::Partial(segment)];
            let [whole, partial] = files.map(|name| read(database, name));
            let is_cut = whole.as_ref().is_some_and(|it| it.len() as u64 != SEGMENT_BYTES);
            if is_cut || whole.iter().chain(&partial).any(|file| !wal.starts_with(file)) {
                return Err(format!("the archive has wrong content for {segment}"));
            }
            complete += u64::from(whole.is_some());
            let archived = start.after(whole.or(partial).map_or(0, |file| file.len() as u64));
            if archived < timeline.acknowledged.min(size.end(segment)) {
                return Err(format!(
                    "acknowledged WAL is lost: timeline {number} was reported as flushed up to {}, \
                     but the archive ends at {archived}",
                    timeline.acknowledged
                ));
            }
            start = size.end(segment);
        }
    }
    database.coverage.borrow_mut().segments = complete;
    Ok(())
}
