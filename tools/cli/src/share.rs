//! `nilas share`: makes a key for some namespaces of the built-in catalog, and prints settings for another machine.
//! The catalog says which prefixes those are, and where it will send that machine for files. Everything is checked
//! before the key is stored, and the administrator's key goes only to `--platform`, never to `--host`.

use std::fmt::Write;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv6Addr};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use hyper::Uri;
use nilas_config::ClientCredential;
use nilas_engine::startup::connect::{Endpoint, catalog_clients};
use serde::Deserialize;
use serde_json::json;
use tokio::net::TcpStream;

use crate::catalog::private_catalog_url;
use crate::connect::pasteable;
use crate::credential::acceptance::is_accepted_soon;
use crate::credential::{CredentialsFile, NewItem};
use crate::exit::{Exit, Failure, Report};
use crate::output::{self, escape, json_text};
use crate::up::probe::{self, Key};
use crate::up::variables::variable;

const CONNECT_TIME_MAX: Duration = Duration::from_secs(3);

#[derive(Args)]
pub(crate) struct ShareArguments {
    /// The new access key, such as the colleague's name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// The namespaces, which include those within them
    #[arg(required = true, value_name = "NAMESPACE")]
    namespaces: Vec<String>,
    /// Permissions; creating and dropping tables needs admin
    #[arg(long, default_value = "read_only", value_parser = ["read_only", "read_write", "admin"])]
    mode: String,
    /// The name or address by which the other machine reaches the platform [default: that of --platform]
    #[arg(long, value_parser = parse_host)]
    host: Option<String>,
    /// Print the settings of only this engine
    #[arg(long, value_parser = ["duckdb", "pyiceberg", "spark", "trino"])]
    client: Option<String>,
    /// The URL of nilas-platform [env: NILAS_PLATFORM_ENDPOINT]
    #[arg(long, value_name = "URL")]
    platform: Option<String>,
    /// The node's auth.credentials_file [env: NILAS_CREDENTIALS_FILE]
    #[arg(long)]
    file: Option<PathBuf>,
    /// Where the other machine has the PEM file of a private CA
    #[arg(long, value_name = "FILE")]
    ca_bundle: Option<String>,
}

/// The catalog's response.
#[derive(Deserialize)]
struct Sharing {
    bucket: String,
    prefixes: Vec<String>,
    uncovered_tables: Vec<String>,
    s3_endpoint: String,
}

impl ShareArguments {
    pub(crate) async fn run(self, json: bool) -> Result<Report, Failure> {
        let platform =
            self.platform.clone().map_or_else(|| required("NILAS_PLATFORM_ENDPOINT"), Ok)?;
        let file = match &self.file {
            Some(path) => CredentialsFile::new(path),
            None => CredentialsFile::new(required("NILAS_CREDENTIALS_FILE")?),
        };
        let own_catalog = private_catalog_url(&platform)?;
        let platform = own_catalog.strip_suffix("/catalog").unwrap_or(&own_catalog);
        let own_host = host_of(platform);
        if self.host.is_none() && is_internal(&own_host) {
            return Err(Exit::InvalidInput.because(format!(
                "another machine cannot reach {platform}; add --host with a name or address that it can"
            )));
        }
        let host = self.host.as_deref().unwrap_or(&own_host);
        let catalog = own_catalog.replacen(&format!("//{own_host}"), &format!("//{host}"), 1);
        let sharing = self.describe(platform, host).await?;
        let s3 = sharing.s3_endpoint;
        check_listens(&catalog).await?;
        if is_internal(&host_of(&s3)) && !is_internal(host) {
            return Err(Failure::from(format!(
                "the catalog sends engines to {s3} for files, which another machine cannot reach; \
                 set platform.s3_endpoint, or start `nilas up` with --listen 0.0.0.0"
            )));
        }
        check_listens(&s3).await?;
        let mut created = file.create(&NewItem {
            access_key: Some(self.name.clone()),
            mode: Some(self.mode.clone()),
            buckets: vec![sharing.bucket],
            prefixes: sharing.prefixes,
            ..NewItem::default()
        })?;
        // A secret is shown only once, so here a closed pipe is a failure.
        output::write_line(&self.settings(&created.value, &catalog, &s3, json)).map_err(|it| {
            format!("{}; the key was saved but not shown, so revoke it", it.message)
        })?;
        let warnings = &mut created.warnings;
        warnings.extend(sharing.uncovered_tables.iter().map(|table| {
            format!(
                "the key does not cover {}, which has files outside its namespace's folder",
                escape(table)
            )
        }));
        if catalog.starts_with("http://") && !is_internal(host) {
            warnings.push("without [tls], the key and the data are sent unencrypted".to_owned());
        }
        if !is_accepted_soon(platform, &s3, &created.value).await {
            let path = file.path().display();
            warnings.push(format!(
                "the key works once the servers have {path} as auth.credentials_file"
            ));
        }
        warnings.iter().for_each(|warning| output::warn(&format!("nilas: {warning}")));
        Ok(String::new().into())
    }

