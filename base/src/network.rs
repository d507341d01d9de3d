//! IP networks in CIDR notation. An IPv4 address received on an IPv6 socket is treated as IPv4.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

/// The addresses that share a prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network(IpNet);

impl Network {
    /// Parses CIDR notation such as `10.0.0.0/8`, or a single address. Refuses IPv4 addresses mapped into IPv6, and bits
    /// set beyond the prefix, which could mean either the host or its network.
    pub fn parse(text: &str) -> Option<Network> {
        // `IpNet::from_str` would accept `010.0.0.0`, which some programs read as octal.
        let network = match text.split_once('/') {
            Some((address, prefix)) => {
                IpNet::new(address.parse().ok()?, prefix.parse().ok()?).ok()?
            }
            None => IpNet::from(text.parse::<IpAddr>().ok()?),
        };
        let is_canonical = network.addr().to_canonical() == network.addr();
        (is_canonical && network.trunc() == network).then_some(Network(network))
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

impl fmt::Display for Network {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn network(text: &str) -> Network {
        Network::parse(text).expect("a network")
    }

    #[test]
    fn a_network_contains_the_addresses_with_its_prefix() {
        for (text, inside, outside) in [
            ("10.0.0.0/8", "10.255.0.1", "11.0.0.0"),
            ("10.1.2.3", "10.1.2.3", "10.1.2.4"),
            ("0.0.0.0/0", "203.0.113.7", "::"),
            ("::/0", "2001:db8::1", "127.0.0.1"),
            ("2001:db8::/32", "2001:db8:ffff::", "2001:db9::"),
            ("::1", "::1", "::2"),
            ("127.0.0.0/8", "::ffff:127.0.0.1", "::127.0.0.1"),
        ] {
            let address = |text: &str| text.parse::<IpAddr>().expect("an address");
            assert!(network(text).contains(address(inside)), "{text} {inside}");
            assert!(!network(text).contains(address(outside)), "{text} {outside}");
        }
        assert_eq!(network("10.1.2.3").to_string(), "10.1.2.3/32");
    }

    #[test]
    fn invalid_networks_are_rejected() {
        for text in [
            "",
            "10.0.0.0/",
            "10.0.0.0/33",
            "10.0.0.1/8",
            "::/129",
            "10/8",
            "a",
            "10.0.0.0/-1",
            "::1/0",
            "::ffff:10.0.0.1",
        ] {
            assert_eq!(Network::parse(text), None, "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn a_single_address_round_trips_and_contains_itself(address: IpAddr) {
            let whole = Network::parse(&address.to_canonical().to_string()).expect("an address is one");
            prop_assert!(whole.contains(address));
            prop_assert_eq!(Network::parse(&whole.to_string()), Some(whole));
        }
    }
}
