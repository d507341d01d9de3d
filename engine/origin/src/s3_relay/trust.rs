//! The CAs that outbound TLS trusts. A `ca_bundle` setting is exclusive. Without one, the built-in
//! public roots, the system's store and `AWS_CA_BUNDLE` are all trusted.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use nilas_net::tls::{self, ClientConfig, Trust};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;

/// Loaded once, on first use.
pub(super) static DEFAULT_TRUST: LazyLock<DefaultTrust> = LazyLock::new(DefaultTrust::load);

/// What is trusted without a `ca_bundle` setting.
pub(super) struct DefaultTrust {
    pub(super) config: Arc<ClientConfig>,
    /// Variables that name unusable files. They are not fatal: trusting fewer CAs is safe.
    pub(super) problems: Vec<String>,
}

impl DefaultTrust {
    fn load() -> DefaultTrust {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        let mut roots = Trust::from_anchors(webpki_roots::TLS_SERVER_ROOTS);
        let mut problems = Vec::new();
        // Follows SSL_CERT_FILE and SSL_CERT_DIR. Its errors may quote a file, so they are dropped.
        roots.add_parsable(rustls_native_certs::load_native_certs().certs);
        // SSL_CERT_FILE is read again to report on it, and to accept a byte order mark.
        for name in ["SSL_CERT_FILE", "AWS_CA_BUNDLE"] {
            let Some(path) = variable(name) else { continue };
            let added = add_file(&mut roots, Path::new(&path));
            problems.extend(added.err().map(|cause| {
                format!(
                    "{name} names {}, which cannot be used: {cause}; give a file of PEM certificates",
                    path.display()
                )
            }));
        }
        if let Some(folders) = variable("SSL_CERT_DIR")
            && !std::env::split_paths(&folders).any(|folder| folder.read_dir().is_ok())
        {
            problems.push(format!(
                "SSL_CERT_DIR names {}, which cannot be listed; give a directory of PEM certificates",
                folders.display()
            ));
        }
        let config = roots.client_config();
        DefaultTrust { config: config.expect("there are roots, and no CRLs"), problems }
    }
}

/// What one connection trusts, and how to explain a failed handshake.
pub(super) struct ClientTrust<'a> {
    pub(super) config: &'a Arc<ClientConfig>,
    problems: &'a [String],
    /// Where to add an unknown CA.
    bundle_name: &'static str,
}

impl<'a> ClientTrust<'a> {
    pub(super) fn new(bundle: Option<&'a Arc<ClientConfig>>, bundle_name: &'static str) -> Self {
        let (config, problems) = match bundle {
            Some(config) => (config, &[][..]),
            None => (&DEFAULT_TRUST.config, &DEFAULT_TRUST.problems[..]),
        };
        ClientTrust { config, problems, bundle_name }
    }

    /// An origin's `ca_bundle` does not apply to the proxy.
    pub(super) fn of_proxies() -> Self {
        ClientTrust::new(None, "the system's store")
    }

    /// Why the handshake failed, and what to change.
    pub(super) fn explain(&self, error: &std::io::Error) -> String {
        let Some(error) = crate::tls_socket::tls_error(error) else {
            return error.to_string();
        };
        let cause = format!("TLS failed: {}", tls::explain(error, self.bundle_name));
        [&[cause], self.problems].concat().join("; ")
    }
}

/// Trusts only the CAs of this file.
pub(super) fn read_bundle(path: &Path) -> Result<Arc<ClientConfig>, String> {
    read_pem(path).and_then(|pem| Trust::from_pem(pem.as_bytes())?.client_config()).map_err(
        |cause| {
            format!(
                "the CA bundle {} cannot be used: {cause}; give a file of PEM certificates",
                path.display()
            )
        },
    )
}

/// Skips single certificates that rustls cannot parse, which large bundles often have.
fn add_file(roots: &mut Trust, path: &Path) -> Result<(), String> {
    let pem = read_pem(path)?;
    let certificates = CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok);
    match roots.add_parsable(certificates.collect()) {
        0 => Err("it holds no certificate in PEM format".to_owned()),
        _ => Ok(()),
    }
}

/// Drops byte order marks, which would hide the certificate that follows.
fn read_pem(path: &Path) -> Result<String, String> {
    let text = std::fs::read(path).and_then(|bytes| nilas_base::decode_text_lossy(&bytes));
    text.map_err(|error| error.to_string())
}
