//! The routes of the process as a whole.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use http::{HeaderMap, StatusCode, Uri, header};
use nilas_catalog::Catalog;
use nilas_dashboard::{Dashboard, Holder, Page};
use nilas_http::{AdminToken, metrics_refusal};
use nilas_service::exposition::{CONTENT_TYPE, Exposition};
use serde_json::json;

use crate::maintenance::{self, Maintenance};
use crate::products::Products;
use crate::shared::error::{ApiError, ErrorKind};
use crate::shared::lake;
use crate::shared::platform::Platform;

const OPEN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Everything that `platform.listen` serves.
pub(crate) fn all(
    platform: &Arc<Platform>,
    products: Option<Products>,
    maintenance: &Arc<Maintenance>,
    admin_token: AdminToken,
) -> Router {
    let (shared, measured) = (Arc::clone(platform), Arc::clone(maintenance));
    let catalog = platform.catalog.as_ref().map_or_else(Router::new, |catalog| {
        crate::hints::start(platform, catalog, admin_token.clone());
        catalog_routes(platform, catalog)
    });
    let api = products.as_ref().map(|it| with_web_page(platform, it.routes(), admin_token.clone()));
    Router::new()
        .merge(api.unwrap_or_default())
        .merge(catalog)
        .merge(maintenance::routes(maintenance))
        .route("/healthz", get(|| async { "ok\n" }))
        .route(
            "/metrics",
            get(move |headers| metrics(shared, products, measured, admin_token, headers)),
        )
        .fallback(unknown_path)
}

fn with_web_page(platform: &Platform, api: Router, admin_token: AdminToken) -> Router {
    let (page, keys) =
        (Dashboard::new(Page::Workers, &platform.config), Arc::clone(&platform.keys));
    let api = page.with_sign_in(api, move |holder| match holder {
        Holder::AccessKey(access_key) => keys.get(access_key).map(|key| key.secret_key),
        _ => admin_token.borrow().clone(),
    });
    api.merge(page.routes())
}

/// The catalog creates a missing state, so it must not touch the bucket before the lake is open.
fn catalog_routes(platform: &Arc<Platform>, catalog: &Arc<Catalog>) -> Router {
    let guard = middleware::from_fn_with_state(Arc::clone(platform), require_lake);
    let routes = catalog.routes().route_layer(guard);
    let (platform, catalog) = (Arc::clone(platform), Arc::clone(catalog));
    tokio::spawn(async move {
        if let Err(error) = lake::open(&platform).await {
            tracing::error!("the catalog is unavailable: {error}");
            // The node may start late, and the state still needs its first copy then. Each request tries again.
            while !platform.lake.is_open() {
                tokio::time::sleep(OPEN_CHECK_INTERVAL).await;
            }
        }
        drop(catalog.start());
    });
    routes
}

async fn require_lake(
    State(platform): State<Arc<Platform>>,
    request: Request,
    next: Next,
) -> Response {
    if !platform.lake.is_open()
        && let Err(error) = lake::open(&platform).await
    {
        let message = match platform.authenticate(request.headers()) {
            Ok(_) => error.message,
            Err(_) => "the lake is not open; see the log of nilas-platform".to_owned(),
        };
        nilas_http::body::discard(request.into_body());
        let error = json!({"message": message, "type": "ServiceUnavailableException", "code": 503});
        return (StatusCode::SERVICE_UNAVAILABLE, Json(json!({"error": error}))).into_response();
    }
    next.run(request).await
}

async fn metrics(
    platform: Arc<Platform>,
    products: Option<Products>,
    maintenance: Arc<Maintenance>,
    admin_token: AdminToken,
    headers: HeaderMap,
) -> Response {
    let listen = platform.settings.listen;
    if let Some(refusal) = metrics_refusal(&headers, &admin_token, "platform.listen", listen) {
        return refusal;
    }
    let mut page = Exposition::default();
    maintenance::write_metrics(&maintenance, &mut page);
    if let Some(products) = &products {
        crate::databases::write_metrics(&products.databases, &mut page);
        crate::containers::metrics::write(&products.containers, &mut page);
        crate::workers::write_metrics(&products.workers, &mut page).await;
    }
    ([(header::CONTENT_TYPE, CONTENT_TYPE)], page.into_text()).into_response()
}

async fn unknown_path(uri: Uri) -> ApiError {
    ErrorKind::NotFound.error(format!(
        "{} was not found; the catalog is under /catalog if platform.catalog is true, and workers \
         are under /v1 if platform.postgres is set",
        uri.path()
    ))
}
