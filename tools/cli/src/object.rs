//! `nilas ls`, `head`, `get` and `put`: S3 requests to a node, or to any S3 endpoint.
//! This file has their shared options and `head`; `client` sends the requests.

pub(crate) mod client;
mod get;
mod list;
mod put;
mod retry;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use hyper::{HeaderMap, Method};
use nilas_origin::{Addressing, CredentialSource, ProfileAddress, S3Settings};
use serde_json::json;

pub(crate) use get::GetArguments;
pub(crate) use list::{ListArguments, list_objects, list_page};
pub(crate) use put::{PutArguments, Upload};

use crate::exit::{Exit, Failure, Report};
use crate::output::{Style, absolute_text, escape, json_text, size_text};
use client::{Client, request};

#[derive(Args)]
#[command(next_help_heading = "S3 options")]
pub(crate) struct EndpointArguments {
    /// The S3 endpoint [env: AWS_ENDPOINT_URL] [default: http://127.0.0.1:9000]
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    /// The region to sign for [env: AWS_REGION] [default: us-east-1]
    #[arg(long)]
    region: Option<String>,
    /// PEM file of the CAs to trust [env: AWS_CA_BUNDLE]
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_bundle: Option<PathBuf>,
    /// The AWS profile to use, even if AWS_ACCESS_KEY_ID is set [env: AWS_PROFILE]
    #[arg(long)]
    profile: Option<String>,
    /// Send unsigned requests
    #[arg(long, conflicts_with = "profile")]
    no_sign_request: bool,
}

impl EndpointArguments {
    pub(crate) fn client(&self) -> Result<Client, Failure> {
        Client::new(&self.settings())
    }

    /// The options with which another process reaches the same endpoint. They hold no secret.
    pub(crate) fn words(&self) -> Vec<String> {
        let S3Settings { endpoint, region, ca_bundle, .. } = self.settings();
        let mut words = vec![format!("--endpoint={endpoint}"), format!("--region={region}")];
        words.extend(ca_bundle.map(|path| format!("--ca-bundle={}", absolute_text(&path))));
        words.extend(self.profile.as_ref().map(|profile| format!("--profile={profile}")));
        words.extend(self.no_sign_request.then(|| "--no-sign-request".to_owned()));
        words
    }

    fn settings(&self) -> S3Settings {
        let variable = |names: &[&str]| {
            names.iter().find_map(|name| std::env::var(name).ok().filter(|it| !it.is_empty()))
        };
        let endpoint = self
            .endpoint
            .clone()
            .or_else(|| variable(&["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]));
        let region =
            self.region.clone().or_else(|| variable(&["AWS_REGION", "AWS_DEFAULT_REGION"]));
        let profile = ProfileAddress::of_process(self.profile.as_deref());
        let (endpoint, region) = (endpoint.or(profile.endpoint.clone()), region.or(profile.region));
        // A profile's style is that of its own endpoint, not of a node.
        let is_virtual =
            profile.is_virtual_host && endpoint.is_some() && endpoint == profile.endpoint;
        let defaults = client::anonymous(endpoint.as_deref().unwrap_or("http://127.0.0.1:9000"));
        S3Settings {
            addressing: if is_virtual { Addressing::VirtualHost } else { Addressing::Path },
            region: region.unwrap_or(defaults.region),
            credentials: match self.no_sign_request {
                true => CredentialSource::Anonymous,
                false => CredentialSource::Default { profile: self.profile.clone() },
            },
            ca_bundle: self
                .ca_bundle
                .clone()
                .or_else(|| variable(&["AWS_CA_BUNDLE"]).map(PathBuf::from)),
            ..defaults
        }
    }
}

/// `s3://bucket/key`. The key is taken literally and may be empty; the default is the service.
#[derive(Clone, Debug, Default)]
pub(crate) struct Location {
    pub(crate) bucket: String,
    pub(crate) key: String,
}

impl FromStr for Location {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Location, Self::Err> {
        let path = text.strip_prefix("s3://").unwrap_or(text);
        let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
        if !bucket.starts_with(char::is_alphanumeric) || bucket.contains(':') {
            return Err("expected s3://BUCKET/KEY");
        }
        Ok(Location { bucket: bucket.to_owned(), key: key.to_owned() })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "s3://{}/{}", escape(&self.bucket), escape(&self.key))
    }
}

fn parse_object(text: &str) -> Result<Location, &'static str> {
    Some(text.parse::<Location>()?)
        .filter(|it| !it.key.is_empty())
        .ok_or("expected s3://BUCKET/KEY, with a key")
}

#[derive(Args)]
pub(crate) struct HeadArguments {
    /// s3://BUCKET/KEY
    #[arg(value_parser = parse_object)]
    object: Location,
    #[command(flatten)]
    endpoint: EndpointArguments,
}

impl HeadArguments {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let response =
            self.endpoint.client()?.send(request(Method::HEAD, &self.object, &[])).await?;
        let value = |name: &str| header(&response.headers, name);
        let size = value("content-length").and_then(|it| it.parse().ok()).or(response.length);
        let headers: BTreeMap<_, _> = response
            .headers
            .keys()
            .filter_map(|name| Some((name.as_str(), value(name.as_str())?)))
            .collect();
        if json {
            let Location { bucket, key } = &self.object;
            return Ok(json_text(&json!({"bucket": bucket, "key": key, "size": size, "etag": value("etag"), "headers": headers})).into());
        }
        let width = headers.keys().map(|name| name.len()).max().unwrap_or(0);
        let mut lines = vec![Style::Bold.paint(&format!(
            "{}  {}",
            self.object,
            size.map(size_text).unwrap_or_default()
        ))];
        lines.extend(
            headers.iter().map(|(name, value)| format!("{name:width$}  {}", escape(value))),
        );
        Ok(lines.join("\n").into())
    }
}

pub(crate) fn header(headers: &HeaderMap, name: &str) -> Option<String> {
    headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
}

/// A finished download or upload.
struct Transfer {
    bytes: u64,
    etag: Option<String>,
}

impl Transfer {
    fn report(self, verb: &str, object: &Location, time: Duration, json: bool) -> Report {
        let (Transfer { bytes, etag }, seconds) = (self, time.as_secs_f64());
        let rate = size_text((bytes as f64 / seconds) as u64);
        let text = match json {
            true => json_text(
                &json!({"bucket": object.bucket, "key": object.key, "bytes": bytes, "etag": etag, "seconds": seconds}),
            ),
            false => format!("{verb} {object}: {} in {seconds:.3} s ({rate}/s)", size_text(bytes)),
        };
        Report { text, exit: Exit::Success }
    }
}
