//! `nilas up --bucket`. The bucket's address and encryption are stored at the first start, so that the directory always means
//! the same tables. Credentials expire, so they are looked up at each start.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use hyper::Method;
use nilas_config::Config;
use nilas_origin::{CloudService, OriginSettings};
use serde::Deserialize;
use serde::de::IgnoredAny;
use toml_edit::Value;

use super::variables;
use crate::config::ConfigSource;
use crate::exit::{Exit, Failure};
use crate::object::Location;
use crate::object::client::{Client, document, request};

const DEFAULT_PREFIX: &str = "nilas";
const CHECK_TIME_MAX: Duration = Duration::from_secs(30);
/// Each scheme, and its `origin.kind`. Within the lakehouse, every location is written with `s3://`.
const SCHEMES: [(&str, &str); 3] = [("s3", "s3"), ("gs", "gcs"), ("az", "azure")];
/// The keys of `[origin]` that a first start stores if they are set. None is a secret.
const STORED_KEYS: [&str; 7] =
    ["kind", "endpoint", "region", "account", "addressing", "encryption", "kms_key_id"];
const ACCOUNT_VARIABLES: [&str; 3] =
    ["NILAS_ORIGIN_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME", "AZURE_STORAGE_ACCOUNT"];

/// A prefix in a bucket of S3, Cloud Storage or Azure.
#[derive(Clone, Debug)]
pub(crate) struct BucketUrl {
    kind: &'static str,
    pub(crate) location: Location,
}

impl BucketUrl {
    /// A configuration whose origin has the bucket, from the variables of this process.
    pub(crate) fn config(&self) -> Result<Box<Config>, Failure> {
        if self.kind == "s3" && variables::exported_key().is_some() {
            return Err(Exit::InvalidInput.because(
                "the AWS variables of this shell come from `nilas env` and point at another lakehouse; \
                 run this in a new shell, with the variables of the bucket's object store",
            ));
        }
        // With the default port, an object store on port 9000 would be mistaken for the node itself.
        let mut flags =
            vec![format!("--origin.kind={}", self.kind), "--server.listen=127.0.0.1:0".to_owned()];
        if self.kind == "azure" {
            let Some(account) = ACCOUNT_VARIABLES.into_iter().find_map(variables::variable) else {
                return Err(Exit::InvalidInput
                    .because(format!("set AZURE_STORAGE_ACCOUNT_NAME to the account of {self}")));
            };
            flags.push(format!("--origin.account={account}"));
        }
        let config = ConfigSource::new("/dev/null", flags).load();
        config.map_err(|errors| Exit::InvalidInput.because(errors.join("\n")))
    }

    /// `None` for a local directory.
    fn configured(config: &Config) -> Option<BucketUrl> {
        let kind = match &config.origin.settings {
            OriginSettings::LocalDirectory(_) => return None,
            OriginSettings::S3(_) => "s3",
            OriginSettings::Cloud(cloud) => match cloud.service {
                CloudService::Azure { .. } => "azure",
                CloudService::Gcs { .. } => "gcs",
            },
        };
        Some(BucketUrl { kind, location: configured_location(config) })
    }
}

impl fmt::Display for BucketUrl {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (scheme, _) = SCHEMES.iter().find(|it| it.1 == self.kind).expect("each kind has one");
        formatter.write_str(&self.location.to_string().replacen("s3", scheme, 1))
    }
}

/// Where a new lakehouse keeps its tables.
pub(super) struct Bucket {
    pub(super) location: Location,
    /// The lines of `[origin]`.
    pub(super) origin: String,
}

impl Bucket {
    pub(super) fn from_environment(url: &BucketUrl) -> Result<Bucket, Failure> {
        let settings = url.config()?.effective_json();
        let line = |key: &str| {
            let setting = &settings[format!("origin.{key}")];
            // These defaults depend on the environment.
            let is_derived = url.kind == "s3" && matches!(key, "endpoint" | "region");
            let value = setting["value"].as_str()?;
            (is_derived || setting["source"] != "default")
                .then(|| format!("{key} = {}", Value::from(value)))
        };
        let lines: Vec<String> = STORED_KEYS.into_iter().filter_map(line).collect();
        Ok(Bucket { location: url.location.clone(), origin: lines.join("\n") })
    }
}

/// The prefix of the result is not empty and has no final slash.
pub(crate) fn parse(text: &str) -> Result<BucketUrl, &'static str> {
    const EXPECTED: &str =
        "expected s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX";
    let (scheme, path) = text.split_once("://").unwrap_or(("s3", text));
    let (_, kind) = SCHEMES.into_iter().find(|it| it.0 == scheme).ok_or(EXPECTED)?;
    let Location { bucket, key } = format!("s3://{path}").parse().map_err(|_| EXPECTED)?;
    let prefix = Some(key.trim_end_matches('/')).filter(|it| !it.is_empty());
    let key = prefix.unwrap_or(DEFAULT_PREFIX).to_owned();
    Ok(BucketUrl { kind, location: Location { bucket, key } })
}

