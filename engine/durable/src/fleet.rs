//! What each member says about its ability to work, and what follows from that for placement.
//!
//! Gossip shows only that a member's process runs. So each greeting also returns its [`MemberCondition`]: whether it is
//! stopping, whether its disk syncs, and whether it reaches the origin. A member judges all that itself, so the others agree.
//!
//! The directory lists every member that is stopping or unfit as draining, which moves its logs and fragments away. If all
//! members drain, some are still better than others: one that serves for ten more minutes should take the logs of one that
//! is about to exit. So logs are placed on the members with the best [`Standing`].
//!
//! None of this bears on safety. In particular, a hung store is never treated as lost, because it may wake up.

use std::collections::BTreeMap;

use nilas_ec::layout::LogEntry;
use nilas_ec::placement::{self, Heard, Placement, Zones};
use nilas_ec::{Holder, StoreId};
use serde::{Deserialize, Serialize};

use crate::{Local, View};

/// How far a member is on its way out. It only moves forward.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Stage {
    #[default]
    Staying,
    /// It runs until nothing depends on it.
    Draining,
    /// It was told to stop, and still serves clients.
    Leaving,
    /// It has no clients any more, and waits until its store is not needed.
    Finished,
    /// Its store takes nothing any more.
    Retired,
}

/// What keeps a member from working, although it responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Impairment {
    /// Writes to its store do not complete.
    HungStore,
    /// It cannot read from the origin or cannot write to it, although other members can.
    NoOrigin,
}

/// What a member says about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberCondition {
    pub(crate) zone: Option<String>,
    pub(crate) stage: Stage,
    pub(crate) impairment: Option<Impairment>,
    /// Whether it has been reaching the origin without a gap for some time.
    pub(crate) has_steady_origin: bool,
    /// The stores that it treats as draining, and on which it therefore accepts no new data.
    pub(crate) draining_stores: Vec<StoreId>,
}

impl MemberCondition {
    /// Whether its logs and fragments should move away.
    pub(crate) fn is_draining(&self) -> bool {
        self.stage != Stage::Staying || self.impairment.is_some()
    }

    pub(crate) fn is_hung(&self) -> bool {
        self.impairment == Some(Impairment::HungStore)
    }
}

/// How suitable a member is for logs. Less is better.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    Fit(Stage),
    Unfit,
}

/// The conditions of the members in the directory.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Fleet {
    /// By name. Members that have not reported yet, or have no store, are missing.
    conditions: BTreeMap<String, MemberCondition>,
    pub(crate) zones: Zones,
}

impl Fleet {
    pub(crate) fn new(conditions: BTreeMap<String, MemberCondition>) -> Fleet {
        let zones =
            conditions.iter().filter_map(|(name, it)| Some((name.clone(), it.zone.clone()?)));
        Fleet { zones: zones.collect(), conditions }
    }

    pub(crate) fn condition(&self, name: &str) -> Option<&MemberCondition> {
        self.conditions.get(name)
    }

    fn stage(&self, node: &placement::Node) -> Stage {
        let listed = if node.is_draining { Stage::Draining } else { Stage::Staying };
        self.condition(&node.name).map_or(listed, |condition| condition.stage.max(listed))
    }

    fn standing(&self, node: &placement::Node) -> Standing {
        let is_impaired = self.condition(&node.name).is_some_and(|it| it.impairment.is_some());
        match self.stage(node) {
            Stage::Retired => Standing::Unfit,
            _ if is_impaired || lacks_store(node) => Standing::Unfit,
            stage => Standing::Fit(stage),
        }
    }

    fn best_standing(&self, view: &View) -> Standing {
        let standings = view.directory.nodes.iter().map(|node| self.standing(node));
        standings.min().unwrap_or(Standing::Unfit)
    }

    /// Whether no member that could take a log is going to serve clients.
    pub(crate) fn has_everyone_finished(&self, view: &View) -> bool {
        self.best_standing(view) >= Standing::Fit(Stage::Finished)
    }

    /// Whether a log has a replica on a member that is less suitable than others.
    pub(crate) fn has_inferior_replica(&self, view: &View, log: &LogEntry) -> bool {
        let best = self.best_standing(view);
        let replicas = log.active.iter().flat_map(|term| &term.replicas);
        let mut nodes = replicas.filter_map(|replica| view.directory.find(replica.store));
        nodes.any(|node| self.standing(node) > best)
    }

