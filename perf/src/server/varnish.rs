//! Varnish before an origin, with its objects in memory.

use std::net::SocketAddr;
use std::process::Command;

use super::{Launch, Server, free_address, server_folder, version_of};
use crate::error::Result;
use crate::request::Access;

/// Starts Varnish with its built-in VCL; objects stay fresh for longer than any run.
pub(crate) fn start_varnish(origin: SocketAddr, cores: &[usize]) -> Result<Server> {
    let version = version_of(["varnishd", "-V"], "(varnish-", "varnish")?;
    let (folder, address) = (server_folder()?, free_address()?);
    let mut command = Command::new("varnishd");
    command.args(["-F", "-j", "none", "-T", "none", "-s", "malloc,1g", "-t", "86400"]);
    command.args(["-a", &address.to_string(), "-b", &origin.to_string()]);
    command.args(["-p", "thread_pools=1", "-n"]).arg(folder.path().join("state"));
    let (name, access) = ("varnish", Access::Open);
    Server::launch(Launch { name, version, address, access, admin: None, command, folder }, cores)
}
