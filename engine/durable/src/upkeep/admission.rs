//! Keeps copies of a store out of the cluster.
//!
//! Members address a store by its ID, so that it can move to a node with another name. A machine image or a cloned volume
//! has the same ID as its original, but not the later records. If it took part, it would acknowledge records in the
//! original's place, and take over the original's logs with outdated content.
//!
//! So a store that was in use before this start is *pending*: it serves no request and takes no log until the node has
//! asked the live members which stores they have. If one has the same ID, both nodes apply the same [`precedence`], and
//! the loser is *refused*. A refused node fails `/readyz`, and reports a failed store with another ID, which the members
//! avoid. That lasts until the process ends, so that a copy does not step in when its original
//! restarts. Two nodes that were admitted while they could not reach each other are compared as soon as they can.
//!
//! A copy that never meets its original cannot be told from a store that has moved. So a store in a new place or
//! under a new name is in doubt (`lane::doubt`): a takeover does not rely on it alone.

use std::cmp::Reverse;
use std::rc::Rc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use nilas_cache::cluster::Cluster;
use nilas_ec::StoreId;
use nilas_ec::layout::Layout;
use nilas_ec::message::Refusal;
use serde::{Deserialize, Serialize};

use crate::transport::{SendError, v2};
use crate::{Local, Node};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The pause before the members are asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long a member has to respond, and the origin to deliver the layout.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(1);
/// How long a store that the layout knows under another node's name waits for that node, which may be starting too.
const RENAMED_WAIT: Duration = Duration::from_secs(5);

/// Whether a node's store takes part. It is pending at first.
#[derive(Default)]
pub(crate) struct Admission {
    is_admitted: AtomicBool,
    /// The message for the operator.
    refusal: OnceLock<String>,
}

/// The store that a member has.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Identity {
    store: StoreId,
    is_admitted: bool,
}

enum Verdict {
    Admit,
    /// The member with this name keeps the ID.
    Refuse(String),
    Undecided,
}

impl Node {
    /// Why the store takes no part in the cluster: it is a copy, or that is not known yet.
    pub fn admission_problem(&self) -> Option<String> {
        let pending = "the node is checking that no member has a copy of its write-back store";
        let refusal = self.admission.refusal.get().cloned();
        refusal.or_else(|| self.is_pending().then(|| pending.to_owned()))
    }

    /// Whether the store is yet to be recovered, or to be admitted or refused.
    pub(crate) fn is_pending(&self) -> bool {
        !self.admission.is_admitted.load(Ordering::Acquire) && !self.is_copy()
    }

    /// Whether the store was refused.
    pub fn is_copy(&self) -> bool {
        self.admission.refusal.get().is_some()
    }

    /// The ID under which the members know this node's store. That of a copy is random.
    pub fn store_id(&self) -> StoreId {
        if self.is_copy() { StoreId(self.seed) } else { self.superblock.store }
    }

    pub(crate) fn identity(&self) -> Identity {
        Identity { store: self.store_id(), is_admitted: !self.is_pending() }
    }
}

pub(super) async fn watch(local: Rc<Local>) {
    let (node, reactor) = (&local.node, &local.shard.reactor);
    while !node.is_recovered() {
        reactor.sleep(POLL_INTERVAL).await;
    }
    let admit = || node.admission.is_admitted.store(true, Ordering::Release);
    let Some(cluster) = local.shard.cluster.as_ref().map(|it| &it.shared) else { return admit() };
    if local.lanes.borrow().get(&0).is_some_and(|lane| lane.stored_layout.is_some()) {
        wait_for_members(&local, cluster).await;
        // A copy that also has its original's name is not even accepted as a member.
        if local.member_count() == 1 && cluster.has_met_duplicate_name() {
            // Otherwise it would take that name when the original restarts.
            cluster.leave();
            let name = local.member_name();
            return refuse(&local, &format!("another running node is also named {name}"));
        }
    } else {
        admit();
    }
    loop {
        let view = node.view();
        let others = view.directory.nodes.iter().filter(|it| !it.is_self);
        let has_rival = others.filter_map(|it| it.report()).any(|it| it.store == node.store_id());
        if node.is_pending() || has_rival {
            match compare_with_members(&local, cluster).await {
                Verdict::Admit => admit(),
                Verdict::Refuse(name) => {
                    return refuse(&local, &format!("node {name} has a store with the same ID"));
                }
                Verdict::Undecided => {}
            }
        }
        reactor.sleep(RETRY_INTERVAL).await;
    }
}