fn configured_location(config: &Config) -> Location {
    // The platform reports a location that is not valid.
    config.platform.location.parse().unwrap_or_default()
}

/// A directory cannot be given another bucket, because its tables would seem to be lost.
pub(super) fn require_same(config: &Config, wanted: &BucketUrl) -> Result<(), String> {
    let place = BucketUrl::configured(config).map(|url| url.to_string());
    let place = place.unwrap_or_else(|| "a local directory".to_owned());
    if place == wanted.to_string() {
        return Ok(());
    }
    Err(format!(
        "its tables are in {place}; leave out --bucket, or name a new directory for {wanted}"
    ))
}

/// Lists the prefix, so that a wrong name or key is reported at once and never reaches the configuration file.
pub(super) async fn check_access(config: &Config) -> Result<(), Failure> {
    let Some(url) = BucketUrl::configured(config) else { return Ok(()) };
    if !config.bucket_groups.is_empty() {
        // The location may be at another origin.
        return Ok(());
    }
    let location = &url.location;
    let bucket = Location { bucket: location.bucket.clone(), key: String::new() };
    let prefix = format!("{}/", location.key);
    let query = [("list-type", "2"), ("max-keys", "1"), ("prefix", &prefix)];
    let client = Client::of_origins(config)?;
    let listing = client.send(request(Method::GET, &bucket, &query));
    let failure = match tokio::time::timeout(CHECK_TIME_MAX, listing).await {
        Ok(Ok(_)) => return Ok(()),
        Ok(Err(failure)) => failure,
        Err(_) => Exit::Unreachable.because("timed out"),
    };
    let hint = if failure.exit == Exit::NotFound { "; create the bucket first" } else { "" };
    // The client's hints name options that this command does not have.
    let OriginSettings::S3(origin) = &config.origin.settings else {
        let cause = failure.message.replace("--endpoint", "origin.endpoint");
        let key = match url.kind {
            "azure" => "AZURE_STORAGE_ACCOUNT_KEY",
            _ => "GOOGLE_APPLICATION_CREDENTIALS",
        };
        let cause = cause.replace("AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY", key);
        let cause = cause.replace("configure a key", &format!("set {key}"));
        let cause = cause.replace("--ca-bundle", "origin.ca_bundle");
        return Err(failure.exit.because(format!("cannot list {url}: {cause}{hint}")));
    };
    let cause = failure.message.replace("--endpoint", "AWS_ENDPOINT_URL or origin.endpoint");
    let cause = cause.replace("use --profile or --no-sign-request", "set AWS_PROFILE");
    let cause = cause.replace("--ca-bundle", "AWS_CA_BUNDLE");
    let endpoint = &origin.endpoint;
    Err(failure.exit.because(format!("cannot list {location} at {endpoint}: {cause}{hint}")))
}

/// Refuses a start whose local bucket is gone. The node would only advise to create an empty one.
pub(super) fn require_local_data(config: &Config, directory: &Path) -> Result<(), Failure> {
    let OriginSettings::LocalDirectory(local) = &config.origin.settings else { return Ok(()) };
    let folder = directory.join(&local.path).join(configured_location(config).bucket);
    let needs_folder = config.platform.catalog && config.bucket_groups.is_empty();
    if !needs_folder || !matches!(folder.try_exists(), Ok(false)) {
        return Ok(());
    }
    Err(Exit::InvalidInput.because(format!(
        "the folder of this lake's tables, {}, is missing; mount or restore it, or restore a backup \
         into a new directory with `nilas lake copy BACKUP DIRECTORY`",
        folder.display()
    )))
}

/// Whether no release has started or copied a lake at the configured location.
pub(super) async fn lacks_lake(config: &Config) -> Result<bool, Failure> {
    #[derive(Deserialize)]
    struct Listing {
        #[serde(default, rename = "Contents")]
        objects: Vec<IgnoredAny>,
        #[serde(default, rename = "IsTruncated")]
        is_truncated: bool,
    }
    let Location { bucket, key } = configured_location(config);
    let prefix = format!("{key}/_nilas/");
    let prefix = prefix.trim_start_matches('/');
    if let OriginSettings::LocalDirectory(local) = &config.origin.settings {
        return Ok(matches!(local.path.join(bucket).join(prefix).try_exists(), Ok(false)));
    }
    let query = [("list-type", "2"), ("max-keys", "1"), ("prefix", prefix)];
    let request = request(Method::GET, &Location { bucket, key: String::new() }, &query);
    let listing: Listing = document(Client::of_origins(config)?.send(request).await?).await?;
    Ok(listing.objects.is_empty() && !listing.is_truncated)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_url_is_shown_as_it_was_written(text in "(s3|gs|az)://[s3a]{3}(/[s3a]{1,3}){1,3}") {
            prop_assert_eq!(parse(&format!("{text}/")).unwrap().to_string(), text.as_str());
            for wrong in [format!("x{text}"), format!("gs://{text}")] {
                prop_assert!(parse(&wrong).is_err());
            }
        }
    }
}
