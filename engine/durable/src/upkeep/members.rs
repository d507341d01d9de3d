//! Keeps the directory of the live members' stores, and the routes to them. Each member is asked for its report every
//! second, which also tells it this node's layout revision. That is done while the layout has logs, and while this node
//! cannot read it.

use std::cell::{Ref, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_cache::cluster::{LiveMember, too_old_message};
use nilas_ec::layout::Layout;
use nilas_ec::placement::{Directory, Heard, Node};
use nilas_net::peer::MemberState;

use super::confirm::Confirmer;
use super::contact::{self, Contact};
use super::fitness::Fitness;
use super::isolation::Situation;
use super::links::{LinkHealth, Links};
use crate::fleet::{Fleet, MemberCondition, Stage};
use crate::transport::route::Routes;
use crate::{Local, View};

const TICK: Duration = Duration::from_millis(100);
/// A longer time between two ticks was a pause of this process, for which no member is to blame.
const TICK_MAX: Duration = Duration::from_millis(500);
/// How long a dead member is remembered, unless it owns a log.
const DEAD_KEPT_TIME: Duration = Duration::from_secs(60);

struct Watcher {
    local: Rc<Local>,
    /// The other members, by name.
    contacts: BTreeMap<String, Rc<RefCell<Contact>>>,
    confirmer: Confirmer,
    fitness: Fitness,
    /// This node's condition at the last tick.
    condition: MemberCondition,
    /// What the shards were last given.
    routes: Routes,
    ticked_at: Monotonic,
    has_logged_isolation: bool,
}

pub(super) async fn watch(local: Rc<Local>) {
    let mut watcher = Watcher {
        local: Rc::clone(&local),
        contacts: BTreeMap::new(),
        confirmer: Confirmer::default(),
        fitness: Fitness::default(),
        condition: MemberCondition::default(),
        routes: Routes::new(),
        ticked_at: local.now(),
        has_logged_isolation: false,
    };
    loop {
        watcher.tick();
        local.shard.reactor.sleep(TICK).await;
    }
}

impl Watcher {
    fn tick(&mut self) {
        let local = Rc::clone(&self.local);
        let (members, view, now) = (live_members(&local), local.node.view(), local.now());
        let elapsed = now.since(std::mem::replace(&mut self.ticked_at, now)).min(TICK_MAX);
        self.follow_gossip(&members, &view.layout, elapsed);
        self.update_condition(&view);
        self.greet(&view.layout);
        self.publish_routes();

        let shared: Vec<_> = self.contacts.values().cloned().collect();
        let contacts: Vec<_> = shared.iter().map(|contact| contact.borrow()).collect();
        self.confirmer.tick(&local, &view, &contacts);
        self.fitness.tick(&local, &view, &contacts, elapsed);
        let own = LinkHealth::of(local.member_name(), &contacts, now);
        let directory = self.directory(members, &own);
        self.publish_links(own, &view, &directory, &contacts);
        if local.node.is_recovered() {
            let health = local.node.health();
            local.node.healths().insert(local.node.store_id(), health);
        }
        let fleet = self.fleet(&directory);
        if directory != view.directory || fleet != *local.node.fleet() {
            local.node.set_fleet(fleet);
            local.node.healths().retain(|store, _| directory.find(*store).is_some());
            let own = local.node.superblock.store;
            local.node.deposits().retain(|it, _| *it == own || directory.find(*it).is_some());
            local.node.publish(View { directory, ..(*view).clone() });
        }
    }

    /// Changes are exchanged at once, because a node that stops waits for them to spread.
    fn update_condition(&mut self, view: &View) {
        let node = &self.local.node;
        let cluster = self.local.shard.cluster.as_ref().map(|cluster| &cluster.shared);
        match cluster.map(|cluster| cluster.state()) {
            Some(MemberState::Draining) => node.advance(Stage::Draining),
            Some(MemberState::Leaving) => node.advance(Stage::Leaving),
            _ => {}
        }
        let draining = view.directory.nodes.iter().filter(|member| member.is_draining);
        let mut condition = node.condition();
        *condition = MemberCondition {
            zone: cluster.and_then(|cluster| cluster.zone()).map(str::to_owned),
            stage: condition.stage,
            impairment: self.fitness.impairment(),
            has_steady_origin: self.fitness.has_steady_origin(),
            draining_stores: draining.filter_map(|member| Some(member.report()?.store)).collect(),
        };
        let have_others_changed = node.has_news.swap(false, Ordering::Relaxed);
        for contact in self.contacts.values() {
            let mut contact = contact.borrow_mut();
            contact.has_news |= *condition != self.condition;
            contact.is_outdated |= have_others_changed;
        }
        self.condition.clone_from(&condition);
    }

    fn fleet(&self, directory: &Directory) -> Fleet {
        let conditions = directory.nodes.iter().filter_map(|node| {
            let condition = match node.is_self {
                true => self.condition.clone(),
                false => self.contacts.get(&node.name)?.borrow().condition()?.clone(),
            };
            Some((node.name.clone(), condition))
        });
        Fleet::new(conditions.collect())
    }

    fn follow_gossip(&mut self, members: &[LiveMember], layout: &Layout, elapsed: Duration) {
        let now = self.local.now();
        for member in members.iter().filter(|member| !member.is_self) {
            let known = self.contacts.get(&member.name);
            if known.is_none_or(|it| it.borrow().member.incarnation != member.incarnation) {
                let contact = Rc::new(RefCell::new(Contact::new(member.clone(), now)));
                self.contacts.insert(member.name.clone(), contact);
            }
        }
        self.contacts.retain(|name, contact| {
            let contact = &mut *contact.borrow_mut();
            contact.follow(members.iter().find(|member| member.name == *name), now);
            contact.add_silence(elapsed);
            if contact.is_live && layout.logs.is_empty() {
                // It may not be asked now, so the first takeover must wait for a new report.
                contact.await_new_report(now);
            }
            if contact.is_responsive(now) {
                contact.revision_when_responsive = layout.revision;
            }
            let mut terms = layout.logs.values().filter_map(|log| log.active.as_ref());
            contact.is_live
                || now.since(contact.heard_at) < DEAD_KEPT_TIME
                || terms.any(|term| term.owner.node == *name)
        });
    }

    fn greet(&self, layout: &Layout) {
        let (local, now) = (&self.local, self.local.now());
        let is_regular = !layout.logs.is_empty()
            || local.is_layout_read_overdue()
            || self.fitness.misses_origin();
        for (name, contact) in self.contacts.iter().filter(|(_, it)| it.borrow().is_live) {
            if contact.borrow_mut().start_direct(layout.revision, is_regular, now) {
                local.shard.spawn(contact::greet_directly(Rc::clone(local), Rc::clone(contact)));
            }
            if !is_regular {
                contact.borrow_mut().via = None;
            } else if contact.borrow().needs_forwarded(now) {
                let others = self.contacts.iter();
                let others = others.filter(|(_, other)| other.borrow().may_forward_to(name, now));
                let others: Vec<String> = others.map(|(name, _)| name.clone()).collect();
                if let Some(via) = contact.borrow_mut().start_forwarded(&others, now) {
                    let greeting = contact::greet_via(Rc::clone(local), Rc::clone(contact), via);
                    local.shard.spawn(greeting);
                }
            }
        }
    }

    fn publish_routes(&mut self) {
        let contacts = self.contacts.iter();
        let routes: Routes = contacts
            .filter_map(|(name, it)| Some((name.clone(), it.borrow().via.clone()?)))
            .collect();
        if routes != self.routes {
            self.routes.clone_from(&routes);
            self.local.node.on_each_shard(move |local| drop(local.routes.replace(routes)));
        }
    }

    fn directory(&self, members: Vec<LiveMember>, own: &LinkHealth) -> Directory {
        let (node, now) = (&self.local.node, self.local.now());
        let nodes = members.into_iter().filter_map(|member| {
            let LiveMember { name, is_self, is_draining, .. } = member;
            if is_self {
                let has_report = !node.is_pending();
                let is_responsive = has_report && !self.condition.is_hung();
                let heard = if has_report { Heard::Report(node.report()) } else { Heard::Nothing };
                let is_draining =
                    is_draining || own.yields_to.is_some() || self.condition.is_draining();
                return Some(Node { name, is_self, is_draining, is_responsive, heard });
            }
            let contact = self.contacts.get(&name)?.borrow();
            let is_sidelined = contact.links().is_some_and(|links| links.yields_to.is_some());
            let condition = contact.condition();
            contact.is_present().then(|| Node {
                name,
                is_self,
                is_draining: is_draining
                    || is_sidelined
                    || condition.is_some_and(MemberCondition::is_draining),
                is_responsive: contact.is_responsive(now)
                    && !condition.is_some_and(MemberCondition::is_hung),
                heard: contact.heard,
            })
        });
        Directory { nodes: nodes.collect() }
    }

    fn publish_links(
        &mut self,
        own: LinkHealth,
        view: &View,
        directory: &Directory,
        contacts: &[Ref<'_, Contact>],
    ) {
        let (local, now) = (&self.local, self.local.now());
        let Some(cluster) = local.shard.cluster.as_ref().filter(|_| view.is_known) else { return };
        let mut broken: Vec<_> = own.broken(local.member_name()).collect();
        for contact in contacts.iter().filter(|it| it.is_live && it.is_responsive(now)) {
            let links = contact.links().filter(|_| !view.layout.logs.is_empty());
            broken.extend(links.into_iter().flat_map(|links| links.broken(&contact.member.name)));
        }
        let absent = contacts.iter().filter(|it| it.is_live && !it.is_present()).count();
        let out_of_reach = self.confirmer.missing_count() + absent;
        // Gossip also revives members that this node cannot dial.
        let mut reached = directory.clone();
        reached.nodes.retain(|node| {
            !contacts.iter().any(|it| it.was_revived && it.member.name == node.name)
        });
        let situation = Situation {
            layout: &view.layout,
            directory: &reached,
            contacts,
            first_revision: local
                .node
                .first_revision
                .get()
                .copied()
                .unwrap_or(view.layout.revision),
            yields_to: own.yields_to.as_deref(),
            unconfirmed_by: if local.is_layout_stale() { out_of_reach } else { 0 },
        };
        let old_members = old_members(contacts);
        let isolation = situation.isolation().map(|reason| old_members.clone().unwrap_or(reason));
        // A node that has just started has yet to find the members.
        let lasting = isolation.as_ref().filter(|_| cluster.shared.is_ready());
        if let Some(reason) = lasting.filter(|_| !self.has_logged_isolation) {
            tracing::warn!("this member is cut off, and fails /readyz: {reason}");
        }
        self.has_logged_isolation = lasting.is_some();
        *local.node.links() = Links { own, broken, isolation, old_members };
    }
}

impl Local {
    /// The number of live members now. The directory is up to one tick behind.
    pub fn member_count(&self) -> usize {
        live_members(self).len()
    }

    /// This node's name among the members.
    pub(crate) fn member_name(&self) -> &str {
        self.shard.cluster.as_ref().map_or("local", |cluster| &cluster.shared.settings.name)
    }
}

fn old_members(contacts: &[Ref<'_, Contact>]) -> Option<String> {
    let old = contacts.iter().filter(|contact| contact.is_live && contact.is_too_old);
    let names: Vec<&str> = old.map(|contact| contact.member.name.as_str()).collect();
    (!names.is_empty()).then(|| too_old_message(&names.join(", ")))
}

fn live_members(local: &Local) -> Vec<LiveMember> {
    match &local.shard.cluster {
        Some(cluster) => cluster.shared.live_members(),
        None => vec![LiveMember {
            name: local.member_name().to_owned(),
            incarnation: 0,
            is_self: true,
            is_draining: false,
        }],
    }
}
