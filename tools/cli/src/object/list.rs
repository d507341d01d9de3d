//! `nilas ls`: ListBuckets, or ListObjectsV2 printed page by page, so memory does not grow with
//! the bucket. With `--json` each entry is one line.

use clap::Args;
use hyper::Method;
use nilas_net::percent::{self, Plus};
use nilas_origin::{ListEntry, ListPage, OriginRequest};
use serde::Deserialize;
use serde_json::json;

use super::client::{Client, document, parse_body, request};
use super::{EndpointArguments, Location};
use crate::exit::{Exit, Failure, Report};
use crate::output::{Style, escape, size_text, write_line};

#[derive(Args)]
pub(crate) struct ListArguments {
    /// s3://BUCKET or s3://BUCKET/PREFIX [default: list the buckets]
    location: Option<Location>,
    /// List all keys under the prefix instead of grouping them at "/"
    #[arg(long, short, requires = "location")]
    recursive: bool,
    /// Keys per listing request
    #[arg(long, default_value_t = 1000, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=1000))]
    page_size: u16,
    #[command(flatten)]
    endpoint: EndpointArguments,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct BucketList {
    buckets: Buckets,
}

#[derive(Deserialize)]
struct Buckets {
    #[serde(default, rename = "Bucket")]
    entries: Vec<Bucket>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Bucket {
    name: String,
    creation_date: Option<String>,
}

impl ListArguments {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let client = self.endpoint.client()?;
        if let Some(location) = &self.location {
            let page_size = self.page_size.to_string();
            let mut options = vec![("max-keys", &page_size[..])];
            options.extend((!self.recursive).then_some(("delimiter", "/")));
            let print = |kind: &str, entry: ListEntry| write_line(&line(&entry, kind, json));
            list_objects(&client, location, &options, print).await?;
        } else {
            let response = client.send(request(Method::GET, &Location::default(), &[])).await?;
            let list: BucketList = document(response).await?;
            for Bucket { name, creation_date } in list.buckets.entries {
                let entry =
                    ListEntry { name, last_modified: creation_date, ..ListEntry::default() };
                write_line(&line(&entry, "bucket", json))?;
            }
        }
        Ok(String::new().into())
    }
}

/// Passes each "prefix" and "object" under `at` to `visit`. `options` are further query parameters.
pub(crate) async fn list_objects(
    client: &Client,
    at: &Location,
    options: &[(&str, &str)],
    mut visit: impl FnMut(&str, ListEntry) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut token = None;
    loop {
        token = list_page(client, at, options, token, &mut visit).await?;
        if token.is_none() {
            return Ok(());
        }
    }
}

/// One page of [`list_objects`]. Returns the token of the next page, if there is one.
pub(crate) async fn list_page(
    client: &Client,
    at: &Location,
    options: &[(&str, &str)],
    token: Option<String>,
    mut visit: impl FnMut(&str, ListEntry) -> Result<(), Failure>,
) -> Result<Option<String>, Failure> {
    // XML cannot carry every key unless it is URL-encoded.
    let mut query = vec![("encoding-type", "url"), ("prefix", &at.key)];
    query.extend(options);
    query.extend(token.as_deref().map(|token| ("continuation-token", token)));
    let response = client.send(OriginRequest::listing(&at.bucket, &query)).await?;
    let page = parse_body(response, |body| match ListPage::parse(body) {
        Ok(page) if page.is_truncated.is_none() => Err("missing field `IsTruncated`".into()),
        result => result,
    })
    .await?;
    for (kind, entries) in [("prefix", page.prefixes), ("object", page.objects)] {
        for mut entry in entries {
            if page.is_url_encoded {
                entry.name = decode(entry.name);
            }
            visit(kind, entry)?;
        }
    }
    match page.next_token {
        _ if page.is_truncated == Some(false) => Ok(None),
        Some(next) if token.as_ref() != Some(&next) => Ok(Some(next)),
        _ => Err(Exit::Failed.because("the listing is truncated without a new continuation token")),
    }
}

fn line(entry: &ListEntry, kind: &str, json: bool) -> String {
    let ListEntry { name, last_modified, size, etag } = entry;
    if json {
        return json!({"type": kind, "name": name, "size": size, "last_modified": last_modified, "etag": etag}).to_string();
    }
    let time = escape(last_modified.as_deref().unwrap_or_default()).replace('T', " ");
    match size {
        Some(size) => format!("{time:19.19}  {:>10}  {}", size_text(*size), escape(name)),
        None => format!("{time:19.19}  {kind:>10}  {}", Style::Cyan.paint(&escape(name))),
    }
}

fn decode(name: String) -> String {
    let mut decoded = Vec::new();
    let result = percent::decode(name.as_bytes(), Plus::Space, &mut decoded);
    result.map_or(name, |()| String::from_utf8_lossy(&decoded).into_owned())
}
