//! Where credentials come from: the configuration, and a file of their own that is followed while
//! the node runs. A file that cannot be used leaves the last good roster in force.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::{AuthConfig, ClientCredential, Config, FileStamp, exposure, read_credentials_file};
use nilas_net::sigv4::Credentials;
use nilas_origin::Signer;
use nilas_service::access::{AccessDoor, Grant, Limits, Mode, Roster, SystemFolders};

/// How often the file is looked at: what was withdrawn in it is believed for so long.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// What a roster is made from.
#[derive(Clone, Debug)]
pub struct CredentialSource {
    configured: Vec<ClientCredential>,
    /// What stood in the file when the configuration was read.
    of_file: Vec<ClientCredential>,
    auth: AuthConfig,
    /// The key of the node itself at the origin, where it is given outright.
    own_key: Option<(String, String)>,
    system_folders: SystemFolders,
    /// `platform.access_key`.
    platform_key: Option<String>,
}

impl CredentialSource {
    /// What a configuration says; its credentials may include those of the file.
    pub fn new(config: &Config) -> CredentialSource {
        let own = config.own_credentials().len();
        CredentialSource {
            configured: config.credentials[..own].to_vec(),
            of_file: config.credentials[own..].to_vec(),
            auth: config.auth.clone(),
            own_key: config.origin.settings.own_key(),
            system_folders: system_folders(config),
            platform_key: config.platform.access_key.clone(),
        }
    }

    /// The first roster.
    pub fn roster(&self) -> Roster {
        self.roster_after(&Roster::default(), &self.of_file)
    }

    /// The roster with these credentials of the file. What of a limit was used under the roster
    /// `before` it stays used, where the limit is the same.
    fn roster_after(&self, before: &Roster, of_file: &[ClientCredential]) -> Roster {
        let all = self.configured.iter().chain(of_file);
        let grants = all.map(|one| self.grant(before, one)).collect();
        Roster::new(grants, self.auth.anonymous, self.auth.sigv2, self.system_folders.clone())
    }

    fn grant(&self, before: &Roster, credential: &ClientCredential) -> Grant {
        let own = self.own_key.as_ref().map(|(access, secret)| (access.as_str(), secret.as_str()));
        let there = credential.origin_key.as_ref();
        let there = there.map(|key| (key.access_key.as_str(), key.secret_key.as_str())).or(own);
        let here = (credential.access_key.as_str(), credential.secret_key.expose());
        let is_known_to_origin = there == Some(here);
        let signer = match &credential.origin_key {
            Some(key) if own.is_none_or(|(access_key, _)| access_key != key.access_key) => {
                Signer::Key(Arc::clone(key))
            }
            _ => Signer::Node,
        };
        let (access_key, secret_key) = (credential.access_key.clone(), &credential.secret_key);
        let scope = &credential.scope;
        // The platform's own key may be limited to its lake.
        let is_system_admin = scope.mode == Mode::Admin
            && (scope.is_unrestricted() || self.platform_key.as_ref() == Some(&access_key));
        let protected = match is_system_admin {
            true => SystemFolders::default(),
            false => self.system_folders.within_reach_of(scope),
        };
        Grant {
            access_key,
            secret_key: secret_key.expose().to_owned(),
            signer,
            is_known_to_origin,
            scope: scope.clone(),
            limits: limits_after(before, credential),
            scoped: None,
            is_system_admin,
            protected,
            table: None,
        }
    }
}

fn system_folders(config: &Config) -> SystemFolders {
    let mut further = Vec::new();
    further.extend(config.wal.iter().map(|it| format!("{}/{}", it.bucket, it.prefix)));
    further.extend(config.block.iter().map(|it| format!("{}/{}", it.bucket, it.prefix)));
    if let Some(write_back) = &config.write_back {
        let layout = format!("{}/{}", write_back.layout_bucket, write_back.layout_key);
        further.extend([format!("{layout}.uploads"), layout]);
    }
    SystemFolders::new(&config.platform.location, further)
}

fn limits_after(before: &Roster, credential: &ClientCredential) -> Arc<Limits> {
    match before.find(&credential.access_key).map(|found| before.grant(found.index)) {
        Some(it) if it.limits.numbers() == credential.limits => Arc::clone(&it.limits),
        _ => Arc::new(Limits::new(credential.limits)),
    }
}

/// Keeps the roster up to date. The credentials file is followed apart from the configuration, so
/// that a mistake in the latter cannot delay a revocation.
#[derive(Clone)]
pub struct LiveCredentials {
    door: AccessDoor,
    source: Arc<Mutex<CredentialSource>>,
}

