//! Removes from a queue's batch the messages that the worker has handled already.
//!
//! A restored Postgres delivers old messages again in other batches, and gives their offsets to new messages. So a
//! message is known by its offset and its time together. Failed batches leave gaps, which a retry can fill later.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::positions::{Place, Position, Positions};
use super::{Delivery, Work, started, store, unreadable};
use crate::shared::cloud_event::CloudEvent;
use crate::shared::error::Result;
use crate::shared::logs::Kind;
use crate::shared::record::Record;
use crate::workers::Workers;
use crate::workers::attempt::{Attempt, late};
use crate::workers::queues::{self, Batch};

/// A position has at most 5 KB. Only a backup from before this many gaps could repeat messages.
const RANGES_MAX: usize = 64;

/// Messages with consecutive offsets. Both pairs are the lowest and the highest value.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Range {
    offsets: [i64; 2],
    sent_at_us: [i64; 2],
}

/// The range that grew last is at the end.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Handled(Vec<Range>);

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct MessageId {
    pub offset: i64,
    pub sent_at: Timestamp,
}

impl Range {
    fn covers(&self, other: &Range) -> bool {
        let spans = |outer: [i64; 2], inner: [i64; 2]| outer[0] <= inner[0] && inner[1] <= outer[1];
        spans(self.offsets, other.offsets) && spans(self.sent_at_us, other.sent_at_us)
    }

    fn contains(&self, message: MessageId) -> bool {
        (self.offsets[0]..=self.offsets[1]).contains(&message.offset)
            && (self.sent_at_us[0]..=self.sent_at_us[1]).contains(&message.sent_at.as_microsecond())
    }
}

impl Handled {
    pub(super) fn contains(&self, message: MessageId) -> bool {
        self.0.iter().any(|it| it.contains(message))
    }

    /// Whether it has a later message. A higher offset with an earlier time stems from before a restore.
    fn has_passed(&self, message: MessageId) -> bool {
        let time = message.sent_at.as_microsecond();
        self.0.iter().any(|it| it.offsets[1] > message.offset && it.sent_at_us[1] >= time)
    }

    fn of(positions: &Positions, queue: &str) -> Handled {
        let mut handled = match positions.get(queue) {
            Some(Position { at: Place::Queue(handled), .. }) => handled.clone(),
            _ => Handled::default(),
        };
        for position in positions.committed(queue) {
            if let Place::Queue(other) = &position.at {
                handled.include(other);
            }
        }
        handled
    }

    /// Adds the messages of another copy. A late commit can have some that a later run without rows never saw.
    fn include(&mut self, other: &Handled) {
        for range in other.0.iter().rev() {
            if self.0.iter().any(|it| it.covers(range)) {
                continue;
            }
            let count = self.0.len();
            self.0.retain(|it| !range.covers(it));
            if self.0.len() < count {
                self.0.push(*range);
            } else if count < RANGES_MAX {
                self.0.insert(0, *range);
            }
        }
    }

    /// Returns whether the message is new. `previous` is the one before it in the queue, unless that has expired.
    fn insert(&mut self, message: MessageId, previous: Option<MessageId>) -> bool {
        if self.contains(message) {
            return false;
        }
        let (offset, time) = (message.offset, message.sent_at.as_microsecond());
        let adjacent = self.0.iter().position(|range| {
            range.offsets[1] + 1 == offset && previous.is_some_and(|it| range.contains(it))
        });
        let range = match adjacent.map(|index| self.0.remove(index)) {
            Some(Range { offsets: [first, _], sent_at_us: [earliest, latest] }) => Range {
                offsets: [first, offset],
                sent_at_us: [earliest.min(time), latest.max(time)],
            },
            None => Range { offsets: [offset; 2], sent_at_us: [time; 2] },
        };
        self.0.push(range);
        if self.0.len() > RANGES_MAX {
            self.0.remove(0);
        }
        true
    }
}

pub(super) async fn decide(attempt: &Attempt<'_>) -> Result<Work> {
    let job = store::job(attempt).await?;
    // Anyone can post an event of this type.
    if !job.is_batch {
        return Ok(Work::Unordered);
    }
    let event: CloudEvent = serde_json::from_str(attempt.event).map_err(unreadable)?;
    let data = event.data.as_ref().map_or("", |it| it.get());
    let Batch::<Box<RawValue>> { queue, missed, messages } =
        serde_json::from_str(data).map_err(unreadable)?;
    let mut positions = Positions::load(attempt.workers, &attempt.deployed.record).await?;
    let mut handled = Handled::of(&positions, &queue);
    if positions.undone_output(&queue).is_some() {
        if let Some(work) = after_loss(attempt, &mut positions, &queue, &handled).await? {
            return Ok(work);
        }
    } else if attempt.number > 1 {
        store::update_job(attempt, "stops_queue = false").await?;
    }
    let before = handled.clone();
    let (mut previous, mut new, mut ids) = (None, Vec::new(), Vec::new());
    for message in messages {
        let id: MessageId = serde_json::from_str(message.get()).map_err(unreadable)?;
        if previous.is_none() {
            previous = message_at(attempt, &queue, id.offset - 1).await?;
        }
        if handled.insert(id, previous.replace(id)) {
            new.push(message);
            ids.push(id);
        }
    }
    let is_late = ids.first().is_some_and(|it| before.has_passed(*it));
    if is_late && !job.is_forced && attempt.deployed.record.overwrites_rows() {
        return Ok(Work::Stop(late::refusal(attempt.run_id)));
    }
    if let Some(cause) = started::note(attempt, &queue, &ids, &before).await? {
        return Ok(Work::Stop(cause));
    }
    if missed > 0 && !attempt.has_run {
        let message =
            format!("{missed} earlier messages of {queue} expired before this worker got them");
        attempt.log.write(Kind::Warning, message).await;
    }
    let advance = positions.advance(&queue, Place::Queue(handled));
    if new.is_empty() {
        return Ok(Work::Done);
    }
    let mut members: BTreeMap<String, Box<RawValue>> =
        serde_json::from_str(data).map_err(unreadable)?;
    members.insert("messages".to_owned(), to_raw_value(&new).map_err(unreadable)?);
    let event = event.with_data(&members).to_json();
    Ok(Work::Deliver(Box::new(Delivery { event, identity: attempt.identity.to_owned(), advance })))
}

