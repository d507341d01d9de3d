//! Decides which logs this node takes over, and does so for all of them together: one change of the layout claims their
//! terms, their shards recover them, and a second change activates those whose claims still stand.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use nilas_base::Monotonic;
use nilas_ec::layout::{Claim, LogEntry, Term};
use nilas_ec::placement::{Heard, Interest, Presence, Urgency};
use nilas_ec::{Holder, StreamId};

use super::LayoutError;
use crate::{Local, View};

const TICK: Duration = Duration::from_millis(250);
/// How long another live node's claim is left alone, at least.
const CLAIM_TIME: Duration = Duration::from_secs(4);
/// That time doubles with each claim that was not activated, so often at most. Otherwise two slow nodes would void
/// each other's claims for ever.
const CLAIM_DOUBLINGS_MAX: u32 = 3;
/// The least pause after a takeover.
const PAUSE_MIN: Duration = Duration::from_millis(250);
/// How long a request for a named log counts. The requester repeats it for as long as the owner is not busy.
const REQUEST_TIME: Duration = Duration::from_secs(1);

/// Whether each log that is open on this node is suspended.
type OpenLogs = BTreeMap<StreamId, bool>;

/// Whether this node takes logs over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Takeovers {
    #[default]
    Allowed,
    UnderWay,
    /// Its store may be removed at any time.
    Ended,
}

/// A log to take over: its entry when that was decided, and the new replicas.
struct Plan {
    stream: StreamId,
    entry: LogEntry,
    replicas: Vec<Holder>,
}

/// The latest claim to a log.
struct SeenClaim {
    term: u64,
    /// Until when its node may work on it.
    until: Monotonic,
    /// The claims before it since the log's last activation.
    predecessors: u32,
}

/// What a takeover waits for.
#[derive(Default)]
struct Waits {
    /// Since when a change has been wanted that is not urgent.
    wanted_since: BTreeMap<StreamId, Monotonic>,
    claims: BTreeMap<StreamId, SeenClaim>,
}

pub(super) async fn watch(local: Rc<Local>) {
    let mut waits = Waits::default();
    loop {
        local.next_view(TICK).await;
        let view = local.node.view();
        // A member that is about to report may be the rightful owner.
        let is_complete =
            local.shard.cluster.as_ref().is_none_or(|cluster| cluster.shared.is_ready())
                && !view
                    .directory
                    .nodes
                    .iter()
                    .any(|it| it.is_responsive && it.heard == Heard::Nothing);
        if view.problem.is_some() || view.layout.logs.is_empty() || !is_complete {
            continue;
        }
        let plans = waits.plan(&local, &view, &open_logs(&local).await);
        if local.takeovers.get() == Takeovers::Ended {
            return;
        }
        if !plans.is_empty() {
            local.takeovers.set(Takeovers::UnderWay);
            if let Err(error) = take_over(&local, plans).await {
                tracing::debug!(%error, "a takeover of logs has failed");
            }
            local.takeovers.set(Takeovers::Allowed);
            local.shard.reactor.sleep(local.jittered(PAUSE_MIN)).await;
        }
    }
}

async fn open_logs(local: &Local) -> OpenLogs {
    let shards = (0..local.node.mailboxes.shards()).map(|shard| {
        local.node.mailboxes.run(shard, |local| async move {
            let logs = local.logs.borrow();
            let open = logs.values().filter(|log| !log.is_closed());
            open.map(|log| (log.stream(), log.is_suspended())).collect::<Vec<_>>()
        })
    });
    join_all(shards).await.into_iter().flatten().flatten().collect()
}

impl Local {
    /// Whether a log has a replica in this node's store, or may get its only one there. Only for the first shard.
    pub fn has_logs(&self) -> bool {
        let (view, own) = (self.node.view(), self.node.superblock.store);
        // A claim may still be activated by a request whose response was lost.
        let is_here = |log: &LogEntry| {
            log.claim.as_ref().is_some_and(|claim| claim.owner.store == own)
                || log.active.iter().flat_map(|term| &term.replicas).any(|it| it.store == own)
        };
        !view.is_known
            || self.takeovers.get() == Takeovers::UnderWay
            || view.layout.logs.values().any(is_here)
    }

    /// Keeps this node from ever taking a log over again, unless it [has logs](Local::has_logs). Returns whether it did.
    /// Otherwise a drained node would do so when all others are draining too. Only for the first shard.
    pub fn end_takeovers(&self) -> bool {
        let is_free = !self.has_logs();
        if is_free {
            self.takeovers.set(Takeovers::Ended);
        }
        is_free
    }

    /// Asks for the takeover of a named log from its active term. Only for the first shard.
    pub(crate) fn request_takeover(&self, stream: StreamId, term: Option<u64>) {
        let request = (term, self.now().after(REQUEST_TIME));
        if self.requests.borrow_mut().insert(stream, request).is_none() {
            self.view_changed.notify_waiters();
        }
    }

