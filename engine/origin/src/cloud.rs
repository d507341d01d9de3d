//! Azure Blob Storage and Google Cloud Storage as origins. `s3_api` decodes the S3 request, `object_store`
//! builds and signs the service's request, and `transport` sends it with streaming bodies.
//! No state is kept between requests. What cannot be mapped is `NotImplemented`.

mod attributes;
mod copy;
mod delete;
mod error;
mod list;
mod multipart;
mod provider;
mod put;
mod read;
mod store;
mod transport;

use std::sync::Arc;

use http::header::RETRY_AFTER;
use http::{HeaderValue, Method};
use nilas_base::Clock;
use sha2::{Digest, Sha256};

use self::provider::Provider;
use self::store::Store;
use super::s3_api::bucket::{head_bucket_response, location_response};
use super::s3_api::call::{Call, unknown};
use super::s3_api::copy::{COPY_SOURCE, CopyRequest};
use super::s3_api::failure::{Failure, Outcome, not_implemented, require_node_identity, settle};
use super::s3_relay::PooledClient;
use super::{
    BoxFuture, CloudSettings, Connector, Origin, OriginAnswer, OriginRequest, OriginResult,
    RequestBody,
};

/// The bucket that a probe lists if it is given none. It need not exist.
const PROBE_BUCKET: &str = "nilas-reachability-probe";

/// An Azure storage account, or Google Cloud Storage.
pub(super) struct CloudOrigin {
    provider: Provider,
    client: PooledClient,
    clock: Clock,
}

impl CloudOrigin {
    /// Opens no connection. The error says what is wrong with the settings.
    pub(super) fn new(settings: &CloudSettings, clock: Clock) -> Result<CloudOrigin, String> {
        let connector = Connector::new(settings.ca_bundle.as_deref())?;
        let provider = Provider::new(settings, connector.clone())?;
        let client = PooledClient::new(connector, settings.write_timeout, clock.clone());
        Ok(CloudOrigin { provider, client, clock })
    }

    async fn store(&self, bucket: &str) -> Outcome<Store> {
        Store::open(&self.provider, &self.client, bucket).await
    }

    async fn route(&self, request: OriginRequest) -> Outcome<OriginAnswer> {
        require_node_identity(&request.signer)?;
        let (call, body) = Call::decode(request, &self.clock)?;
        if call.bucket_name.is_empty() {
            return Err(not_implemented("ListBuckets"));
        }
        let store = self.store(&call.bucket_name).await?;
        match call.key.is_empty() {
            true => bucket_operation(self, &store, &call, body).await,
            false => self.object_operation(&store, &call, body).await,
        }
    }

    async fn object_operation(
        &self,
        store: &Store,
        call: &Call,
        body: RequestBody,
    ) -> Outcome<OriginAnswer> {
        let has_parameter = |name: &str| call.parameter(name).is_some();
        match call.method {
            Method::GET | Method::HEAD => read::read_object(store, call).await,
            Method::PUT if has_parameter("uploadId") => {
                multipart::upload_part(store, call, body).await
            }
            Method::PUT if call.headers.contains_key(COPY_SOURCE) => {
                let request = CopyRequest::of(call)?;
                let source = self.store(&request.source_bucket).await?;
                copy::copy_object(&source, store, call, &request).await
            }
            Method::PUT => put::put_object(store, call, body).await,
            Method::POST if has_parameter("uploads") => multipart::create_upload(store, call).await,
            Method::POST if has_parameter("uploadId") => {
                multipart::complete_upload(store, call, body).await
            }
            Method::DELETE if has_parameter("uploadId") => {
                multipart::abort_upload(store, call).await
            }
            Method::DELETE => delete::delete_object(store, call).await,
            _ => Err(unknown(call)),
        }
    }

    async fn check(&self, bucket: Option<&str>) -> Result<String, String> {
        let listed =
            async { list::check_bucket(&self.store(bucket.unwrap_or(PROBE_BUCKET)).await?).await };
        let origin = self.describe();
        match (listed.await, bucket) {
            (Ok(()), Some(bucket)) => {
                Ok(format!("{origin} lets these credentials list bucket {bucket:?}"))
            }
            (Err(Failure::Broken(error)), _) => Err(error.to_string()),
            (Err(Failure::Refused(error)), _) if error.code == nilas_net::Code::SlowDown => {
                Ok(format!("{origin} responds but is throttling, so permissions were not checked"))
            }
            (Err(Failure::Refused(error)), _) if bucket.is_some() || error.status() >= 500 => {
                Err(format!("{origin}: {error}"))
            }
            _ => Ok(format!(
                "{origin} responds; no bucket is named, so permissions were not checked"
            )),
        }
    }
}

async fn bucket_operation(
    origin: &CloudOrigin,
    store: &Store,
    call: &Call,
    body: RequestBody,
) -> Outcome<OriginAnswer> {
    match call.method {
        Method::GET if call.parameter("location").is_some() => {
            list::check_bucket(store).await.map(|()| location_response())
        }
        Method::GET => list::list_objects(store, call).await,
        Method::HEAD => list::check_bucket(store).await.map(|()| head_bucket_response()),
        Method::POST if call.parameter("delete").is_some() => {
            delete::delete_objects(origin, call, body).await
        }
        _ => Err(not_implemented(&format!("{} on a bucket", call.method))),
    }
}

impl Origin for CloudOrigin {
    fn handle(self: Arc<Self>, request: OriginRequest) -> BoxFuture<'static, OriginResult> {
        let (resource, is_head) = (request.path_raw.clone(), request.method == Method::HEAD);
        let is_write = !request.is_read();
        Box::pin(async move {
            let outcome = self.route(request).await;
            let is_throttled = error::refusal_code(&outcome) == Some(nilas_net::Code::SlowDown);
            let mut response = settle(outcome, &resource, is_head)?;
            if is_write && is_throttled {
                // Cloud Storage accepts one write a second to an object.
                response.headers.insert(RETRY_AFTER, HeaderValue::from(1));
            }
            Ok(response)
        })
    }

    fn id(&self) -> [u8; 16] {
        let kind = if self.provider.is_azure() { "azure" } else { "gcs" };
        let digest = Sha256::digest(format!("{kind}\n{}", self.provider.url));
        digest[..16].try_into().expect("a SHA-256 has 32 bytes")
    }

    fn describe(&self) -> String {
        self.provider.describe()
    }

    fn probe(
        self: Arc<Self>,
        bucket: Option<String>,
    ) -> BoxFuture<'static, Result<String, String>> {
        Box::pin(async move { self.check(bucket.as_deref()).await })
    }
}
