//! `[origin]`, `[buckets]` and `[[bucket_group]]`: where the objects are, and which buckets are served.
//! A bucket group has the keys of `[origin]`, and is read by the same code.

use std::time::Duration;

use nilas_base::{Glob, Secret};
use nilas_origin::rules::Encryption;
use nilas_origin::{
    Addressing, CloudService, CloudSettings, CredentialSource, LocalDirectorySettings,
    OriginSettings, S3Settings,
};

use super::{Key, Kind, SECOND, TIMEOUT, key};
use crate::typed::Choice;
use crate::{KeyIndex, Settings};

const ENCRYPTION: Kind = Kind::Choice(Encryption::ALGORITHMS);
const ORIGIN_KINDS: Kind = Kind::Choice(&["local", "s3", "azure", "gcs"]);
/// A simulated latency.
const LATENCY: Kind = Kind::Duration { min_ns: 0, max_ns: 60 * SECOND };

section! {
    #[derive(Clone, Debug)]
    struct OriginConfig from origin(settings: &Settings) {
        kind = key(ORIGIN_KINDS, Some("local"),
            "The type of object store: a local directory, an S3-compatible service, Azure Blob Storage or Google Cloud \
             Storage.");
        path = key(Kind::Path, Some("nilas-data"),
            "local: the directory whose subdirectories are the buckets. It must exist, unless it is the default.");
        first_byte_latency = key(LATENCY, Some("0s"),
            "local: a simulated delay before each response.");
        endpoint = key(Kind::Endpoint, None,
            "The URL to use instead of the service's public endpoint. s3: defaults to AWS_ENDPOINT_URL_S3, \
             AWS_ENDPOINT_URL, the profile's endpoint_url, or the region's AWS endpoint.");
        region = key(Kind::Text, Some("us-east-1"),
            "s3: the signing region. If unset, it comes from an AWS endpoint, AWS_REGION, AWS_DEFAULT_REGION or the \
             profile, in this order. Redirects to a bucket's region are followed.");
        addressing = key(Addressing::KIND, Some("path"),
            "s3: path uses endpoint/bucket/key, and virtual_host uses bucket.endpoint/key. AWS's FIPS endpoints always \
             use virtual hosts.");
        encryption = key(ENCRYPTION, None,
            "s3: the x-amz-server-side-encryption header for uploads that have none, if a bucket's policy demands it.");
        kms_key_id = key(Kind::Text, None,
            "s3: the KMS key for origin.encryption. Without it, aws:kms uses the AWS managed key, not the bucket's default.");
        credentials = key(Kind::Choice(&["auto", "config", "anonymous"]), Some("auto"),
            "Where credentials come from. config: only the keys in this section. anonymous: requests are unsigned. auto: \
             those keys if set; otherwise, for s3, the environment, profile files, web identity, container and instance \
             metadata, in this order, and for azure and gcs, the environment and workload identity.");
        access_key | access_key_file = key(Kind::Text, None,
            "s3: the access key that requests are signed with.").reloadable();
        secret_key | secret_key_file = key(Kind::Secret, None,
            "s3: the secret key that requests are signed with.").reloadable();
        session_token | session_token_file = key(Kind::Secret, None,
            "s3: the session token of temporary credentials.").reloadable();
        profile = key(Kind::Text, None,
            "s3: the profile to use from the AWS credentials and config files.");
        account = key(Kind::Text, None,
            "azure: the storage account; its containers are the buckets.");
        account_key | account_key_file = key(Kind::Secret, None,
            "azure: the account's shared key.");
        sas_token | sas_token_file = key(Kind::Secret, None,
            "azure: a shared access signature as a query string, instead of origin.account_key.");
        service_account_file = key(Kind::Path, None,
            "gcs: the JSON key file of a service account.");
        ca_bundle = key(Kind::Path, None,
            "s3, azure, gcs: a PEM file of certificates to trust instead of the public CAs, the system's and AWS_CA_BUNDLE.");
        in_flight_requests_max: usize = key(Kind::Count { min: 1, max: 65_536 }, Some("512"),
            "Maximum number of concurrent origin requests; further requests queue.");
        first_byte_timeout: Duration = key(TIMEOUT, Some("10s"),
            "How long a read waits for the origin's response headers. Azure and GCS get at most 30 s.");
        body_idle_timeout: Duration = key(TIMEOUT, Some("10s"),
            "How long a response body may stall before the rest is requested again. Azure and GCS get at most 30 s.");
        write_timeout = key(TIMEOUT, Some("5m"),
            "s3, azure, gcs: how long a write waits for the response after its last byte is sent. After that, its outcome \
             counts as unknown.");
        hedge: bool = key(Kind::Boolean, Some("true"),
            "Whether a second, parallel request is sent for a read whose first byte is a quarter slower than the 95th percentile.");
    }
    computed {
        /// Which origin, and how it is reached.
        settings: OriginSettings = origin_settings(settings);
        /// Whether a local directory may be created: only if it is the default.
        create_directory: bool = !settings.is_set(origin::path);
    }
}

