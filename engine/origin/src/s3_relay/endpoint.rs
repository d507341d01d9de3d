//! The address of an S3 origin, and how a request names its bucket there. `connector` opens the
//! connections.

use std::fmt;

use crate::{Addressing, AwsHost, OriginRequest};

/// A parsed endpoint URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub(crate) is_tls: bool,
    /// Without the brackets of an IPv6 address.
    pub(crate) host: String,
    pub(crate) port: u16,
}

impl Endpoint {
    /// Parses `http://host` or `https://host:port`. The error says what is wrong with the text.
    pub fn parse(text: &str) -> Result<Endpoint, String> {
        let wrong =
            |what: &str| format!("the endpoint {text:?} {what}; write http(s)://host[:port]");
        let (scheme, rest) = text.split_once("://").ok_or_else(|| wrong("has no scheme"))?;
        let is_tls = match scheme.to_ascii_lowercase().as_str() {
            "https" => true,
            "http" => false,
            _ => return Err(wrong("is neither http nor https")),
        };
        let authority = rest.strip_suffix('/').unwrap_or(rest);
        if authority.contains(['/', '?', '#']) {
            return Err(wrong("has a path or a query"));
        }
        if authority.contains('@') {
            return Err(
                "the endpoint contains a user name or a password; configure credentials separately"
                    .to_owned(),
            );
        }
        let (host, port) =
            split_port(authority).ok_or_else(|| wrong("has no valid host and port"))?;
        let port = port.unwrap_or(if is_tls { 443 } else { 80 });
        Ok(Endpoint { is_tls, host: host.to_ascii_lowercase(), port })
    }

    /// Extracts the endpoint from a request's absolute URI, and leaves the request with a `Host`
    /// header and a relative URI.
    pub fn take_from(parts: &mut http::request::Parts) -> Result<Endpoint, String> {
        let uri = parts.uri.clone();
        let authority = uri.authority().ok_or("the URL has no host")?;
        let scheme = uri.scheme_str().unwrap_or("https");
        let endpoint = Endpoint::parse(&format!("{scheme}://{authority}"))?;
        let host = endpoint
            .host_header()
            .parse()
            .map_err(|_| "the URL's host is not a valid Host header")?;
        parts.headers.insert(http::header::HOST, host);
        let target = uri.path_and_query().map_or("/", |target| target.as_str());
        parts.uri = target.parse().map_err(|_| "the URL's path is invalid")?;
        Ok(endpoint)
    }

    pub fn host(&self) -> &str {
        &self.host
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// Whether it is plain HTTP beyond loopback, so that others could read a secret that is sent to it.
    pub fn is_remote_http(&self) -> bool {
        let is_loopback = self.host.parse().is_ok_and(|it: std::net::IpAddr| it.is_loopback());
        !self.is_tls && !is_loopback && self.host != "localhost"
    }

    /// The value of the `Host` header, which omits the scheme's default port.
    pub fn host_header(&self) -> String {
        match (self.is_tls, self.port) {
            (true, 443) | (false, 80) => self.bracketed_host(),
            _ => self.host_and_port(),
        }
    }

    /// `host:port`, even for the default port.
    pub fn host_and_port(&self) -> String {
        format!("{}:{}", self.bracketed_host(), self.port)
    }

    fn bracketed_host(&self) -> String {
        if self.host.contains(':') { format!("[{}]", self.host) } else { self.host.clone() }
    }

    /// AWS's FIPS endpoints serve only virtual hosts. Their certificates cover a bucket's name if it is one label.
    fn needs_virtual_host(&self, bucket: &str) -> bool {
        self.host.starts_with("s3-fips")
            && AwsHost::parse(&self.host).is_some()
            && bucket.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
    }

    /// The endpoint and the path of a request under this addressing style.
    pub(super) fn place(
        &self,
        addressing: Addressing,
        request: &OriginRequest,
    ) -> (Endpoint, String) {
        let is_path = addressing == Addressing::Path && !self.needs_virtual_host(&request.bucket);
        if is_path || request.bucket.is_empty() {
            return (self.clone(), request.path_raw.clone());
        }
        let key_at = request.path_raw[1..].find('/').map(|at| at + 1);
        let path = key_at.map_or("/", |at| &request.path_raw[at..]).to_owned();
        let host = format!("{}.{}", request.bucket, self.host);
        (Endpoint { host, ..self.clone() }, path)
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}://{}", if self.is_tls { "https" } else { "http" }, self.host_header())
    }
}