impl LiveCredentials {
    /// For a door whose roster was made from `source`.
    pub fn new(door: AccessDoor, source: CredentialSource) -> LiveCredentials {
        LiveCredentials { door, source: Arc::new(Mutex::new(source)) }
    }

    /// Takes the credentials of a reloaded configuration.
    pub fn reconfigure(&self, config: &Config) {
        let mut source = self.source.lock().expect("no holder panics");
        // What `config` has of the file may be older than what `follow` has applied since.
        let of_file = std::mem::take(&mut source.of_file);
        *source = CredentialSource { of_file, ..CredentialSource::new(config) };
        match &config.auth.credentials_file {
            Some(path) => self.read_file(&mut source, path),
            None => self.publish(&source),
        }
    }

    /// Replaces the roster whenever the file has changed, for as long as the node runs.
    pub async fn follow(self, path: PathBuf) {
        // The first look finds what has changed while the node was starting.
        let mut seen = None;
        loop {
            tokio::time::sleep(LOOK_INTERVAL).await;
            if std::mem::replace(&mut seen, FileStamp::of(&path)) != seen {
                self.read_file(&mut self.source.lock().expect("no holder panics"), &path);
            }
        }
    }

    fn read_file(&self, source: &mut CredentialSource, path: &Path) {
        let mut warnings = Vec::new();
        match read_credentials_file(path, &mut warnings) {
            Ok(credentials) if credentials == source.of_file => {}
            Ok(credentials) => {
                for warning in warnings {
                    tracing::warn!("{warning}");
                }
                if let Some(warning) = exposure(path) {
                    tracing::warn!("auth.credentials_file: {warning}");
                }
                tracing::info!(count = credentials.len(), "the credentials file has changed");
                source.of_file = credentials;
            }
            Err(errors) => tracing::warn!(
                "the credentials file cannot be used; the previous credentials stay in effect \
                 until it is corrected: {errors}"
            ),
        }
        self.publish(source);
    }

    fn publish(&self, source: &CredentialSource) {
        self.door.replace(source.roster_after(&self.door.roster(), &source.of_file));
    }
}

#[cfg(test)]
mod tests {
    use nilas_base::Monotonic;
    use nilas_service::access::{LimitNumbers, Unproven};

    use super::*;

    fn limited(access_key: &str, requests_per_second_max: u64) -> ClientCredential {
        let limits = LimitNumbers {
            requests_per_second_max: Some(requests_per_second_max),
            ..LimitNumbers::default()
        };
        ClientCredential { limits, ..ClientCredential::new(access_key, "secret") }
    }

    fn source(of_file: Vec<ClientCredential>) -> CredentialSource {
        let (anonymous, sigv2) = (Unproven::Deny, Unproven::Deny);
        let auth = AuthConfig {
            credentials_file: None,
            anonymous,
            sigv2,
            session_secret: None,
            exchange: false,
        };
        CredentialSource {
            configured: Vec::new(),
            of_file,
            auth,
            own_key: None,
            system_folders: SystemFolders::default(),
            platform_key: None,
        }
    }

    #[test]
    fn a_change_of_the_file_gives_nobody_back_what_they_have_used() {
        let source = source(vec![limited("same", 1), limited("widened", 1)]);
        let enter = |roster: &Roster, access_key: &str| {
            let index = roster.find(access_key).expect("it is there").index;
            roster.grant(index).limits.enter(Monotonic(1)).is_ok()
        };
        let first = source.roster();
        for access_key in ["same", "widened"] {
            while enter(&first, access_key) {}
        }
        let now = [limited("new", 1), limited("same", 1), limited("widened", 2)];
        let second = source.roster_after(&first, &now);
        assert!(!enter(&second, "same"), "its limit is the same");
        assert!(enter(&second, "widened") && enter(&second, "new"));
    }

    #[tokio::test]
    async fn what_changed_while_the_node_was_starting_is_found() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("credentials.toml");
        let text = "[[credentials]]\naccess_key = \"late\"\nsecret_key = \"secret\"\n";
        std::fs::write(&path, text).expect("the folder can be written");
        let source = source(vec![limited("withdrawn", 1)]);
        let door = AccessDoor::new(source.roster());
        let following = tokio::spawn(LiveCredentials::new(door.clone(), source).follow(path));
        let found = tokio::time::timeout(4 * LOOK_INTERVAL, async {
            while door.roster().find("late").is_none() {
                tokio::time::sleep(LOOK_INTERVAL / 50).await;
            }
        });
        found.await.expect("the file is followed");
        assert!(door.roster().find("withdrawn").is_none());
        following.abort();
    }
}
