//! A node's address as operators write it: an IP address or a DNS name, with or without a port.
//! Nothing is resolved here.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

/// The longest DNS name (RFC 1035).
const HOST_BYTES_MAX: usize = 253;

/// A seed, or the address that a node advertises.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PeerAddress {
    /// An IP address without brackets, or a DNS name in lower case.
    pub host: String,
    /// `None` stands for the port of `cluster.listen`.
    pub port: Option<u16>,
}

impl PeerAddress {
    /// Parses `host` or `host:port`; an IPv6 address needs brackets before a port. `None` also for what cannot be
    /// dialled: port 0, `0.0.0.0` and `::`.
    pub(crate) fn parse(text: &str) -> Option<PeerAddress> {
        let text = text.trim().to_ascii_lowercase();
        let (host, port) = match text.rsplit_once(':').filter(|_| parse_ip(&text).is_none()) {
            Some((host, _)) if host.parse::<Ipv6Addr>().is_ok() => return None,
            Some((host, port)) => (host, Some(port.parse().ok().filter(|port| *port != 0)?)),
            None => (text.as_str(), None),
        };
        let host = match parse_ip(host) {
            Some(ip) => (!ip.is_unspecified()).then(|| ip.to_string())?,
            None => is_host_name(host).then(|| host.to_owned())?,
        };
        Some(PeerAddress { host, port })
    }

    /// The socket address, if the host is an IP address.
    pub fn literal(&self, default_port: u16) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.host.parse().ok()?, self.port.unwrap_or(default_port)))
    }
}

impl fmt::Display for PeerAddress {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            Some(port) if self.host.contains(':') => write!(formatter, "[{}]:{port}", self.host),
            Some(port) => write!(formatter, "{}:{port}", self.host),
            None => formatter.write_str(&self.host),
        }
    }
}

fn parse_ip(text: &str) -> Option<IpAddr> {
    match text.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']')?.parse().ok().map(IpAddr::V6),
        None => text.parse().ok(),
    }
}

/// Underscores are allowed because Compose service names have them. A numeric last label is a mistyped IP address or
/// a port without a host.
fn is_host_name(text: &str) -> bool {
    let name = text.strip_suffix('.').unwrap_or(text);
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let last = name.rsplit('.').next().unwrap_or(name);
    name.len() <= HOST_BYTES_MAX
        && name.split('.').all(is_label)
        && !last.bytes().all(|byte| byte.is_ascii_digit())
}
