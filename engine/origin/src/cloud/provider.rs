//! A service's address and credentials. `object_store` finds, caches and refreshes the credentials; its
//! token requests go through the node's connector.

use std::net::IpAddr;
use std::sync::Arc;

use http_body_util::BodyExt;
use nilas_net::Code;
use object_store::azure::{
    AzureAuthorizer, AzureConfigKey, AzureCredential, AzureCredentialProvider,
    MicrosoftAzureBuilder,
};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::gcp::{GcpCredentialProvider, GoogleCloudStorageBuilder};
use object_store::list::PaginatedListStore;
use object_store::multipart::MultipartStore;
use object_store::{ClientOptions, ObjectStore, RetryConfig};

use crate::credentials::CredentialSend;
use crate::s3_api::failure::{Outcome, refused_because};
use crate::{CloudService, CloudSettings, Connector, Endpoint, OriginError};

/// Retries of a failed token request.
const TOKEN_RETRIES_MAX: usize = 2;
/// The builders require a bucket name even if only their credentials are used.
const NO_BUCKET: &str = "unused";

/// One service, shared by all requests.
pub(super) struct Provider {
    /// The base URL, to which a bucket's name is appended.
    pub(super) url: String,
    /// The storage account; `None` on GCS.
    azure_account: Option<String>,
    source: Source,
}

enum Source {
    Anonymous,
    Azure(AzureCredentialProvider),
    Gcs(GcpCredentialProvider),
}

/// Signs Azure requests that `object_store` did not build, or that were changed afterwards.
pub(super) struct AzureSigner {
    account: String,
    credential: Arc<AzureCredential>,
}

impl AzureSigner {
    pub(super) fn sign(&self, request: &mut HttpRequest) -> Outcome<()> {
        let signed = AzureAuthorizer::new(&self.credential, &self.account).try_authorize(request);
        signed.map_err(|_| {
            refused_because(Code::InternalError, "the request to Azure cannot be signed")
        })
    }
}

impl Provider {
    pub(super) fn new(settings: &CloudSettings, connector: Connector) -> Result<Provider, String> {
        let endpoint = settings.endpoint.as_deref().map(Endpoint::parse).transpose()?;
        let (url, azure_account) = match &settings.service {
            CloudService::Azure { account, .. } => {
                (azure_url(endpoint, account)?, Some(account.clone()))
            }
            CloudService::Gcs { .. } => (
                endpoint.map_or("https://storage.googleapis.com".to_owned(), |it| it.to_string()),
                None,
            ),
        };
        let source = match settings.is_anonymous {
            true => Source::Anonymous,
            false => credential_source(&settings.service, connector)?,
        };
        Ok(Provider { url, azure_account, source })
    }

    pub(super) fn is_azure(&self) -> bool {
        self.azure_account.is_some()
    }

    pub(super) fn describe(&self) -> String {
        let service = if self.is_azure() { "Azure Blob Storage" } else { "Google Cloud Storage" };
        format!("{service} at {}", self.url)
    }

    /// Fetches valid credentials before the request, so that a failure is reported as a credentials
    /// error.
    pub(super) async fn authenticate(&self) -> Result<Option<AzureSigner>, OriginError> {
        let failed = |error: object_store::Error| OriginError::Credentials {
            origin: self.describe(),
            cause: format!("{error}; configure a key, or check the workload identity"),
        };
        match &self.source {
            Source::Anonymous => Ok(None),
            Source::Gcs(source) => source.get_credential().await.map(|_| None).map_err(failed),
            Source::Azure(source) => {
                let credential = source.get_credential().await.map_err(failed)?;
                Ok(self.azure_account.clone().map(|account| AzureSigner { account, credential }))
            }
        }
    }

    /// Builds a client for one bucket, without I/O. The client never retries, because the node does
    /// so within its retry budget.
    pub(super) fn bucket_api(
        &self,
        bucket: &str,
        http: HttpClient,
    ) -> object_store::Result<Box<dyn BucketApi>> {
        let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
        if let Some(account) = &self.azure_account {
            let builder = MicrosoftAzureBuilder::new()
                .with_account(account)
                .with_endpoint(self.url.clone())
                .with_container_name(bucket);
            let builder = match &self.source {
                Source::Azure(source) => builder.with_credentials(Arc::clone(source)),
                _ => builder.with_skip_signature(true),
            };
            return Ok(Box::new(
                builder.with_retry(retry).with_http_connector(Connected(http)).build()?,
            ));
        }
        let builder =
            GoogleCloudStorageBuilder::new().with_base_url(&self.url).with_bucket_name(bucket);
        let builder = match &self.source {
            Source::Gcs(source) => builder.with_credentials(Arc::clone(source)),
            // Without a token, the library would look up the machine's credentials and use them for
            // writes.
            _ => builder.with_bearer_token("").with_skip_signature(true),
        };
        Ok(Box::new(builder.with_retry(retry).with_http_connector(Connected(http)).build()?))
    }
}

