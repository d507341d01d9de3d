//! The dashboard's files, embedded as they are, and its sign-in. The files hold no data, so they need no credentials.
//! Every process serves the page that uses its own API, and no request is proxied or crosses an origin. The pages share
//! a `session` through a hidden frame, the bridge, and never through cookies, which every port of the host would get.

mod links;
mod session;
mod sign_in;

use std::sync::Arc;

use axum::http::{HeaderMap, HeaderValue, header};
use axum::response::Response;
use axum::routing::get;
use axum::{Json, Router, middleware};
use nilas_base::{Clock, Secret};
use nilas_config::Config;

pub use self::session::Holder;
use self::session::Sessions;
use self::sign_in::SignIn;

/// The path and the content of each file.
macro_rules! files {
    ($($name:literal),* $(,)?) => {
        &[$((concat!("/dashboard/", $name), include_str!(concat!("../files/", $name)))),*]
    };
}

const FILES: &[(&str, &str)] = files![
    "block.js",
    "bridge.js",
    "chart.js",
    "cluster.js",
    "header.js",
    "icon.svg",
    "links.js",
    "live.js",
    "main.js",
    "query.js",
    "residency.js",
    "savings.js",
    "session.js",
    "sign_in.js",
    "sizing.js",
    "sql/catalog.js",
    "sql/download.js",
    "sql/editor.js",
    "sql/history.js",
    "sql/main.js",
    "sql/result.js",
    "sql/statement.js",
    "sql/upload.js",
    "style.css",
    "tables.js",
    "tokens.js",
    "view.js",
    "wal.js",
    "workers/deployments.js",
    "workers/intervals.js",
    "workers/main.js",
    "workers/pipeline.js",
    "workers/runs.js",
    "workers/services.js",
];
const LINKS_PATH: &str = "/dashboard/links.json";
const BRIDGE_PATH: &str = "/dashboard/bridge.html";

/// No inline code, no other origin, no framing; with Trusted Types no string can become markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

/// A page of the dashboard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    sessions: Arc<Sessions>,
    clock: Clock,
}

impl Dashboard {
    /// Links to the processes that have a fixed port in `config`. Sessions from before this call are refused.
    pub fn new(page: Page, config: &Config) -> Self {
        let clock = Clock::system();
        let sessions = Arc::new(Sessions::new(config.auth.session_secret.clone(), clock.wall()));
        Self { page, links: links::of(page, config), sessions, clock }
    }

    /// The page at `/`, and its files under `/dashboard`.
    pub fn routes<S: Clone + Send + Sync + 'static>(&self) -> Router<S> {
        let document = match self.page {
            Page::Node => include_str!("../files/index.html"),
            Page::Sql => include_str!("../files/sql/index.html"),
            Page::Workers => include_str!("../files/workers/index.html"),
        };
        // The bridge itself checks the whole origin of the page that frames it.
        let others = links::other_ports(&self.links);
        let page_policy = format!("{POLICY}; frame-src {others}");
        let bridge_policy = POLICY.replace("ancestors 'none'", &format!("ancestors {others}"));
        let files = FILES.iter().map(|&(path, content)| (path, content, POLICY.to_owned()));
        let bridge = (BRIDGE_PATH, include_str!("../files/bridge.html"), bridge_policy);
        let mut router = Router::new().route(LINKS_PATH, get(Json(self.links.clone())));
        for (path, content, policy) in files.chain([("/", document, page_policy), bridge]) {
            let headers = [
                (header::CONTENT_TYPE, content_type(path).to_owned()),
                (header::CONTENT_SECURITY_POLICY, policy),
            ];
            router = router.route(path, get((headers, content)));
        }
        router.route_layer(middleware::map_response(add_security_headers))
    }

    /// Adds `/dashboard/session` to the routes of `api`, and lets them accept sessions for the page's requests.
    /// `find_secret` returns a holder's secret as it is configured at the time of the call.
    pub fn with_sign_in(
        &self,
        api: Router,
        find_secret: impl Fn(&Holder) -> Option<Secret> + Send + Sync + 'static,
    ) -> Router {
        let (sessions, clock) = (Arc::clone(&self.sessions), self.clock.clone());
        SignIn { page: self.page, sessions, find_secret: Box::new(find_secret), clock }.around(api)
    }

    /// The holder of a request's session, if that is in force.
    pub fn session_holder(
        &self,
        headers: &HeaderMap,
        find_secret: impl Fn(&Holder) -> Option<Secret> + Send + Sync + 'static,
    ) -> Option<Holder> {
        let verified =
            self.sessions.verify(sign_in::token(headers)?, &find_secret, self.clock.wall());
        verified.ok().map(|session| session.holder)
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
    ["/", LINKS_PATH, BRIDGE_PATH, sign_in::PATH].contains(&path)
        || FILES.iter().any(|file| file.0 == path)
}

/// For the files, and for other responses that may quote a name that a client chose.
pub async fn add_security_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.entry(header::CONTENT_SECURITY_POLICY).or_insert(HeaderValue::from_static(POLICY));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}
