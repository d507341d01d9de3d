//! Accepting a loss. A node that is cut off from its peers cannot tell them from dead ones, but all reach the origin. So
//! the missing stores are first named in the layout in a **roll call**, and their nodes have two reads of it to object.
//! The layout then names the stores that are written off, and a takeover still waits for all others.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_ec::layout::Document;
use nilas_ec::mutation::Loss;
use nilas_ec::placement::Presence;
use nilas_ec::{Holder, StoreId, StreamId};
use tokio::sync::Mutex;

use super::LayoutError;
use super::survey::replicas;
use crate::{Local, LogError};

/// Longer than two intervals between reads of the layout.
const ROLL_CALL_TIME: Duration = Duration::from_secs(12);
/// How long its result counts, so that one serves all logs of a command.
const RESULT_TIME_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the node of each store objected in the last roll call, and until when that counts.
#[derive(Default)]
pub(crate) struct RollCalls(Mutex<BTreeMap<StoreId, (bool, Monotonic)>>);

/// What a log would continue from if its loss were accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remains {
    /// No copy is left.
    Nothing,
    /// Copies of the last term, on these nodes. They may lack its last records.
    Behind(Vec<String>),
    /// Only copies of an earlier term, on these nodes.
    Outdated(Vec<String>),
}

/// Objects to a roll call that names this node's store.
pub(super) async fn answer_roll_call(local: &Local) -> Result<(), LayoutError> {
    let own = local.node.superblock.store;
    if local.node.is_failed() || local.node.document().guards.roll_call.get(&own) != Some(&false) {
        return Ok(());
    }
    let objecting = local.update_document(|_, guards| {
        guards.roll_call.entry(own).and_modify(|has_objected| *has_objected = true);
    });
    objecting.await.map(drop)
}

impl Local {
    /// What accepting the loss of a log would leave, or why it would be refused. Only for the first shard.
    pub async fn forecast_loss(self: &Rc<Self>, stream: StreamId) -> Result<Remains, LogError> {
        let (document, _) = self.check_loss(stream).await?;
        let survey = self.survey(&document, stream, None, true).await;
        let active = document.layout.active(stream).map_or(0, |active| active.term);
        let Some(term) = survey.best_term(active) else { return Ok(Remains::Nothing) };
        let view = self.view();
        let copies = survey.copies(term, self.node.superblock.store).into_iter();
        let nodes = copies.filter_map(|(store, _)| Some(view.directory.find(store)?.name.clone()));
        let nodes = nodes.collect::<BTreeSet<_>>().into_iter().collect();
        let is_fallback = document.fallback_term(stream).is_some_and(|it| it.term == term);
        Ok(if term == active || is_fallback {
            Remains::Behind(nodes)
        } else {
            Remains::Outdated(nodes)
        })
    }

    /// Lets a log go on without its missing stores. Only for the first shard.
    pub async fn accept_loss(&self, stream: StreamId) -> Result<(), LogError> {
        let (checked, missing) = self.check_loss(stream).await?;
        let accepting = self.update_document(|layout, guards| {
            let log = layout.logs.get_mut(&stream);
            if let Some(log) =
                log.filter(|log| log.active.as_ref() == checked.layout.active(stream))
            {
                log.accepts_loss = true;
                guards
                    .written_off
                    .entry(stream)
                    .or_default()
                    .extend(missing.iter().map(|it| it.store));
            }
        });
        Ok(accepting.await.map(drop)?)
    }

    /// Returns the layout that was judged, and the stores to write off.
    async fn check_loss(&self, stream: StreamId) -> Result<(Document, Vec<Holder>), LogError> {
        let noun = if stream.is_named() { "log" } else { "partition" };
        let invalid = |why: &str| LogError::Invalid(format!("{noun} {} {why}", stream.0));
        let recoverable = "has enough replicas to recover without a loss; wait, and check that the origin responds";
        self.read_layout().await?;
        let document = (*self.node.document()).clone();
        let entry = document.layout.logs.get(&stream).filter(|log| log.active.is_some());
        let entry = entry.ok_or_else(|| invalid("does not exist, or has never had an owner"))?;
        if self.node.can_recover(stream) && !entry.accepts_loss {
            return Err(invalid(recoverable));
        }
        let missing = self.silent_replicas(&document, stream);
        let objectors = self.call_roll(&document, &missing).await?;
        if !objectors.is_empty() {
            let nodes: BTreeSet<&str> = objectors.iter().map(|it| it.node.as_str()).collect();
            return Err(invalid(&format!(
                "is not lost: its replicas on {} are intact and running, but this node cannot reach \
                 them; repair the network between the nodes, or stop a node whose store hangs",
                nodes.into_iter().collect::<Vec<_>>().join(" and ")
            )));
        }
        if self.node.document().layout.active(stream) != entry.active.as_ref() {
            return Err(invalid("has just got a new owner; see nilas write-back status"));
        }
        Ok((document, missing))
    }

    /// The replicas that do not respond and are not known to be lost.
    fn silent_replicas(&self, document: &Document, stream: StreamId) -> Vec<Holder> {
        let directory = &self.node.view().directory;
        let is_silent =
            |it: &&Holder| !directory.is_reachable(it) && directory.presence(it) != Presence::Lost;
        replicas(document, stream).filter(is_silent).cloned().collect()
    }

    /// Those of the `missing` stores whose nodes object.
    async fn call_roll(
        &self,
        document: &Document,
        missing: &[Holder],
    ) -> Result<Vec<Holder>, LogError> {
        if Loss::LossAcceptedBlindly.is_planted() {
            return Ok(Vec::new());
        }
        let mut results = self.roll_calls.0.lock().await;
        results.retain(|_, (_, until)| self.now() < *until);
        if !missing.iter().all(|holder| results.contains_key(&holder.store)) {
            let logs = document.layout.logs.keys();
            let silent = logs.flat_map(|stream| self.silent_replicas(document, *stream));
            let asked = silent.chain(missing.iter().cloned()).map(|holder| holder.store).collect();
            let answers = self.wait_for_objections(&asked).await?;
            let until = self.now().after(RESULT_TIME_MAX);
            results.extend(answers.into_iter().map(|(store, objects)| (store, (objects, until))));
        }
        Ok(missing.iter().filter(|holder| results[&holder.store].0).cloned().collect())
    }

    async fn wait_for_objections(
        &self,
        asked: &BTreeSet<StoreId>,
    ) -> Result<BTreeMap<StoreId, bool>, LogError> {
        self.update_document(|_, guards| {
            guards.roll_call.extend(asked.iter().map(|it| (*it, false)))
        })
        .await?;
        let deadline = self.now().after(ROLL_CALL_TIME);
        let answers = loop {
            self.shard.reactor.sleep(POLL_INTERVAL).await;
            let is_last = self.now() >= deadline;
            self.read_layout().await?;
            let document = self.node.document();
            let answer = |store: &StoreId| Some((*store, *document.guards.roll_call.get(store)?));
            let answers: BTreeMap<StoreId, bool> =
                asked.iter().map(answer).collect::<Option<_>>().ok_or_else(|| {
                    let message = "another node has changed the layout meanwhile; try again";
                    LogError::Unavailable(message.to_owned())
                })?;
            if is_last || answers.values().all(|has_objected| *has_objected) {
                break answers;
            }
        };
        self.update_document(|_, guards| {
            guards.roll_call.retain(|store, _| !asked.contains(store))
        })
        .await?;
        Ok(answers)
    }
}
