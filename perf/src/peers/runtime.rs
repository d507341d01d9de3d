//! One minimal GET server (parse, look up, respond from memory) on glommio and on hyper, to show
//! what the node would cost on those runtimes. Both are features, off by default.

#[cfg(feature = "glommio")]
mod glommio;
#[cfg(feature = "hyper")]
mod hyper;
#[cfg_attr(not(feature = "glommio"), allow(dead_code, reason = "only glommio uses all of it"))]
mod memory;

use std::net::SocketAddr;
use std::path::Path;

use crate::error::Result;
use crate::server::Runtime;

/// Serves the objects under `root` on `runtime`, until the process is ended.
#[cfg_attr(
    not(any(feature = "glommio", feature = "hyper")),
    expect(unused_variables, reason = "no runtime is built in")
)]
pub fn serve_runtime(runtime: Runtime, address: SocketAddr, root: &Path) -> Result<()> {
    match runtime {
        #[cfg(feature = "glommio")]
        Runtime::Glommio => glommio::serve(memory::Memory::load(root)?, address),
        #[cfg(feature = "hyper")]
        Runtime::Hyper => hyper::serve(memory::Memory::load(root)?, address),
        #[cfg(not(all(feature = "glommio", feature = "hyper")))]
        other => Err(crate::error::Error::Failed(format!(
            "{} is not built in: run with --features {0}",
            other.name()
        ))),
    }
}
