//! The settings of an origin, as built from the configuration. They contain secrets, so `Debug`
//! shows the source of the credentials but never a secret.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use nilas_base::{Glob, Secret};

#[derive(Clone, Debug)]
pub enum OriginSettings {
    /// An S3-compatible service.
    S3(S3Settings),
    /// A local directory.
    LocalDirectory(LocalDirectorySettings),
    /// Azure Blob Storage or Google Cloud Storage.
    Cloud(CloudSettings),
}

impl OriginSettings {
    /// The host and port that appear in the origin's own responses. `None` unless the origin is S3.
    pub fn authority(&self) -> Option<String> {
        match self {
            OriginSettings::S3(s3) => {
                super::s3_relay::Endpoint::parse(&s3.endpoint).ok().map(|it| it.host_header())
            }
            OriginSettings::LocalDirectory(_) | OriginSettings::Cloud(_) => None,
        }
    }

    /// The node's own access key and secret key, if they are configured as static keys.
    pub fn own_key(&self) -> Option<(String, String)> {
        match self {
            OriginSettings::S3(S3Settings {
                credentials: CredentialSource::Keys { access_key, secret_key, .. },
                ..
            }) => Some((access_key.clone(), secret_key.clone())),
            _ => None,
        }
    }
}

/// Buckets that have an origin of their own.
#[derive(Clone, Debug)]
pub struct BucketGroup {
    /// Patterns of the buckets' names.
    pub buckets: Vec<Glob>,
    pub origin: OriginSettings,
}

/// An S3 origin.
#[derive(Clone, Debug)]
pub struct S3Settings {
    /// `http://host:port` or `https://host`; no path, query or user.
    pub endpoint: String,
    /// The region that signatures name, unless the origin redirects a bucket to another.
    pub region: String,
    pub addressing: Addressing,
    /// The credentials that sign requests.
    pub credentials: CredentialSource,
    /// A PEM file of certificates to trust instead of the usual public ones.
    pub ca_bundle: Option<PathBuf>,
    /// How long a write may wait for its response, from the last byte that was sent.
    pub write_timeout: Duration,
}

/// Where the bucket's name goes in a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Addressing {
    /// `https://endpoint/bucket/key`.
    #[default]
    Path,
    /// `https://bucket.endpoint/key`.
    VirtualHost,
}

/// Where an origin's credentials come from.
#[derive(Clone)]
pub enum CredentialSource {
    /// Static keys from the configuration.
    Keys {
        access_key: String,
        secret_key: String,
        /// The session token of temporary credentials.
        session_token: Option<String>,
    },
    /// AWS's default chain, in this order: environment, profile file, web identity, container and
    /// instance metadata.
    Default {
        /// The profile, which overrides `AWS_PROFILE` and the default profile.
        profile: Option<String>,
    },
    /// Requests are not signed.
    Anonymous,
}

impl fmt::Debug for CredentialSource {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CredentialSource::Keys { access_key, .. } => {
                write!(formatter, "Keys {{ access_key: {access_key:?}, secret_key: hidden }}")
            }
            CredentialSource::Default { profile } => {
                write!(formatter, "Default {{ profile: {profile:?} }}")
            }
            CredentialSource::Anonymous => write!(formatter, "Anonymous"),
        }
    }
}

/// A directory whose sub-directories are buckets.
#[derive(Clone, Debug)]
pub struct LocalDirectorySettings {
    /// The directory; it must exist and be writable.
    pub path: PathBuf,
    /// A simulated latency before each response, or zero for none.
    pub first_byte_latency: Duration,
}

/// An Azure Blob Storage or Google Cloud Storage origin.
#[derive(Clone, Debug)]
pub struct CloudSettings {
    /// Which service, and its credentials.
    pub service: CloudService,
    /// `http(s)://host[:port]`, where it is not the service's public one.
    pub endpoint: Option<String>,
    /// Whether requests are sent without credentials.
    pub is_anonymous: bool,
    /// A PEM file of certificates to trust instead of the usual public ones.
    pub ca_bundle: Option<PathBuf>,
    /// How long a write may wait for its response, from the last byte that was sent.
    pub write_timeout: Duration,
}

/// A cloud service. Credentials that are not given are taken from the environment.
#[derive(Clone, Debug)]
pub enum CloudService {
    /// Azure Blob Storage; containers are buckets.
    Azure {
        /// The storage account.
        account: String,
        /// Its shared key.
        account_key: Option<Secret>,
        /// A shared access signature, as a query string.
        sas_token: Option<Secret>,
    },
    /// Google Cloud Storage.
    Gcs {
        /// The JSON key file of a service account.
        service_account_file: Option<PathBuf>,
    },
}
