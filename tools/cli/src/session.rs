//! `nilas session`: exchanges this machine's AWS key for session credentials of a node, and prints them as a
//! `credential_process` does. The key goes only to `--endpoint`, and no variable or profile can change that address.

use std::path::PathBuf;

use clap::Args;
use hyper::{Method, Uri};
use nilas_base::UnixMillis;
use nilas_net::date::iso_date;
use nilas_origin::{Endpoint, OriginRequest, S3Settings, fetch_own_key};
use nilas_service::access::{EXCHANGE_BYTES_MAX, EXCHANGE_QUERY, ExchangeKey, ExchangeRequest};
use serde_json::json;

use crate::exit::{Exit, Failure, Report};
use crate::object::Location;
use crate::object::client::{self, Client, ErrorDocument};
use crate::output::escape;

const NOT_A_NODE: &str = "the response is not that of a node's S3 port; check --endpoint";

#[derive(Args)]
pub(crate) struct SessionArguments {
    /// For each bucket: a folder that the key may list, with a final slash, or an object that it may read
    #[arg(required = true, value_name = "s3://BUCKET/KEY")]
    locations: Vec<Location>,
    /// The node's S3 endpoint
    #[arg(long, value_name = "URL")]
    endpoint: Uri,
    /// Take the key from this AWS profile [default: variables, web identity, container or instance role]
    #[arg(long)]
    profile: Option<String>,
    /// PEM file of the CAs to trust
    #[arg(long, value_name = "FILE")]
    ca_bundle: Option<PathBuf>,
    /// Send the key to another machine without TLS
    #[arg(long)]
    allow_http: bool,
}

impl SessionArguments {
    pub(crate) async fn run(self) -> Result<Report, Failure> {
        let endpoint = Endpoint::parse(&self.endpoint.to_string());
        if !self.allow_http
            && endpoint.map_err(|it| Exit::InvalidInput.because(it))?.is_remote_http()
        {
            return Err(Exit::InvalidInput.because(
                "the secret key would cross the network in plain text; use an https:// endpoint, or add --allow-http",
            ));
        }
        let anonymous = client::anonymous(&self.endpoint.to_string());
        let client = Client::new(&S3Settings { ca_bundle: self.ca_bundle, ..anonymous })?;
        let (key, expires_at) = fetch_own_key(self.profile).await.map_err(|cause| {
            let cause = cause.replace("give the keys in the configuration", "use --profile");
            Exit::Denied.because(format!("no credentials: {cause}"))
        })?;
        let locations = self.locations.into_iter().map(|it| (it.bucket, it.key)).collect();
        let asked = ExchangeRequest { key: ExchangeKey::new(key, expires_at), locations };
        let session = exchange(&client, &asked).await?;
        let expiration = session.expires_at_ms.map(|end| {
            // Whole seconds, which every SDK parses.
            format!("{}Z", String::from_utf8_lossy(&iso_date(UnixMillis(end))[..19]))
        });
        let document = json!({
            "Version": 1,
            "AccessKeyId": session.access_key,
            "SecretAccessKey": session.secret_key,
            "SessionToken": session.session_token,
            "Expiration": expiration,
        });
        Ok(document.to_string().into())
    }
}

async fn exchange(client: &Client, asked: &ExchangeRequest) -> Result<ExchangeKey, Failure> {
    let request = OriginRequest::for_bucket(Method::POST, "").with_raw_query(EXCHANGE_QUERY);
    let body = serde_json::to_vec(asked).expect("strings and a number");
    let response = client.exchange(client::with_body(request, body.into())).await?;
    let exit = match response.status {
        200 => {
            let body = response.body.collect(EXCHANGE_BYTES_MAX).await?;
            let foreign = |_| NOT_A_NODE.to_owned().into();
            return serde_json::from_slice(&body).map_err(foreign);
        }
        400 => Exit::InvalidInput,
        403 => Exit::Denied,
        404 | 405 => return Err(NOT_A_NODE.to_owned().into()),
        _ => Exit::Failed,
    };
    let ErrorDocument { code, message } = ErrorDocument::of(response).await;
    Err(exit.because(format!("no session: {}: {}", escape(&code), escape(&message))))
}
