//! The platform's objects. Every request goes through the node, with the credential that `platform.access_key` names.
//! A purge that nobody has asked for gets clients with the table's scoped credentials instead.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use http::header::{HeaderValue, ORIGIN};
use nilas_config::Config;
use nilas_http::Transport;
use nilas_http::caller::Keys;
use nilas_origin::SigningKey;
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredential};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService,
};
use object_store::path::Path;
use object_store::{ClientOptions, CredentialProvider, StaticCredentialProvider};

use crate::location::Location;

/// The node accepts any region.
pub(crate) const REGION: &str = "us-east-1";

/// Clients for the node's buckets. Clones share their connections.
#[derive(Clone)]
pub struct Storage {
    /// `platform.location`.
    pub(crate) root: Location,
    pub(crate) transport: Transport,
    template: AmazonS3Builder,
    own_bucket: AmazonS3,
    uncached: AmazonS3,
}

impl Storage {
    /// Fails with a message for the operator if the settings are wrong. It sends no request.
    pub fn new(config: &Config, keys: &Arc<Keys>, transport: &Transport) -> Result<Self, String> {
        let settings = &config.platform;
        let root = Location::parse(&settings.location)
            .map_err(|problem| format!("platform.location: {problem}"))?;
        let Some(access_key) = settings.access_key.clone().filter(|key| keys.get(key).is_some())
        else {
            return Err("set platform.access_key to the access key of one of the [[credentials]] \
                        with the mode admin"
                .to_owned());
        };
        let template = transport
            .s3_client(&config.query.node)
            .with_credentials(Arc::new(OwnKey { keys: Arc::clone(keys), access_key }));
        let build = |builder: AmazonS3Builder| {
            let client = builder.with_bucket_name(root.bucket()).build();
            client.map_err(|error| format!("query.node: {error}"))
        };
        let own_bucket = build(template.clone())?;
        let uncached = build(template.clone().with_http_connector(Relayed(transport.clone())))?;
        Ok(Self { root, transport: transport.clone(), template, own_bucket, uncached })
    }

    /// The bucket of `platform.location`.
    pub fn store(&self) -> &AmazonS3 {
        &self.own_bucket
    }

    /// The same bucket, for reads that must see what was just written through another node.
    pub fn uncached(&self) -> &AmazonS3 {
        &self.uncached
    }

    /// The same bucket, through another connector.
    pub(crate) fn store_through(&self, connector: impl HttpConnector) -> AmazonS3 {
        let builder = self
            .template
            .clone()
            .with_http_connector(connector)
            .with_bucket_name(self.root.bucket());
        builder.build().expect("the same settings have made a client before")
    }

    /// The same clients, with other credentials.
    pub(crate) fn with_key(&self, key: SigningKey) -> Self {
        let SigningKey { access_key, secret_key, session_token } = key;
        let key = AwsCredential { key_id: access_key, secret_key, token: session_token };
        let template =
            self.template.clone().with_credentials(Arc::new(StaticCredentialProvider::new(key)));
        let mut storage = Self { template, ..self.clone() };
        storage.own_bucket = storage.store_through(self.transport.clone());
        storage.uncached = storage.store_through(Relayed(self.transport.clone()));
        storage
    }

    /// That bucket's name.
    pub fn bucket(&self) -> &str {
        self.root.bucket()
    }

    /// The path in [`Storage::store`] of an object under `platform.location`, such as `_nilas/catalog.json`.
    /// `relative` must not be a user's text.
    pub fn path(&self, relative: &str) -> Path {
        self.root.join(relative).path().clone()
    }

    /// The client for the bucket of a location.
    pub(crate) fn client(&self, location: &Location) -> AmazonS3 {
        if location.bucket() == self.root.bucket() {
            return self.own_bucket.clone();
        }
        let builder = self.template.clone().with_bucket_name(location.bucket());
        builder.build().expect("the same settings have made a client before")
    }
}

/// Adds the header `Origin`, with which a node relays a request and does not use its cache.
#[derive(Clone, Debug)]
struct Relayed(Transport);

impl HttpConnector for Relayed {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Relayed {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        request.headers_mut().insert(ORIGIN, HeaderValue::from_static("null"));
        self.0.call(request).await
    }
}

/// Looks the secret key up for each request, so that a changed credentials file takes effect.
struct OwnKey {
    keys: Arc<Keys>,
    access_key: String,
}

impl fmt::Debug for OwnKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "OwnKey({})", self.access_key)
    }
}

#[async_trait]
impl CredentialProvider for OwnKey {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let key = self.keys.get(&self.access_key).ok_or_else(|| object_store::Error::Generic {
            store: "node",
            source: "the credential that platform.access_key names has been removed".into(),
        })?;
        let secret_key = key.secret_key.expose().to_owned();
        Ok(Arc::new(AwsCredential { key_id: key.access_key, secret_key, token: None }))
    }
}