/// Waits until this node knows the members, which the first one that it meets lists, and if possible the layout.
async fn wait_for_members(local: &Local, cluster: &Cluster) {
    let started = local.now();
    loop {
        let view = local.node.view();
        let wait = match last_holder(&view.layout, local.node.store_id()) {
            Some(name) if name != local.member_name() => RENAMED_WAIT,
            None if !view.is_known => RESPONSE_TIME_MAX,
            _ => Duration::ZERO,
        };
        if (cluster.is_ready() || local.member_count() > 1) && local.now().since(started) >= wait {
            return;
        }
        local.shard.reactor.sleep(POLL_INTERVAL).await;
    }
}

async fn compare_with_members(local: &Local, cluster: &Cluster) -> Verdict {
    let mut members = cluster.live_members();
    members.retain(|member| !member.is_self);
    let identities = join_all(members.iter().map(|it| ask_for_identity(local, &it.name))).await;
    let (own, mut verdict) = (local.node.identity(), Verdict::Admit);
    for (member, identity) in members.into_iter().zip(identities) {
        match identity {
            Ok(other) if other.store == own.store => {
                // Among equals the layout decides, so both nodes need the current one.
                if other.is_admitted == own.is_admitted && local.read_layout().await.is_err() {
                    return Verdict::Undecided;
                }
                let layout = &local.node.view().layout;
                let own = precedence(layout, local.member_name(), own);
                if precedence(layout, &member.name, other) > own {
                    return Verdict::Refuse(member.name);
                }
            }
            // It has another store, or none.
            Ok(_) | Err(SendError::Refused(Refusal::Incompatible)) => {}
            // Only the likely original is waited for, or one silent member would keep all others from restarting.
            Err(_) => {
                if last_holder(&local.node.view().layout, own.store) == Some(&member.name) {
                    verdict = Verdict::Undecided;
                }
            }
        }
    }
    verdict
}

async fn ask_for_identity(local: &Local, member: &str) -> Result<Identity, SendError> {
    match local.send_v2_to_member(member, None, v2::Request::Identify, RESPONSE_TIME_MAX).await {
        Ok(v2::Response::Identity(identity)) => Ok(identity),
        Ok(_) => Err(SendError::Lost),
        Err(error) => Err(error),
    }
}

/// Of the nodes with one store ID, the greatest keeps it. An admitted store comes first, since it may have acknowledged
/// records that a pending one lacks.
fn precedence<'a>(layout: &Layout, name: &'a str, it: Identity) -> (bool, bool, Reverse<&'a str>) {
    (it.is_admitted, last_holder(layout, it.store) == Some(name), Reverse(name))
}

/// The name of a store's node in the latest term that uses the store.
fn last_holder(layout: &Layout, store: StoreId) -> Option<&str> {
    let terms = layout.logs.values().filter_map(|log| log.active.as_ref());
    let holders = terms.filter_map(|term| {
        let holder = term.replicas.iter().find(|replica| replica.store == store)?;
        Some((term.term, holder.node.as_str()))
    });
    holders.max().map(|(_, name)| name)
}

fn refuse(local: &Local, evidence: &str) {
    let message = format!(
        "this node's write-back store (ID {}) is treated as a copy and is not used, because \
         {evidence}; if it came from a machine image or a cloned volume, stop this node, delete the \
         store at write_back.path, and start the node under a cluster.name of its own; if it is the \
         original, stop the other node and restart this one",
        local.node.superblock.store
    );
    tracing::error!("{message}");
    local.node.admission.refusal.get_or_init(|| message);
    local.node.on_each_shard(|local| local.logs.borrow().values().for_each(|log| log.close()));
}
