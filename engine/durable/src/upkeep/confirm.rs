//! Confirms that this node's layout lacks no active policy. A policy takes effect 10 s or more after a member first
//! knew of it. So a layout can be relied on for a little less than that after a moment at which no member knew a newer one.
//!
//! Such a moment is established when this node reads the layout at the origin, when a member that knows no newer revision
//! tells how long ago it confirmed its own, or when all members report no newer revision, which bridges an outage of the
//! origin. A node that cannot read the origin gets newer revisions from the members that have them.

use std::cell::Ref;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_ec::layout::Layout;
use nilas_ec::wire::Payload;

use super::contact::{Answer, Contact};
use crate::transport::v2;
use crate::{Local, View};

/// A layout that was confirmed longer ago may lack a policy that has taken effect since.
const LAYOUT_AGE_MAX: Duration = Duration::from_secs(8);
/// The members are asked once the last successful read at the origin began so long ago.
const READ_AGE_MAX: Duration = Duration::from_secs(6);
/// How long the origin has to deliver a revision that a member has reported, and then each member that is asked for it.
const FETCH_WAIT: Duration = Duration::from_secs(1);

impl Local {
    /// Whether the layout may lack a policy that has taken effect. Without a cluster, nobody else could have added one.
    pub fn is_layout_stale(&self) -> bool {
        self.shard.cluster.is_some() && self.layout_time_left().is_none_or(|left| left.is_zero())
    }

    /// For how long the layout can be relied on unless it is confirmed again; `None` before the first confirmation.
    pub fn layout_time_left(&self) -> Option<Duration> {
        self.layout_age().map(|age| LAYOUT_AGE_MAX.saturating_sub(age))
    }

    pub(crate) fn layout_age(&self) -> Option<Duration> {
        self.layout_confirmed_at.get().map(|at| self.now().since(at))
    }

    /// Tells all shards that the published layout was the newest at some time. Each gets that layout first.
    pub(super) fn confirm_layout(&self, at: Monotonic) {
        self.node.on_each_shard(move |local| {
            local.layout_confirmed_at.update(|before| before.max(Some(at)));
        });
    }

    /// Whether this node depends on the members to confirm its layout. Only for the first shard.
    pub(super) fn is_layout_read_overdue(&self) -> bool {
        self.shard.cluster.is_some()
            && self.keeper.read_at.get().is_some_and(|at| self.now().since(at) > READ_AGE_MAX)
    }
}

/// Confirms the layout with the help of the members.
#[derive(Default)]
pub(super) struct Confirmer {
    /// The members that may be at work out of reach. Gossip forgets them after an hour, and this set does not.
    missing: BTreeSet<String>,
    /// When a member is next asked for its newer layout.
    fetch_at: Option<Monotonic>,
}

impl Confirmer {
    /// The number of those members, while this node cannot read the layout.
    pub(super) fn missing_count(&self) -> usize {
        self.missing.len()
    }

    pub(super) fn tick(&mut self, local: &Rc<Local>, view: &View, contacts: &[Ref<'_, Contact>]) {
        self.fetch_newer(local, view, contacts);
        if !local.is_layout_read_overdue() {
            return self.missing.clear();
        }
        self.find_missing(local, &view.layout, contacts);
        let (mut by_one, mut by_all) = (None, self.missing.is_empty().then(|| local.now()));
        for contact in contacts.iter().filter(|contact| contact.is_live) {
            let answer = contact.answer.as_ref().filter(|it| it.revision <= view.layout.revision);
            by_one = by_one.max(answer.and_then(confirmed_at));
            by_all = by_all.min(answer.map(|answer| answer.asked_at));
        }
        if let Some(at) =
            by_one.max(by_all).filter(|at| Some(*at) > local.layout_confirmed_at.get())
        {
            local.confirm_layout(at);
        }
    }

    fn find_missing(&mut self, local: &Local, layout: &Layout, contacts: &[Ref<'_, Contact>]) {
        let Some(cluster) = &local.shard.cluster else { return };
        let members = cluster.shared.status().members.into_iter();
        self.missing.extend(members.filter(|it| it.state == "dead").map(|it| it.name));
        // Gossip does not know the owners that this node has not met since its start.
        let terms = layout.logs.values().filter_map(|log| log.active.as_ref());
        for owner in terms.map(|term| &term.owner) {
            let is_met = contacts.iter().any(|contact| contact.member.name == owner.node);
            if !is_met && owner.store != local.node.superblock.store {
                self.missing.insert(owner.node.clone());
            }
        }
        self.missing.remove(local.member_name());
        for contact in contacts.iter().filter(|contact| contact.is_live) {
            self.missing.remove(&contact.member.name);
        }
    }

    fn fetch_newer(&mut self, local: &Rc<Local>, view: &View, contacts: &[Ref<'_, Contact>]) {
        let now = local.now();
        let ahead = contacts.iter().filter(|contact| {
            let is_ahead = |it: &Answer| it.revision > view.layout.revision && it.links.is_some();
            contact.is_live
                && contact.is_responsive(now)
                && contact.answer.as_ref().is_some_and(is_ahead)
        });
        let ahead: Vec<_> = ahead.collect();
        if ahead.is_empty() || !view.is_known || view.problem.is_some() {
            self.fetch_at = None;
        } else if now >= *self.fetch_at.get_or_insert(now.after(FETCH_WAIT)) {
            self.fetch_at = None;
            let name = ahead[local.random() as usize % ahead.len()].member.name.clone();
            local.shard.spawn(fetch(Rc::clone(local), name));
        }
    }
}

/// The earliest time at which the member can have confirmed its layout.
fn confirmed_at(answer: &Answer) -> Option<Monotonic> {
    let age_ns = u64::try_from(answer.layout_age?.as_nanos()).ok()?;
    answer.asked_at.0.checked_sub(age_ns).map(Monotonic)
}

async fn fetch(local: Rc<Local>, name: String) {
    let response = local.send_v2_to_member(&name, None, v2::Request::Layout, LAYOUT_AGE_MAX).await;
    if let Ok(v2::Response::Bytes(Payload(object))) = response {
        local.adopt_layout(&object);
    }
}
