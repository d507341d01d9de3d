//! Recovers one log for a claimed term, on the shard that will write it: fences the replicas of the last active term,
//! reads the longest of their copies, and has all new replicas sync it.

use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use nilas_ec::layout::{ClosedLog, Document, Fallback, Term};
use nilas_ec::log::{Entry, Writer};
use nilas_ec::message::{Refusal, Request, Response};
use nilas_ec::mutation::Loss;
use nilas_ec::wire::{self, Payload};
use nilas_ec::{StoreId, StreamId};

use super::survey::{Source, Survey};
use crate::transport::{REQUEST_TIME_MAX, SendError};
use crate::{Local, Log, NotConfirmed};

/// A term that is ready to be activated.
pub(super) struct Recovered {
    pub(super) stream: StreamId,
    pub(super) term: Term,
    /// What the layout must record with it.
    pub(super) fallback: Option<Fallback>,
}

/// The records that a new term adopts.
#[derive(Default)]
struct Records {
    start: u64,
    entries: Vec<Entry>,
}

impl Records {
    fn of_closed(closed: &ClosedLog) -> Records {
        let records = closed.records.iter().map(|record| Payload(record.clone().into()));
        let entries = records.map(|record| Entry { blobs: Vec::new(), record }).collect();
        Records { start: closed.start, entries }
    }

    fn end(&self) -> u64 {
        self.start + self.entries.len() as u64
    }
}

impl Local {
    /// Leaves the log in `recovered`, from where [`Local::end_recovery`] takes it. `document` has the term's claim.
    pub(super) async fn recover(
        self: &Rc<Self>,
        stream: StreamId,
        document: &Document,
        term: Term,
    ) -> Option<Recovered> {
        let entry = &document.layout.logs[&stream];
        assert_eq!(term.replicas[0].store, self.node.superblock.store, "the owner is a replica");
        assert!(entry.active.iter().all(|active| active.term < term.term), "terms only rise");
        let is_own = document.last_writer(stream).is_some_and(|it| it.store == term.owner.store);
        if let Some(log) = self.open_log(stream).filter(|_| stream.is_named() && is_own) {
            log.continue_in(self, term.clone());
            self.copy_to_replicas(&log).await.ok()?;
            self.recovered.borrow_mut().insert(stream, (log, None));
            return Some(Recovered { stream, term, fallback: None });
        }
        self.end_term_cleanly(stream, entry).await;
        self.logs.borrow_mut().remove(&stream).inspect(|log| log.close());
        let survey = self.survey(document, stream, Some(term.term), entry.accepts_loss).await;
        let source = survey.source(document, stream, &self.view().directory)?;
        let mut records = self.read_source(document, stream, &survey, source).await?;
        let fallback = next_fallback(document, stream, source, &records);
        if let Source::Fallback(_) = source {
            tracing::warn!(
                partition = stream.0,
                "all stores of a term with too few replicas are lost; the partition continues from \
                 its earlier copies with every acknowledged write, and relays writes for a while"
            );
            self.add_lost_term_records(&mut records)?;
        }
        let mut writer = Writer::new(stream, &term, records.start);
        let records = records.entries.into_iter().map(|entry| writer.append(entry)).collect();
        let log = Log::new(self, stream, entry.name.clone(), term.clone(), writer);
        if self.copy_to_replicas(&log).await.is_err() {
            log.close();
            return None;
        }
        self.recovered.borrow_mut().insert(stream, (log, Some(records)));
        let fallback = fallback.filter(|_| term.is_short(entry.tolerate));
        Some(Recovered { stream, term, fallback })
    }

    /// Recovers a named log only for its user to upload it. No store gets a copy of the claimed term.
    pub(super) async fn recover_sealed(
        self: &Rc<Self>,
        stream: StreamId,
        document: &Document,
        term: Term,
    ) -> Option<()> {
        let entry = &document.layout.logs[&stream];
        let user = self.user(entry.name.as_ref())?;
        let survey = self.survey(document, stream, Some(term.term), entry.accepts_loss).await;
        let source = survey.source(document, stream, &self.view().directory)?;
        let records = self.read_source(document, stream, &survey, source).await?;
        if self.view().layout.is_obsolete(stream, term.term) {
            return None;
        }
        let mut writer = Writer::new(stream, &term, records.start);
        let records = records.entries.into_iter().map(|entry| writer.append(entry)).collect();
        let log = Log::new(self, stream, entry.name.clone(), term, writer);
        log.seal_recovered(self);
        self.logs.borrow_mut().insert(stream, Rc::clone(&log));
        user.opened(log, records);
        Some(())
    }

    /// The old term has ended by now, so giving up on a slow replica would only prolong the outage.
    async fn copy_to_replicas(&self, log: &Log) -> Result<(), NotConfirmed> {
        let are_reachable = || {
            let view = self.view();
            log.term().replicas.iter().all(|replica| view.directory.is_reachable(replica))
        };
        log.confirm_all(are_reachable).await
    }

