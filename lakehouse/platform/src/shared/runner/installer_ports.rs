//! Chooses the ports to which an installer and the scripts of its packages can connect: those of the web, and those that
//! the operator or the deployment's author names. The lake's own ports stay closed in any case.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use nilas_config::{KeyIndex, SettingId, Value};
use nilas_launcher::Spec;

use super::access::host_and_port;
use super::dependencies::passed_variables;
use super::manifests::{Manifests, NPM_FILES};
use crate::shared::platform::Platform;
use crate::shared::record::{Network, Record};

const WEB_PORTS: [u16; 2] = [80, 443];
/// Of the ports that URLs name. Each takes a socket.
const NAMED_PORTS_MAX: usize = 64;

pub(super) fn confine(platform: &Platform, record: &Record, code: &Path, spec: &mut Spec) {
    if record.network == Network::Host {
        spec.has_host_network = true;
        return;
    }
    // A proxy's variable need not have a scheme.
    let variables = passed_variables(&mut Spec::default()).into_values();
    let mut texts: Vec<String> = variables.map(|value| format!("://{value}")).collect();
    let mut files = Manifests::read(code).map(Manifests::into_contents).unwrap_or_default();
    let names = NPM_FILES.into_iter().chain(["requirements.txt"]);
    files.extend(names.filter_map(|name| fs::read(code.join(name)).ok()));
    texts.extend(files.iter().filter_map(|it| nilas_base::decode_text(it).ok()));
    let named: BTreeSet<u16> = texts.iter().flat_map(|text| ports_of_urls(text)).collect();
    spec.open_ports.extend(named.into_iter().take(NAMED_PORTS_MAX).chain(WEB_PORTS));
    spec.open_ports.extend(record.grants.hosts.iter().map(|host| host.port));
    spec.closed_ports = lake_ports(platform);
}

fn ports_of_urls(text: &str) -> impl Iterator<Item = u16> {
    text.split("://").skip(1).filter_map(|rest| {
        let is_end = |it: char| it.is_whitespace() || "/?#\"'".contains(it);
        let (_, port) = rest.split(is_end).next()?.rsplit_once(':')?;
        port.parse().ok().filter(|port| *port != 0)
    })
}

/// Those of every listener in the configuration, and of the servers as the platform reaches them.
fn lake_ports(platform: &Platform) -> BTreeSet<u16> {
    let urls = [&platform.url(), &platform.settings.query, &platform.config.query.node];
    let mut ports: BTreeSet<u16> =
        urls.into_iter().filter_map(|url| Some(host_and_port(url)?.1)).collect();
    let settings = &platform.config.settings;
    for key in KeyIndex::all() {
        for item in 0..settings.items(key.key().section) {
            let value = settings.get(SettingId { item, key }).map(|setting| &setting.value);
            if let Some(Value::Address(address)) = value {
                ports.insert(address.port());
            }
        }
    }
    ports
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_the_ports_of_urls_are_found() {
        let text = r#"-i http://me:1234@mirror:8081/simple {"a": "https://[::1]:4873", "b": "x:5"}
            https://me:77@host/a:6 git+ssh://git@host:2222#v1 http://host:0 http://host:65536"#;
        assert_eq!(Vec::from_iter(ports_of_urls(text)), [8081, 4873, 2222]);
    }

    proptest! {
        #[test]
        fn a_port_is_found_after_any_text(before in "\\PC*", port in 1_u16..) {
            let text = format!("{before} http://host:{port}/");
            prop_assert_eq!(ports_of_urls(&text).last(), Some(port));
        }
    }
}
