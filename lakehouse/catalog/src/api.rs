//! The REST API: which operation a request names, and who sends it.
//! One table both routes the requests and lists the endpoints in `/v1/config`.

mod call;
mod dropped;
mod extensions;
mod journal;
mod namespaces;
mod sharing;
mod tables;
mod token;
mod views;

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use axum::{Json, Router};
use http::Method;
use serde_json::json;

use self::call::{Call, Target};
use crate::Catalog;
use crate::error::{Kind, Result};

#[derive(Clone, Copy)]
enum Operation {
    ListNamespaces,
    CreateNamespace,
    LoadNamespace,
    CheckNamespace,
    DropNamespace,
    UpdateProperties,
    ListTables,
    CreateTable,
    RegisterTable,
    LoadTable,
    CheckTable,
    CommitTable,
    DropTable,
    LoadCredentials,
    RenameTable,
    CommitTransaction,
    ListViews,
    CreateView,
    RegisterView,
    LoadView,
    CheckView,
    CommitView,
    DropView,
    RenameView,
    ListViewFiles,
    ListFolders,
    Restore,
    DescribeSharing,
    ListDropped,
    RestoreDropped,
    PurgeDropped,
    MeasureDropped,
    ListJournal,
    RecordDeletion,
    FindImporter,
    AdoptTable,
}

const ENDPOINTS: [(Method, &str, Operation); 24] = [
    (Method::GET, "namespaces", Operation::ListNamespaces),
    (Method::POST, "namespaces", Operation::CreateNamespace),
    (Method::GET, "namespaces/{namespace}", Operation::LoadNamespace),
    (Method::HEAD, "namespaces/{namespace}", Operation::CheckNamespace),
    (Method::DELETE, "namespaces/{namespace}", Operation::DropNamespace),
    (Method::POST, "namespaces/{namespace}/properties", Operation::UpdateProperties),
    (Method::GET, "namespaces/{namespace}/tables", Operation::ListTables),
    (Method::POST, "namespaces/{namespace}/tables", Operation::CreateTable),
    (Method::POST, "namespaces/{namespace}/register", Operation::RegisterTable),
    (Method::GET, "namespaces/{namespace}/tables/{table}", Operation::LoadTable),
    (Method::HEAD, "namespaces/{namespace}/tables/{table}", Operation::CheckTable),
    (Method::POST, "namespaces/{namespace}/tables/{table}", Operation::CommitTable),
    (Method::DELETE, "namespaces/{namespace}/tables/{table}", Operation::DropTable),
    (Method::GET, "namespaces/{namespace}/tables/{table}/credentials", Operation::LoadCredentials),
    (Method::POST, "tables/rename", Operation::RenameTable),
    (Method::POST, "transactions/commit", Operation::CommitTransaction),
    (Method::GET, "namespaces/{namespace}/views", Operation::ListViews),
    (Method::POST, "namespaces/{namespace}/views", Operation::CreateView),
    (Method::POST, "namespaces/{namespace}/register-view", Operation::RegisterView),
    (Method::GET, "namespaces/{namespace}/views/{view}", Operation::LoadView),
    (Method::HEAD, "namespaces/{namespace}/views/{view}", Operation::CheckView),
    (Method::POST, "namespaces/{namespace}/views/{view}", Operation::CommitView),
    (Method::DELETE, "namespaces/{namespace}/views/{view}", Operation::DropView),
    (Method::POST, "views/rename", Operation::RenameView),
];

const EXTENSIONS: [(Method, &str, Operation); 12] = [
    (Method::GET, "nilas/tables", Operation::ListFolders),
    (Method::GET, "nilas/views", Operation::ListViewFiles),
    (Method::POST, "nilas/restore", Operation::Restore),
    (Method::GET, "nilas/sharing", Operation::DescribeSharing),
    (Method::GET, "nilas/dropped", Operation::ListDropped),
    (Method::POST, "nilas/dropped/restore", Operation::RestoreDropped),
    (Method::POST, "nilas/dropped/purge", Operation::PurgeDropped),
    (Method::GET, "nilas/dropped/space", Operation::MeasureDropped),
    (Method::GET, "nilas/journal", Operation::ListJournal),
    (Method::POST, "nilas/journal", Operation::RecordDeletion),
    (Method::GET, "namespaces/{namespace}/tables/{table}/nilas-importer", Operation::FindImporter),
    (Method::POST, "namespaces/{namespace}/tables/{table}/nilas-adopt", Operation::AdoptTable),
];

pub(crate) fn routes(catalog: Arc<Catalog>) -> Router {
    let paths = ["/catalog", "/catalog/", "/catalog/{*path}"].into_iter();
    paths.fold(Router::new(), |router, path| router.route(path, any(handle))).with_state(catalog)
}