/// What both services' clients implement.
pub(super) trait BucketApi: ObjectStore + MultipartStore + PaginatedListStore {}

impl<T: ObjectStore + MultipartStore + PaginatedListStore> BucketApi for T {}

/// If the host cannot contain the account name, as with an emulator, the account goes in the path.
fn azure_url(endpoint: Option<Endpoint>, account: &str) -> Result<String, String> {
    if !account.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit()) {
        return Err(
            "set account to the storage account's name: lower-case letters and digits".to_owned()
        );
    }
    Ok(match endpoint {
        None => format!("https://{account}.blob.core.windows.net"),
        Some(at) if !at.host.contains('.') || at.host.parse::<IpAddr>().is_ok() => {
            format!("{at}/{account}")
        }
        Some(at) => at.to_string(),
    })
}

/// Configured credentials exclude those of the environment. The library's errors may quote a secret, and
/// are not passed on.
fn credential_source(service: &CloudService, connector: Connector) -> Result<Source, &'static str> {
    let http = Connected(HttpClient::new(CredentialSend::new(connector)));
    let retry = RetryConfig { max_retries: TOKEN_RETRIES_MAX, ..RetryConfig::default() };
    match service {
        CloudService::Azure { account, account_key, sas_token } => {
            let builder = MicrosoftAzureBuilder::new();
            let (builder, problem) = match (account_key, sas_token) {
                (Some(key), _) => (builder.with_access_key(key.expose()), BAD_ACCOUNT_KEY),
                (None, Some(sas)) => {
                    (builder.with_config(AzureConfigKey::SasKey, sas.expose()), BAD_SAS)
                }
                (None, None) => (MicrosoftAzureBuilder::from_env(), BAD_AZURE_VARIABLES),
            };
            let builder = builder.with_account(account).with_container_name(NO_BUCKET);
            let built = builder.with_retry(retry).with_http_connector(http).build();
            Ok(Source::Azure(Arc::clone(built.map_err(|_| problem)?.credentials())))
        }
        CloudService::Gcs { service_account_file } => {
            let builder = GoogleCloudStorageBuilder::new();
            let (builder, problem) = match service_account_file {
                Some(path) => {
                    let key = nilas_base::read_secret_text(path).map_err(|error| match error.kind() {
                        std::io::ErrorKind::InvalidData => {
                            "service_account_file is not a JSON key file in UTF-8; save it as UTF-8"
                        }
                        _ => BAD_KEY_FILE,
                    })?;
                    (builder.with_service_account_key(key), BAD_KEY_FILE)
                }
                None => (GoogleCloudStorageBuilder::from_env(), BAD_DEFAULT_CREDENTIALS),
            };
            let built = builder
                .with_bucket_name(NO_BUCKET)
                .with_retry(retry)
                .with_http_connector(http)
                .build();
            Ok(Source::Gcs(Arc::clone(built.map_err(|_| problem)?.credentials())))
        }
    }
}

const BAD_ACCOUNT_KEY: &str =
    "account_key is not base64; use one of the storage account's access keys";
const BAD_SAS: &str = "sas_token is not a query string; it looks like sv=...&sig=...";
const BAD_AZURE_VARIABLES: &str =
    "an AZURE_ environment variable is malformed; correct it, or set account_key or sas_token";
const BAD_KEY_FILE: &str =
    "service_account_file cannot be used; name a readable JSON key file of a service account";
const BAD_DEFAULT_CREDENTIALS: &str = "the application default credentials cannot be used; set \
    GOOGLE_APPLICATION_CREDENTIALS to a readable file of type service_account or authorized_user";

/// Hands `object_store` a client that exists already.
#[derive(Debug)]
struct Connected(HttpClient);

impl HttpConnector for Connected {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(self.0.clone())
    }
}

#[async_trait::async_trait]
impl HttpService for CredentialSend {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (parts, body) = request.into_parts();
        let request = http::Request::from_parts(parts, body.collect().await?.to_bytes());
        match reqsign_core::HttpSend::http_send(self, request).await {
            Ok(response) => Ok(response.map(Into::into)),
            Err(error) => Err(HttpError::new(HttpErrorKind::Unknown, error)),
        }
    }
}
