//! Where a browser finds the other pages.

use std::net::{IpAddr, SocketAddr};

use nilas_config::{Config, SettingId, Source};
use serde_json::{Value, json};

use crate::Page;

/// The entries of the navigation on the page `current`.
pub(crate) fn of(current: Page, config: &Config) -> Value {
    let has_tls = config.server.tls.is_some();
    let query = SettingId::from_dotted("query.listen").and_then(|id| config.settings.get(id));
    let has_query = query.is_some_and(|it| !matches!(it.source, Source::Default));
    let has_workers = config.platform.postgres.is_some();
    let own = address(current, config).ip();
    let link = |page: Page, name: &str, is_configured: bool, is_tls: bool| {
        let target = address(page, config);
        let is_reachable = is_configured && target.port() != 0;
        (page == current || is_reachable).then(|| {
            json!({
                "name": name,
                "is_current": page == current,
                "scheme": if is_tls { "https" } else { "http" },
                "host": other_host(own, target.ip()),
                "port": target.port(),
                "needs": needs(page, config),
            })
        })
    };
    let links = [
        link(Page::Node, "Node", true, config.server.admin_uses_tls),
        link(Page::Sql, "SQL", has_query, has_tls),
        link(Page::Workers, "Workers and services", has_workers, has_tls),
    ];
    links.into_iter().flatten().collect()
}

/// The other pages in `links` as sources of a Content Security Policy, on any host.
pub(crate) fn other_ports(links: &Value) -> String {
    let others = links.as_array().into_iter().flatten().filter(|link| link["is_current"] == false);
    let source = |link: &Value| Some(format!("{}://*:{}", link["scheme"].as_str()?, link["port"]));
    let sources: Vec<String> = others.filter_map(source).collect();
    if sources.is_empty() { "'none'".to_owned() } else { sources.join(" ") }
}

/// What one signs in to the page with.
fn needs(page: Page, config: &Config) -> &'static str {
    match page {
        Page::Node if config.server.admin_token.is_some() => "admin",
        Page::Node | Page::Sql | Page::Workers => "key",
    }
}

fn address(page: Page, config: &Config) -> SocketAddr {
    match page {
        Page::Node => config.server.admin,
        Page::Sql => config.query.listen,
        Page::Workers => config.platform.listen,
    }
}

/// `None` if the name by which the browser reached `own` also leads to `target`. A certificate is valid for that name.
fn other_host(own: IpAddr, target: IpAddr) -> Option<String> {
    match target {
        _ if target == own || target.is_unspecified() => None,
        IpAddr::V4(address) => Some(address.to_string()),
        IpAddr::V6(address) => Some(format!("[{address}]")),
    }
}