async fn handle(State(catalog): State<Arc<Catalog>>, request: Request) -> Result<Response> {
    let (head, body) = request.into_parts();
    // Clients append to a URL that may end with a slash.
    let path = head.uri.path().trim_start_matches("/catalog").trim_matches('/');
    if head.method == Method::POST && path == "v1/oauth/tokens" {
        return token::issue(&catalog, &head.headers, body).await;
    }
    let key = match token::authenticate(&catalog, &head.headers) {
        Ok(key) => key,
        Err(error) => {
            nilas_http::body::discard(body);
            return Err(error);
        }
    };
    let body = call::read_body(body, call::REQUEST_BYTES_MAX).await?;
    if head.method == Method::GET && path == "v1/config" {
        return configuration(&catalog).await;
    }
    let route = ENDPOINTS.into_iter().chain(EXTENSIONS).filter(|it| it.0 == head.method).find_map(
        |(_, template, operation)| {
            Some((operation, Target::parse(template, path.strip_prefix("v1/")?, &head.headers)?))
        },
    );
    let Some((operation, target)) = route else {
        return Err(Kind::NoSuchRoute.error(format!(
            "the catalog has no endpoint {} /{path}; /catalog/v1/config lists them",
            head.method
        )));
    };
    // The first search for importers can outlast the client's timeout. It finishes, so that the next one is quick.
    let may_cancel = head.method.is_safe() && !matches!(operation, Operation::FindImporter);
    let response = run(operation, Call { catalog, key, target, head, body });
    if may_cancel {
        return response.await;
    }
    // A change finishes, with its clean-up, even if the client disconnects.
    tokio::spawn(response).await.unwrap_or_else(|_| {
        Err(Kind::CommitStateUnknown.error("the request hit a bug; the catalog's log has details"))
    })
}

async fn run(operation: Operation, call: Call) -> Result<Response> {
    match operation {
        Operation::ListNamespaces => namespaces::list(call).await,
        Operation::CreateNamespace => namespaces::create(call).await,
        Operation::LoadNamespace => namespaces::load(call).await,
        Operation::CheckNamespace => namespaces::load(call).await.map(|_| call::no_content()),
        Operation::DropNamespace => namespaces::remove(call).await,
        Operation::UpdateProperties => namespaces::update_properties(call).await,
        Operation::ListTables => namespaces::list_tables(call).await,
        Operation::CreateTable => tables::create(call).await,
        Operation::RegisterTable => tables::register(call).await,
        Operation::LoadTable => tables::load(call).await,
        Operation::CheckTable => tables::entry(&call).await.map(|_| call::no_content()),
        Operation::CommitTable => tables::commit(call).await,
        Operation::DropTable => tables::remove(call).await,
        Operation::FindImporter => tables::importer(call).await,
        Operation::AdoptTable => tables::adopt(call).await,
        Operation::LoadCredentials => tables::credentials(call).await,
        Operation::RenameTable => tables::rename(call).await,
        Operation::CommitTransaction => tables::commit_transaction(call).await,
        Operation::ListViews => namespaces::list_views(call).await,
        Operation::CreateView => views::create(call).await,
        Operation::RegisterView => views::register(call).await,
        Operation::LoadView => views::load(call).await,
        Operation::CheckView => views::entry(&call).await.map(|_| call::no_content()),
        Operation::CommitView => views::commit(call).await,
        Operation::DropView => views::remove(call).await,
        Operation::RenameView => views::rename(call).await,
        Operation::ListViewFiles => views::list_files(call).await,
        Operation::ListFolders => extensions::list_folders(call).await,
        Operation::Restore => extensions::restore(call).await,
        Operation::DescribeSharing => sharing::describe(call).await,
        Operation::ListDropped => dropped::list(call).await,
        Operation::RestoreDropped => dropped::restore(call).await,
        Operation::PurgeDropped => dropped::purge(call).await,
        Operation::MeasureDropped => dropped::space(call).await,
        Operation::ListJournal => journal::list(call).await,
        Operation::RecordDeletion => journal::record_deletion(call).await,
    }
}

/// There is one warehouse, so any name for it is accepted. A client learns here already if the state is unusable.
async fn configuration(catalog: &Catalog) -> Result<Response> {
    catalog.state.current().await?;
    let endpoints = ENDPOINTS.map(|(method, path, _)| format!("{method} /v1/{{prefix}}/{path}"));
    Ok(Json(json!({"defaults": {}, "overrides": {}, "endpoints": endpoints})).into_response())
}
