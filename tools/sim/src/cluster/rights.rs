//! Which identity may read which object at the origin, and since when. Every identity may list and write.

use std::collections::BTreeSet;

use nilas_base::Monotonic;
use nilas_origin::{Signer, SigningKey};

use crate::key::KeyId;

const ACCESS_KEY_PREFIX: &str = "AKIDENTITY";

/// Someone whom the origin knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity(pub usize);

impl Identity {
    pub(crate) const NODE: Identity = Identity(0);

    pub(crate) fn of(signer: &Signer) -> Identity {
        let (Signer::Key(key) | Signer::Vended(key, _)) = signer else { return Identity::NODE };
        let number = key.access_key.strip_prefix(ACCESS_KEY_PREFIX).and_then(|it| it.parse().ok());
        Identity(number.expect("a node signs only with keys of the origin"))
    }

    pub(crate) fn origin_key(self) -> SigningKey {
        SigningKey {
            access_key: format!("{ACCESS_KEY_PREFIX}{}", self.0),
            secret_key: "origin-secret".to_owned(),
            session_token: None,
        }
    }
}

/// What an identity gets of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Full,
    /// The headers of an encrypted object, but not its bytes.
    WithoutKmsKey,
    Denied,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Rule {
    pub identity: Identity,
    pub key: KeyId,
    pub access: Access,
    pub since: Monotonic,
}

/// Without a rule, access is full.
#[derive(Default)]
pub(crate) struct Rights {
    /// In the order of their times.
    pub rules: Vec<Rule>,
    /// The objects that are encrypted with a KMS key.
    pub encrypted: BTreeSet<KeyId>,
}

impl Rights {
    fn rules_of(&self, identity: Identity, key: KeyId) -> impl Iterator<Item = &Rule> {
        self.rules.iter().filter(move |rule| rule.identity == identity && rule.key == key)
    }

    pub(crate) fn current(&self, identity: Identity, key: KeyId) -> Access {
        self.rules_of(identity, key).last().map_or(Access::Full, |rule| rule.access)
    }

    /// The access that a request could have met at a moment: several kinds if a rule changed just then.
    pub(crate) fn at(&self, identity: Identity, key: KeyId, at: Monotonic) -> Vec<Access> {
        let before = self.rules_of(identity, key).filter(|rule| rule.since < at).last();
        let changes = self.rules_of(identity, key).filter(|rule| rule.since == at);
        let before = before.map_or(Access::Full, |rule| rule.access);
        changes.map(|rule| rule.access).chain([before]).collect()
    }
}
