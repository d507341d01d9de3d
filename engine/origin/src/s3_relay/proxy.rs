//! Which connections go through an HTTP proxy, according to `HTTPS_PROXY`, `HTTP_PROXY` and
//! `NO_PROXY`. A proxy's URL may hold a password, so no message repeats it.

use std::fmt;
use std::net::IpAddr;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::header::{CACHE_CONTROL, PROXY_AUTHORIZATION};
use http::{HeaderMap, HeaderValue, Uri};
use hyper_util::client::proxy::matcher::Matcher;
use nilas_net::percent::{self, Plus};

use super::endpoint::Endpoint;

/// Variables that move an instance metadata or container credential service to another address.
const METADATA_VARIABLES: [&str; 9] = [
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_EC2_METADATA_SERVICE_ENDPOINT",
    "AZURE_IDENTITY_ENDPOINT",
    "AZURE_MSI_ENDPOINT",
    "IDENTITY_ENDPOINT",
    "GCE_METADATA_HOST",
    "GCE_METADATA_IP",
    "GCE_METADATA_ROOT",
    "ECS_CONTAINER_METADATA_URI",
];

/// One proxy server.
#[derive(Debug)]
pub(super) struct Proxy {
    variable: &'static str,
    pub(super) endpoint: Endpoint,
    /// The value of `Proxy-Authorization`.
    pub(super) authorization: Option<HeaderValue>,
}

/// The proxy of each scheme, or why its variable is unusable, and the exceptions.
#[derive(Debug)]
pub(super) struct Proxies {
    http: Option<Result<Proxy, String>>,
    https: Option<Result<Proxy, String>>,
    no_proxy: String,
    metadata_services: Vec<Endpoint>,
}

impl Proxies {
    /// The lower-case variable wins, as in curl and the AWS CLI. An empty one counts as unset.
    pub(super) fn new(variable: impl Fn(&str) -> Option<String>) -> Proxies {
        let first = |names: [&'static str; 2]| {
            let mut found = names.into_iter().filter_map(|name| Some((name, variable(name)?)));
            found.find(|(_, value)| !value.trim().is_empty())
        };
        let proxy = |names| first(names).map(|(name, url)| Proxy::parse(name, url.trim()));
        let services = METADATA_VARIABLES.into_iter().filter_map(&variable);
        Proxies {
            http: proxy(["http_proxy", "HTTP_PROXY"]),
            https: proxy(["https_proxy", "HTTPS_PROXY"]),
            no_proxy: first(["no_proxy", "NO_PROXY"]).unwrap_or_default().1,
            metadata_services: services.filter_map(|url| endpoint_of(&url)).collect(),
        }
    }

    /// The proxies that are set.
    pub(super) fn configured(&self) -> impl Iterator<Item = &Result<Proxy, String>> {
        self.https.iter().chain(&self.http)
    }

    /// The proxy for `target`, if any. An unusable variable is an error, never a direct connection.
    pub(super) fn select(&self, target: &Endpoint) -> Result<Option<&Proxy>, String> {
        let Some(proxy) = (if target.is_tls { &self.https } else { &self.http }) else {
            return Ok(None);
        };
        // To a proxy on another machine, loopback would mean that machine.
        let is_out_of_reach =
            is_loopback(target) && !proxy.as_ref().is_ok_and(|it| is_loopback(&it.endpoint));
        if is_out_of_reach || self.is_metadata_service(target) || self.is_excepted(target) {
            return Ok(None);
        }
        proxy.as_ref().map(Some).map_err(String::clone)
    }

    /// Through a proxy, such a service would return the credentials of the proxy's machine.
    fn is_metadata_service(&self, target: &Endpoint) -> bool {
        self.metadata_services.contains(target)
            || match target.host.parse() {
                Ok(IpAddr::V4(address)) => address.is_link_local(),
                Ok(IpAddr::V6(address)) => address.segments().starts_with(&[0xfd00, 0xec2]),
                Err(_) => target.host.trim_end_matches('.') == "metadata.google.internal",
            }
    }

