//! Keeps the directory of the live members' stores. While the layout has logs, each member is asked for its report every
//! second, which also tells it this node's layout revision.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_cache::cluster::LiveMember;
use nilas_ec::message::{Refusal, Report, Request, Response};
use nilas_ec::placement::{Directory, Heard, Node};

use crate::transport::{SendError, v2};
use crate::{Local, View};

const TICK: Duration = Duration::from_millis(100);
const HELLO_INTERVAL: Duration = Duration::from_secs(1);
/// How long after its last report a member counts as responsive, and how long it has for one.
const RESPONSIVE_TIME: Duration = Duration::from_secs(3);

/// What is known of one incarnation of a member.
struct Contact {
    heard: RefCell<Heard>,
    heard_at: Cell<Monotonic>,
    /// When it is asked next, unless the layout changes; `None` while it is being asked.
    due: Cell<Option<Monotonic>>,
    told_revision: Cell<u64>,
}

pub(super) async fn watch(local: Rc<Local>) {
    let mut contacts: BTreeMap<u64, Rc<Contact>> = BTreeMap::new();
    loop {
        let (members, view, now) = (live_members(&local), local.node.view(), local.now());
        contacts.retain(|incarnation, _| members.iter().any(|it| it.incarnation == *incarnation));
        let mut nodes = Vec::new();
        for LiveMember { name, incarnation, is_self, is_draining } in members {
            let contact = contacts.entry(incarnation).or_insert_with(|| {
                let (heard, due) = (RefCell::new(Heard::Nothing), Cell::new(Some(now)));
                Rc::new(Contact {
                    heard,
                    heard_at: Cell::new(now),
                    due,
                    told_revision: Cell::new(0),
                })
            });
            let is_new = contact.told_revision.get() != view.layout.revision;
            let is_due = contact.due.get().is_some_and(|due| due <= now || is_new);
            if is_self && local.node.is_recovered() {
                let health = local.node.health();
                local.node.healths().insert(local.node.superblock.store, health);
                contact.heard.replace(Heard::Report(local.node.report()));
                contact.heard_at.set(now);
            } else if !is_self
                && is_due
                && (!view.layout.logs.is_empty() || (is_new && contact.told_revision.get() > 0))
            {
                contact.due.set(None);
                contact.told_revision.set(view.layout.revision);
                local.shard.spawn(greet(Rc::clone(&local), name.clone(), Rc::clone(contact)));
            }
            if !is_self && view.layout.logs.is_empty() {
                // Nobody is asked now, so the first takeover must wait for new reports.
                contact.heard.replace(Heard::Nothing);
                contact.heard_at.set(now);
            }
            let is_responsive = now.since(contact.heard_at.get()) < RESPONSIVE_TIME;
            nodes.push(Node {
                name,
                is_self,
                is_draining,
                is_responsive,
                heard: *contact.heard.borrow(),
            });
        }
        let directory = Directory { nodes };
        if directory != view.directory {
            local.node.healths().retain(|store, _| directory.find(*store).is_some());
            local.node.publish(View { directory, ..(*view).clone() });
        }
        local.shard.reactor.sleep(TICK).await;
    }
}

impl Local {
    /// The number of live members now. The directory is up to one tick behind.
    pub fn member_count(&self) -> usize {
        live_members(self).len()
    }
}

fn live_members(local: &Local) -> Vec<LiveMember> {
    match &local.shard.cluster {
        Some(cluster) => cluster.shared.live_members(),
        None => vec![LiveMember {
            name: "local".to_owned(),
            incarnation: 0,
            is_self: true,
            is_draining: false,
        }],
    }
}

async fn greet(local: Rc<Local>, name: String, contact: Rc<Contact>) {
    let heard = match ask_for_report(&local, &name).await {
        Ok((report, health)) => {
            local.node.healths().insert(report.store, health);
            local.node.note_peer_revision(report.revision, local.node.view().layout.revision);
            Heard::Report(report)
        }
        Err(SendError::Refused(Refusal::Incompatible)) => Heard::NotConfigured,
        _ => return contact.due.set(Some(local.now().after(HELLO_INTERVAL / 4))),
    };
    contact.heard.replace(heard);
    contact.heard_at.set(local.now());
    contact.due.set(Some(local.now().after(HELLO_INTERVAL)));
}

async fn ask_for_report(local: &Local, name: &str) -> Result<(Report, v2::Health), SendError> {
    match local.send_v2_to_member(name, None, v2::Request::Hello, RESPONSIVE_TIME).await {
        Ok(v2::Response::Report(report, health)) => return Ok((report, health)),
        Err(SendError::Refused(Refusal::Incompatible)) => {}
        Ok(_) => return Err(SendError::Lost),
        Err(error) => return Err(error),
    }
    match local.send_to_member(name, None, Request::Hello, RESPONSIVE_TIME).await? {
        Response::Report(report) => Ok((report, v2::Health::default())),
        _ => Err(SendError::Lost),
    }
}