    fn interest(&self, stream: StreamId, entry: &LogEntry, open: &OpenLogs) -> Option<Interest> {
        let name = entry.name.as_ref()?;
        let (user, term) = (self.user(Some(name))?, entry.active.as_ref().map(|it| it.term));
        let is_requested = self.requests.borrow().get(&stream).is_some_and(|it| it.0 == term);
        match open.get(&stream) {
            // Its term may have been activated by a request whose response was lost.
            Some(true) if entry.claim.is_none() => Some(Interest::Requested),
            Some(_) => Some(Interest::Writer),
            None if is_requested => Some(Interest::Requested),
            None => user.standby(name).map(Interest::Standby),
        }
    }
}

impl Waits {
    fn plan(&mut self, local: &Local, view: &View, open: &OpenLogs) -> Vec<Plan> {
        let (now, mut plans) = (local.now(), Vec::new());
        let wanted_since = std::mem::take(&mut self.wanted_since);
        local.requests.borrow_mut().retain(|_, (_, until)| *until > now);
        for (&stream, entry) in &view.layout.logs {
            // A claim that was never activated may have fenced some replicas, so a new term replaces it.
            let is_open = open.contains_key(&stream) && entry.claim.is_none();
            let is_claimed = self.is_claimed(local, view, stream, entry);
            let takeover = match stream.is_named() {
                true => local
                    .interest(stream, entry, open)
                    .and_then(|interest| view.directory.named_takeover(stream, entry, interest)),
                false => view.directory.takeover(stream, entry, is_open),
            };
            let Some((urgency, replicas)) = takeover else { continue };
            let since = *self
                .wanted_since
                .entry(stream)
                .or_insert(*wanted_since.get(&stream).unwrap_or(&now));
            let is_due =
                urgency == Urgency::Now || now.since(since) >= local.node.settings.repair_delay;
            if is_due && !is_claimed {
                plans.push(Plan { stream, entry: entry.clone(), replicas });
            }
        }
        plans
    }

    /// Whether another node is probably at work on a log.
    fn is_claimed(
        &mut self,
        local: &Local,
        view: &View,
        stream: StreamId,
        entry: &LogEntry,
    ) -> bool {
        let earlier = self.claims.remove(&stream);
        let Some(claim) = &entry.claim else { return false };
        let seen = match earlier {
            Some(seen) if seen.term == claim.term => seen,
            earlier => {
                let active = entry.active.as_ref().map_or(0, |active| active.term);
                let predecessors =
                    earlier.filter(|it| it.term > active).map_or(0, |it| it.predecessors + 1);
                let time = CLAIM_TIME * (1 << predecessors.min(CLAIM_DOUBLINGS_MAX));
                SeenClaim {
                    term: claim.term,
                    until: local.now().after(local.jittered(time)),
                    predecessors,
                }
            }
        };
        let is_recent = local.now() < seen.until;
        self.claims.insert(stream, seen);
        claim.owner.store != local.node.superblock.store
            && view.directory.presence(&claim.owner) == Presence::Present
            && is_recent
    }
}

async fn take_over(local: &Rc<Local>, plans: Vec<Plan>) -> Result<(), LayoutError> {
    let nonce = local.random();
    let claimed = local.update_layout(|layout| {
        for Plan { stream, entry, replicas } in &plans {
            if let Some(log) = layout.logs.get_mut(stream).filter(|log| *log == entry) {
                log.claim =
                    Some(Claim { term: layout.revision, owner: replicas[0].clone(), nonce });
            }
        }
    });
    let claimed = claimed.await?;
    let recoveries = plans.into_iter().filter_map(|Plan { stream, replicas, .. }| {
        let entry = claimed.logs.get(&stream)?.clone();
        let Claim { term, owner, .. } = entry.claim.clone().filter(|claim| claim.nonce == nonce)?;
        let quorum = replicas.len().min(usize::from(entry.tolerate) + 1);
        let term = Term { term, owner, replicas, quorum };
        Some(local.node.mailboxes.run(local.node.writer_shard(stream), move |local| async move {
            local.recover(stream, &entry, term.clone()).await.map(|()| (stream, term))
        }))
    });
    let recovered: Vec<(StreamId, Term)> =
        join_all(recoveries).await.into_iter().flatten().flatten().collect();
    let activated = local.update_layout(|layout| {
        for (stream, term) in &recovered {
            layout.logs.get_mut(stream).into_iter().for_each(|log| log.activate(term));
        }
    });
    let activated = activated.await;
    let openings = recovered.into_iter().map(|(stream, term)| {
        let is_active = activated.as_ref().is_ok_and(|layout| layout.active(stream) == Some(&term));
        local.node.mailboxes.run(local.node.writer_shard(stream), move |local| async move {
            local.end_recovery(stream, is_active);
            is_active
        })
    });
    let logs = join_all(openings).await.into_iter().filter(|it| *it == Some(true)).count();
    if logs > 0 {
        local.node.counters.takeovers.add(logs as u64);
        tracing::info!(logs, "took over write-back logs");
    }
    activated.map(drop)
}
