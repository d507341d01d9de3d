//! What this node knows of one other member, and the greetings from which it learns that. The direct link is always
//! probed. While it is silent, the member is also greeted through a third one, which becomes the route if that works.
//!
//! A link may pass small packets and drop large ones, as when the two ends disagree about jumbo frames. So some greetings
//! are padded in both directions, and after a failure all of them are until one succeeds. Such a link is then simply silent.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use nilas_base::Monotonic;
use nilas_cache::cluster::{LiveMember, too_old_message};
use nilas_ec::placement::Heard;

use super::links::LinkHealth;
use crate::Local;
use crate::fleet::MemberCondition;
use crate::transport::route::{Greeted, MemberReport, Route};

const HELLO_INTERVAL: Duration = Duration::from_secs(1);
/// How often a greeting on a working link is padded. Padding all would be costly between zones.
const PADDING_INTERVAL: Duration = Duration::from_secs(8);
/// The interval after a greeting that has failed.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long a direct greeting is waited for before another route is tried beside it.
const DIRECT_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long after its last report a member counts as responsive, and how long it has for one.
const RESPONSIVE_TIME: Duration = Duration::from_secs(3);
/// After so long without a route in both directions, a member counts as absent although gossip keeps it alive.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The state of the greetings on one kind of route.
#[derive(Clone, Copy)]
enum Greeting {
    Due(Monotonic),
    Sent(Monotonic),
}

/// A member's response to a greeting.
pub(super) struct Answer {
    /// It describes the member at this time or later.
    pub(super) asked_at: Monotonic,
    /// The layout revision that it knows; 0 if it does not use this layout.
    pub(super) revision: u64,
    /// How long ago that revision was known to be the newest.
    pub(super) layout_age: Option<Duration>,
    /// `None` if it cannot forward, because it lacks the layout.
    pub(super) links: Option<LinkHealth>,
    condition: Option<MemberCondition>,
}

/// One incarnation of a member. It is kept for a while after its death, since a member that only one side can dial is
/// declared dead and found again every few seconds.
pub(super) struct Contact {
    pub(super) member: LiveMember,
    /// Whether gossip lists it as alive.
    pub(super) is_live: bool,
    pub(super) heard: Heard,
    pub(super) heard_at: Monotonic,
    pub(super) answer: Option<Answer>,
    /// The layout revision that this node knew when the member was last responsive.
    pub(super) revision_when_responsive: u64,
    /// The member through which it is reached.
    pub(super) via: Option<String>,
    /// Whether the direct link has failed while another route worked.
    pub(super) is_link_broken: bool,
    direct: Greeting,
    has_direct_failed: bool,
    /// From when direct greetings are padded.
    padding_due: Monotonic,
    forwarded: Greeting,
    /// Rotates through the members that may forward.
    forwarding_failures: usize,
    told_revision: u64,
    /// Whether it has yet to hear that this node's condition has changed.
    pub(super) has_news: bool,
    /// Whether its own condition may have changed since the last greeting.
    pub(super) is_outdated: bool,
    /// For how long the two have not both reached each other. Pauses of this process do not count.
    silence: Duration,
    /// Whether it has come back from the dead since the silence began.
    pub(super) was_revived: bool,
    /// Whether it runs a release older than 0.3.0. It then counts as silent.
    pub(super) is_too_old: bool,
}

impl Contact {
    pub(super) fn new(member: LiveMember, now: Monotonic) -> Contact {
        Contact {
            member,
            is_live: true,
            heard: Heard::Nothing,
            heard_at: now,
            answer: None,
            revision_when_responsive: 0,
            via: None,
            is_link_broken: false,
            direct: Greeting::Due(now),
            has_direct_failed: false,
            padding_due: now,
            forwarded: Greeting::Due(now),
            forwarding_failures: 0,
            told_revision: 0,
            has_news: false,
            is_outdated: false,
            silence: Duration::ZERO,
            was_revived: false,
            is_too_old: false,
        }
    }

    /// Takes in what gossip says of this incarnation; `None` if it is dead or has left.
    pub(super) fn follow(&mut self, member: Option<&LiveMember>, now: Monotonic) {
        match member {
            // Takeovers wait for its report. That happens only once, or a member that keeps returning would keep its logs.
            Some(member) if !self.is_live && !self.was_revived => {
                self.member.clone_from(member);
                self.was_revived = true;
                self.await_new_report(now);
            }
            Some(member) => self.member.clone_from(member),
            None => self.via = None,
        }
        self.is_live = member.is_some();
    }

    /// Treats it as a member that has just joined.
    pub(super) fn await_new_report(&mut self, now: Monotonic) {
        self.heard = Heard::Nothing;
        self.heard_at = now;
        self.silence = Duration::ZERO;
    }

    pub(super) fn add_silence(&mut self, elapsed: Duration) {
        self.silence += elapsed;
    }

    pub(super) fn is_responsive(&self, now: Monotonic) -> bool {
        now.since(self.heard_at) < RESPONSIVE_TIME
    }

    /// Whether it belongs in the directory.
    pub(super) fn is_present(&self) -> bool {
        self.is_live && self.silence < SILENCE_MAX
    }

    /// What it has last said about its own links.
    pub(super) fn links(&self) -> Option<&LinkHealth> {
        self.answer.as_ref()?.links.as_ref()
    }

    /// What it has last said about its ability to work.
    pub(super) fn condition(&self) -> Option<&MemberCondition> {
        self.answer.as_ref()?.condition.as_ref()
    }

    pub(super) fn has_recent_answer(&self, now: Monotonic) -> bool {
        self.answer.as_ref().is_some_and(|answer| now.since(answer.asked_at) < RESPONSIVE_TIME)
    }

