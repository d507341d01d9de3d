//! Whether the buckets exist in which the node keeps its own objects. `origin` reports every other failure of a request.

use std::time::Duration;

use hyper::Method;
use nilas_engine::config::Config;
use nilas_engine::origin::{OriginSettings, Routes, S3Settings};
use nilas_engine::startup::diagnosis::Check;

use crate::object::Location;
use crate::object::client::{Client, ErrorDocument, request};

pub(super) async fn missing(config: &Config, timeout: Duration) -> Vec<Check> {
    let layout = config.write_back.iter().map(|it| ("write_back.layout", &it.layout_bucket));
    let block = config.block.iter().map(|it| ("block.location", &it.bucket));
    let wal = config.wal.iter().map(|it| ("wal.location", &it.bucket));
    let routes = Routes::new(&config.bucket_groups);
    let mut checks = Vec::new();
    let asking = async {
        for (key, bucket) in layout.chain(block).chain(wal) {
            if let Some(OriginSettings::S3(origin)) = config.origins().nth(routes.origin_of(bucket))
                && is_missing(origin, bucket).await
            {
                let cause = format!("{} has no bucket {bucket:?} ({key}).", origin.endpoint);
                let cure = format!("Create the bucket, or correct {key}.");
                let finding = super::error(cause, "Nothing can be stored there.", &cure);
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
