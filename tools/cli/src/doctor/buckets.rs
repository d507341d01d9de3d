//! Whether the node can use the buckets in which it keeps its own objects. `origin` reports every other failure of a request.

use std::time::Duration;

use hyper::Method;
use nilas_base::Glob;
use nilas_config::Config;
use nilas_engine::startup::diagnosis::Check;
use nilas_origin::{OriginSettings, Routes, S3Settings};

use crate::object::Location;
use crate::object::client::{Client, ErrorDocument, request};

const IMPACT: &str = "Nothing can be stored there.";

/// The buckets of block devices and WAL archives, each with its setting.
fn locations(config: &Config) -> impl Iterator<Item = (&'static str, &String)> {
    let block = config.block.iter().map(|it| ("block.location", &it.bucket));
    block.chain(config.wal.iter().map(|it| ("wal.location", &it.bucket)))
}

pub(super) fn forbidden(config: &Config) -> impl Iterator<Item = Check> {
    locations(config).filter_map(|(key, bucket)| {
        let is_in = |globs: &[Glob]| globs.iter().any(|glob| glob.matches(bucket));
        let (state, cure) = if !is_in(&config.buckets.allow) {
            ("not in buckets.allow", "Add it to buckets.allow")
        } else if is_in(&config.buckets.read_only) {
            ("in buckets.read_only", "Remove it from buckets.read_only")
        } else {
            return None;
        };
        let cause = format!("The bucket {bucket:?} of {key} is {state}.");
        let finding = super::error(cause, IMPACT, &format!("{cure}, or correct {key}."));
        Some(Check::found("config", finding))
    })
}

pub(super) async fn missing(config: &Config, timeout: Duration) -> Vec<Check> {
    let layout = config.write_back.iter().map(|it| ("write_back.layout", &it.layout_bucket));
    let routes = Routes::new(&config.bucket_groups);
    let mut checks = Vec::new();
    let asking = async {
        for (key, bucket) in layout.chain(locations(config)) {
            if let Some(OriginSettings::S3(origin)) = config.origins().nth(routes.origin_of(bucket))
                && is_missing(origin, bucket).await
            {
                let cause = format!("{} has no bucket {bucket:?} ({key}).", origin.endpoint);
                let cure = format!("Create the bucket, or correct {key}.");
                let finding = super::error(cause, IMPACT, &cure);
                checks.push(Check::found("origin", finding));
            }
        }
    };
    let _ = tokio::time::timeout(timeout, asking).await;
    checks
}

async fn is_missing(origin: &S3Settings, bucket: &str) -> bool {
    let Ok(client) = Client::new(origin) else { return false };
    let location = Location { bucket: bucket.to_owned(), key: String::new() };
    let listing = request(Method::GET, &location, &[("list-type", "2"), ("max-keys", "1")]);
    match client.exchange(listing).await {
        Ok(response) if response.status == 404 => {
            ErrorDocument::of(response).await.code == "NoSuchBucket"
        }
        _ => false,
    }
}
