//! Every address that a configuration listens on, so that a start, `--check` and `nilas doctor` probe the same ones.

use std::fmt;
use std::net::SocketAddr;

use nilas_config::{Config, UnixSocketConfig};
use nilas_service::systemd::{KeptListeners, Port};
use nilas_shards::Finding;

use super::{port, unix_socket};

/// An address, and the setting that names it.
pub(super) struct Listener<'a> {
    pub(super) key: String,
    address: Address<'a>,
}

enum Address<'a> {
    Tcp(SocketAddr),
    Unix(&'a UnixSocketConfig),
}

pub(super) fn all(config: &Config) -> Vec<Listener<'_>> {
    let (server, block) = (&config.server, config.block.as_ref());
    let fixed = [
        ("server.listen", Some(Address::Tcp(server.listen))),
        ("server.admin", Some(Address::Tcp(server.admin))),
        ("server.unix_socket", server.unix_socket.as_ref().map(Address::Unix)),
        ("cluster.listen", config.cluster.as_ref().map(|it| Address::Tcp(it.listen))),
        ("block.listen", block.and_then(|it| it.listen).map(Address::Tcp)),
        ("block.unix_socket", block.and_then(|it| it.unix_socket.as_ref()).map(Address::Unix)),
    ];
    let proxies = config.catalogs.iter().enumerate().map(|(number, catalog)| {
        let address = catalog.proxy.as_ref().map(|it| Address::Tcp(it.listen));
        (format!("catalog.{number}.proxy_listen"), address)
    });
    let all = fixed.into_iter().map(|(key, address)| (key.to_owned(), address)).chain(proxies);
    all.filter_map(|(key, address)| Some(Listener { key, address: address? })).collect()
}

/// Closes the kept listeners that `config` does not name, and probes the addresses that have none.
pub(super) fn probe(config: &Config, kept: &KeptListeners) -> Vec<Finding> {
    let proxies = config.catalogs.iter().filter_map(|catalog| catalog.proxy.as_ref());
    let mut wanted: Vec<_> = proxies.map(|proxy| (Port::CatalogProxy, proxy.listen)).collect();
    wanted.push((Port::S3, config.server.listen));
    kept.retain(&wanted);
    let mut listeners = all(config);
    listeners.retain(|it| !matches!(it.address, Address::Tcp(address) if kept.has(address)));
    listeners.iter().filter_map(Listener::probe).collect()
}

impl Listener<'_> {
    /// Why the node could not listen there, if it could not.
    pub(super) fn probe(&self) -> Option<Finding> {
        let key = self.key.as_str();
        match self.address {
            Address::Tcp(address) if key == "server.listen" => {
                port::probe(key, "--listen", address).err()
            }
            Address::Tcp(address) => port::probe(key, &format!("--{key}"), address).err(),
            Address::Unix(socket) => unix_socket::probe(key, socket),
        }
    }
}

impl fmt::Display for Listener<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.address {
            Address::Tcp(address) => write!(formatter, "{address} ({})", self.key),
            Address::Unix(socket) => write!(formatter, "{} ({})", socket.path.display(), self.key),
        }
    }
}
