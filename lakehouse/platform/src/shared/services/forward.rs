//! Passes requests to the leader, so that clients may use the API of any process.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::Response;
use http::header::{AUTHORIZATION, CONTENT_TYPE};

use super::{ELECTION_WAIT_MAX, election, until};
use crate::shared::error::{ErrorKind, Result};
use crate::shared::{Context, request};

/// Marks a forwarded request, so that it cannot circle.
const FORWARDED: &str = "x-nilas-forwarded";
/// A restore can take hours, so a request has no time limit while the leader passes health checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const FAILED_CHECKS_MAX: usize = 3;

/// Has the leader handle these routes. Their bodies have at most 1 MiB, and their responses do not stream.
pub(crate) fn on_leader<S: Clone + Send + Sync + 'static>(
    context: &Arc<Context>,
    routes: Router<S>,
) -> Router<S> {
    routes.route_layer(middleware::from_fn_with_state(Arc::clone(context), dispatch))
}

async fn dispatch(
    State(context): State<Arc<Context>>,
    request: Request,
    next: Next,
) -> Result<Response> {
    let services = &context.services;
    if !services.is_leading() {
        if let Some(url) = election::leader_url(&context).await?
            && url != context.platform.advertised_url()
            && !request.headers().contains_key(FORWARDED)
        {
            return forward(&context, &url, request).await;
        }
        services.refresh(&context).await?;
        let elected = tokio::time::timeout(ELECTION_WAIT_MAX, until(&services.is_leading, true));
        elected.await.map_err(|_| {
            ErrorKind::Unavailable.error(
                "the process that runs containers and databases cannot be found; try again, and \
                 check that each machine has its own platform.host",
            )
        })?;
    }
    Ok(next.run(request).await)
}

async fn forward(context: &Context, url: &str, request: Request) -> Result<Response> {
    let (parts, body) = request.into_parts();
    let target = parts.uri.path_and_query().map_or("/", |it| it.as_str());
    let mut forwarded = Request::builder().method(parts.method).uri(format!("{url}{target}"));
    for name in [AUTHORIZATION, CONTENT_TYPE] {
        if let Some(value) = parts.headers.get(&name) {
            forwarded = forwarded.header(name, value);
        }
    }
    let unreachable = |cause: String| {
        ErrorKind::Unavailable.error(format!(
            "{url}, which runs containers and databases, did not respond ({cause}); check whether \
             the request took effect, and try again"
        ))
    };
    let body = request::bytes(body, request::BODY_BYTES_MAX).await?;
    let forwarded = forwarded.header(FORWARDED, "1").body(body.into());
    let forwarded = forwarded.map_err(|error| unreachable(error.to_string()))?;
    let response = tokio::select! {
        response = context.platform.transport.clone().without_time_limit().send(forwarded) => response,
        () = until_silent(context, url) => return Err(unreachable("it fails health checks".into())),
    };
    Ok(response.map_err(|error| unreachable(error.to_string()))?.map(Body::new))
}

async fn until_silent(context: &Context, url: &str) {
    let mut failures = 0;
    while failures < FAILED_CHECKS_MAX {
        tokio::time::sleep(CHECK_INTERVAL).await;
        failures = if election::responds(context, url).await { 0 } else { failures + 1 };
    }
}
