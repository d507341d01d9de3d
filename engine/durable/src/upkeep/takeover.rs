//! Decides which logs this node takes over, and does so for all of them together: one change of the layout claims their
//! terms, their shards recover them, and a second change activates those whose claims still stand.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nilas_base::{Monotonic, doubled};
use nilas_ec::layout::{Claim, LogEntry, Term};
use nilas_ec::placement::{Heard, Interest, Placement, Presence, Urgency};
use nilas_ec::{Holder, StreamId};

use super::close_named::Duty;
use super::recover::Recovered;
use super::{LayoutError, close_partitions, loss, release, tolerance};
use crate::fleet::Stage;
use crate::{Impairment, Local, View};

const TICK: Duration = Duration::from_millis(250);
/// How long another live node's claim is left alone, at least.
const CLAIM_TIME: Duration = Duration::from_secs(4);
/// That time doubles with each claim that was not activated, up to this limit. Otherwise two slow nodes would void
/// each other's claims for ever.
const CLAIM_TIME_MAX: Duration = Duration::from_secs(32);
/// The least pause after a takeover.
const PAUSE_MIN: Duration = Duration::from_millis(250);
/// How long a request for a named log counts. The requester repeats it for as long as the owner is not busy.
const REQUEST_TIME: Duration = Duration::from_secs(1);
/// How long after its start a node waits for the other replicas of a log, which may be starting too.
const STARTUP_TIME: Duration = Duration::from_secs(3);
/// How long a takeover waits for a working owner's uploads in flight, and for those of one without a quorum.
const QUIESCE_TIME_MAX: Duration = Duration::from_secs(20);
const URGENT_QUIESCE_TIME_MAX: Duration = Duration::from_secs(2);
/// The pause in moves of working logs after the layout could not be changed, since each try stops their uploads.
const FAILED_MOVE_PAUSE: Duration = Duration::from_secs(20);
/// The same while a member is stopping. That member gives up when the layout has not changed for 10 s.
const FAILED_MOVE_PAUSE_DURING_STOP: Duration = Duration::from_secs(5);

/// How long a working log waits before it moves among draining members. Those that stop together reach each stage at
/// slightly different times.
const STAGGER_TIME: Duration = Duration::from_secs(2);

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
    /// Whether its owner and a quorum are reachable, so that requests succeed meanwhile.
    is_working: bool,
    /// Whether the log is recovered only to be uploaded and closed.
    is_closing: bool,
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
    /// Since when an owner has been asked to quiesce.
    quiescing_since: BTreeMap<StreamId, Monotonic>,
    /// Until when logs are left alone that have an offline replica.
    starting_until: Option<Monotonic>,
    /// When a takeover last failed. Working logs are then left alone for a while.
    failed_at: Option<Monotonic>,
}

