//! Whether each origin is reachable and accepts the node's credentials: one listing request each.
//! A local directory must be writable, and its disk must have space.

use std::path::Path;
use std::time::Duration;

use hyper::Method;
use nilas_base::{Clock, Glob};
use nilas_config::Config;
use nilas_engine::startup::diagnosis::{self, Check};
use nilas_origin::{
    OriginError, OriginSettings, Routes, S3Settings, VendedKeys, build_one, s3_error_cure,
};
use nilas_shards::Finding;

use crate::object::Location;
use crate::object::client::{Client, ErrorDocument, request};

/// With less, even a small commit may not fit.
const FREE_BYTES_MIN: u64 = 4 << 20;

/// One origin to check.
pub(super) struct Target {
    /// `origin` or `bucket_group.N`.
    section: String,
    settings: OriginSettings,
    bucket: Option<String>,
    creates_directory: bool,
}

/// All origins, each with the first named bucket that it holds.
pub(super) fn targets(config: &Config, bucket: Option<String>) -> Vec<Target> {
    let routes = Routes::new(&config.bucket_groups);
    let patterns = config.bucket_groups.iter().flat_map(|group| &group.buckets);
    let named = config.buckets.allow.iter().chain(patterns).filter_map(Glob::literal);
    let buckets: Vec<String> = bucket.into_iter().chain(named).collect();
    let target = |(number, settings): (usize, &OriginSettings)| Target {
        section: number
            .checked_sub(1)
            .map_or("origin".to_owned(), |it| format!("bucket_group.{it}")),
        settings: settings.clone(),
        bucket: buckets.iter().find(|name| routes.origin_of(name) == number).cloned(),
        creates_directory: number == 0 && config.origin.create_directory,
    };
    config.origins().enumerate().map(target).collect()
}

impl Target {
    pub(super) async fn check(self, timeout: Duration) -> Check {
        let probe = async {
            match &self.settings {
                OriginSettings::LocalDirectory(local) => {
                    check_space(&local.path)?;
                    Ok(diagnosis::local_origin(&local.path, self.creates_directory))
                }
                OriginSettings::S3(settings) => self.s3(settings).await,
                OriginSettings::Cloud(_) => self.cloud().await,
            }
        };
        let result = tokio::time::timeout(timeout, probe).await;
        result
            .unwrap_or_else(|_| {
                Err(self
                    .unreachable(&format!("No response from {} within {timeout:?}", self.section)))
            })
            .unwrap_or_else(|finding| Check::found("origin", finding))
    }

    async fn s3(&self, settings: &S3Settings) -> Result<Check, Finding> {
        let (section, endpoint) = (&self.section, &settings.endpoint);
        let client = Client::new(settings).map_err(|it| self.unreachable(&it.message))?;
        let location =
            Location { bucket: self.bucket.clone().unwrap_or_default(), key: String::new() };
        let (action, query): (_, &[_]) = match &self.bucket {
            Some(name) => {
                (format!("listing bucket {name:?}"), &[("list-type", "2"), ("max-keys", "1")])
            }
            None => ("listing buckets".to_owned(), &[]),
        };
        let keys = format!("{section}.access_key and {section}.secret_key");
        let response =
            client.exchange(request(Method::GET, &location, query)).await.map_err(|error| {
                match error {
                    OriginError::Credentials { .. } => {
                        finding(&error.to_string(), &format!("Correct that source, or set {keys}."))
                    }
                    OriginError::Unreachable { cause, .. } => {
                        self.unreachable(&format!("Cannot connect to {endpoint}: {cause}"))
                    }
                    _ => self.unreachable(&format!("{endpoint}: {error}")),
                }
            })?;
        let status = response.status;
        if status == 200 {
            // A web console on the neighbouring port says 200, too.
            let kind = response.headers.get("content-type");
            return match kind.is_some_and(|it| it.as_bytes().starts_with(b"text/html")) {
                true => Err(self.unreachable(&format!("{endpoint} serves a web page, not S3"))),
                false => Ok(Check::new("origin", None, format!("{endpoint} allows {action}"))),
            };
        }
        let code = ErrorDocument::of(response).await.code;
        let cure = match code.as_str() {
            // Normal for credentials that are limited to some buckets.
            "AccessDenied" if self.bucket.is_none() => {
                let reason = format!(
                    "{endpoint} responds but denies {action}; use --bucket to test the credentials"
                );
                return Ok(Check::skipped("origin", &reason));
            }
            "InvalidAccessKeyId" | "SignatureDoesNotMatch" => {
                format!("Correct {keys}, or the AWS credentials used in their place.")
            }
            "RequestTimeTooSkewed" => super::clock::CURE.to_owned(),
            _ => format!("For {section}, {}.", s3_error_cure(&code, status)),
        };
        Err(finding(&format!("{endpoint} refuses {action}: {status} {code}"), &cure))
    }

    async fn cloud(&self) -> Result<Check, Finding> {
        let cure = format!("Check the endpoint, credentials and bucket of {}.", self.section);
        let origin = build_one(&self.settings, &Clock::system(), &VendedKeys::default());
        let origin = origin.map_err(|error| finding(&error.to_string(), &cure))?;
        let summary =
            origin.probe(self.bucket.clone()).await.map_err(|cause| finding(&cause, &cure))?;
        Ok(Check::new("origin", None, summary))
    }

    fn unreachable(&self, cause: &str) -> Finding {
        let section = &self.section;
        finding(
            cause,
            &format!(
                "Check {section}.endpoint, the network and HTTPS_PROXY; for a private CA, set {section}.ca_bundle or AWS_CA_BUNDLE."
            ),
        )
    }
}

fn check_space(directory: &Path) -> Result<(), Finding> {
    let disk = rustix::fs::statvfs(directory);
    // Some network file systems report no size.
    if disk
        .is_ok_and(|it| it.f_blocks > 0 && it.f_bavail.saturating_mul(it.f_frsize) < FREE_BYTES_MIN)
    {
        return Err(super::error(
            format!("The disk of the directory {} is full.", directory.display()),
            "Writes and commits fail.",
            "Free some space. Objects can still be deleted, and tables purged; see docs/BUILT_IN_CATALOG.md.",
        ));
    }
    Ok(())
}

fn finding(cause: &str, cure: &str) -> Finding {
    super::error(
        format!("{}.", cause.trim_end_matches('.')),
        "Cache misses and writes will fail.",
        cure,
    )
}
