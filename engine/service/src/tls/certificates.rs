//! The files of `[tls]`: loaded at the start, then polled. A changed set replaces the acceptor as
//! a whole; one that cannot be used leaves the previous acceptor in force.

use std::fmt::Display;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use nilas_base::{Clock, MIB};
use nilas_net::tls::{Acceptor, ClientAuth, IdentityError, Trust};
use tokio::sync::watch;

use super::TlsSettings;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Enough for a CRL of some 80,000 entries.
const FILE_BYTES_MAX: u64 = 4 * MIB;

/// The acceptor in force. Asking whether it has changed is one atomic load.
pub type CurrentAcceptor = watch::Receiver<Arc<Acceptor>>;

/// The loaded files.
pub struct Certificates {
    settings: TlsSettings,
    /// The section of the settings that name the clients' CAs and CRLs, for messages.
    section: &'static str,
    clock: Clock,
    in_force: Files,
    /// What the previous poll read, if that differed from what is in force.
    candidate: Option<Files>,
    acceptor: watch::Sender<Arc<Acceptor>>,
}

impl Certificates {
    /// Reads and checks the files. The error names the setting, the file and the problem.
    /// `section` is the part of the configuration that has the listener's `client_ca_bundle` and `client_crl`.
    pub fn load(
        section: &'static str,
        settings: &TlsSettings,
        clock: Clock,
    ) -> Result<Certificates, String> {
        let in_force = Files::read(section, settings)?;
        let acceptor = watch::Sender::new(in_force.acceptor(settings, &clock)?);
        let settings = settings.clone();
        Ok(Certificates { settings, section, clock, in_force, candidate: None, acceptor })
    }

    /// The settings, and a handle that follows certificate reloads.
    pub fn subscribe(&self) -> (TlsSettings, CurrentAcceptor) {
        (self.settings.clone(), self.acceptor.subscribe())
    }

    fn poll(&mut self) -> Result<(), String> {
        let previous = self.candidate.take();
        let files = Files::read(self.section, &self.settings)?;
        if files == self.in_force {
            return self.acceptor.borrow().check_validity().map_err(|error| files.blame(error));
        }
        // Two polls must agree: half of a chain or of a list of CRLs is valid PEM too.
        let files = &*self.candidate.insert(files);
        if previous.as_ref() == Some(files) {
            self.acceptor.send_replace(files.acceptor(&self.settings, &self.clock)?);
            self.in_force = self.candidate.take().expect("it was just set");
            tracing::info!("the TLS files were reloaded");
        }
        Ok(())
    }
}

/// The files of a running node, shared by their polling and by reloads of the configuration.
#[derive(Clone)]
pub struct LiveCertificates(Arc<Mutex<Certificates>>);

impl LiveCertificates {
    /// Makes `certificates` shareable.
    pub fn new(certificates: Certificates) -> LiveCertificates {
        LiveCertificates(Arc::new(Mutex::new(certificates)))
    }

    /// A handle that follows certificate reloads.
    pub fn acceptor(&self) -> CurrentAcceptor {
        self.lock().acceptor.subscribe()
    }

    /// Polls for as long as the node runs. Each problem is logged once.
    pub async fn follow(self) {
        let mut logged = None;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let shared = self.clone();
            let polling = tokio::task::spawn_blocking(move || shared.lock().poll().err());
            let Ok(problem) = polling.await else { return };
            if let Some(problem) = problem.as_ref().filter(|_| problem != logged) {
                tracing::warn!("{problem}; the TLS files that were loaded before stay in use");
            }
            logged = problem;
        }
    }

    /// Switches to other paths. New content at the same paths is left to the polling, so that an
    /// expired certificate does not block other changes.
    pub fn reload(&self, settings: &TlsSettings) -> Result<(), String> {
        let mut current = self.lock();
        if current.settings != *settings {
            let files = Files::read(current.section, settings)?;
            current.acceptor.send_replace(files.acceptor(settings, &current.clock)?);
            (current.settings, current.in_force) = (settings.clone(), files);
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Certificates> {
        self.0.lock().expect("no holder panics")
    }
}

/// Compared by content, which also notices a swapped symbolic link and a preserved timestamp.
#[derive(PartialEq)]
struct Files {
    certificate: PemFile,
    private_key: PemFile,
    client_ca_bundle: Option<PemFile>,
    client_crl: Option<PemFile>,
}

impl Files {
    fn read(section: &str, settings: &TlsSettings) -> Result<Files, String> {
        let optional = |key: &str, path: Option<&Path>| {
            path.map(|path| PemFile::read(&format!("{section}.{key}"), path)).transpose()
        };
        Ok(Files {
            certificate: PemFile::read("tls.certificate", &settings.certificate)?,
            private_key: PemFile::read("tls.private_key", &settings.private_key)?,
            client_ca_bundle: optional("client_ca_bundle", settings.client_ca_bundle.as_deref())?,
            client_crl: optional("client_crl", settings.client_crl.as_deref())?,
        })
    }

    fn acceptor(&self, settings: &TlsSettings, clock: &Clock) -> Result<Arc<Acceptor>, String> {
        let clients = self.client_auth(settings.requires_client_certificate)?;
        Acceptor::new(&self.certificate.bytes, &self.private_key.bytes, clients, clock.clone())
            .map(Arc::new)
            .map_err(|error| self.blame(error))
    }

    fn client_auth(&self, is_required: bool) -> Result<ClientAuth, String> {
        let Some(bundle) = &self.client_ca_bundle else { return Ok(ClientAuth::none()) };
        let mut trust = Trust::from_pem(&bundle.bytes).map_err(|cause| bundle.unusable(cause))?;
        if let Some(crl) = &self.client_crl {
            trust.add_crls(&crl.bytes).map_err(|cause| crl.unusable(cause))?;
        }
        let with_crls = self.client_crl.as_ref().unwrap_or(bundle);
        ClientAuth::new(trust, is_required).map_err(|cause| with_crls.unusable(cause))
    }

    fn blame(&self, error: IdentityError) -> String {
        match error {
            IdentityError::Certificate(cause) => self.certificate.unusable(cause),
            IdentityError::Key(cause) => self.private_key.unusable(cause),
        }
    }
}

#[derive(PartialEq)]
struct PemFile {
    /// The setting and the path.
    name: String,
    bytes: Vec<u8>,
}

impl PemFile {
    fn read(key: &str, path: &Path) -> Result<PemFile, String> {
        let mut pem = PemFile { name: format!("{key} {}", path.display()), bytes: Vec::new() };
        let opened = File::open(path);
        match opened.and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut pem.bytes)) {
            Ok(count) if count as u64 <= FILE_BYTES_MAX => {
                match nilas_base::decode_text_lossy(&pem.bytes) {
                    Ok(text) => Ok(PemFile { bytes: text.into_bytes(), ..pem }),
                    Err(error) => Err(pem.unusable(error)),
                }
            }
            Ok(_) => Err(pem.unusable(format!("it is larger than {} MiB", FILE_BYTES_MAX / MIB))),
            Err(error) => Err(pem.unusable(error)),
        }
    }

    fn unusable(&self, cause: impl Display) -> String {
        format!("{} cannot be used: {cause}", self.name)
    }
}