section! {
    #[derive(Clone, Debug)]
    struct BucketsConfig from buckets(settings: &Settings) {
        allow: Vec<Glob> = key(Kind::Globs, Some("*"),
            "Buckets to serve, as names or patterns; requests for others get AccessDenied.");
        read_only: Vec<Glob> = key(Kind::Globs, Some(""),
            "Buckets that no client may write to, as names or patterns.");
        public: Vec<Glob> = key(Kind::Globs, Some(""),
            "Buckets that anyone may read and list without a signature, as names or patterns. Origin requests use the \
             node's credentials.");
    }
}

section! {
    // A group is read as an `[origin]`, so most of its own constants are unused.
    #[allow(dead_code)]
    bucket_group {
        buckets = key(Kind::Globs, None,
            "Buckets that this group's origin holds, as names or patterns. The first matching group is used; other \
             buckets go to [origin].");
        kind = as_in_origin(origin::kind);
        path = as_in_origin(origin::path);
        first_byte_latency = as_in_origin(origin::first_byte_latency);
        endpoint = as_in_origin(origin::endpoint);
        region = as_in_origin(origin::region);
        addressing = as_in_origin(origin::addressing);
        encryption = as_in_origin(origin::encryption);
        kms_key_id = as_in_origin(origin::kms_key_id);
        credentials = as_in_origin(origin::credentials);
        access_key | access_key_file = as_in_origin(origin::access_key);
        secret_key | secret_key_file = as_in_origin(origin::secret_key);
        session_token | session_token_file = as_in_origin(origin::session_token);
        profile = as_in_origin(origin::profile);
        account = as_in_origin(origin::account);
        account_key | account_key_file = as_in_origin(origin::account_key);
        sas_token | sas_token_file = as_in_origin(origin::sas_token);
        service_account_file = as_in_origin(origin::service_account_file);
        ca_bundle = as_in_origin(origin::ca_bundle);
        write_timeout = as_in_origin(origin::write_timeout);
    }
}

/// A key of `[origin]` that each bucket group has, too.
const fn as_in_origin(index: KeyIndex) -> Key {
    let help = "As in [origin], with the same default.";
    Key { default: None, help, ..origin::ROWS[index.row as usize] }
}

/// The encryption of `[origin]`. The error says how to correct the settings.
pub(crate) fn encryption(settings: &Settings) -> Result<Encryption, String> {
    let text = |key| settings.read::<Option<String>>(key);
    Encryption::new(text(origin::encryption).as_deref(), text(origin::kms_key_id).as_deref())
}

/// The `[origin]` of settings that were validated.
pub(crate) fn origin_settings(settings: &Settings) -> OriginSettings {
    let cloud = |service| {
        OriginSettings::Cloud(CloudSettings {
            service,
            endpoint: settings.read(origin::endpoint),
            is_anonymous: is_anonymous(settings),
            ca_bundle: settings.read(origin::ca_bundle),
            write_timeout: settings.read(origin::write_timeout),
        })
    };
    match settings.read::<String>(origin::kind).as_str() {
        "s3" => OriginSettings::S3(S3Settings {
            // `aws` has filled it in.
            endpoint: settings.read(origin::endpoint),
            region: settings.read(origin::region),
            addressing: settings.read(origin::addressing),
            credentials: s3_credentials(settings),
            ca_bundle: settings.read(origin::ca_bundle),
            write_timeout: settings.read(origin::write_timeout),
        }),
        "azure" => cloud(CloudService::Azure {
            account: settings.read(origin::account),
            account_key: settings.read(origin::account_key),
            sas_token: settings.read(origin::sas_token),
        }),
        "gcs" => cloud(CloudService::Gcs {
            service_account_file: settings.read(origin::service_account_file),
        }),
        _ => OriginSettings::LocalDirectory(LocalDirectorySettings {
            path: settings.read(origin::path),
            first_byte_latency: settings.read(origin::first_byte_latency),
        }),
    }
}

fn is_anonymous(settings: &Settings) -> bool {
    settings.read::<String>(origin::credentials) == "anonymous"
}

fn s3_credentials(settings: &Settings) -> CredentialSource {
    if is_anonymous(settings) {
        return CredentialSource::Anonymous;
    }
    let secret = |key| settings.read::<Option<Secret>>(key).map(|it| it.expose().to_owned());
    match (settings.read(origin::access_key), secret(origin::secret_key)) {
        (Some(access_key), Some(secret_key)) => {
            let session_token = secret(origin::session_token);
            CredentialSource::Keys { access_key, secret_key, session_token }
        }
        _ => CredentialSource::Default { profile: settings.read(origin::profile) },
    }
}
