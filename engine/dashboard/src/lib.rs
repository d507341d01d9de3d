//! The dashboard's files, embedded as they are. They hold no data, so they need no credentials; each page asks for them.
//! Every process serves the page that uses its own API. No request is proxied or crosses an origin, and the pages
//! that show users' data cannot read the admin token.

mod links;

use axum::http::{HeaderValue, header};
use axum::response::Response;
use axum::routing::get;
use axum::{Json, Router, middleware};
use nilas_config::Config;

/// The path and the content of each file.
macro_rules! files {
    ($($name:literal),* $(,)?) => {
        &[$((concat!("/dashboard/", $name), include_str!(concat!("../files/", $name)))),*]
    };
}

const FILES: &[(&str, &str)] = files![
    "block.js",
    "chart.js",
    "cluster.js",
    "header.js",
    "icon.svg",
    "live.js",
    "main.js",
    "query.js",
    "residency.js",
    "savings.js",
    "session.js",
    "sizing.js",
    "sql/catalog.js",
    "sql/editor.js",
    "sql/main.js",
    "sql/result.js",
    "sql/statement.js",
    "sql/upload.js",
    "style.css",
    "tables.js",
    "view.js",
    "wal.js",
    "workers/deployments.js",
    "workers/main.js",
    "workers/pipeline.js",
    "workers/runs.js",
    "workers/services.js",
];
const LINKS_PATH: &str = "/dashboard/links.json";

/// No inline code, no other origin, no framing; with Trusted Types no string can become markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

/// A page of the dashboard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Page {
    /// On the node's admin port.
    Node,
    /// On `query.listen`.
    Sql,
    /// On `platform.listen`.
    Workers,
}

/// One page, with links to the others.
#[derive(Debug)]
pub struct Dashboard {
    page: Page,
    links: serde_json::Value,
}

impl Dashboard {
    /// Links to the processes that have a fixed port in `config`.
    pub fn new(page: Page, config: &Config) -> Self {
        Self { page, links: links::of(page, config) }
    }

    /// The page at `/`, and its files under `/dashboard`.
    pub fn routes<S: Clone + Send + Sync + 'static>(&self) -> Router<S> {
        let document = match self.page {
            Page::Node => include_str!("../files/index.html"),
            Page::Sql => include_str!("../files/sql/index.html"),
            Page::Workers => include_str!("../files/workers/index.html"),
        };
        let mut router = Router::new().route(LINKS_PATH, get(Json(self.links.clone())));
        for &(path, content) in FILES.iter().chain(&[("/", document)]) {
            let headers = [(header::CONTENT_TYPE, content_type(path))];
            router = router.route(path, get((headers, content)));
        }
        router.route_layer(middleware::map_response(add_security_headers))
    }
}

fn content_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    }
}

/// Whether `path` is one of the routes.
pub fn has(path: &str) -> bool {
    path == "/" || path == LINKS_PATH || FILES.iter().any(|file| file.0 == path)
}

/// For the files, and for other responses that may quote a name that a client chose.
pub async fn add_security_headers(mut response: Response) -> Response {
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
