//! What outbound requests take from the process's environment, read once.

use std::sync::OnceLock;

use super::proxy::Proxies;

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

/// Whether the environment names this region.
pub(super) fn has_region(region: &str) -> bool {
    ENVIRONMENT.get().is_some_and(|it| it.regions.iter().any(|named| named.trim() == region))
}
