//! Converts a signer to and from the form in which it travels to a peer node.

use std::sync::Arc;

use nilas_net::peer::{Credential, Identity, OriginKey};
use nilas_net::terms::Terms;

use super::{IdentityId, Signer, SignerWithTerms, SigningKey};

impl Signer {
    /// `None` for [`Signer::AsSent`]: a client's own signature is valid for its request only.
    pub fn to_peer(&self) -> Option<Identity> {
        let key = |key: &SigningKey| OriginKey {
            access_key: key.access_key.clone(),
            secret_key: key.secret_key.clone(),
            session_token: key.session_token.clone(),
        };
        let credential = match self.without_terms() {
            Signer::Node => Credential::Node,
            Signer::Nobody => Credential::Anonymous,
            Signer::Key(own) => Credential::Key(key(own)),
            Signer::Vended(vended, id) => {
                Credential::Vended(key(vended), u64::from_le_bytes(id.to_bytes()))
            }
            Signer::AsSent | Signer::WithTerms(_) => return None,
        };
        let terms = match self {
            Signer::WithTerms(signer) => signer.terms(),
            _ => Terms::default(),
        };
        let expected_owner = terms.expected_owner.map(str::to_owned);
        Some(Identity { credential, requester_pays: terms.requester_pays, expected_owner })
    }

    /// `None` if the terms cannot be sent as headers.
    pub fn from_peer(identity: &Identity) -> Option<Signer> {
        let key = |key: &OriginKey| {
            let OriginKey { access_key, secret_key, session_token } = key.clone();
            Arc::new(SigningKey { access_key, secret_key, session_token })
        };
        let signer = match &identity.credential {
            Credential::Node => Signer::Node,
            Credential::Anonymous => Signer::Nobody,
            Credential::Key(own) => Signer::Key(key(own)),
            Credential::Vended(vended, id) => {
                let (key, sent) = (key(vended), IdentityId::from_bytes(id.to_le_bytes()));
                let is_for_table = sent.is_for_table() && sent == IdentityId::for_table(&key);
                Signer::Vended(key, if is_for_table { sent } else { IdentityId::vended(*id) })
            }
        };
        let expected_owner = identity.expected_owner.as_deref();
        let terms = Terms { requester_pays: identity.requester_pays, expected_owner };
        if terms == Terms::default() {
            return Some(signer);
        }
        Some(Signer::WithTerms(Arc::new(SignerWithTerms::new(&signer, terms)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signer_keeps_its_identity_and_terms_at_the_peer() {
        let key = Arc::new(SigningKey {
            access_key: "access".to_owned(),
            secret_key: "hunter2".to_owned(),
            session_token: Some("token".to_owned()),
        });
        let vended = Signer::Vended(Arc::clone(&key), IdentityId::vended(7));
        let for_table = Signer::Vended(Arc::clone(&key), IdentityId::for_table(&key));
        let of_earlier_release = Signer::Vended(Arc::clone(&key), IdentityId::from_bytes([255; 8]));
        let received = Signer::from_peer(&of_earlier_release.to_peer().unwrap()).unwrap();
        assert!(!received.identity().unwrap().is_for_table());
        let terms = Terms { requester_pays: true, expected_owner: Some("123456789012") };
        for plain in [Signer::Node, Signer::Nobody, Signer::Key(key), vended, for_table] {
            let paying = Signer::WithTerms(Arc::new(SignerWithTerms::new(&plain, terms).unwrap()));
            for signer in [plain, paying] {
                let sent = signer.to_peer().unwrap();
                assert!(!format!("{sent:?}").contains("hunter2"));
                assert_eq!(Signer::from_peer(&sent), Some(signer));
            }
        }
        assert_eq!(Signer::AsSent.to_peer(), None);
    }
}
