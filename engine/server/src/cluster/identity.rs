//! The name and the address under which a node joins its cluster.
//! Errors name the setting to change.

use std::net::SocketAddr;

use nilas_config::ClusterConfig;

use super::seeds;

/// `cluster.name`, or the host name and the peer port.
pub(crate) fn name(config: &ClusterConfig, port: u16) -> Result<String, String> {
    if let Some(name) = &config.name {
        return Ok(name.clone());
    }
    let system = rustix::system::uname();
    let host = system.nodename().to_string_lossy();
    if host.is_empty() || !host.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(format!("the host name {host:?} cannot be a node's name; set cluster.name"));
    }
    Ok(format!("{host}:{port}"))
}

/// `cluster.advertise`, or `endpoint`, the peer listener's address. Blocks while a DNS name is resolved.
pub(crate) fn advertised(
    config: &ClusterConfig,
    endpoint: SocketAddr,
) -> Result<SocketAddr, String> {
    let Some(advertise) = &config.advertise else { return Ok(endpoint) };
    let addresses = seeds::resolve(advertise, endpoint.port()).map_err(|cause| {
        format!(
            "cannot resolve cluster.advertise = \"{advertise}\": {cause}; correct the name, or \
             use an IP address"
        )
    })?;
    // A name may have several addresses, of which the listener accepts only some.
    let mismatch = |address: &SocketAddr| {
        (address.ip() != endpoint.ip(), address.is_ipv4() != endpoint.is_ipv4())
    };
    Ok(addresses.into_iter().min_by_key(mismatch).expect("`resolve` gives at least one"))
}
