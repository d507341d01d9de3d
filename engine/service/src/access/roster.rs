//! The credentials of the moment, found by access key, and what is done with requests that prove
//! nothing. A roster is replaced whole, never changed.

use std::sync::Arc;

use nilas_base::{HashMap, Monotonic};
use nilas_net::form::FormHead;
use nilas_net::head::RequestHead;
use nilas_net::operation::{Classified, Kind};
use nilas_net::sigv4::{Credential, Credentials};
use nilas_net::target::Target;
use nilas_net::{Code, S3Error};
use nilas_origin::Signer;

use super::scope::{UNREADABLE_LIST, refusal};
use super::{
    Account, KeysInBody, Limits, Mode, Scope, ScopedSession, SystemFolders, VendedTable, acl,
    indirect,
};

/// What is done with a request that is not signed as this node asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Unproven {
    /// It is refused.
    #[default]
    Deny,
    /// The origin decides.
    Relay,
}

/// One client's credential.
#[derive(Clone)]
pub struct Grant {
    /// The access key.
    pub access_key: String,
    /// The secret key.
    pub secret_key: String,
    /// As whom the origin is asked for who holds it.
    pub signer: Signer,
    /// Whether the origin knows the same key with the same secret.
    pub is_known_to_origin: bool,
    /// What it may do. That of scoped credentials covers nothing: see [`Grant::scoped`].
    pub scope: Scope,
    /// How much of it.
    pub limits: Arc<Limits>,
    /// The session, if these are scoped credentials.
    pub scoped: Option<Arc<ScopedSession>>,
    /// Whether this is an access key that may use all system objects.
    pub is_system_admin: bool,
    /// What it may neither read nor change, although its scope covers it.
    pub protected: SystemFolders,
    /// The table that a session's key was vended for.
    pub table: Option<VendedTable>,
}

impl Grant {
    /// Whether the holder has `mode` for an object, or for a whole folder if `key` ends with a slash.
    pub fn allows(&self, bucket: &str, key: &str, mode: Mode) -> bool {
        let scope = &self.scope;
        let is_covered = match &self.scoped {
            Some(session) => session.allows(bucket, key, mode),
            None => {
                scope.mode >= mode && scope.covers_bucket(bucket) && scope.admits_key(key).is_ok()
            }
        };
        is_covered && !self.protected.contain(bucket, key)
    }

    /// Checks that the holder may make a request, except for the keys in its body.
    #[inline]
    pub fn admits(
        &self,
        head: &RequestHead<'_>,
        target: &Target<'_>,
        classified: Classified,
    ) -> Result<(), S3Error> {
        match &self.scoped {
            Some(session) => session.admits(head, target, classified)?,
            None => self.scope.admits(head, target, classified.operation)?,
        }
        if !self.protected.is_empty() {
            self.protected.check_request(head, target, classified)?;
        }
        if classified.kind == Kind::Relayed && !self.may_set_acls() {
            acl::check_request(head, classified.operation)?;
        }
        if classified.kind == Kind::Relayed && self.is_confined() {
            indirect::check_request(head)?;
        }
        Ok(())
    }

    /// Whether some objects are closed to the holder.
    fn is_confined(&self) -> bool {
        !(self.protected.is_empty()
            && self.scope.covers_every_bucket()
            && self.scope.covers_every_key())
    }

    /// Checks the ID of a version in the body of a request.
    pub fn admits_version(&self, id: &str) -> Result<(), S3Error> {
        if self.is_confined() { indirect::check_id(id) } else { Ok(()) }
    }

    /// Checks a list of deletes that cannot be parsed here, although the origin may find keys and IDs in it.
    pub fn admits_unparsed_list(&self) -> Result<(), S3Error> {
        if self.is_confined() { Err(refusal(UNREADABLE_LIST)) } else { Ok(()) }
    }

    /// The origin decides for a holder with an identity of its own.
    fn may_set_acls(&self) -> bool {
        self.scope.mode == Mode::Admin || self.signer != Signer::Node
    }

