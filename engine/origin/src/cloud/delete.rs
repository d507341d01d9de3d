//! DeleteObject and DeleteObjects, with one request per key. A missing key counts as deleted, as on
//! S3.

use std::collections::BTreeMap;

use http::HeaderMap;
use nilas_net::Code;
use object_store::ObjectStoreExt;
use object_store::client::HttpRequestBody;
use tokio::task::JoinSet;

use super::CloudOrigin;
use super::error::refusal_code;
use super::read::fetch_head;
use super::store::Store;
use crate::s3_api::call::Call;
use crate::s3_api::delete::{delete_response, key_to_delete, read_delete_list};
use crate::s3_api::failure::{Failure, Outcome, not_implemented, refused};
use crate::s3_api::list::encoded_name;
use crate::{OriginAnswer, RequestBody};

/// Requests in flight for one DeleteObjects.
const DELETES_IN_FLIGHT_MAX: usize = 16;

pub(super) async fn delete_object(store: &Store, call: &Call) -> Outcome<OriginAnswer> {
    call.allow_parameters(&[])?;
    call.allow_headers(&[])?;
    if call.headers.keys().any(|name| name.as_str().starts_with("if-")) {
        return Err(not_implemented("conditional deletes"));
    }
    delete_key(store, &call.key).await?;
    Ok(OriginAnswer::empty(204, HeaderMap::new()))
}

pub(super) async fn delete_objects(
    origin: &CloudOrigin,
    call: &Call,
    body: RequestBody,
) -> Outcome<OriginAnswer> {
    let list = read_delete_list(call, body).await?;
    let mut outcomes = BTreeMap::new();
    for batch in list.objects.chunks(DELETES_IN_FLIGHT_MAX) {
        let mut tasks = JoinSet::new();
        for (index, object) in (outcomes.len()..).zip(batch) {
            let store = origin.store(&call.bucket_name).await?;
            let key = key_to_delete(object).map(str::to_owned);
            tasks.spawn(async move { (index, async { delete_key(&store, &key?).await }.await) });
        }
        for (index, outcome) in tasks.join_all().await {
            match outcome {
                // The outcome is unknown, so the whole request must fail for the cache to treat it
                // as ambiguous.
                Err(failure @ Failure::Broken(_)) => return Err(failure),
                Err(Failure::Refused(error)) if error.code == Code::NoSuchBucket => {
                    return Err(error.into());
                }
                outcome => outcomes.insert(index, outcome),
            };
        }
    }
    Ok(delete_response(&list, outcomes.into_values()))
}

async fn delete_key(store: &Store, key: &str) -> Outcome<()> {
    let (path, amendment) = store.locate(key)?;
    let outcome = if store.is_azure {
        // The library deletes through Blob Batch, with the key in the body, where it cannot be amended.
        let request = http::Request::delete(format!("{}/{}", store.url, encoded_name(key, true)));
        let request =
            request.body(HttpRequestBody::empty()).map_err(|_| refused(Code::InvalidURI))?;
        store.transport.send_to_azure(request).await
    } else {
        store.run(amendment, store.api.delete(&path)).await
    };
    let mut code = refusal_code(&outcome);
    if store.is_azure && code == Some(Code::InvalidRequest) {
        // A hierarchical namespace refuses to delete a folder, with one of several codes. A folder is a missing key.
        code = refusal_code(&fetch_head(store, key).await);
    }
    if code == Some(Code::NoSuchKey) { Ok(()) } else { outcome }
}