fn split_port(authority: &str) -> Option<(&str, Option<u16>)> {
    if let Some(rest) = authority.strip_prefix('[') {
        let (host, rest) = rest.split_once(']')?;
        let port = match rest {
            "" => None,
            rest => Some(rest.strip_prefix(':')?.parse().ok()?),
        };
        return host.parse::<std::net::Ipv6Addr>().ok().map(|_| (host, port));
    }
    let (host, port) = match authority.split_once(':') {
        Some((host, port)) => (host, Some(port.parse().ok()?)),
        None => (authority, None),
    };
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    (!host.is_empty() && host.bytes().all(plain)).then_some((host, port))
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, Method};

    use super::*;
    use crate::RequestBody;

    #[test]
    fn endpoints_are_read_and_written() {
        for (text, written) in [
            ("http://127.0.0.1:8333", "http://127.0.0.1:8333"),
            ("https://s3.eu-west-1.amazonaws.com/", "https://s3.eu-west-1.amazonaws.com"),
            ("HTTPS://Host:443", "https://host"),
            ("http://[::1]:9000", "http://[::1]:9000"),
            ("http://minio", "http://minio"),
        ] {
            assert_eq!(
                Endpoint::parse(text).map(|endpoint| endpoint.to_string()).as_deref(),
                Ok(written)
            );
        }
    }

    #[test]
    fn an_invalid_endpoint_is_refused_with_the_reason() {
        for (text, reason) in [
            ("127.0.0.1:8333", "no scheme"),
            ("s3://bucket", "neither http nor https"),
            ("http://host/bucket", "a path"),
            ("http://host?x", "a query"),
            ("http://", "no valid host"),
            ("http://host:99999", "no valid host and port"),
            ("http://[::1", "no valid host"),
        ] {
            let error = Endpoint::parse(text).expect_err(text);
            assert!(error.contains(reason), "{text}: {error}");
        }
        let error = Endpoint::parse("http://me:secret@host").expect_err("a password");
        assert!(!error.contains("secret"), "{error}");
    }

    #[test]
    fn a_virtual_host_takes_the_bucket_from_the_path() {
        let endpoint = Endpoint::parse("http://store:9000").expect("well formed");
        let request = |bucket: &str, path_raw: &str| OriginRequest {
            method: Method::GET,
            bucket: bucket.to_owned(),
            key: None,
            path_raw: path_raw.to_owned(),
            query_raw: String::new(),
            signer: crate::Signer::Node,
            headers: HeaderMap::new(),
            body: RequestBody::Empty,
        };
        for (bucket, path_raw, host, path) in [
            ("lake", "/lake/a%2Fb//c", "lake.store:9000", "/a%2Fb//c"),
            ("lake", "/lake", "lake.store:9000", "/"),
            ("lake", "/lake/", "lake.store:9000", "/"),
            ("lake", "/lake//", "lake.store:9000", "//"),
            ("", "/", "store:9000", "/"),
        ] {
            let (place, found) =
                endpoint.place(Addressing::VirtualHost, &request(bucket, path_raw));
            assert_eq!((place.host_header().as_str(), found.as_str()), (host, path));
        }
        for (host, bucket, is_virtual) in [
            ("s3-fips.us-east-1.amazonaws.com", "lake", true),
            ("s3-fips.dualstack.us-gov-west-1.amazonaws.com", "lake", true),
            ("s3-fips.us-east-1.amazonaws.com", "a.b", false),
            ("s3.us-east-1.amazonaws.com", "lake", false),
            ("s3-fips.test", "lake", false),
        ] {
            let endpoint = Endpoint::parse(&format!("https://{host}")).expect("well formed");
            let request = request(bucket, &format!("/{bucket}/a"));
            let (place, path) = endpoint.place(Addressing::Path, &request);
            assert_eq!(place.host == format!("{bucket}.{host}"), is_virtual, "{host}");
            assert_eq!(path == "/a", is_virtual, "{host}");
        }
    }
}
