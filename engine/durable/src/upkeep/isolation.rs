//! Decides whether a member is cut off from the owners of the partitions, so that a load balancer should avoid it.
//! A node cannot tell dead members from unreachable ones, and the survivors of a failure must stay ready. So missing
//! members alone never count: there must be a sign that this node is on the wrong side.

use std::cell::Ref;
use std::collections::BTreeSet;

use nilas_ec::Holder;
use nilas_ec::layout::Layout;
use nilas_ec::placement::Directory;

use super::contact::Contact;

const ADVICE: &str = "check that they are running, that this node has their cluster.secret_file \
    and cluster.seeds, and that the network connects their peer ports in both directions, also \
    for packets as large as their MTU";

/// What the decision depends on.
pub(super) struct Situation<'a> {
    pub(super) layout: &'a Layout,
    pub(super) directory: &'a Directory,
    pub(super) contacts: &'a [Ref<'a, Contact>],
    /// The first revision that this node has known since its start.
    pub(super) first_revision: u64,
    /// The member in whose favour this node is sidelined.
    pub(super) yields_to: Option<&'a str>,
    /// While the layout is not confirmed, the number of members that are out of reach.
    pub(super) unconfirmed_by: usize,
}

impl Situation<'_> {
    /// Why this node should get no requests.
    pub(super) fn isolation(&self) -> Option<String> {
        if self.unconfirmed_by > self.directory.nodes.len() {
            return Some(format!(
                "this node can neither read the write-back layout nor reach most members; check \
                 its access to the origin, and for the members {ADVICE}"
            ));
        }
        let names: Vec<&str> = match self.yields_to {
            Some(name) if !self.layout.policies.is_empty() => vec![name],
            _ => self.owners_on_better_side()?.into_iter().collect(),
        };
        Some(format!(
            "this node cannot reach the members that own write-back partitions ({}); {ADVICE}",
            names.join(", ")
        ))
    }

    /// The owners that are out of reach, if requests should go to them and not to this node.
    fn owners_on_better_side(&self) -> Option<BTreeSet<&str>> {
        let mut unreached = BTreeSet::new();
        let (mut has_partition, mut is_other_side_alive) = (false, false);
        for log in self.layout.logs.values().filter(|log| log.name.is_none()) {
            let Some(active) = log.active.as_ref().filter(|it| !self.is_member(&it.owner)) else {
                has_partition = true;
                continue;
            };
            unreached.insert(active.owner.node.as_str());
            has_partition |= self.directory.can_recover(log);
            is_other_side_alive |= active.term > self.revision_when_lost(&active.owner.node);
        }
        let own_side = self.directory.nodes.len();
        let has_nothing = !has_partition && own_side <= unreached.len();
        let is_minority = is_other_side_alive && own_side < unreached.len();
        (has_nothing || is_minority).then_some(unreached)
    }

    /// A member that has lost its store still counts, since no other node could do better.
    fn is_member(&self, holder: &Holder) -> bool {
        self.directory.find(holder.store).is_some()
            || self.directory.nodes.iter().any(|node| node.name == holder.node)
    }

    /// A member with a later term than this has taken a log over while it was out of reach.
    fn revision_when_lost(&self, name: &str) -> u64 {
        let contact = self.contacts.iter().find(|contact| contact.member.name == name);
        contact.map_or(0, |contact| contact.revision_when_responsive).max(self.first_revision)
    }
}
