//! The identities that the origin has authorised to read an object, each with an expiry. Any other identity is checked
//! at the origin, so forgetting one only costs a request.

use nilas_base::Monotonic;
use nilas_origin::IdentityId;

/// The identities that may read one object. A slice, because every mapping has one and most are empty.
#[derive(Debug, Default)]
pub(crate) struct Readers(Box<[Reader]>);

#[derive(Clone, Copy, Debug)]
struct Reader {
    identity: IdentityId,
    until: Monotonic,
}

impl Readers {
    pub(crate) const BYTES_EACH: u64 = size_of::<Reader>() as u64;

    /// When an identity's authorisation expires; `None` if it has none.
    pub(crate) fn until(&self, identity: IdentityId) -> Option<Monotonic> {
        self.0.iter().find(|reader| reader.identity == identity).map(|reader| reader.until)
    }

    /// Records that the origin has authorised an identity. It replaces the one that expires first, if that has expired
    /// by `expired_by` or there are `count_max`.
    pub(crate) fn allow(
        &mut self,
        identity: IdentityId,
        until: Monotonic,
        expired_by: Monotonic,
        count_max: usize,
    ) {
        let reader = Reader { identity, until };
        let own = self.0.iter().position(|reader| reader.identity == identity);
        let first = (0..self.0.len()).min_by_key(|&place| self.0[place].until);
        let is_replaced =
            |place: &usize| self.0.len() == count_max || self.0[*place].until <= expired_by;
        match own.or(first.filter(is_replaced)) {
            Some(place) => self.0[place] = reader,
            None => self.0 = self.0.iter().copied().chain([reader]).collect(),
        }
    }

    pub(crate) fn refuse(&mut self, identity: IdentityId) {
        self.0 = self.0.iter().copied().filter(|reader| reader.identity != identity).collect();
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (IdentityId, Monotonic)> {
        self.0.iter().map(|reader| (reader.identity, reader.until))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn weight_bytes(&self) -> u64 {
        size_of_val(&*self.0) as u64
    }
}

impl FromIterator<(IdentityId, Monotonic)> for Readers {
    fn from_iter<I: IntoIterator<Item = (IdentityId, Monotonic)>>(readers: I) -> Readers {
        Readers(readers.into_iter().map(|(identity, until)| Reader { identity, until }).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use nilas_origin::{Signer, SigningKey};

    use super::*;

    const READERS_MAX: usize = 16;

    fn identity(number: u64) -> IdentityId {
        let access_key = format!("key-{number}");
        let key = SigningKey { access_key, secret_key: String::new(), session_token: None };
        Signer::Key(Arc::new(key)).identity().expect("a key is somebody's")
    }

    #[test]
    fn the_identity_that_expires_first_is_evicted() {
        let mut readers = Readers::default();
        let start = nilas_base::Clock::system().now();
        let until = |number: u64| start.after(Duration::from_secs(1000 - number));
        for number in 0..=READERS_MAX as u64 {
            readers.allow(identity(number), until(number), start, READERS_MAX);
        }
        assert_eq!(readers.until(identity(0)), Some(until(0)));
        assert_eq!(readers.until(identity(READERS_MAX as u64 - 1)), None);
        assert_eq!(readers.until(identity(READERS_MAX as u64)), Some(until(READERS_MAX as u64)));
        readers.refuse(identity(0));
        assert_eq!(readers.until(identity(0)), None);
    }

    #[test]
    fn an_expired_identity_makes_room() {
        let mut readers = Readers::default();
        for number in 0..100 {
            readers.allow(identity(number), Monotonic(number + 2), Monotonic(number), READERS_MAX);
        }
        assert_eq!(readers.weight_bytes(), 2 * Readers::BYTES_EACH);
    }

    #[test]
    fn an_identity_that_is_allowed_twice_is_stored_once() {
        let mut readers = Readers::default();
        let start = nilas_base::Clock::system().now();
        readers.allow(identity(1), start, Monotonic(0), READERS_MAX);
        readers.allow(identity(1), start.after(Duration::from_secs(1)), Monotonic(0), READERS_MAX);
        readers.refuse(identity(1));
        assert!(readers.is_empty());
    }
}
