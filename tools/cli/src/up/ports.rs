//! The ports of `nilas up`. They stay reserved while it runs, also while a server restarts.
//! Servers get them as flags, so `--port` works without a change to the configuration file.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddress, UnixDatagram};

use nilas_base::ReleaseWait;
use nilas_catalog_client::{CatalogSettings, ProofSource};
use nilas_config::Config;
use tokio::net::TcpSocket;

use crate::exit::Failure;

pub(super) const FIRST_DEFAULT: u16 = 9000;
/// Offsets from the S3 port, as among the servers' defaults. Offset 2 is a cluster's port.
pub(super) const ADMIN_OFFSET: u16 = 1;
pub(super) const SQL_OFFSET: u16 = 3;
pub(super) const PLATFORM_OFFSET: u16 = 4;
pub(super) const GATEWAY_OFFSET: u16 = 5;
pub(super) const POSTGRES_OFFSET: u16 = 6;
pub(super) const FIRST_MAX: i64 = (u16::MAX - POSTGRES_OFFSET) as i64;

pub(super) struct Ports {
    pub(super) s3: Port,
    pub(super) admin: Port,
    pub(super) sql: Port,
    pub(super) platform: Port,
    pub(super) gateway: Port,
    pub(super) postgres: Port,
}

pub(super) struct Port {
    pub(super) address: SocketAddr,
    setting: &'static str,
    /// Bound but not listening. The server can bind the port too, but the kernel assigns it to nobody.
    _socket: TcpSocket,
    /// Excludes another `nilas up`. A copy of the directory has the same keys, so the servers of the two
    /// would accept each other's requests.
    _claim: UnixDatagram,
}

impl Ports {
    /// Reserves the configured ports, or those from `first` upwards. `ip` is for those that always need a key.
    pub(super) fn reserve(
        config: &Config,
        first: Option<u16>,
        ip: Option<IpAddr>,
    ) -> Result<Ports, Failure> {
        let reserve = |setting, mut address: SocketAddr, offset| {
            match first {
                Some(0) => address.set_port(0),
                Some(first) => address.set_port(first + offset),
                None => {}
            }
            let is_in_use = |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse;
            ReleaseWait::SOCKET.retry(|| Port::reserve(setting, address), is_in_use).map_err(|error| {
                format!(
                    "cannot listen on {address} ({setting}): {error}; choose other ports with --port N, or free ones with --port 0"
                )
            })
        };
        // Without the setting, the port follows the S3 port. Nobody has asked for it, so another will do if it is taken.
        let reserve_optional = |setting, is_set: bool, address: SocketAddr, offset: u16| {
            if is_set {
                return reserve(setting, address, offset);
            }
            let s3 = first.unwrap_or(config.server.listen.port());
            let wanted = s3.checked_add(offset).filter(|_| s3 != 0).unwrap_or(0);
            let at = |port| Port::reserve(setting, SocketAddr::new(address.ip(), port));
            at(wanted)
                .or_else(|_| at(0))
                .map_err(|error| format!("no port is free for {setting}: {error}"))
        };
        let opened = |it: SocketAddr| SocketAddr::new(ip.unwrap_or(it.ip()), it.port());
        let platform = &config.platform;
        Ok(Ports {
            s3: reserve("server.listen", opened(config.server.listen), 0)?,
            admin: reserve("server.admin", config.server.admin, ADMIN_OFFSET)?,
            sql: reserve("query.listen", opened(config.query.listen), SQL_OFFSET)?,
            platform: reserve("platform.listen", opened(platform.listen), PLATFORM_OFFSET)?,
            gateway: reserve_optional(
                "platform.gateway_listen",
                platform.gateway_listen_is_set,
                platform.gateway_listen,
                GATEWAY_OFFSET,
            )?,
            postgres: reserve_optional(
                "platform.postgres_listen",
                platform.postgres_listen_is_set,
                platform.postgres_listen,
                POSTGRES_OFFSET,
            )?,
        })
    }

    /// The flags that make the servers listen here, and use the built-in catalog at `catalog_url`.
    pub(super) fn flags(&self, config: &Config, catalog_url: Option<&str>) -> Vec<String> {
        let ports =
            [&self.s3, &self.admin, &self.sql, &self.platform, &self.gateway, &self.postgres];
        let mut flags = ports.map(|port| format!("--{}={}", port.setting, port.address)).to_vec();
        let item = config.catalogs.iter().position(|catalog| is_built_in(catalog, config));
        if let (Some(item), Some(url)) = (item, catalog_url) {
            flags.push(format!("--catalog.{item}.url={url}"));
        }
        flags
    }
}

impl Port {
    fn reserve(setting: &'static str, address: SocketAddr) -> io::Result<Port> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)?;
        let address = socket.local_addr()?;
        let name = UnixAddress::from_abstract_name(format!("nilas-up-{address}"))?;
        Ok(Port { address, setting, _socket: socket, _claim: UnixDatagram::bind_addr(&name)? })
    }
}

/// Decided by the entry's key, because its port is out of date once `platform.listen` has been edited.
fn is_built_in(catalog: &CatalogSettings, config: &Config) -> bool {
    let ProofSource::OAuth2(client) = &catalog.proof else { return false };
    catalog.url.trim_end_matches('/').ends_with("/catalog")
        && config.credentials.iter().any(|it| it.access_key == client.client_id)
}
