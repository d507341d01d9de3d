//! This machine's clock against the `Date` header of the origins and catalogs, the servers that
//! judge its signatures. The request is unsigned: a refusal carries a date as well.

use std::path::PathBuf;
use std::time::Duration;

use hyper::Method;
use nilas_base::Clock;
use nilas_config::Config;
use nilas_engine::startup::diagnosis::Check;
use nilas_net::date::parse_http_date;
use nilas_origin::{CloudService, OriginSettings, S3Settings};
use nilas_shards::{Finding, Severity};
use tokio::task::JoinSet;

use crate::object::Location;
use crate::object::client::{Client, anonymous, request};

pub(super) const CURE: &str =
    "Synchronise the clock with NTP: `timedatectl set-ntp true`, or chrony.";
/// A synchronised clock is never this far off.
const SKEW_WARNING_S: u64 = 60;
/// Signature Version 4 refuses requests beyond this.
const SKEW_ERROR_S: u64 = 15 * 60;

/// The servers to compare with.
pub(super) fn references(config: &Config) -> Vec<S3Settings> {
    let at = |url: &str, ca_bundle: &Option<PathBuf>| {
        let without_path = url.split('/').take(3).collect::<Vec<_>>().join("/");
        S3Settings { ca_bundle: ca_bundle.clone(), ..anonymous(&without_path) }
    };
    let origins = config.origins().filter_map(|origin| match origin {
        OriginSettings::S3(s3) => Some(at(&s3.endpoint, &s3.ca_bundle)),
        OriginSettings::Cloud(cloud) => {
            let public = match &cloud.service {
                CloudService::Azure { account, .. } => {
                    format!("https://{account}.blob.core.windows.net")
                }
                CloudService::Gcs { .. } => "https://storage.googleapis.com".to_owned(),
            };
            Some(at(cloud.endpoint.as_ref().unwrap_or(&public), &cloud.ca_bundle))
        }
        OriginSettings::LocalDirectory(_) => None,
    });
    origins.chain(config.catalogs.iter().map(|it| at(&it.url, &it.ca_bundle))).collect()
}

/// Reports the largest difference.
pub(super) async fn check(references: Vec<S3Settings>, timeout: Duration) -> Check {
    let tasks: JoinSet<_> = references.into_iter().map(|it| measure(it, timeout)).collect();
    let skews = tasks.join_all().await.into_iter().flatten();
    let Some((skew_s, server)) = skews.max_by_key(|(skew_s, _)| skew_s.abs()) else {
        return Check::skipped("clock", "no remote origin or catalog sent a date to compare with");
    };
    let (seconds, direction) =
        (skew_s.unsigned_abs(), if skew_s > 0 { "ahead of" } else { "behind" });
    let finding = (seconds >= SKEW_WARNING_S).then(|| Finding {
        cause: format!("The clock is {} min {direction} {server}.", (seconds + 30) / 60),
        consequence: "Signed requests are refused at a difference of 15 min.".to_owned(),
        cure: CURE.to_owned(),
        severity: if seconds < SKEW_ERROR_S { Severity::Warning } else { Severity::Fatal },
    });
    Check::new("clock", finding, format!("within {} s of {server}", seconds + 1))
}

/// Seconds by which this clock is certainly ahead. A slow response is not mistaken for skew.
async fn measure(server: S3Settings, timeout: Duration) -> Option<(i64, String)> {
    let (client, clock) = (Client::new(&server).ok()?, Clock::system());
    let before_s = clock.wall().0 / 1000;
    let exchange = client.exchange(request(Method::GET, &Location::default(), &[]));
    let response = tokio::time::timeout(timeout, exchange).await.ok()?.ok()?;
    let theirs_s = parse_http_date(response.headers.get("date")?.as_bytes())?.0;
    let ours_s = theirs_s.max(before_s).min(clock.wall().0 / 1000);
    // A cached response carries an old date.
    (!response.headers.contains_key("age"))
        .then_some((ours_s as i64 - theirs_s as i64, server.endpoint))
}
