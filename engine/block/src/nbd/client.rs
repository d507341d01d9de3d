//! Who is at the other end of a connection, and which exports it may use. A certificate grants exports through subject
//! alternative names such as `urn:nilas:device:disk`.

use nilas_shards::Peer;

use super::wire::Wire;
use crate::{Error, ErrorKind, split_export};

const GRANT_PREFIX: &str = "urn:nilas:device:";
/// The hexadecimal digits of a fingerprint that tell the certificates at one address apart.
const FINGERPRINT_DIGITS: usize = 16;

/// See the module.
pub(super) struct Client {
    /// The same for all its connections, and different for other clients as far as the server can tell.
    pub(super) description: String,
    /// `None` if it may use all exports.
    grants: Option<Vec<String>>,
}

impl Client {
    /// As far as the negotiation has shown. With `requires_grants`, a TLS client gets only what its certificate names.
    pub(super) fn of(wire: &Wire, requires_grants: bool) -> Client {
        let mut description = match wire.peer {
            Some(Peer::Address(address)) => address.ip().to_canonical().to_string(),
            Some(Peer::Process { process, user }) => format!("process {process} of user {user}"),
            None => "a client that has gone".to_owned(),
        };
        let mut grants = Vec::new();
        if let Some(certificate) = wire.certificate() {
            description += " with the certificate ";
            description += &certificate.fingerprint[..FINGERPRINT_DIGITS];
            let named = certificate.uris.iter().filter_map(|uri| uri.strip_prefix(GRANT_PREFIX));
            grants.extend(named.map(str::to_owned));
        }
        let is_limited = !grants.is_empty() || (requires_grants && wire.requires_tls());
        Client { description, grants: is_limited.then_some(grants) }
    }

    pub(super) fn may_use(&self, export: &str) -> bool {
        self.grants.as_ref().is_none_or(|grants| grants.iter().any(|grant| covers(grant, export)))
    }

    /// The error is the same whether the export exists or not.
    pub(super) fn check(&self, export: &str) -> Result<(), Error> {
        if self.may_use(export) {
            return Ok(());
        }
        let message = format!(
            "the client's certificate does not grant {export:?}; issue one with the subject \
             alternative name URI:{GRANT_PREFIX}DEVICE"
        );
        Err(Error::new(ErrorKind::Conflict, message))
    }
}

/// A device's name also grants its snapshots, and a final `*` stands for any rest.
fn covers(grant: &str, export: &str) -> bool {
    match grant.strip_suffix('*') {
        Some(start) => export.starts_with(start),
        None => grant == export || grant == split_export(export).0,
    }
}
