//! A handle to one bucket for the duration of one S3 request: `object_store`'s client and its
//! transport. Names are validated here, before they become part of a URL.

use nilas_base::UnixMillis;
use nilas_net::Code;
use object_store::ObjectMeta;
use object_store::client::HttpClient;
use object_store::path::Path;

use super::provider::{BucketApi, Provider};
use super::transport::{Amendment, PLACEHOLDER_KEY, State, Transport};
use crate::OriginError;
use crate::s3_api::call::check_key;
use crate::s3_api::failure::{Failure, Outcome, not_implemented, refused};
use crate::s3_relay::PooledClient;

/// A bucket. It runs one operation at a time.
pub(super) struct Store {
    pub(super) api: Box<dyn BucketApi>,
    pub(super) transport: Transport,
    pub(super) url: String,
    pub(super) is_azure: bool,
}

impl Store {
    pub(super) async fn open(
        provider: &Provider,
        client: &PooledClient,
        bucket: &str,
    ) -> Outcome<Store> {
        // Upper case could be an alias that the configuration's patterns do not match.
        let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.');
        if bucket.len() < 3 || !bucket.bytes().all(is_allowed) {
            return Err(refused(Code::InvalidBucketName));
        }
        let transport = Transport::new(client.clone(), provider.authenticate().await?);
        let api =
            provider.bucket_api(bucket, HttpClient::new(transport.clone())).map_err(unexpected)?;
        Ok(Store {
            api,
            transport,
            url: format!("{}/{bucket}", provider.url),
            is_azure: provider.is_azure(),
        })
    }

    /// The path to give the library for a key, and the amendment that goes with it.
    pub(super) fn locate(&self, key: &str) -> Outcome<(Path, Amendment)> {
        check_key(key)?;
        // Such a key would address the bucket itself.
        if key.bytes().all(|byte| byte == b'/') {
            return Err(not_implemented("keys that are empty or only slashes"));
        }
        // URL normalisation would turn these keys into the name of another object.
        if key.split('/').any(|segment| matches!(segment, "." | "..")) {
            return Err(not_implemented("keys with a segment . or .."));
        }
        if self.is_azure && key.contains('\\') {
            return Err(not_implemented("keys with a backslash"));
        }
        Ok(match Path::parse(key) {
            Ok(path) if path.as_ref() == key => (path, Amendment::default()),
            _ => (
                PLACEHOLDER_KEY.into(),
                Amendment { key: Some(key.to_owned()), ..Amendment::default() },
            ),
        })
    }

    /// Runs an operation of the library that sends one request at most.
    pub(super) async fn run<T>(
        &self,
        amendment: Amendment,
        operation: impl Future<Output = object_store::Result<T>>,
    ) -> Outcome<T> {
        *self.transport.state() = State { amendment, ..State::default() };
        operation.await.map_err(|error| {
            self.transport.state().failure.take().unwrap_or_else(|| unexpected(error))
        })
    }
}

fn unexpected(error: object_store::Error) -> Failure {
    OriginError::broken(error.to_string()).into()
}

/// An ETag without its quotes; Azure's listings have none.
pub(super) fn bare_etag(etag: Option<&str>) -> Outcome<String> {
    let etag = etag.filter(|etag| !etag.starts_with("W/"));
    Ok(etag
        .ok_or_else(|| OriginError::broken("its response has no strong ETag"))?
        .trim_matches('"')
        .to_owned())
}

pub(super) fn modified_at(meta: &ObjectMeta) -> UnixMillis {
    UnixMillis(meta.last_modified.timestamp_millis().try_into().unwrap_or(0))
}