    /// Checks that the holder may change the keys in the body of a request to `bucket`.
    pub fn admits_touched(&self, bucket: &str, touched: &dyn KeysInBody) -> Result<(), S3Error> {
        match &self.scoped {
            Some(session) => session.admits_touched(bucket, touched),
            None => self.scope.admits_touched(touched),
        }
    }

    /// Checks that the holder may post a form to `bucket`.
    pub fn admits_form(
        &self,
        bucket: &str,
        head: &RequestHead<'_>,
        form: &FormHead,
    ) -> Result<(), S3Error> {
        let key = form.key();
        match &self.scoped {
            Some(session) => session.admits_form(bucket, head, form)?,
            None => self.scope.admits_form(bucket, key.as_deref())?,
        }
        if !self.may_set_acls() {
            acl::check_form(head, form)?;
        }
        if self.is_confined() {
            indirect::check_form(head, form)?;
        }
        self.protected.check(bucket, key.as_deref())
    }

    /// Lets a request in that was found to be its holder's, unless one of its limits is reached.
    pub fn enter(&self, now: Monotonic) -> Result<Option<Account>, S3Error> {
        self.limits.enter(now).map_err(|_| S3Error::because(Code::SlowDown, LIMITED))
    }

    /// The same, but that the client's own proof goes along: what it may do is still held here.
    pub fn as_sent(&self) -> Arc<Grant> {
        Arc::new(Grant { signer: Signer::AsSent, ..self.clone() })
    }

    /// For a request that proves nothing here: the origin decides what it may do.
    pub fn left_to_origin(signer: Signer) -> Arc<Grant> {
        Arc::new(Grant {
            access_key: String::new(),
            secret_key: String::new(),
            signer,
            is_known_to_origin: false,
            scope: Scope::default(),
            limits: Arc::default(),
            scoped: None,
            is_system_admin: false,
            protected: SystemFolders::default(),
            table: None,
        })
    }
}

impl std::fmt::Debug for Grant {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "Grant({} as {:?}, secret hidden)", self.access_key, self.signer)
    }
}

const LIMITED: &str =
    "Please reduce your request rate: this access key has reached one of its limits.";

/// All credentials.
#[derive(Debug, Default)]
pub struct Roster {
    grants: Vec<Arc<Grant>>,
    by_access_key: HashMap<String, usize>,
    /// What is done with requests without a signature.
    pub anonymous: Unproven,
    /// What is done with those that bear one of version 2.
    pub sigv2: Unproven,
    /// All system folders, from which the grants of sessions take theirs.
    pub(super) system: SystemFolders,
}

impl Roster {
    /// A roster of these; of two with one access key, the first counts.
    pub fn new(
        grants: Vec<Grant>,
        anonymous: Unproven,
        sigv2: Unproven,
        system: SystemFolders,
    ) -> Roster {
        let mut by_access_key = HashMap::default();
        for (index, grant) in grants.iter().enumerate() {
            by_access_key.entry(grant.access_key.clone()).or_insert(index);
        }
        let grants = grants.into_iter().map(Arc::new).collect();
        Roster { grants, by_access_key, anonymous, sigv2, system }
    }

    /// For an unsigned read of a public bucket, which the node signs itself.
    pub fn public_reader(&self) -> Arc<Grant> {
        let mut grant = Grant::left_to_origin(Signer::Node);
        Arc::make_mut(&mut grant).protected = self.system.clone();
        grant
    }

    /// The credential at this place.
    pub fn grant(&self, index: usize) -> &Arc<Grant> {
        &self.grants[index]
    }

    /// All credentials, in the order of the configuration.
    pub fn grants(&self) -> &[Arc<Grant>] {
        &self.grants
    }

    /// Whether a configured client, or an anonymous one, has another identity at the origin than the node.
    pub fn has_other_identities(&self) -> bool {
        self.anonymous != Unproven::Deny
            || self.grants.iter().any(|grant| grant.signer != Signer::Node)
    }

