//! What outbound requests take from the process's environment, read once.

use std::sync::OnceLock;

use super::endpoint::Endpoint;
use super::proxy::{Proxies, Proxy};
use crate::OriginError;

static ENVIRONMENT: OnceLock<Environment> = OnceLock::new();

struct Environment {
    proxies: Proxies,
    regions: Vec<String>,
}

/// Makes this process honour the proxy variables. Programs call it first; tests that run a node
/// in their own process do not, and so are independent of their environment.
pub fn use_environment() {
    let variable = |name: &str| std::env::var(name).ok();
    ENVIRONMENT.get_or_init(|| Environment {
        proxies: Proxies::new(variable),
        regions: ["AWS_REGION", "AWS_DEFAULT_REGION"].into_iter().filter_map(variable).collect(),
    });
}

pub(super) fn proxies() -> Option<&'static Proxies> {
    Some(&ENVIRONMENT.get()?.proxies)
}

/// The proxy for connections to `endpoint`, if any.
pub(super) fn proxy_for(endpoint: &Endpoint) -> Result<Option<&'static Proxy>, OriginError> {
    let proxy = proxies().map_or(Ok(None), |proxies| proxies.select(endpoint));
    proxy.map_err(|cause| endpoint.unreachable(cause))
}

/// Whether the environment names this region.
pub(super) fn has_region(region: &str) -> bool {
    ENVIRONMENT.get().is_some_and(|it| it.regions.iter().any(|named| named.trim() == region))
}