    /// The placement in which the members with the best standing do not count as draining, up to the stage `latest`.
    pub(crate) fn placement(&self, view: &View, latest: Stage) -> Placement {
        let best = self.best_standing(view).min(Standing::Fit(latest));
        let mut placement = Placement::new(view.directory.clone(), self.zones.clone());
        for node in &mut placement.directory.nodes {
            node.is_draining &= self.standing(node) != best;
            let is_reserve = self.condition(&node.name).is_some_and(|condition| {
                condition.stage == Stage::Staying
                    && condition.impairment == Some(Impairment::NoOrigin)
            });
            if is_reserve && node.is_responsive {
                placement.reserves.extend(node.holder());
            }
        }
        placement
    }
}

/// Whether a member is known to have no working store.
fn lacks_store(node: &placement::Node) -> bool {
    match node.heard {
        Heard::Nothing => false,
        Heard::NotConfigured => true,
        Heard::Report(report) => report.is_failed,
    }
}

impl View {
    /// Whether members drain, and no other has a store to which their data could move.
    pub fn is_everyone_draining(&self) -> bool {
        let nodes = &self.directory.nodes;
        nodes.iter().all(|node| node.is_draining || lacks_store(node))
            && (nodes.is_empty() || nodes.iter().any(|node| node.is_draining))
    }
}

impl Local {
    /// Where the partitions belong.
    pub fn partition_placement(&self, view: &View) -> Placement {
        self.node.fleet().placement(view, Stage::Finished)
    }

    /// What keeps a member from working, if anything.
    pub fn impairment_of(&self, name: &str) -> Option<Impairment> {
        self.node.fleet().condition(name)?.impairment
    }

    fn stage_of(&self, holder: &Holder) -> Option<Stage> {
        Some(self.node.fleet().stage(self.view().directory.find(holder.store)?))
    }

    /// Whether a store's node was told to stop. Unlike a node that drains, it will not wait for long.
    pub fn is_leaving(&self, holder: &Holder) -> bool {
        self.stage_of(holder) >= Some(Stage::Leaving)
    }

    /// Whether a store's node is being removed by a drain, and has not begun to stop.
    pub(crate) fn is_drained(&self, holder: &Holder) -> bool {
        self.node.fleet().condition(&holder.node).is_some_and(|it| it.stage == Stage::Draining)
    }

    /// Whether the membership says that a store's node drains or stops. That can be known before the node's own report,
    /// which says which of the two it is.
    pub(crate) fn is_listed_as_draining(&self, holder: &Holder) -> bool {
        let mut members = self.shard.cluster.iter().flat_map(|it| it.shared.live_members());
        self.node.fleet().condition(&holder.node).is_some()
            && members.any(|member| member.name == holder.node && member.is_draining)
    }

    /// Whether any member was told to stop.
    pub fn is_anyone_leaving(&self) -> bool {
        self.node.fleet().conditions.values().any(|it| it.stage >= Stage::Leaving)
    }

    /// Whether a store's node is leaving, and has no clients any more.
    pub(crate) fn has_finished_serving(&self, holder: &Holder) -> bool {
        self.stage_of(holder) >= Some(Stage::Finished)
    }

    /// Whether enough members that are not leaving exist for a term of a named log.
    pub(crate) fn can_hand_over(&self, log: &LogEntry) -> bool {
        let placement = self.node.fleet().placement(&self.view(), Stage::Draining);
        let ranked = placement.directory.ranked(0).into_iter();
        let staying = ranked.filter(|node| node.is_responsive && !node.is_draining).count();
        staying > 0 && staying + placement.reserves.len() > log.tolerate.into()
    }

    /// Whether all owners of logs treat this node's store as draining. Until then, they may accept new fragments on it.
    pub fn is_drain_known(&self) -> bool {
        let (view, fleet, own) = (self.view(), self.node.fleet(), self.node.superblock.store);
        let is_owner = |node: &&placement::Node| {
            let mut terms = view.layout.logs.values().filter_map(|log| log.active.as_ref());
            terms.any(|term| term.owner.node == node.name)
        };
        let owners = view.directory.nodes.iter().filter(is_owner);
        owners
            .filter_map(|it| fleet.condition(&it.name))
            .all(|it| it.draining_stores.contains(&own))
    }
}
