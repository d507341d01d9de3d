//! Waits until the servers know a new key. Each reads the credentials file at its own time, and until then also refuses
//! what the catalog vends to that key.

use std::time::Duration;

use hyper::Method;
use nilas_config::ClientCredential;
use nilas_origin::{CredentialSource, Endpoint, OriginRequest, S3Settings};

use crate::object::client::{self, Client};
use crate::plain_http;
use crate::up::probe::{self, Key};
use crate::up::variables::variable;

/// The servers look at the credentials file once a second.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const POLLS_MAX: usize = 20;
const NODE_RESPONSE_TIME_MAX: Duration = Duration::from_secs(3);

/// Whether the platform accepts the key within a few seconds, and so do the node at `s3` and `nilas-query` if this
/// machine reaches them.
pub(crate) async fn is_accepted_soon(platform: &str, s3: &str, new: &ClientCredential) -> bool {
    let key =
        Key { access_key: new.access_key.clone(), secret_key: new.secret_key.expose().to_owned() };
    let mut routes = vec![(platform.to_owned(), "/catalog/v1/config")];
    routes.extend(sql_endpoint(platform).await.map(|url| (url, "/v1/queries")));
    for _ in 0..POLLS_MAX {
        tokio::time::sleep(POLL_INTERVAL).await;
        while let Some((url, path)) = routes.first()
            && probe::get(url, path, Some(&key)).await.is_ok()
        {
            routes.remove(0);
        }
        if routes.is_empty() && !is_unknown_to_node(s3, &key).await {
            return true;
        }
    }
    false
}

/// The `nilas-query` of `nilas env`, if it belongs to this platform, runs, and may be sent a secret.
async fn sql_endpoint(platform: &str) -> Option<String> {
    variable("NILAS_PLATFORM_ENDPOINT").filter(|url| url == platform)?;
    let url = variable("NILAS_SQL_ENDPOINT")?;
    plain_http::check(&Endpoint::parse(&url).ok()?).ok()?;
    probe::get(&url, "/healthz", None).await.ok()?;
    Some(url)
}

/// The request is signed, so it carries no secret.
async fn is_unknown_to_node(s3: &str, key: &Key) -> bool {
    let credentials = CredentialSource::Keys {
        access_key: key.access_key.clone(),
        secret_key: key.secret_key.clone(),
        session_token: None,
    };
    let Ok(node) = Client::new(&S3Settings { credentials, ..client::anonymous(s3) }) else {
        return false;
    };
    let asking = async {
        let request = OriginRequest::for_bucket(Method::GET, "");
        let Ok(mut response) = node.exchange(request).await else { return false };
        response.read_any_error_code().await;
        response.error_code() == Some("InvalidAccessKeyId")
    };
    tokio::time::timeout(NODE_RESPONSE_TIME_MAX, asking).await.unwrap_or(false)
}
