//! The bare server under measurement: this same program, started again on one core.
//! What it then does is in `bare`.

use std::path::Path;

use nilas_shards::RingBody;

use super::{Launch, Server};
use crate::error::Result;
use crate::load::ring_body;

/// Starts a bare server on epoll, and another on io_uring where that is allowed.
pub(crate) fn start_bare_servers(root: &Path, core: usize) -> Result<Vec<Server>> {
    let start = |name, flag: Option<&str>| {
        let mut launch = Launch::of_this_program(name, "bare-server")?;
        launch.command.arg("--root").arg(root).args(flag);
        // From glibc 2.35, `malloc` then asks for huge pages, as the node does for its arena.
        launch.command.env("GLIBC_TUNABLES", "glibc.malloc.hugetlb=1");
        Server::launch(launch, &[core])
    };
    let mut servers = vec![start("bare-epoll", None)?];
    if ring_body() == RingBody::IoUring {
        servers.push(start("bare-io-uring", Some("--io-uring"))?);
    }
    Ok(servers)
}