    /// Hands a recovered log to its user if its term is active, and drops it otherwise. A log that was open already is
    /// resumed, or stays suspended until the next try.
    pub(super) fn end_recovery(&self, stream: StreamId, is_active: bool) {
        let Some((log, records)) = self.recovered.borrow_mut().remove(&stream) else { return };
        let view = self.view();
        let is_active =
            is_active && !self.node.is_copy() && !view.layout.is_obsolete(stream, log.term().term);
        match (records, self.user(log.name.as_ref())) {
            (None, _) if is_active => {
                log.resume();
                log.follow(self, &view);
            }
            (None, _) => {}
            (Some(records), Some(user)) if is_active => {
                log.follow(self, &view);
                self.logs.borrow_mut().insert(stream, Rc::clone(&log));
                user.opened(log, records);
            }
            (Some(_), _) => log.close(),
        }
    }

    /// `None` if a record that is needed cannot be read now.
    async fn read_source(
        self: &Rc<Self>,
        document: &Document,
        stream: StreamId,
        survey: &Survey,
        source: Source<'_>,
    ) -> Option<Records> {
        let closed = || document.guards.closed.get(&stream).map(Records::of_closed);
        let (term, end_max) = match source {
            Source::Nothing => return Some(closed().unwrap_or_default()),
            Source::Active(active) => (active.term, u64::MAX),
            Source::Fallback(fallback) => match fallback.copies() {
                // Later records belong to failed writes, which the lost term's relayed writes may have overtaken.
                Some((term, end)) => (term.term, end),
                None => return Some(closed().unwrap_or_default()),
            },
            Source::Remains => return self.read_remains(document, stream, survey).await,
        };
        let mut copies = survey.copies(term, self.node.superblock.store);
        copies.retain(|(store, _)| !survey.holdings[store].is_failed);
        let (_, longest) = copies.first()?;
        let wanted = longest.start..longest.end.min(end_max).max(longest.start);
        let records = self.read_records(stream, term, &copies, wanted.clone()).await?;
        (records.end() == wanted.end).then_some(records)
    }

    /// The longest run of records that the remaining copies give together, damaged ones included.
    async fn read_remains(
        self: &Rc<Self>,
        document: &Document,
        stream: StreamId,
        survey: &Survey,
    ) -> Option<Records> {
        let mut best = Records::default();
        let Some(term) = survey.best_term(document.layout.active(stream)?.term) else {
            return Some(best);
        };
        let copies = survey.copies(term, self.node.superblock.store);
        let end = copies.first()?.1.end;
        for (_, copy) in &copies {
            let records = self.read_records(stream, term, &copies, copy.start..end).await?;
            // A copy that has skipped released records has nothing of the state that replaced them.
            if (!records.entries.is_empty(), records.end()) > (!best.entries.is_empty(), best.end())
            {
                best = records;
            }
            if best.end() == end && !best.entries.is_empty() {
                break;
            }
        }
        Some(best)
    }

    /// Reads each record from the first copy that has it intact, and stops at one that none has. `None` if a store that
    /// may have it does not respond.
    async fn read_records(
        self: &Rc<Self>,
        stream: StreamId,
        term: u64,
        copies: &[(StoreId, Range<u64>)],
        wanted: Range<u64>,
    ) -> Option<Records> {
        let mut records = Records { start: wanted.start, entries: Vec::new() };
        while records.end() < wanted.end {
            let (position, mut is_undecided) = (records.end(), false);
            for (store, _) in copies.iter().filter(|(_, copy)| copy.contains(&position)) {
                let request = Request::Read { stream, term, position };
                match self.send(*store, request, REQUEST_TIME_MAX).await {
                    Ok(Response::Records(found)) => {
                        for record in found.iter().take((wanted.end - position) as usize) {
                            records.entries.push(wire::decode(&record.0)?);
                        }
                        break;
                    }
                    Err(SendError::Refused(Refusal::Missing | Refusal::Corrupt)) => {}
                    _ => is_undecided = true,
                }
            }
            if records.end() == position {
                return (!is_undecided).then_some(records);
            }
        }
        Some(records)
    }

    /// Adds what the user must assume about a term whose log is gone, before the new term can be activated without it.
    fn add_lost_term_records(&self, records: &mut Records) -> Option<()> {
        let known: Vec<Bytes> = records.entries.iter().map(|it| it.record.0.clone()).collect();
        let assumed = self.user(None)?.lost_term_records(&known)?;
        let entry = |record| Entry { blobs: Vec::new(), record: Payload(record) };
        records.entries.extend(assumed.into_iter().map(entry));
        Some(())
    }
}

/// The fallback of a short term that adopts these records. `None` where no copies can stand in for it.
fn next_fallback(
    document: &Document,
    stream: StreamId,
    source: Source<'_>,
    records: &Records,
) -> Option<Fallback> {
    if records.entries.is_empty() || Loss::ReleaseTooEarly.is_planted() {
        return Some(Fallback::Empty);
    }
    match source {
        Source::Active(active) if active.is_short(document.layout.logs[&stream].tolerate) => {
            document.guards.fallbacks.get(&stream).cloned()
        }
        Source::Active(active) => {
            Some(Fallback::Copies { term: active.clone(), end: records.end() })
        }
        Source::Fallback(fallback) => {
            let (term, _) = fallback.copies()?;
            Some(Fallback::Copies { term: term.clone(), end: records.end() })
        }
        Source::Nothing | Source::Remains => None,
    }
}