    async fn describe(&self, platform: &str, host: &str) -> Result<Sharing, Failure> {
        let key = Key {
            access_key: required("AWS_ACCESS_KEY_ID")?,
            secret_key: required("AWS_SECRET_ACCESS_KEY")?,
        };
        if self.name == key.access_key || self.name.contains(':') {
            return Err(Exit::InvalidInput.because("choose a name that is new and has no colon"));
        }
        let mut path = format!("/catalog/v1/nilas/sharing?host={}", encode(host));
        for namespace in &self.namespaces {
            let _ = write!(path, "&namespace={}", encode(namespace));
        }
        let response = probe::get(platform, &path, Some(&key)).await?;
        // A key without prefixes would cover everything.
        let sharing = serde_json::from_value::<Sharing>(response).ok();
        sharing.filter(|it| !it.prefixes.is_empty()).ok_or_else(|| {
            Failure::from(format!("{platform} is not nilas-platform; check --platform"))
        })
    }

    fn settings(&self, key: &ClientCredential, catalog: &str, s3: &str, json: bool) -> String {
        let (access_key, secret_key) = (key.access_key.as_str(), key.secret_key.expose());
        let endpoint =
            Endpoint { url: s3, access_key, secret_key, ca_bundle: self.ca_bundle.as_deref() };
        let mut clients = catalog_clients(endpoint, catalog);
        clients.retain(|it| {
            self.client.as_ref().is_none_or(|name| it.name.eq_ignore_ascii_case(name))
        });
        if json {
            return json_text(&json!({
                "access_key": access_key,
                "secret_key": secret_key,
                "catalog": catalog,
                "s3": s3,
                "clients": clients,
            }));
        }
        let texts: Vec<String> =
            clients.iter().map(|it| pasteable(it, "this contains a secret key")).collect();
        texts.join("\n\n")
    }
}

fn required(name: &str) -> Result<String, Failure> {
    variable(name)
        .ok_or_else(|| Exit::InvalidInput.because(format!("set {name}, as `nilas env` does")))
}

pub(crate) fn encode(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        let _ = write!(encoded, "%{byte:02X}");
    }
    encoded
}

/// As in a URL, so an IPv6 address has brackets. Empty if the URL is invalid.
pub(crate) fn host_of(url: &str) -> String {
    url.parse::<Uri>().unwrap_or_default().host().unwrap_or_default().to_owned()
}

fn parse_host(text: &str) -> Result<String, &'static str> {
    let host = text.parse::<Ipv6Addr>().map_or_else(|_| text.to_owned(), |it| format!("[{it}]"));
    if ["", "0.0.0.0", "[::]"].contains(&host.as_str())
        || host_of(&format!("http://{host}")) != host
    {
        return Err("expected one machine's DNS name or IP address, without a scheme or port");
    }
    Ok(host)
}

/// Whether it means something only on this machine, or within a Kubernetes cluster.
fn is_internal(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    address.is_ok_and(|it| it.is_loopback() || it.is_unspecified())
        || host == "localhost"
        || host.ends_with(".svc")
        || host.ends_with(".svc.cluster.local")
}

/// Only a refusal proves anything: behind NAT, a machine may not reach its own public address.
async fn check_listens(url: &str) -> Result<(), Failure> {
    let port = url.parse::<Uri>().unwrap_or_default().port_u16();
    let port = port.unwrap_or(if url.starts_with("https") { 443 } else { 80 });
    let address = format!("{}:{port}", host_of(url));
    match tokio::time::timeout(CONNECT_TIME_MAX, TcpStream::connect(address.clone())).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {
            return Err(Exit::Unreachable.because(format!(
                "nothing listens at {address}; start `nilas up` with --listen 0.0.0.0, or check \
                 server.listen and platform.listen"
            )));
        }
        _ => output::warn(&format!(
            "nilas: this machine does not reach {address}; check that the other does"
        )),
    }
    Ok(())
}