    /// Whether a credential that signs as `signer` may read an object, or a whole folder if `key` ends with a slash.
    pub fn allows_read_as(&self, signer: &Signer, bucket: &str, key: &str) -> bool {
        self.grants.iter().any(|it| it.signer == *signer && it.allows(bucket, key, Mode::ReadOnly))
    }
}

impl Credentials for Roster {
    fn find(&self, access_key: &str) -> Option<Credential<'_>> {
        let index = *self.by_access_key.get(access_key)?;
        Some(Credential { index, secret: &self.grants[index].secret_key })
    }
}

#[cfg(test)]
mod tests {
    use nilas_origin::SigningKey;

    use super::*;
    use crate::access::scoped::tests::admits;

    fn grant(access_key: &str, signer: Signer) -> Grant {
        Grant {
            access_key: access_key.into(),
            secret_key: format!("{access_key}-secret"),
            signer,
            is_known_to_origin: false,
            scope: Scope::default(),
            limits: Arc::default(),
            scoped: None,
            is_system_admin: false,
            protected: SystemFolders::default(),
            table: None,
        }
    }

    fn key(access_key: &str) -> Signer {
        let access_key = access_key.to_owned();
        let secret_key = "s".to_owned();
        Signer::Key(Arc::new(SigningKey { access_key, secret_key, session_token: None }))
    }

    #[test]
    fn a_credential_is_found_by_its_access_key() {
        let grants = vec![grant("a", Signer::Node), grant("b", key("x"))];
        let roster = Roster::new(grants, Unproven::Deny, Unproven::Deny, SystemFolders::default());
        let found = roster.find("b").expect("it is there");
        assert_eq!((found.index, found.secret), (1, "b-secret"));
        assert_eq!(roster.grant(1).signer, key("x"));
        assert!(roster.find("c").is_none());
    }

    #[test]
    fn only_an_admin_gives_others_access_with_the_nodes_identity() {
        let holder = |mode, signer| Grant {
            scope: Scope { mode, ..Scope::default() },
            ..grant("a", signer)
        };
        for (request, gives_access) in [
            ("PUT /b/k?acl", true),
            ("PUT /b/k | X-Amz-Acl: public-read", true),
            ("PUT /b/k | x-amz-acl: authenticated-read", true),
            ("PUT /b/k | x-goog-acl: public-read", true),
            ("PUT /b/k | x-amz-grant-read: id=x", true),
            ("PUT /b/k?x-amz-%61cl=public-read", true),
            ("POST /b/k?uploads | x-amz-acl: public-read", true),
            ("PUT /b/k | x-amz-acl: private", false),
            ("PUT /b/k | x-amz-acl: bucket-owner-full-control", false),
            ("PUT /b/k | x-amz-meta-acl: public-read", false),
            ("GET /b/k?acl", false),
        ] {
            assert_eq!(
                admits(&holder(Mode::ReadWrite, Signer::Node), request),
                !gives_access,
                "{request}"
            );
            assert!(admits(&holder(Mode::Admin, Signer::Node), request), "{request}");
            assert!(admits(&holder(Mode::ReadWrite, key("own")), request), "{request}");
        }
    }

    #[test]
    fn own_keys_and_anonymous_clients_are_other_identities() {
        let of = |signers: &[Signer], anonymous| {
            let grants = signers.iter().map(|signer| grant("a", signer.clone())).collect();
            Roster::new(grants, anonymous, Unproven::Deny, SystemFolders::default())
                .has_other_identities()
        };
        assert!(!of(&[Signer::Node, Signer::Node], Unproven::Deny));
        assert!(of(&[key("x")], Unproven::Deny));
        assert!(of(&[Signer::Node, key("x")], Unproven::Deny));
        assert!(of(&[Signer::Node], Unproven::Relay));
    }
}
