//! Asks the stores what they hold of a log, and decides where a takeover continues. The same rules, applied to what the
//! members last reported, say whether a takeover is worth trying.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use nilas_ec::layout::{Document, Fallback, Term};
use nilas_ec::log::Witness;
use nilas_ec::mutation::{Loss, Mutation};
use nilas_ec::placement::{Directory, Presence};
use nilas_ec::{Holder, StoreId, StreamId};

use super::FinalCopy;
use crate::transport::REQUEST_TIME_MAX;
use crate::transport::v2::{self, Holdings};
use crate::{Local, Node};

/// How often a survey checks whether the stores that it waits for are still reachable.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Where a log continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source<'a> {
    /// It has no active term.
    Nothing,
    /// The active term's replicas have every acknowledged record.
    Active(&'a Term),
    /// The active term is short and wholly lost.
    Fallback(&'a Fallback),
    /// The loss is accepted, so any copy will do.
    Remains,
}

/// What the stores that have responded hold.
pub(super) struct Survey {
    pub(super) holdings: BTreeMap<StoreId, Holdings>,
    /// The log's final copies, as the members have reported them.
    deposits: Vec<FinalCopy>,
}

/// `None` if the log cannot be recovered yet. `witness` judges a replica of a term.
fn choose_source<'a>(
    document: &'a Document,
    stream: StreamId,
    witness: impl Fn(&Term, &Holder) -> Witness,
) -> Option<Source<'a>> {
    let entry = document.layout.logs.get(&stream)?;
    let Some(active) = &entry.active else { return Some(Source::Nothing) };
    let written_off = document.guards.written_off.get(&stream);
    let witnesses = |term: &Term| -> Vec<Witness> {
        let judge = |replica: &Holder| match witness(term, replica) {
            // A layout that release 28b3ed13 has stored accepts a loss without naming the stores.
            Witness::Silent
                if entry.accepts_loss
                    && written_off.is_none_or(|it| it.contains(&replica.store)) =>
            {
                Witness::Lost
            }
            other => other,
        };
        term.replicas.iter().map(judge).collect()
    };
    let mut heard = witnesses(active);
    if active.is_recoverable(&heard) {
        return Some(Source::Active(active));
    }
    let closed = document.guards.closed.contains_key(&stream).then_some(&Fallback::Empty);
    if let Some(fallback) = document.guards.fallbacks.get(&stream).or(closed)
        && heard.iter().all(|it| *it == Witness::Lost)
    {
        let Some((term, _)) = fallback.copies() else { return Some(Source::Fallback(fallback)) };
        heard = witnesses(term);
        if term.is_recoverable(&heard) {
            return Some(Source::Fallback(fallback));
        }
    }
    (entry.accepts_loss && !heard.contains(&Witness::Silent)).then_some(Source::Remains)
}

/// The replicas of the active term and of its fallback.
pub(super) fn replicas(document: &Document, stream: StreamId) -> impl Iterator<Item = &Holder> {
    let terms = document.layout.active(stream).into_iter().chain(document.fallback_term(stream));
    terms.flat_map(|term| &term.replicas)
}

/// Judges a replica that does not respond. `deposits` are the final copies whose records are within reach.
fn absent_witness(
    directory: &Directory,
    deposits: &[FinalCopy],
    term: &Term,
    replica: &Holder,
) -> Witness {
    let deposit = deposits.iter().find(|it| (it.term, it.store) == (term.term, replica.store));
    match (deposit, directory.presence(replica)) {
        (Some(copy), _) if copy.is_in_doubt => Witness::InDoubt,
        (Some(_), _) => Witness::Sure,
        (None, Presence::Lost) => Witness::Lost,
        (None, Presence::Present | Presence::Draining | Presence::Offline) => Witness::Silent,
    }
}

impl Node {
    /// Whether the members' last reports suggest that a log can be taken over.
    pub fn can_recover(&self, stream: StreamId) -> bool {
        let (document, view) = (self.document(), self.view());
        let missed = self.missed_terms().get(&stream).map(|term| (*term, self.superblock.store));
        let deposits = self.deposits_of(stream).into_iter().filter(|(recipient, _)| {
            let node = view.directory.find(*recipient);
            node.is_some_and(|node| node.is_responsive && node.holder().is_some())
        });
        let deposits: Vec<FinalCopy> = deposits.map(|(_, copy)| copy).collect();
        let witness = |term: &Term, replica: &Holder| match view.directory.is_reachable(replica) {
            true if missed == Some((term.term, replica.store)) => Witness::Lost,
            true if term.replicas.len() == 1 && self.is_unverifiable(stream) => Witness::Lost,
            true if self.has_reported_doubt(replica.store, stream) => Witness::InDoubt,
            true => Witness::Sure,
            false => absent_witness(&view.directory, &deposits, term, replica),
        };
        choose_source(&document, stream, witness).is_some()
    }

    /// Whether a store has reported that it may have lost the last records of a log.
    pub fn has_reported_doubt(&self, store: StoreId, stream: StreamId) -> bool {
        self.healths().get(&store).is_some_and(|health| health.doubted.contains(&stream))
    }
}

