//! The dashboard's files, embedded as they are. They hold no data, so they need no token; the page asks for it.

use axum::Router;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use axum::routing::get;

const SCRIPT: &str = "text/javascript; charset=utf-8";

/// Path, content type, content.
const FILES: &[(&str, &str, &str)] = &[
    ("/", "text/html; charset=utf-8", include_str!("dashboard/index.html")),
    ("/dashboard/style.css", "text/css; charset=utf-8", include_str!("dashboard/style.css")),
    ("/dashboard/icon.svg", "image/svg+xml", include_str!("dashboard/icon.svg")),
    ("/dashboard/main.js", SCRIPT, include_str!("dashboard/main.js")),
    ("/dashboard/view.js", SCRIPT, include_str!("dashboard/view.js")),
    ("/dashboard/block.js", SCRIPT, include_str!("dashboard/block.js")),
    ("/dashboard/chart.js", SCRIPT, include_str!("dashboard/chart.js")),
    ("/dashboard/live.js", SCRIPT, include_str!("dashboard/live.js")),
    ("/dashboard/cluster.js", SCRIPT, include_str!("dashboard/cluster.js")),
    ("/dashboard/query.js", SCRIPT, include_str!("dashboard/query.js")),
    ("/dashboard/tables.js", SCRIPT, include_str!("dashboard/tables.js")),
    ("/dashboard/wal.js", SCRIPT, include_str!("dashboard/wal.js")),
];

/// No inline code, no other origin, no framing; with Trusted Types no string can become markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

/// A route for each file.
pub(super) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    FILES.iter().fold(Router::new(), |router, &(path, kind, content)| {
        router.route(path, get(([(header::CONTENT_TYPE, kind)], content)))
    })
}

/// Whether `path` is one of the files.
pub(super) fn has(path: &str) -> bool {
    FILES.iter().any(|file| file.0 == path)
}

/// For every response of the port: each may quote a name that a client chose.
pub(super) async fn add_security_headers(mut response: Response) -> Response {
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
