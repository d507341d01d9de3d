//! Reads an image from a registry or a file, with `skopeo`.
//! A tag is looked up once, and all later reads use its digest, since the tag may move meanwhile.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde::Deserialize;
use sha2::{Digest, Sha256};

use crate::tool;

const FILE_TRANSPORTS: [&str; 2] = ["oci:", "docker-archive:"];
const INSPECT_TIME_MAX: Duration = Duration::from_secs(120);
const COPY_TIME_MAX: Duration = Duration::from_secs(1800);

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Source {
    /// `version` is empty, `:TAG` or `@DIGEST`.
    Registry { repository: String, version: String },
    /// With its transport, as `skopeo` takes it.
    File(String),
}

/// An OCI image configuration.
#[derive(Deserialize)]
pub(super) struct Configuration {
    pub(super) os: String,
    pub(super) architecture: String,
    #[serde(default)]
    pub(super) config: Settings,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Settings {
    pub(super) user: Option<String>,
    pub(super) entrypoint: Option<Vec<String>>,
    pub(super) cmd: Option<Vec<String>>,
    pub(super) stop_signal: Option<String>,
}

impl Source {
    /// Only splits the reference. `skopeo` checks its parts.
    pub(super) fn parse(reference: &str) -> io::Result<Source> {
        if let Some(path) = FILE_TRANSPORTS.iter().find_map(|it| reference.strip_prefix(it)) {
            if !path.starts_with('/') {
                return Err(io::Error::other("give an absolute path on the platform's machine"));
            }
            return Ok(Source::File(reference.to_owned()));
        }
        let name = reference.strip_prefix("docker://").unwrap_or(reference);
        if name.is_empty() || name.contains(":/") || name.starts_with(['/', '.']) {
            let forms = "write it as REGISTRY/NAME:TAG, oci:PATH or docker-archive:PATH";
            return Err(io::Error::other(forms));
        }
        let (name, digest) = name.split_at(name.find('@').unwrap_or(name.len()));
        let colon = name.rfind(':').filter(|&index| !name[index..].contains('/'));
        let (repository, tag) = name.split_at(colon.unwrap_or(name.len()));
        // Docker ignores a tag beside a digest, and `skopeo` refuses it.
        let version = if digest.is_empty() { tag } else { digest };
        Ok(Source::Registry { repository: repository.to_owned(), version: version.to_owned() })
    }

    pub(super) fn repository(&self) -> Option<&str> {
        match self {
            Source::Registry { repository, .. } => Some(repository),
            Source::File(_) => None,
        }
    }

    /// The same, whatever its tag points to by now. A file cannot be addressed by digest.
    pub(super) fn at(&self, digest: &str) -> Source {
        let mut pinned = self.clone();
        if let Source::Registry { version, .. } = &mut pinned {
            *version = format!("@{digest}");
        }
        pinned
    }

    pub(super) async fn digest(&self) -> io::Result<String> {
        Ok(format!("sha256:{:x}", Sha256::digest(self.inspect("--raw").await?)))
    }

    /// Of an index, this reads the image for this machine.
    pub(super) async fn configuration(&self) -> io::Result<Configuration> {
        serde_json::from_slice(&self.inspect("--config").await?)
            .map_err(|error| io::Error::other(format!("it is not a container image ({error})")))
    }

    /// Writes the OCI layout `image` in `directory`.
    pub(super) async fn copy(&self, directory: &Path, image: &str) -> io::Result<()> {
        let mut command = skopeo();
        command.args(["copy", "--quiet", "--remove-signatures", "--retry-times=2"]);
        // umoci before 0.5 cannot read Zstandard.
        command.args(["--dest-compress-format=gzip", "--dest-compress-level=1"]);
        command.args(self.is_on_loopback().then_some("--src-tls-verify=false"));
        // The directory's own path may have a colon, which would start the tag.
        command.arg(self.argument()).arg(format!("oci:{image}")).current_dir(directory);
        tool::run(command, COPY_TIME_MAX).await.map(drop)
    }

    async fn inspect(&self, part: &str) -> io::Result<Vec<u8>> {
        let mut command = skopeo();
        command.args(["inspect", part]).args(self.is_on_loopback().then_some("--tls-verify=false"));
        command.arg(self.argument());
        tool::run(command, INSPECT_TIME_MAX).await.map_err(explain)
    }

    fn argument(&self) -> String {
        match self {
            Source::Registry { repository, version } => format!("docker://{repository}{version}"),
            Source::File(reference) => reference.clone(),
        }
    }

