//! Reads the files that a connection string names: CAs, revocation lists, the client's certificate and the password file.
//! These functions block. Their errors name a file, and never quote it.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use nilas_base::Secret;
use nilas_net::postgres::{ConnectionString, Host, Roots, Ssl, find_password};
use nilas_net::tls::ClientConfig;
use nilas_net::tls::libpq::{Authorities, Identity, client_config};

/// The permissions of group and others.
const SHARED_MODE_BITS: u32 = 0o077;
/// A key that root owns may be readable by its group, as in libpq.
const GROUP_READ_BIT: u32 = 0o040;

pub(super) fn tls_config(ssl: &Ssl) -> Result<Arc<ClientConfig>, String> {
    let authorities = ssl.roots.as_ref().map(|roots| authorities(roots, ssl.crl.as_deref()));
    let identity = ssl.identity.as_ref().map(|(certificate, key)| identity(certificate, key));
    client_config(ssl, authorities.transpose()?, identity.transpose()?)
}

fn authorities(roots: &Roots, crl: Option<&Path>) -> Result<Authorities, String> {
    let crls = crl.map(|path| read("sslcrl", path)).transpose()?;
    match roots {
        Roots::System => {
            let store = rustls_native_certs::load_native_certs().certs;
            Authorities::from_store(store, crls.as_deref()).map_err(|cause| {
                format!("sslrootcert=system cannot be used: {cause}; name a file instead")
            })
        }
        Roots::File(path) => Authorities::from_pem(&read("sslrootcert", path)?, crls.as_deref())
            .map_err(|cause| {
                let path = path.display();
                format!(
                    "sslrootcert {path} cannot be used: {cause}; give a file of PEM certificates"
                )
            }),
    }
}

fn identity(certificate: &Path, key: &Path) -> Result<Identity, String> {
    let (chain, secret) = (read("sslcert", certificate)?, read("sslkey", key)?);
    check_private("sslkey", key, GROUP_READ_BIT)?;
    Identity::from_pem(&chain, &secret).map_err(|cause| {
        let (certificate, key) = (certificate.display(), key.display());
        format!("sslcert {certificate} and sslkey {key} cannot be used: {cause}")
    })
}

/// An error says what to change.
pub(super) fn password(
    path: &Path,
    string: &ConnectionString,
    host: &Host,
) -> Result<Secret, String> {
    let content = read("passfile", path)?;
    check_private("passfile", path, 0)?;
    find_password(&String::from_utf8_lossy(&content), string, host).ok_or_else(|| {
        let (path, Host { name, port, .. }, user) = (path.display(), host, &string.user);
        format!("add a line {name}:{port}:replication:{user}:PASSWORD to passfile {path}")
    })
}

fn read(keyword: &str, path: &Path) -> Result<Vec<u8>, String> {
    std::fs::read(path).map_err(|error| {
        let path = path.display();
        format!("{keyword} {path} cannot be used: {error}; name a file that the node can read")
    })
}

fn check_private(keyword: &str, path: &Path, bits_allowed_for_root: u32) -> Result<(), String> {
    let is_shared = std::fs::metadata(path).is_ok_and(|file| {
        let allowed = if file.uid() == 0 { bits_allowed_for_root } else { 0 };
        file.mode() & SHARED_MODE_BITS & !allowed != 0
    });
    if is_shared {
        let path = path.display();
        return Err(format!("{keyword} {path} is accessible to other users; run chmod 600 on it"));
    }
    Ok(())
}