pub(super) async fn watch(local: Rc<Local>) {
    let starting_until = Some(local.now().after(STARTUP_TIME));
    let mut waits = Waits { starting_until, ..Waits::default() };
    loop {
        local.next_view(TICK).await;
        if local.node.admission_problem().is_some() {
            continue;
        }
        if let Err(error) = loss::answer_roll_call(&local).await {
            tracing::debug!(%error, "a roll call of write-back stores was not answered");
        }
        let view = local.node.view();
        // A member that is about to report may be the rightful owner.
        let is_complete = local.has_heard_members(&view);
        if view.problem.is_some() || view.layout.logs.is_empty() || !is_complete {
            continue;
        }
        if local.shard.cluster.as_ref().is_some_and(|cluster| cluster.shared.doubts_itself()) {
            continue;
        }
        if let Err(error) = tolerance::follow_cluster(&local).await {
            tracing::debug!(%error, "named logs did not get the cluster's tolerance");
        }
        let released = release::release_fallbacks(&local).await;
        let closed = close_partitions::close_clean_partitions(&local, &view).await;
        if let Err(error) = released.and(closed) {
            tracing::debug!(%error, "write-back stores were not released");
        }
        if let Err(error) = local.closer.advance(&local).await {
            tracing::debug!(%error, "named logs were not closed");
        }
        let open = open_logs(&local).await;
        let is_ending = || local.takeovers.get() == Takeovers::Ended || local.is_stopping.get();
        if is_ending() {
            return;
        }
        let plans = waits.plan(&local, &local.node.view(), &open);
        let plans = waits.keep_quiet(&local, plans).await;
        if !plans.is_empty() && !is_ending() {
            local.takeovers.set(Takeovers::UnderWay);
            if let Err(error) = take_over(&local, plans).await {
                tracing::debug!(%error, "a takeover of logs has failed");
                waits.failed_at = Some(local.now());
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
    /// Whether this node has joined its cluster, and has a report from every member that responds, including itself.
    pub(crate) fn has_heard_members(&self, view: &View) -> bool {
        self.shard.cluster.as_ref().is_none_or(|cluster| cluster.shared.is_ready())
            && !view.directory.nodes.iter().any(|it| it.is_responsive && it.heard == Heard::Nothing)
    }

    /// Asks for the takeover of a named log from its active term. Only for the first shard.
    pub(crate) fn request_takeover(&self, stream: StreamId, term: Option<u64>) {
        let request = (term, self.now().after(REQUEST_TIME));
        if self.requests.borrow_mut().insert(stream, request).is_none() {
            self.view_changed.notify_waiters();
        }
    }

    /// Whether this node should take a log over, and with which replicas.
    fn wanted_takeover(
        &self,
        view: &View,
        placement: &Placement,
        (stream, entry): (StreamId, &LogEntry),
        open: &OpenLogs,
    ) -> Option<(Urgency, Vec<Holder>)> {
        let is_draining = view.directory.nodes.iter().any(|node| node.is_self && node.is_draining);
        if self.node.impairment().is_some() || (is_draining && entry.active.is_none()) {
            return None;
        }
        if stream.is_named() {
            let interest = match self.duty(view, (stream, entry), false) {
                Some(Duty::Move) if !open.contains_key(&stream) => Interest::Requested,
                _ => self.interest(stream, entry, open)?,
            };
            let can_recover = self.node.can_recover(stream);
            // The directory does not know that deposits can stand in for replicas.
            let accepts_loss =
                entry.accepts_loss || (can_recover && !view.directory.can_recover(entry));
            let placed = LogEntry { accepts_loss, ..entry.clone() };
            let takeover = placement.named_takeover(stream, &placed, interest)?;
            let is_possible = interest == Interest::Writer || can_recover;
            return is_possible.then_some(takeover);
        }
        // Moves among nodes that are equally close to their exit would only keep them from stopping.
        if view.is_everyone_draining()
            && is_working(self, view, stream, entry, open)
            && !self.node.fleet().has_inferior_replica(view, entry)
        {
            return None;
        }
        // A claim that was never activated may have fenced some replicas, so a new term replaces it.
        let is_open = open.contains_key(&stream) && entry.claim.is_none();
        // The directory knows neither doubts nor fallbacks, so it is left only the placement to decide.
        let placed = LogEntry { accepts_loss: true, ..entry.clone() };
        placement.takeover(stream, &placed, is_open).filter(|_| self.node.can_recover(stream))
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
            None => self.standby_urgency(stream, entry, user.standby(name)?).map(Interest::Standby),
        }
    }
}

impl Waits {
    fn plan(&mut self, local: &Local, view: &View, open: &OpenLogs) -> Vec<Plan> {
        let (now, mut plans) = (local.now(), Vec::new());
        let wanted_since = std::mem::take(&mut self.wanted_since);
        local.requests.borrow_mut().retain(|_, (_, until)| *until > now);
        let fleet = local.node.fleet();
        let for_partitions = local.partition_placement(view);
        let on_staying = fleet.placement(view, Stage::Staying);
        let on_draining = fleet.placement(view, Stage::Draining);
        for (&stream, entry) in &view.layout.logs {
            // A draining node takes a named log only to relieve a member that is worse off.
            let placement = match stream.is_named() {
                false => &for_partitions,
                true if fleet.has_inferior_replica(view, entry) => &on_draining,
                true => &on_staying,
            };
            let is_claimed = self.is_claimed(local, &for_partitions, stream, entry);
            let is_open = open.contains_key(&stream);
            let is_closing = local.duty(view, (stream, entry), is_open) == Some(Duty::Close);
            let wanted = match is_closing {
                true if is_open => None,
                true => local.takeover_for_upload(view, stream, entry),
                false => local.wanted_takeover(view, placement, (stream, entry), open),
            };
            let Some((urgency, replicas)) = wanted else {
                continue;
            };
            let since = *self
                .wanted_since
                .entry(stream)
                .or_insert(*wanted_since.get(&stream).unwrap_or(&now));
            let is_working = is_working(local, view, stream, entry, open);
            let delay = match urgency {
                Urgency::Now if is_working && view.is_everyone_draining() => STAGGER_TIME,
                Urgency::Now => Duration::ZERO,
                Urgency::Later => local.node.settings.repair_delay,
            };
            let is_due = now.since(since) >= delay;
            let mut old_replicas = entry.active.iter().flat_map(|active| &active.replicas);
            let is_held_back = match is_working {
                true => !stream.is_named() && self.are_moves_paused(local),
                false => {
                    Some(now) < self.starting_until
                        && old_replicas.any(|it| view.directory.presence(it) == Presence::Offline)
                }
            };
            if is_due && !is_claimed && !is_held_back {
                plans.push(Plan { stream, entry: entry.clone(), replicas, is_working, is_closing });
            }
        }
        plans
    }

    fn are_moves_paused(&self, local: &Local) -> bool {
        let pause = match local.is_anyone_leaving() {
            true => FAILED_MOVE_PAUSE_DURING_STOP,
            false => FAILED_MOVE_PAUSE,
        };
        self.failed_at.is_some_and(|failed_at| local.now().since(failed_at) < pause)
    }

    /// Asks the owners to quiesce, and keeps the plans whose owners have done so or have had their time.
    async fn keep_quiet(&mut self, local: &Rc<Local>, plans: Vec<Plan>) -> Vec<Plan> {
        let asking = plans.iter().map(|plan| local.is_owner_quiet(plan.stream, &plan.entry));
        let are_quiet = join_all(asking).await;
        let (earlier, now) = (std::mem::take(&mut self.quiescing_since), local.now());
        let mut ready = Vec::new();
        for (plan, is_quiet) in plans.into_iter().zip(are_quiet) {
            let since = earlier.get(&plan.stream).copied().unwrap_or(now);
            let limit = if plan.is_working { QUIESCE_TIME_MAX } else { URGENT_QUIESCE_TIME_MAX };
            if is_quiet || now.since(since) >= limit {
                ready.push(plan);
            } else {
                self.quiescing_since.insert(plan.stream, since);
            }
        }
        ready
    }

    /// Whether another node is probably at work on a log.
    fn is_claimed(
        &mut self,
        local: &Local,
        placement: &Placement,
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
                let time = doubled(CLAIM_TIME, predecessors, CLAIM_TIME_MAX);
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
            && placement.directory.presence(&claim.owner) == Presence::Present
            && is_recent
    }
}

/// Whether a log probably serves requests.
fn is_working(
    local: &Local,
    view: &View,
    stream: StreamId,
    entry: &LogEntry,
    open: &OpenLogs,
) -> bool {
    entry.claim.is_none()
        && entry.active.as_ref().is_some_and(|active| {
            let reachable = active.replicas.iter().filter(|it| view.directory.is_reachable(it));
            let has_writer = match active.owner.store == local.node.superblock.store {
                true => open.contains_key(&stream),
                false => view.directory.is_reachable(&active.owner),
            };
            let can_upload = local.impairment_of(&active.owner.node) != Some(Impairment::NoOrigin);
            has_writer && can_upload && reachable.count() >= active.quorum
        })
}

async fn take_over(local: &Rc<Local>, plans: Vec<Plan>) -> Result<(), LayoutError> {
    let nonce = local.random();
    let claimed = local.update_document(|layout, _| {
        for Plan { stream, entry, replicas, .. } in &plans {
            if let Some(log) = layout.logs.get_mut(stream).filter(|log| *log == entry) {
                log.claim =
                    Some(Claim { term: layout.revision, owner: replicas[0].clone(), nonce });
            }
        }
    });
    let claimed = claimed.await?;
    let recoveries =
        plans.into_iter().filter_map(|Plan { stream, replicas, is_closing, .. }| {
            let entry = claimed.layout.logs.get(&stream)?;
            let Claim { term, owner, .. } =
                entry.claim.clone().filter(|claim| claim.nonce == nonce)?;
            let quorum = replicas.len().min(usize::from(entry.tolerate) + 1);
            let (term, claimed) = (Term { term, owner, replicas, quorum }, Arc::clone(&claimed));
            Some(local.node.mailboxes.run(
                local.node.writer_shard(stream),
                move |local| async move {
                    if is_closing {
                        local.recover_sealed(stream, &claimed, term).await;
                        return None;
                    }
                    local.recover(stream, &claimed, term).await
                },
            ))
        });
    let recovered: Vec<Recovered> =
        join_all(recoveries).await.into_iter().flatten().flatten().collect();
    let activated = local.update_document(|layout, guards| {
        for Recovered { stream, term, fallback } in &recovered {
            let Some(log) = layout.logs.get_mut(stream) else { continue };
            let was_active = log.active.as_ref() == Some(term);
            log.activate(term);
            if !was_active && log.active.as_ref() == Some(term) {
                guards.fallbacks.remove(stream);
                guards.fallbacks.extend(fallback.clone().map(|fallback| (*stream, fallback)));
            }
        }
    });
    let activated = activated.await;
    let openings = recovered.into_iter().map(|Recovered { stream, term, .. }| {
        let is_active = activated.as_ref().is_ok_and(|it| it.layout.active(stream) == Some(&term));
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