impl Survey {
    pub(super) fn source<'a>(
        &self,
        document: &'a Document,
        stream: StreamId,
        directory: &Directory,
    ) -> Option<Source<'a>> {
        let intact = self.holdings.values().filter(|holdings| !holdings.is_failed);
        let mut deposits = self.deposits.clone();
        deposits.retain(|deposit| {
            let mut copies = intact.clone().flat_map(|holdings| &holdings.copies);
            copies.any(|copy| copy.term == deposit.term && copy.positions.end >= deposit.end)
        });
        choose_source(document, stream, |term, replica| {
            let Some(holdings) = self.holdings.get(&replica.store) else {
                return absent_witness(directory, &deposits, term, replica);
            };
            // A term is activated only once every replica has a copy of it.
            match holdings.copies.iter().find(|copy| copy.term == term.term) {
                Some(_) if holdings.is_failed => Witness::Lost,
                Some(copy) if copy.is_in_doubt => Witness::InDoubt,
                Some(_) => Witness::Sure,
                None => Witness::Lost,
            }
        })
    }

    /// The copies of a term with their stores, the longest first. `preferred` wins a tie.
    pub(super) fn copies(&self, term: u64, preferred: StoreId) -> Vec<(StoreId, Range<u64>)> {
        let mut copies: Vec<(StoreId, Range<u64>)> = Vec::new();
        for (store, holdings) in &self.holdings {
            let copy = holdings.copies.iter().find(|copy| copy.term == term);
            copies.extend(copy.map(|copy| (*store, copy.positions.clone())));
        }
        copies.sort_by_key(|(store, copy)| (copy.end, copy.start, *store == preferred));
        copies.reverse();
        copies
    }

    /// The term whose copies are the best that is left: the active one, or else the one that reaches furthest.
    pub(super) fn best_term(&self, active: u64) -> Option<u64> {
        let copies = self.holdings.values().flat_map(|holdings| &holdings.copies);
        let best = copies.max_by_key(|copy| (copy.term == active, copy.positions.end, copy.term));
        best.map(|copy| copy.term)
    }
}

impl Local {
    /// Asks a log's replicas and the recipients of their deposits, or with `asks_all` every store, and with `fence` has
    /// them refuse lower terms. It waits for all that are reachable, even when fewer would do: a store can go back without
    /// knowing it, as after a snapshot.
    pub(super) async fn survey(
        self: &Rc<Self>,
        document: &Document,
        stream: StreamId,
        fence: Option<u64>,
        asks_all: bool,
    ) -> Survey {
        let view = self.view();
        let members = view.directory.nodes.iter().filter(|_| asks_all);
        let members = members.filter_map(|node| Some(node.report()?.store));
        let (mut awaited, deposits): (BTreeSet<StoreId>, _) =
            self.node.deposits_of(stream).into_iter().unzip();
        awaited.extend(replicas(document, stream).map(|replica| replica.store).chain(members));
        let active = document.layout.active(stream).map_or(0, |active| active.term);
        let ask = |store| async move { (store, self.ask_holdings(store, stream, fence).await) };
        let mut responses: FuturesUnordered<_> = awaited.iter().copied().map(ask).collect();
        let is_hasty = Loss::TrustOneReplica.is_planted() || Mutation::FenceTooFew.is_planted();
        let mut survey = Survey { holdings: BTreeMap::new(), deposits };
        while !awaited.is_empty() {
            if let Ok(Some((store, holdings))) =
                self.shard.reactor.timeout(POLL_INTERVAL, responses.next()).await
            {
                awaited.remove(&store);
                survey.holdings.extend(holdings.map(|holdings| (store, holdings)));
            }
            let directory = &self.view().directory;
            let is_responsive =
                |store: &StoreId| directory.find(*store).is_some_and(|it| it.is_responsive);
            if (is_hasty || !awaited.iter().any(is_responsive))
                && survey.source(document, stream, directory).is_some()
            {
                break;
            }
        }
        if fence.is_some() && survey.source(document, stream, &self.view().directory).is_none() {
            self.note_missed_term(&survey, stream, active);
        }
        survey
    }

    /// A store that was restored from a backup looks healthy, but lacks all later terms. Its logs have to count as
    /// unavailable, or takeovers would fail for ever and the loss could not be accepted.
    fn note_missed_term(&self, survey: &Survey, stream: StreamId, active: u64) {
        let own = survey.holdings.get(&self.node.superblock.store).filter(|it| !it.is_failed);
        if own.is_some_and(|holdings| holdings.copies.iter().all(|copy| copy.term != active)) {
            self.node.missed_terms().insert(stream, active);
        }
    }

    async fn ask_holdings(
        self: &Rc<Self>,
        store: StoreId,
        stream: StreamId,
        fence: Option<u64>,
    ) -> Option<Holdings> {
        match self.send_v2(store, v2::Request::Survey(stream, fence), REQUEST_TIME_MAX).await {
            Ok(v2::Response::Holdings(holdings)) => Some(holdings),
            _ => None,
        }
    }
}
