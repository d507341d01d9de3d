//! The roster of the moment, as shards see it: each holds its own reference and looks at one number
//! a request to learn whether it was replaced. No lock is taken while it was not.

use std::cell::{Cell, Ref, RefCell};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, RwLock};

use nilas_base::UnixMillis;
use nilas_net::S3Error;
use nilas_net::head::RequestHead;
use nilas_net::terms::Terms;
use nilas_origin::Signer;

use super::session::{self, SessionCache, SessionIssuer};
use super::terms::TermsCache;
use super::{Grant, Roster, is_scoped_token};

/// Where a roster is hung up.
#[derive(Clone, Debug)]
pub struct AccessDoor(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    /// How often it was replaced; written after the roster.
    edition: AtomicU64,
    roster: RwLock<Arc<Roster>>,
    issuer: OnceLock<SessionIssuer>,
    page_issuer: OnceLock<SessionIssuer>,
    exchanges_keys: AtomicBool,
}

/// One shard's sight of it.
#[derive(Debug)]
pub struct AccessView {
    door: AccessDoor,
    edition: Cell<u64>,
    seen: RefCell<Arc<Roster>>,
    sessions: RefCell<SessionCache>,
    terms: RefCell<TermsCache>,
}

impl AccessDoor {
    /// A door with its first roster.
    pub fn new(roster: Roster) -> AccessDoor {
        let roster = RwLock::new(Arc::new(roster));
        let (edition, issuer, page_issuer) = (AtomicU64::new(0), OnceLock::new(), OnceLock::new());
        let exchanges_keys = AtomicBool::new(false);
        AccessDoor(Arc::new(Shared { edition, roster, issuer, page_issuer, exchanges_keys }))
    }

    /// Accepts this issuer's session credentials from now on. Called once at most.
    pub fn trust(&self, issuer: SessionIssuer) {
        assert!(self.0.issuer.set(issuer).is_ok(), "a node has one issuer");
    }

    /// Sets the issuer of continuation tokens, which a node needs even if it accepts no sessions. Called once at most.
    pub fn issue_page_tokens_with(&self, issuer: SessionIssuer) {
        assert!(self.0.page_issuer.set(issuer).is_ok(), "a node has one issuer");
    }

    /// Lets clients exchange their keys of the origin for the issuer's session credentials.
    pub fn allow_exchanges(&self) {
        self.0.exchanges_keys.store(true, Ordering::Release);
    }

    /// Replaces the roster: requests that begin from now on are held against the new one.
    pub fn replace(&self, roster: Roster) {
        *self.0.roster.write().expect("no holder panics") = Arc::new(roster);
        self.0.edition.fetch_add(1, Ordering::Release);
    }

    /// The roster of the moment.
    pub fn roster(&self) -> Arc<Roster> {
        Arc::clone(&self.0.roster.read().expect("no holder panics"))
    }

    /// How often the roster has been replaced.
    pub(super) fn edition(&self) -> u64 {
        self.0.edition.load(Ordering::Acquire)
    }

    /// A shard's view.
    pub fn view(&self) -> Rc<AccessView> {
        let edition = Cell::new(self.0.edition.load(Ordering::Acquire));
        let seen = RefCell::new(self.roster());
        let (sessions, terms) = Default::default();
        Rc::new(AccessView { door: self.clone(), edition, seen, sessions, terms })
    }
}

impl AccessView {
    /// The roster of the moment, not to be kept over a wait.
    pub fn current(&self) -> Ref<'_, Roster> {
        let edition = self.door.0.edition.load(Ordering::Acquire);
        if edition != self.edition.get() {
            self.edition.set(edition);
            self.seen.replace(self.door.roster());
        }
        Ref::map(self.seen.borrow(), |seen| &**seen)
    }

    /// How often the roster has been replaced.
    pub fn edition(&self) -> u64 {
        self.door.edition()
    }

    /// What a request's session token grants; `None` if it has none, or this node accepts none.
    pub fn session(
        &self,
        head: &RequestHead<'_>,
        now: UnixMillis,
    ) -> Option<Result<Arc<Grant>, S3Error>> {
        let (issuer, token) = (self.door.0.issuer.get()?, session::token(head)?);
        Some(self.sessions.borrow_mut().grant(issuer, &self.door, &token, now))
    }

    /// What a scoped token grants; `None` for any other token, or if this node accepts none.
    pub fn scoped_session(
        &self,
        token: &str,
        now: UnixMillis,
    ) -> Option<Result<Arc<Grant>, S3Error>> {
        let issuer = self.door.0.issuer.get().filter(|_| is_scoped_token(token))?;
        Some(self.sessions.borrow_mut().grant(issuer, &self.door, token, now))
    }

    /// The issuer, if clients may exchange their keys for its sessions.
    pub fn exchange_issuer(&self) -> Option<&SessionIssuer> {
        self.door.0.issuer.get().filter(|_| self.door.0.exchanges_keys.load(Ordering::Acquire))
    }

    /// The issuer of continuation tokens, once the node has started.
    pub fn page_issuer(&self) -> Option<&SessionIssuer> {
        self.door.0.page_issuer.get()
    }

    /// The signer with these terms; `None` if only the origin knows its identity.
    pub fn signer_with_terms(&self, signer: &Signer, terms: Terms<'_>) -> Option<Signer> {
        self.terms.borrow_mut().signer(signer, terms)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{SystemFolders, Unproven};
    use super::*;

    #[test]
    fn every_view_sees_a_new_roster_at_its_next_look() {
        let door = AccessDoor::new(Roster::default());
        let views = [door.view(), door.view()];
        assert!(views.iter().all(|view| view.current().anonymous == Unproven::Deny));
        door.replace(Roster::new(
            Vec::new(),
            Unproven::Relay,
            Unproven::Deny,
            SystemFolders::default(),
        ));
        assert!(views.iter().all(|view| view.current().anonymous == Unproven::Relay));
    }
}
