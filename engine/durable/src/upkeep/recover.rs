//! Recovers one log for a claimed term, on the shard that will write it: fences the replicas of the last active term,
//! reads the longest of their copies, and has all new replicas sync it.

use std::ops::Range;
use std::rc::Rc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use nilas_ec::layout::{LogEntry, Term};
use nilas_ec::log::{Entry, Writer};
use nilas_ec::message::{Request, Response};
use nilas_ec::{StoreId, StreamId, wire};

use crate::transport::REQUEST_TIME_MAX;
use crate::{Local, Log, NotConfirmed};

impl Local {
    /// Leaves the log in `recovered`, from where [`Local::end_recovery`] takes it.
    pub(super) async fn recover(
        self: &Rc<Self>,
        stream: StreamId,
        entry: &LogEntry,
        term: Term,
    ) -> Option<()> {
        let is_own = entry.active.as_ref().is_some_and(|it| it.owner.store == term.owner.store);
        if let Some(log) = self.open_log(stream).filter(|_| stream.is_named() && is_own) {
            log.continue_in(self, term);
            self.copy_to_replicas(&log).await.ok()?;
            self.recovered.borrow_mut().insert(stream, (log, None));
            return Some(());
        }
        self.logs.borrow_mut().remove(&stream).inspect(|log| log.close());
        let (start, entries) = match &entry.active {
            Some(active) => {
                let mut copies = self.fence(stream, term.term, active, entry.accepts_loss).await?;
                copies.sort_by_key(|(store, copy)| {
                    (copy.end, copy.start, *store == term.owner.store)
                });
                match copies.pop() {
                    Some((store, copy)) => {
                        (copy.start, self.read_copy(store, stream, active.term, copy).await?)
                    }
                    None => (0, Vec::new()),
                }
            }
            None => (0, Vec::new()),
        };
        let mut writer = Writer::new(stream, &term, start);
        let records = entries.into_iter().map(|entry| writer.append(entry)).collect();
        let log = Log::new(self, stream, entry.name.clone(), term, writer);
        if self.copy_to_replicas(&log).await.is_err() {
            log.close();
            return None;
        }
        self.recovered.borrow_mut().insert(stream, (log, Some(records)));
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
        let is_active = is_active && !view.layout.is_obsolete(stream, log.term().term);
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

    /// The copies of enough fenced replicas, or of all that remain if the loss of the others is accepted.
    async fn fence(
        self: &Rc<Self>,
        stream: StreamId,
        term: u64,
        active: &Term,
        accepts_loss: bool,
    ) -> Option<Vec<(StoreId, Range<u64>)>> {
        let fence = |store: StoreId| async move {
            let request = Request::Fence { stream, term, active: active.term };
            (store, self.send(store, request, REQUEST_TIME_MAX).await)
        };
        let mut fences: FuturesUnordered<_> =
            active.replicas.iter().map(|it| fence(it.store)).collect();
        let mut copies = Vec::new();
        while copies.len() < active.fences_needed() {
            match fences.next().await {
                Some((store, Ok(Response::Fenced(copy)))) => copies.push((store, copy)),
                Some(_) => {}
                None => return accepts_loss.then_some(copies),
            }
        }
        Some(copies)
    }

    async fn read_copy(
        self: &Rc<Self>,
        store: StoreId,
        stream: StreamId,
        term: u64,
        copy: Range<u64>,
    ) -> Option<Vec<Entry>> {
        let mut entries = Vec::new();
        while copy.start + (entries.len() as u64) < copy.end {
            let request =
                Request::Read { stream, term, position: copy.start + entries.len() as u64 };
            let Ok(Response::Records(records)) = self.send(store, request, REQUEST_TIME_MAX).await
            else {
                return None;
            };
            for record in records {
                entries.push(wire::decode(&record.0)?);
            }
        }
        Some(entries)
    }
}