    /// Whether it may be able to forward to another member.
    pub(super) fn may_forward_to(&self, name: &str, now: Monotonic) -> bool {
        self.is_live
            && !self.is_direct_silent(now)
            && self.links().is_some_and(|links| links.may_reach_directly(name))
    }

    fn is_direct_silent(&self, now: Monotonic) -> bool {
        self.has_direct_failed
            || matches!(self.direct, Greeting::Sent(at) if now.since(at) >= DIRECT_WAIT_MAX)
    }

    /// Starts a direct greeting if one is due. Unless `is_regular`, that is only to pass on a new revision.
    pub(super) fn start_direct(&mut self, revision: u64, is_regular: bool, now: Monotonic) -> bool {
        let Greeting::Due(due) = self.direct else { return false };
        let is_new = self.told_revision != revision;
        let is_due = match is_regular {
            true => is_new || self.has_news || self.is_outdated || due <= now,
            false => is_new && self.told_revision > 0,
        };
        if is_due {
            self.direct = Greeting::Sent(now);
            self.told_revision = revision;
            self.is_outdated = false;
        }
        is_due
    }

    /// Whether it is time to greet it through another member.
    pub(super) fn needs_forwarded(&self, now: Monotonic) -> bool {
        self.is_direct_silent(now) && matches!(self.forwarded, Greeting::Due(due) if due <= now)
    }

    /// Starts that greeting, and returns which of the members is to forward it.
    pub(super) fn start_forwarded(&mut self, members: &[String], now: Monotonic) -> Option<String> {
        let next = || members.get(self.forwarding_failures % members.len().max(1)).cloned();
        let via = self.via.clone().or_else(next)?;
        self.forwarded = Greeting::Sent(now);
        Some(via)
    }
}

/// Greets a member on the direct link.
pub(super) async fn greet_directly(local: Rc<Local>, contact: Rc<RefCell<Contact>>) {
    let had_route = contact.borrow().via.is_some();
    let is_padded = contact.borrow().padding_due <= local.now();
    let is_answered = greet(&local, &contact, None, is_padded).await;
    let contact = &mut *contact.borrow_mut();
    if !is_answered {
        contact.padding_due = local.now();
    } else if is_padded {
        contact.padding_due = local.now().after(PADDING_INTERVAL);
    }
    let name = &contact.member.name;
    contact.direct = next_greeting(&local, is_answered);
    contact.has_direct_failed = !is_answered;
    if is_answered {
        contact.via = None;
        if std::mem::take(&mut contact.is_link_broken) {
            tracing::info!(name, "the link to a member works again");
        }
    } else if let Some(via) = contact.via.as_ref().filter(|_| had_route && !contact.is_link_broken)
    {
        tracing::warn!(
            name,
            via,
            "the link to a member is broken, so write-back reaches it through another member; \
             check the network, the firewalls and the MTU between the two"
        );
        contact.is_link_broken = true;
    }
}

/// Greets a member through another one.
pub(super) async fn greet_via(local: Rc<Local>, contact: Rc<RefCell<Contact>>, via: String) {
    let is_answered = greet(&local, &contact, Some(&via), true).await;
    let contact = &mut *contact.borrow_mut();
    contact.forwarded = next_greeting(&local, is_answered);
    contact.forwarding_failures += usize::from(!is_answered);
    contact.via = (is_answered && contact.is_direct_silent(local.now())).then_some(via);
}

fn next_greeting(local: &Local, is_answered: bool) -> Greeting {
    Greeting::Due(local.now().after(if is_answered { HELLO_INTERVAL } else { RETRY_INTERVAL }))
}

/// Returns whether the member has given a response that this node can use.
async fn greet(
    local: &Local,
    contact: &RefCell<Contact>,
    via: Option<&str>,
    is_padded: bool,
) -> bool {
    let (name, asked_at) = (contact.borrow().member.name.clone(), local.now());
    let has_news = std::mem::take(&mut contact.borrow_mut().has_news);
    let route = Route { to: &name, via };
    let response = local.ask_for_report(route, has_news, is_padded, RESPONSIVE_TIME).await;
    let contact = &mut *contact.borrow_mut();
    let greeting = match response {
        Ok(Greeted::Report(greeting)) => Some(*greeting),
        Ok(Greeted::NotConfigured) => None,
        Ok(Greeted::TooOld) => {
            if !std::mem::replace(&mut contact.is_too_old, true) {
                tracing::error!("write-back cannot use a member: {}", too_old_message(&name));
            }
            return false;
        }
        Err(_) => return false,
    };
    contact.is_too_old = false;
    if contact.answer.as_ref().is_some_and(|newer| newer.asked_at > asked_at) {
        return true;
    }
    contact.heard = greeting.as_ref().map_or(Heard::NotConfigured, |it| Heard::Report(it.report));
    contact.heard_at = local.now();
    contact.answer = Some(Answer {
        asked_at,
        revision: greeting.as_ref().map_or(0, |it| it.report.revision),
        layout_age: greeting.as_ref().and_then(|it| it.health.layout_age),
        links: greeting.as_ref().map(|it| it.health.links.clone()),
        condition: greeting.as_ref().map(|it| it.condition.clone()),
    });
    if contact.links().is_none_or(|links| links.reaches(local.member_name())) {
        contact.silence = Duration::ZERO;
        contact.was_revived = false;
    }
    if let Some(MemberReport { report, health, deposits, .. }) = greeting {
        local.node.healths().insert(report.store, health);
        // A member may have a copy of this node's store.
        if report.store != local.node.superblock.store {
            local.node.deposits().insert(report.store, deposits);
        }
        local.node.note_peer_revision(report.revision, local.node.view().layout.revision);
    }
    true
}
