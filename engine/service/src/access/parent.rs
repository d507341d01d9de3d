//! Ties vended credentials to the access key that obtained them. They are valid only while that key could obtain them
//! again, so revoking, rotating or narrowing the key ends them.

use nilas_base::UnixMillis;
use nilas_net::sigv4::Credentials;
use nilas_origin::Signer;
use sha2::{Digest, Sha256};

use super::{Grant, LimitNumbers, Roster, ScopedSession};

/// Enough to tell one secret from its successors. It proves nothing, since the token is sealed.
const FINGERPRINT_BYTES: usize = 8;
/// How the subject begins if an access key has obtained the credentials.
const SUBJECT_PREFIX: &str = "key:";
/// The same if a session of the platform has, which has no parent.
const PLATFORM_PREFIX: &str = "via:";

/// The access key from which scoped credentials were derived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parent {
    access_key: String,
    /// Of the secret key, so that a later key with the same name is not the parent.
    fingerprint: String,
}

impl Parent {
    fn of(key: &Grant) -> Parent {
        let digest =
            Sha256::new_with_prefix("nilas parent:").chain_update(&key.secret_key).finalize();
        let fingerprint = hex::encode(&digest[..FINGERPRINT_BYTES]);
        Parent { access_key: key.access_key.clone(), fingerprint }
    }

    /// A token has the parent in its subject, so that nodes of 0.3.0 still open it during an upgrade. No access key
    /// contains a comma.
    pub(super) fn encode(&self) -> String {
        format!("{SUBJECT_PREFIX}{},{}", self.access_key, self.fingerprint)
    }

    /// Splits the subject in a token into the session's subject and its parent.
    pub(super) fn decode(subject: &str) -> (&str, Option<Parent>) {
        let Some((access_key, fingerprint)) =
            subject.strip_prefix(SUBJECT_PREFIX).and_then(|rest| rest.split_once(','))
        else {
            return (subject, None);
        };
        let parent =
            Parent { access_key: access_key.to_owned(), fingerprint: fingerprint.to_owned() };
        (&subject[..SUBJECT_PREFIX.len() + access_key.len()], Some(parent))
    }
}

impl Grant {
    /// Whether its holder may be given scoped credentials. They would bypass a key's own identity at the origin, and
    /// its rate limits.
    pub fn can_be_vended(&self) -> bool {
        self.signer == Signer::Node && self.limits.numbers() == LimitNumbers::default()
    }

    /// A session without grants that ends with this credential. It does not get the subject of scoped credentials,
    /// which can have rights beyond their tables.
    pub fn derived_session(&self, expires_at: UnixMillis) -> ScopedSession {
        let Some(own) = &self.scoped else {
            let subject = format!("{SUBJECT_PREFIX}{}", self.access_key);
            let parent = Some(Parent::of(self));
            return ScopedSession { subject, parent, expires_at, grants: Vec::new() };
        };
        let is_vended = own.parent.is_some() || own.subject.starts_with(PLATFORM_PREFIX);
        let prefix = if is_vended { "" } else { PLATFORM_PREFIX };
        ScopedSession {
            subject: format!("{prefix}{}", own.subject),
            parent: own.parent.clone(),
            expires_at: expires_at.min(own.expires_at),
            grants: Vec::new(),
        }
    }
}

impl Roster {
    /// Whether a session's parent still exists with the same secret and covers all its grants. Only the platform's
    /// sessions need none.
    pub(super) fn backs(&self, session: &ScopedSession) -> bool {
        let Some(parent) = &session.parent else {
            return !session.subject.starts_with(SUBJECT_PREFIX);
        };
        let Some(found) = self.find(&parent.access_key) else { return false };
        let key = self.grant(found.index);
        Parent::of(key) == *parent
            && key.can_be_vended()
            && session.grants.iter().all(|it| key.allows(&it.bucket, &it.prefix, it.mode))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nilas_net::Code;

    use super::*;
    use crate::access::{
        AccessDoor, Limits, Mode, PrefixGrant, Scope, SessionIssuer, SystemFolders, Unproven,
    };

    fn alice() -> Grant {
        let (access_key, secret_key) = ("alice".to_owned(), "secret".to_owned());
        Grant { access_key, secret_key, ..Grant::left_to_origin(Signer::Node).as_ref().clone() }
    }

    fn roster(key: Grant) -> Roster {
        Roster::new(vec![key], Unproven::Deny, Unproven::Deny, SystemFolders::default())
    }

    #[test]
    fn only_what_derives_from_the_platform_needs_no_parent() {
        let (issuer, roster) = (SessionIssuer::new(None).unwrap(), roster(alice()));
        let open = |session: &ScopedSession| {
            let token = issuer.issue_scoped(session).unwrap().session_token.unwrap();
            issuer.open_scoped(&token, &roster, UnixMillis(0))
        };
        let without_parent =
            |subject: &str| ScopedSession::new(subject, UnixMillis(10), Vec::new());
        assert_eq!(open(&without_parent("key:alice")).unwrap_err().code, Code::AccessDenied);
        let mut session = without_parent("run:orders:1:1");
        for _ in 0..3 {
            session = open(&session).unwrap().derived_session(UnixMillis(10));
            assert_eq!(session.subject, "via:run:orders:1:1");
        }
    }

    #[test]
    fn derived_credentials_are_valid_only_while_their_key_could_get_them_again() {
        let (issuer, door) = (SessionIssuer::new(None).unwrap(), AccessDoor::new(roster(alice())));
        door.trust(issuer.clone());
        let view = door.view();
        let open = |token: &str| view.scoped_session(token, UnixMillis(0)).unwrap();
        let vend = |holder: &Grant| {
            let grants = vec![PrefixGrant::new("lake", "shop/orders/", Mode::ReadWrite)];
            let session = ScopedSession { grants, ..holder.derived_session(UnixMillis(10)) };
            issuer.issue_scoped(&session).unwrap().session_token.unwrap()
        };
        let child = vend(&alice());
        let grandchild = vend(&open(&child).unwrap());
        assert_eq!(open(&grandchild).unwrap().scoped.as_ref().unwrap().subject, "key:alice");
        let within = |mode, prefix: &str| Grant {
            scope: Scope { mode, prefixes: vec![prefix.to_owned()], ..Scope::default() },
            ..alice()
        };
        let limit = LimitNumbers { requests_per_second_max: Some(1), ..LimitNumbers::default() };
        for (changed, is_valid) in [
            (within(Mode::ReadWrite, "shop/"), true),
            (within(Mode::ReadOnly, "shop/"), false),
            (within(Mode::ReadWrite, "sales/"), false),
            (Grant { access_key: "bob".into(), ..alice() }, false),
            (Grant { secret_key: "rotated".into(), ..alice() }, false),
            (Grant { signer: Signer::Nobody, ..alice() }, false),
            (Grant { limits: Arc::new(Limits::new(limit)), ..alice() }, false),
        ] {
            for token in [&child, &grandchild] {
                door.replace(roster(alice()));
                assert!(open(token).is_ok());
                door.replace(roster(changed.clone()));
                let refusal = open(token).err().map(|error| error.code);
                assert_eq!(refusal, (!is_valid).then_some(Code::AccessDenied), "{changed:?}");
            }
        }
    }
}