    /// As in Docker, such a registry needs no TLS.
    fn is_on_loopback(&self) -> bool {
        let Some((host, _)) = self.repository().and_then(|it| it.split_once('/')) else {
            return false;
        };
        let address = host.parse().map(|it: SocketAddr| it.ip()).or(host.parse::<IpAddr>());
        host.split(':').next() == Some("localhost") || address.is_ok_and(|it| it.is_loopback())
    }
}

fn skopeo() -> Command {
    let mut command = Command::new("skopeo");
    // Without a session, it looks for credentials here. Once root has logged in, that fails for all other users.
    let logins = format!("/run/containers/{}", rustix::process::getuid().as_raw());
    if std::env::var_os("XDG_RUNTIME_DIR").is_none() && Path::new(&logins).try_exists().is_err() {
        command.env("XDG_RUNTIME_DIR", "/");
    }
    command
}

fn explain(error: io::Error) -> io::Error {
    const LOG_IN: &str = "; check its name, or run `skopeo login` as the platform's user (with the \
        Helm chart, set platform.registrySecret)";
    const REMEDIES: [(&str, &str); 7] = [
        (
            "unknown authority",
            "; save the registry's CA as /etc/containers/certs.d/HOST[:PORT]/ca.crt",
        ),
        (
            "getting username",
            "; remove the login file, and run `skopeo login` as the platform's user",
        ),
        ("unauthorized", LOG_IN),
        ("resource is denied", LOG_IN),
        ("manifest unknown", "; check its name and tag, or push it"),
        ("no such file", "; the path must exist on the platform's machine"),
        ("no image found", "; build it for that architecture"),
    ];
    let text = error.to_string().replace("\n\t*", "");
    // `skopeo` calls every failure to open an image an error in its name.
    let cause = text.split_once("parsing image name").and_then(|(_, it)| it.split_once("\": "));
    let cause = cause.map_or(&*text, |(_, cause)| cause.trim());
    let remedy = REMEDIES.iter().find(|(sign, _)| cause.contains(sign)).map_or("", |it| it.1);
    io::Error::other(format!("{cause}{remedy}"))
}

/// The hexadecimal part of a digest, which is safe as a file name.
pub(super) fn hash_of(digest: &str) -> io::Result<&str> {
    digest
        .strip_prefix("sha256:")
        .filter(|hash| hash.len() == 64 && hash.bytes().all(|it| it.is_ascii_hexdigit()))
        .ok_or_else(|| io::Error::other(format!("{digest:?} is not the digest of an image")))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_reference_splits_into_its_parts(
            scheme in "(docker://)?",
            repository in "([a-z]{1,5}\\.test(:[0-9]{2,5})?/)?[a-n]{1,5}(/[a-z]{1,5}){0,2}",
            tag in "(:[a-z0-9.]{1,5})?",
            digest in "(@sha256:[0-9a-f]{64})?",
        ) {
            let source = Source::parse(&format!("{scheme}{repository}{tag}{digest}")).unwrap();
            let version = if digest.is_empty() { tag } else { digest };
            prop_assert_eq!(source, Source::Registry { repository, version });
        }

        #[test]
        fn no_text_becomes_an_option_or_another_transport(text in "(oci:|dir:|--)?[a-zé:/@. -]{0,12}") {
            if let Ok(source) = Source::parse(&text) {
                let argument = source.argument();
                prop_assert!(argument.starts_with("docker://") || argument.starts_with("oci:/"));
            }
        }
    }

    #[test]
    fn certificate_and_login_errors_are_one_line_with_a_remedy() {
        for (cause, remedy) in [
            ("x509: certificate signed by unknown authority", "certs.d"),
            (
                "getting username and password: 1 error occurred:\n\t* illegal base64",
                "skopeo login",
            ),
        ] {
            let text = explain(io::Error::other(cause)).to_string();
            assert!(text.contains(remedy) && !text.contains(['\n', '\t']), "{text}");
        }
    }

    #[test]
    fn only_registries_on_loopback_need_no_tls() {
        for name in ["localhost/a", "localhost:5000/a:1", "127.0.0.1:5000/a", "127.0.0.1/a"] {
            assert!(Source::parse(name).unwrap().is_on_loopback(), "{name}");
        }
        for name in ["localhost:5000", "localhost.test/a", "127.0.0.1.test/a", "192.0.2.1:80/a"] {
            assert!(!Source::parse(name).unwrap().is_on_loopback(), "{name}");
        }
    }
}
