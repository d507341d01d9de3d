//! `nilas up --bucket`. The endpoint and region are stored at the first start, so that the directory always means
//! the same tables. Credentials expire, so they are looked up at each start.

use std::time::Duration;

use hyper::Method;
use nilas_engine::config::Config;
use nilas_engine::origin::OriginSettings;

use super::variables;
use crate::config::ConfigSource;
use crate::exit::{Exit, Failure};
use crate::object::Location;
use crate::object::client::{Client, request};

const DEFAULT_PREFIX: &str = "nilas";
const CHECK_TIME_MAX: Duration = Duration::from_secs(30);

/// Where a new lakehouse keeps its tables.
pub(super) struct Bucket {
    pub(super) location: Location,
    pub(super) endpoint: String,
    pub(super) region: String,
}

impl Bucket {
    pub(super) fn from_environment(location: &Location) -> Result<Bucket, Failure> {
        if variables::exported_key().is_some() {
            return Err(Exit::InvalidInput.because(
                "the AWS variables of this shell come from `nilas env` and point at another lakehouse; \
                 run this in a new shell, with the variables of the bucket's object store",
            ));
        }
        // With the default port, an object store on port 9000 would be mistaken for the node itself.
        let flags = ["--origin.kind=s3", "--server.listen=127.0.0.1:0"].map(str::to_owned);
        let config = ConfigSource::new("/dev/null", flags.to_vec()).load();
        let config = config.map_err(|errors| Exit::InvalidInput.because(errors.join("\n")))?;
        let OriginSettings::S3(origin) = config.origin.settings else {
            unreachable!("flags override all other settings")
        };
        Ok(Bucket { location: location.clone(), endpoint: origin.endpoint, region: origin.region })
    }
}

/// The prefix of the result is not empty and has no final slash.
pub(super) fn parse(text: &str) -> Result<Location, &'static str> {
    let Location { bucket, key } = text.parse().map_err(|_| "expected s3://BUCKET/PREFIX")?;
    let prefix = Some(key.trim_end_matches('/')).filter(|it| !it.is_empty());
    Ok(Location { bucket, key: prefix.unwrap_or(DEFAULT_PREFIX).to_owned() })
}

fn configured_location(config: &Config) -> Location {
    // The platform reports a location that is not valid.
    config.platform().location.parse().unwrap_or_default()
}

/// A directory cannot be given another bucket, because its tables would seem to be lost.
pub(super) fn require_same(config: &Config, wanted: &Location) -> Result<(), String> {
    let location = configured_location(config);
    let place = match config.origin.settings {
        OriginSettings::LocalDirectory(_) => "a local directory".to_owned(),
        _ if location.bucket == wanted.bucket && location.key == wanted.key => {
            return Ok(());
        }
        _ => location.to_string(),
    };
    Err(format!(
        "its tables are in {place}; leave out --bucket, or name a new directory for {wanted}"
    ))
}

/// Lists the prefix, so that a wrong name or key is reported at once and never reaches the configuration file.
pub(super) async fn check_access(config: &Config) -> Result<(), Failure> {
    let OriginSettings::S3(origin) = &config.origin.settings else { return Ok(()) };
    if !config.bucket_groups.is_empty() {
        // The location may be at another origin.
        return Ok(());
    }
    let location = configured_location(config);
    let bucket = Location { bucket: location.bucket.clone(), key: String::new() };
    let prefix = format!("{}/", location.key);
    let query = [("list-type", "2"), ("max-keys", "1"), ("prefix", &prefix)];
    let client = Client::new(origin)?;
    let listing = client.send(request(Method::GET, &bucket, &query));
    let failure = match tokio::time::timeout(CHECK_TIME_MAX, listing).await {
        Ok(Ok(_)) => return Ok(()),
        Ok(Err(failure)) => failure,
        Err(_) => Exit::Unreachable.because("timed out"),
    };
    // The client's hints name options that this command does not have.
    let cause = failure.message.replace("--endpoint", "AWS_ENDPOINT_URL or origin.endpoint");
    let cause = cause.replace("use --profile or --no-sign-request", "set AWS_PROFILE");
    let cause = cause.replace("--ca-bundle", "AWS_CA_BUNDLE");
    let hint = if failure.exit == Exit::NotFound { "; create the bucket first" } else { "" };
    let endpoint = &origin.endpoint;
    Err(failure.exit.because(format!("cannot list {location} at {endpoint}: {cause}{hint}")))
}