/// Handles an output that has lost rows. Returns `None` if the batch can run, since an operator has accepted the loss.
async fn after_loss(
    attempt: &Attempt<'_>,
    positions: &mut Positions,
    queue: &str,
    handled: &Handled,
) -> Result<Option<Work>> {
    let Some(table) = positions.undone_output(queue) else { return Ok(None) };
    let (workers, record) = (attempt.workers, &attempt.deployed.record);
    let can_repeat = record.writes_only_outputs();
    let are_new = positions.are_outputs_new(queue);
    let is_rebuild = can_repeat && are_new && positions.are_outputs_empty();
    let remedy = match (can_repeat, are_new) {
        (true, true) => "leave it empty to get the queue's messages again".to_owned(),
        (true, false) => format!(
            "if the queue still has all messages, drop {}, deploy it again",
            record.written_names()
        ),
        (false, _) => "send those again".to_owned(),
    };
    let cause = format!(
        "{table} has lost the rows of earlier messages, or some of their values; restore them, or \
         {remedy}, and continue with `nilas retry {}`",
        attempt.run_id
    );
    // Whoever has created a table by hand may be about to copy the old rows into it.
    if !(is_rebuild && positions.has_deploy_created_outputs()) && stop_once(attempt, &cause).await?
    {
        return Ok(Some(Work::Stop(cause)));
    }
    let mut remaining = handled.clone();
    if is_rebuild {
        let message = format!("{table} is new, so the messages of {queue} are delivered again");
        attempt.log.write(Kind::Warning, message).await;
        let oldest_us = remaining.0.drain(..).map(|it| it.sent_at_us[0]).min();
        let oldest = oldest_us.and_then(|it| Timestamp::from_microsecond(it).ok());
        queues::rewind(workers, &record.name, queue, oldest).await?;
    }
    positions.store(workers, queue, positions.next(Place::Queue(remaining))).await?;
    Ok(is_rebuild.then_some(Work::Done))
}

/// False if a position is full, and so may have dropped its oldest messages.
pub(crate) async fn remembers_all_messages(workers: &Workers, record: &Record) -> Result<bool> {
    let positions = Positions::load(workers, record).await?;
    let is_full = |it: &Position| matches!(&it.at, Place::Queue(all) if all.0.len() >= RANGES_MAX);
    let has_full = positions.streams().filter_map(|stream| positions.get(stream)).any(is_full);
    Ok(!has_full)
}

/// Makes the job's failure stop its queue, unless it has failed with that cause before, and so was retried by hand.
pub(super) async fn stop_once(attempt: &Attempt<'_>, cause: &str) -> Result<bool> {
    let update = "UPDATE jobs SET stops_queue = (error IS DISTINCT FROM $3)
        WHERE id = $1 AND generation = $2 RETURNING stops_queue";
    let client = attempt.workers.database.client().await?;
    let row = client.query_opt(update, &[&attempt.run_id, &attempt.number, &cause]).await?;
    Ok(row.is_none_or(|row| row.get(0)))
}

async fn message_at(attempt: &Attempt<'_>, queue: &str, offset: i64) -> Result<Option<MessageId>> {
    let select = r#"SELECT sent_at FROM queue_messages WHERE queue = $1 AND "offset" = $2"#;
    let row =
        attempt.workers.database.client().await?.query_opt(select, &[&queue, &offset]).await?;
    Ok(row.map(|row| MessageId { offset, sent_at: row.get(0) }))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_late_commit_of_a_split_batch_covers_its_other_half() {
        let [first, second] =
            [1, 2].map(|offset| MessageId { offset, sent_at: Timestamp::UNIX_EPOCH });
        let mut half = Handled::default();
        half.insert(first, None);
        let mut whole = half.clone();
        whole.insert(second, Some(first));
        half.include(&whole);
        assert!(!half.insert(second, Some(first)));
        assert_eq!(half.0.len(), 1);
    }

    proptest! {
        #[test]
        fn each_message_is_new_once_through_gaps_and_restores(
            actions in prop::collection::vec((0..8, any::<prop::sample::Index>()), 1..RANGES_MAX),
        ) {
            let (mut handled, mut model) = (Handled::default(), BTreeSet::new());
            let mut log: Vec<MessageId> = Vec::new();
            for (second, (action, index)) in (1_i64..).zip(actions) {
                if action < 3 || log.is_empty() {
                    log.push(MessageId { offset: log.len() as i64 + 1, sent_at: Timestamp::from_second(second).unwrap() });
                } else if action == 3 {
                    log.truncate(index.index(log.len()));
                } else {
                    let index = index.index(log.len());
                    let previous = log[..index].last().copied();
                    prop_assert_eq!(handled.insert(log[index], previous), model.insert(log[index].sent_at));
                }
            }
        }
    }
}
