//! Records which identities the origin has authorised for which table folders. All shards share the permits, so new
//! credentials cost the same on a node of any size. They are consulted only when an object has no authorisation of its
//! own for the identity, so a hit never takes the lock. `home/open/by_table` has the rules for their use.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nilas_base::{HashMap, Monotonic};
use nilas_origin::{IdentityId, Signer};
use nilas_service::access::TableChecks;
use sha2::{Digest, Sha256};
use tokio::sync::Semaphore;

use super::identity::NameRef;
use super::purge_log::Heard;

/// Permits of a node, about 100 bytes each. Forgetting one costs an origin request.
const PERMITS_MAX: usize = 32_768;

/// A node's permits.
#[derive(Debug, Default)]
pub struct TablePermits {
    checks: TableChecks,
    states: Mutex<HashMap<PermitId, State>>,
}

/// An identity and a folder. Clients choose the folder, so the hash must resist collisions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PermitId([u8; 32]);

/// What must not have changed since a permit was granted: a bucket's access rules, and the purges. Both are counted
/// alike on all shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rules {
    pub(crate) bucket_generation: u64,
    pub(crate) purges: Heard,
}

#[derive(Debug)]
enum State {
    /// An origin request is in flight. The semaphore has no permits, and is closed when the request ends.
    Checking(Arc<Semaphore>),
    Allowed(Monotonic, Rules),
    Refused(Monotonic),
}

/// What a reader without permission for an object is to do.
#[derive(Debug)]
pub(crate) enum Standing {
    /// Read it, until this time.
    Allowed(Monotonic),
    /// Ask the origin, and keep this until the response has been recorded.
    First(Check),
    /// Wait until the first reader's semaphore is closed.
    Behind(Arc<Semaphore>),
    /// Send an origin request that authorises only this object.
    Alone,
}

/// Releases the readers that wait for a check when it is dropped.
#[derive(Debug)]
pub(crate) struct Check(Arc<Semaphore>);

impl Drop for Check {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl PermitId {
    /// `table` is the number of the watched table that lists the file, if one does.
    pub(crate) fn new(identity: IdentityId, folder: NameRef<'_>, table: Option<u32>) -> PermitId {
        let digest = Sha256::new_with_prefix(identity.to_bytes())
            .chain_update(table.map_or(u64::MAX, u64::from).to_le_bytes())
            .chain_update((folder.bucket.len() as u64).to_le_bytes())
            .chain_update(folder.bucket)
            .chain_update(folder.key);
        PermitId(digest.finalize().into())
    }
}

impl State {
    fn is_live(&self, now: Monotonic) -> bool {
        match self {
            State::Checking(check) => !check.is_closed(),
            State::Allowed(until, _) | State::Refused(until) => *until > now,
        }
    }
}

impl TablePermits {
    pub fn new(checks: TableChecks) -> TablePermits {
        TablePermits { checks, states: Mutex::default() }
    }

    /// Whether an identity is checked by table. Unsigned requests never are, because one public file says nothing of the
    /// next; nor are those with a payer or an expected owner.
    pub(crate) fn applies_to(&self, identity: IdentityId) -> bool {
        match self.checks {
            TableChecks::None => false,
            TableChecks::Vended => identity.is_for_table(),
            TableChecks::All => {
                (identity.is_vended() || !identity.is_isolated())
                    && Some(identity) != Signer::Nobody.identity()
            }
        }
    }

    /// Unless the reader `may_queue`, it is neither [`Standing::First`] nor [`Standing::Behind`].
    pub(crate) fn consult(
        &self,
        id: PermitId,
        (now, rules): (Monotonic, Rules),
        may_queue: bool,
    ) -> Standing {
        let mut states = self.states();
        match states.get(&id).filter(|state| state.is_live(now)) {
            Some(State::Allowed(until, granted)) if *granted == rules => Standing::Allowed(*until),
            Some(State::Refused(_)) => Standing::Alone,
            _ if !may_queue => Standing::Alone,
            Some(State::Checking(check)) => Standing::Behind(Arc::clone(check)),
            Some(State::Allowed(..)) | None => {
                let check = Arc::new(Semaphore::new(0));
                insert(&mut states, id, State::Checking(Arc::clone(&check)), now);
                Standing::First(Check(check))
            }
        }
    }

    /// Records that the origin has allowed a file of the folder. A recent refusal stays in force.
    pub(crate) fn allow(&self, id: PermitId, (now, rules): (Monotonic, Rules), until: Monotonic) {
        let mut states = self.states();
        let until = match states.get(&id).filter(|state| state.is_live(now)) {
            Some(State::Refused(_)) => return,
            Some(State::Allowed(known, granted)) if *granted == rules => until.max(*known),
            _ => until,
        };
        insert(&mut states, id, State::Allowed(until, rules), now);
    }

    /// Records that the origin has refused a file of the folder, so that each file is checked until the given time.
    pub(crate) fn refuse(&self, id: PermitId, now: Monotonic, until: Monotonic) {
        insert(&mut self.states(), id, State::Refused(until), now);
    }

    fn states(&self) -> MutexGuard<'_, HashMap<PermitId, State>> {
        self.states.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn insert(states: &mut HashMap<PermitId, State>, id: PermitId, state: State, now: Monotonic) {
    if states.len() >= PERMITS_MAX {
        states.retain(|_, state| state.is_live(now));
        // Otherwise the next insertions would each go through all of them again.
        if states.len() > PERMITS_MAX / 4 * 3 {
            states.clear();
        }
    }
    states.insert(id, state);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u64) -> PermitId {
        PermitId::new(IdentityId::vended(number), NameRef { bucket: "b", key: "t/data/" }, None)
    }

    fn at(time: u64, bucket_generation: u64) -> (Monotonic, Rules) {
        (Monotonic(time), Rules { bucket_generation, purges: Heard::default() })
    }

    #[test]
    fn readers_wait_for_the_first_one_and_share_its_permit_until_time_or_rules_end_it() {
        let permits = TablePermits::default();
        let Standing::First(check) = permits.consult(id(1), at(0, 0), true) else { panic!() };
        let Standing::Behind(done) = permits.consult(id(1), at(0, 0), true) else { panic!() };
        assert!(matches!(permits.consult(id(1), at(0, 0), false), Standing::Alone));
        permits.allow(id(1), at(1, 0), Monotonic(10));
        drop(check);
        assert!(done.is_closed());
        assert!(matches!(permits.consult(id(1), at(9, 0), true), Standing::Allowed(Monotonic(10))));
        for (other, when) in [(id(2), at(9, 0)), (id(1), at(10, 0)), (id(1), at(9, 1))] {
            assert!(matches!(permits.consult(other, when, false), Standing::Alone));
        }
    }

    #[test]
    fn a_refusal_outlasts_later_permissions() {
        let permits = TablePermits::default();
        permits.allow(id(1), at(0, 0), Monotonic(10));
        permits.refuse(id(1), Monotonic(1), Monotonic(11));
        permits.allow(id(1), at(2, 0), Monotonic(12));
        assert!(matches!(permits.consult(id(1), at(3, 0), true), Standing::Alone));
        assert!(matches!(permits.consult(id(1), at(11, 0), true), Standing::First(_)));
    }

    #[test]
    fn the_table_is_bounded() {
        let permits = TablePermits::default();
        for number in 0..PERMITS_MAX as u64 + 10 {
            permits.allow(id(number), at(0, 0), Monotonic(10));
        }
        assert!(permits.states().len() <= PERMITS_MAX);
    }
}
