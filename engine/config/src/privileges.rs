//! `server.user`: root is given up before any port, device or thread exists.

use std::io::ErrorKind;

use crate::Config;
use nilas_shards::confinement::{is_root, switch_user};

/// Switches to `server.user`, if it is set. Call it while the process has one thread.
pub fn drop_privileges(config: &Config) -> Result<(), String> {
    let Some(user) = &config.server.user else {
        if is_root() && !config.server.listen.ip().is_loopback() {
            tracing::warn!("serving beyond loopback as root; set server.user to drop privileges");
        }
        return Ok(());
    };
    let proxies = config.catalogs.iter().filter_map(|catalog| Some(catalog.proxy.as_ref()?.listen));
    let mut addresses = proxies.chain([config.server.listen, config.server.admin]);
    let has_low_port = addresses.any(|address| (1..1024).contains(&address.port()));
    switch_user(user, has_low_port).map_err(|error| {
        let cure = match error.kind() {
            ErrorKind::NotFound => format!("create it with `useradd --system {user}`"),
            _ => "start the node as root or as that user".to_owned(),
        };
        format!("cannot switch to server.user {user:?}: {error}; {cure}")
    })
}
