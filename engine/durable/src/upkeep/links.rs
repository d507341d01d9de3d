//! The links that do not work, as the members tell each other.
//!
//! Two members without any route between them each treat the other as absent. If others reach both, the two would take
//! the same logs from each other for ever. So one of them is *sidelined*: the one that lacks more members, or else has
//! the later name. All directories list it as draining, so its logs move away and it takes none.

use std::cell::Ref;

use nilas_base::Monotonic;
use serde::{Deserialize, Serialize};

use super::contact::Contact;

/// A live member that another one cannot reach directly.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BrokenLink {
    /// The member whose requests do not arrive.
    pub from: String,
    /// The member that they are for.
    pub to: String,
    /// The member that forwards them; `None` if there is no route.
    pub via: Option<String>,
}

/// What a node says about its links. All lists are empty in a healthy cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LinkHealth {
    /// The members that it reaches only through another one, with that one.
    forwarded: Vec<(String, String)>,
    /// The members that have not responded recently on any route, including the dead ones.
    silent: Vec<String>,
    /// The live members that it treats as absent.
    absent: Vec<String>,
    /// The members that it reaches and that treat others as absent, with the number of those.
    incomplete: Vec<(String, usize)>,
    /// The member in whose favour it is sidelined.
    pub(crate) yields_to: Option<String>,
}

impl LinkHealth {
    /// That of this node.
    pub(super) fn of(own_name: &str, contacts: &[Ref<'_, Contact>], now: Monotonic) -> LinkHealth {
        let mut own = LinkHealth::default();
        let mut rivals = Vec::new();
        for contact in contacts {
            let name = &contact.member.name;
            if let Some(via) = contact.via.as_ref().filter(|_| contact.is_link_broken) {
                own.forwarded.push((name.clone(), via.clone()));
            }
            if !contact.is_responsive(now) {
                own.silent.push(name.clone());
            }
            if contact.is_live && !contact.is_present() {
                own.absent.push(name.clone());
            }
            let is_reached = contact.is_present() && contact.is_responsive(now);
            if let Some(links) = contact.links().filter(|_| is_reached) {
                rivals.extend(&links.incomplete);
                if !links.absent.is_empty() {
                    own.incomplete.push((name.clone(), links.absent.len()));
                }
            }
        }
        let winner = rivals.into_iter().find(|(name, lacking)| {
            own.absent.contains(name) && (*lacking, name.as_str()) < (own.absent.len(), own_name)
        });
        own.yields_to = winner.map(|(name, _)| name.clone());
        own
    }

    /// Whether any route leads from this member to another.
    pub(super) fn reaches(&self, name: &str) -> bool {
        self.silent.iter().all(|silent| silent != name)
    }

    pub(super) fn may_reach_directly(&self, name: &str) -> bool {
        self.reaches(name) && self.forwarded.iter().all(|(to, _)| to != name)
    }

    /// The broken links of the member that has said this.
    pub(super) fn broken(&self, from: &str) -> impl Iterator<Item = BrokenLink> {
        let forwarded = self.forwarded.iter().map(|(to, via)| (to, Some(via.clone())));
        let cut = self.absent.iter().filter(|to| !self.reaches(to)).map(|to| (to, None));
        forwarded.chain(cut).map(move |(to, via)| BrokenLink {
            from: from.to_owned(),
            to: to.clone(),
            via,
        })
    }
}

/// What the first shard has last found out about the links.
#[derive(Default)]
pub(crate) struct Links {
    pub(crate) own: LinkHealth,
    /// Those of this node and of the members that it reaches.
    pub(crate) broken: Vec<BrokenLink>,
    /// Why this node should get no requests.
    pub(crate) isolation: Option<String>,
    /// The message about the live members that are older than 0.3.0.
    pub(crate) old_members: Option<String>,
}