    /// The matcher knows domains, addresses and networks; ports and `*` are handled here.
    fn is_excepted(&self, target: &Endpoint) -> bool {
        let entries = self.no_proxy.split([',', ' ', '\t', '\r', '\n']);
        let hosts: Vec<&str> = entries.filter_map(|entry| host_of(entry, target.port)).collect();
        let matcher = Matcher::builder().all("proxy").no(hosts.join(",")).build();
        let is_matched = |uri: Uri| matcher.intercept(&uri).is_none();
        hosts.contains(&"*") || target.to_string().parse().is_ok_and(is_matched)
    }
}

impl Proxy {
    /// Reads `[scheme://][user[:password]@]host[:port]`.
    fn parse(variable: &'static str, url: &str) -> Result<Proxy, String> {
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        let (user, address) = rest.rsplit_once('@').unwrap_or(("", rest));
        let endpoint = Endpoint::parse(&format!("{scheme}://{address}")).map_err(|_| {
            format!(
                "{variable} is not the URL of an HTTP proxy; \
                 write http(s)://[user:password@]host:port, or unset it"
            )
        })?;
        let authorization = (!user.is_empty()).then(|| basic_authorization(user));
        Ok(Proxy { variable, endpoint, authorization })
    }

    /// Adds the headers of a request that the proxy reads.
    pub(super) fn add_headers(&self, headers: &mut HeaderMap, is_cacheable: bool) {
        if let Some(authorization) = &self.authorization {
            headers.insert(PROXY_AUTHORIZATION, authorization.clone());
        }
        // A caching proxy must not respond in the origin's place. A write would store this header
        // with the object.
        if is_cacheable {
            headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-cache"));
        }
    }

    /// The description of a failure to reach the proxy, or to open a tunnel.
    pub(super) fn failure(&self, cause: &dyn fmt::Display) -> String {
        format!("{self} failed: {cause}")
    }

    /// Why the proxy responded with this status, and what to do.
    pub(super) fn refusal(&self, status: http::StatusCode) -> String {
        let cure = match (status.as_u16(), &self.authorization) {
            (407, None) => format!("add user:password@ to {}", self.variable),
            (407, Some(_)) => format!("correct the user and password in {}", self.variable),
            _ => "allow the host at the proxy, or add it to NO_PROXY".to_owned(),
        };
        format!("{self} responded {status}; {cure}")
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "the proxy {} ({})", self.endpoint, self.variable)
    }
}

fn basic_authorization(user_and_password: &str) -> HeaderValue {
    let mut decoded = Vec::new();
    if percent::decode(user_and_password.as_bytes(), Plus::Literal, &mut decoded).is_err() {
        decoded = user_and_password.into();
    }
    if !user_and_password.contains(':') {
        decoded.push(b':');
    }
    let value = format!("Basic {}", BASE64_STANDARD.encode(decoded));
    let mut value = HeaderValue::try_from(value).expect("base64 is a valid header value");
    value.set_sensitive(true);
    value
}

/// The host of a `NO_PROXY` entry, unless the entry is for another port.
fn host_of(entry: &str, port: u16) -> Option<&str> {
    let host = match entry.rsplit_once(':') {
        Some((host, named)) if host.ends_with(']') || !host.contains(':') => {
            (named.parse() == Ok(port)).then_some(host)?
        }
        _ => entry,
    };
    Some(host.strip_prefix("*.").unwrap_or(host).trim_matches(['[', ']']))
}

/// The endpoint of a URL, or of a bare `host:port`.
fn endpoint_of(url: &str) -> Option<Endpoint> {
    let uri: Uri = url.trim().parse().ok()?;
    Endpoint::parse(&format!("{}://{}", uri.scheme_str().unwrap_or("http"), uri.authority()?)).ok()
}

fn is_loopback(endpoint: &Endpoint) -> bool {
    match endpoint.host.parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback() || address.is_unspecified(),
        Err(_) => endpoint.host.rsplit('.').next() == Some("localhost"),
    }
}

#[cfg(test)]
mod tests;
