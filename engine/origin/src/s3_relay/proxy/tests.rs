//! The choice of a proxy. Nothing here opens a connection.

use proptest::prelude::*;

use super::*;

const BOTH: [(&str, &str); 2] = [("HTTPS_PROXY", "secure:1"), ("HTTP_PROXY", "plain:2")];

fn proxies(variables: &[(&str, &str)]) -> Proxies {
    Proxies::new(|name| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned()))
}

/// The host of the proxy that is chosen.
fn chosen(variables: &[(&str, &str)], target: &str) -> Option<String> {
    let (proxies, target) = (proxies(variables), Endpoint::parse(target).expect(target));
    proxies.select(&target).expect("it is usable").map(|proxy| proxy.endpoint.host.clone())
}

#[test]
fn each_scheme_has_its_variable_and_lower_case_wins() {
    assert_eq!(chosen(&BOTH, "https://store").as_deref(), Some("secure"));
    assert_eq!(chosen(&BOTH, "http://store").as_deref(), Some("plain"));
    assert_eq!(chosen(&BOTH[..1], "http://store"), None);
    let with_lower = |value| chosen(&[BOTH[0], ("https_proxy", value)], "https://store");
    assert_eq!(with_lower(" http://lower:3/\r").as_deref(), Some("lower"));
    assert_eq!(with_lower("").as_deref(), Some("secure"));
}

#[test]
fn no_proxy_matches_domains_addresses_networks_and_ports() {
    for (list, target, is_direct) in [
        ("example.com", "https://s3.example.com", true),
        ("example.com", "https://badexample.com", false),
        ("a, .Example.com ,b", "https://example.com", true),
        ("a *.example.com", "https://s3.example.com", true),
        ("store:9000", "http://store:9000", true),
        ("store:9000", "http://store:9001", false),
        ("10.0.0.0/8", "http://10.1.2.3:9000", true),
        ("10.0.0.0/8", "http://11.1.2.3:9000", false),
        ("2001:db8::1", "http://[2001:db8::1]:9000", true),
        ("[2001:db8::1]:9000", "http://[2001:db8::1]:9000", true),
        ("*", "http://10.1.2.3", true),
        (",,", "https://store", false),
    ] {
        for name in ["NO_PROXY", "no_proxy"] {
            let proxy = chosen(&[BOTH[0], BOTH[1], (name, list)], target);
            assert_eq!(proxy.is_none(), is_direct, "{name}={list} for {target}");
        }
    }
}

#[test]
fn metadata_services_are_never_proxied() {
    let moved = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "https://agent:8443/v1/credentials"),
        ("GCE_METADATA_HOST", "emulator:8080"),
    ];
    for target in [
        "http://169.254.169.254",
        "http://169.254.170.23",
        "http://[fd00:ec2::254]",
        "http://metadata.google.internal",
        "https://agent:8443",
        "http://emulator:8080",
    ] {
        assert_eq!(chosen(&[BOTH, moved].concat(), target), None, "{target}");
    }
}

#[test]
fn only_a_proxy_on_loopback_is_used_for_loopback() {
    for target in ["http://127.0.0.1:9000", "http://localhost:9000", "http://[::1]:9000"] {
        assert_eq!(chosen(&BOTH, target), None);
        assert_eq!(chosen(&[("HTTP_PROXY", "socks5://localhost:1")], target), None);
        assert!(chosen(&[("HTTP_PROXY", "localhost:3128")], target).is_some());
    }
}

#[test]
fn credentials_are_decoded() {
    for (user, sent) in
        [("me:p%40ss+", "me:p@ss+"), ("me:p@s/s", "me:p@s/s"), ("me:9%", "me:9%"), ("me", "me:")]
    {
        let proxy = Proxy::parse("HTTP_PROXY", &format!("http://{user}@proxy:1")).expect(user);
        let expected = format!("Basic {}", BASE64_STANDARD.encode(sent));
        assert_eq!(proxy.authorization.expect("it has a user"), expected);
    }
}

proptest! {
    #[test]
    fn any_value_gives_a_choice_or_an_error_without_the_password(
        scheme in "(http://|socks5://)?",
        address in r"[\[\]a:/@%.1 é]{0,12}",
        list in r"[\[\]a:/*,.1 é]{0,16}",
    ) {
        let url = format!("{scheme}me:hunter2@{address}");
        let proxies = proxies(&[("HTTPS_PROXY", &url), ("NO_PROXY", &list)]);
        let choice = proxies.select(&Endpoint::parse("https://store").expect("it is valid"));
        let shown = format!("{choice:?}");
        prop_assert!(!shown.contains("hunter2"));
        prop_assert!(list.contains('*') || shown.contains("HTTPS_PROXY"));
    }
}
