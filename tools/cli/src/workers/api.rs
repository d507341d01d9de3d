//! JSON requests to `nilas-platform`, and the text of the values in its responses.

use std::path::PathBuf;

use bytes::Bytes;
use hyper::Request;
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Builder;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::exit::{Exit, Failure, Report};
use crate::output::{escape, json_text};
use crate::sql::client::{self, Client, Server};
use crate::sql::encode;

const PLATFORM: Server = Server {
    section: "platform",
    default_endpoint: "http://127.0.0.1:9004",
    endpoint_variable: "NILAS_PLATFORM_ENDPOINT",
    token_variable: "NILAS_TOKEN",
    verifies_signatures: false,
    credentials_advice: "run `eval \"$(nilas env DIRECTORY)\"`",
};

#[derive(Default, clap::Args)]
#[command(next_help_heading = "Platform options")]
pub(crate) struct ConnectionArguments {
    /// The URL of nilas-platform [env: NILAS_PLATFORM_ENDPOINT] [default: http://127.0.0.1:9004]
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    /// The AWS profile with an admin key, even if AWS_ACCESS_KEY_ID is set [env: AWS_PROFILE]
    #[arg(long)]
    profile: Option<String>,
    /// PEM file of the CAs to trust [env: AWS_CA_BUNDLE]
    #[arg(long, value_name = "FILE")]
    ca_bundle: Option<PathBuf>,
}

impl ConnectionArguments {
    pub(crate) fn connect(self) -> Result<Api, Failure> {
        let Self { endpoint, profile, ca_bundle } = self;
        let arguments =
            client::ConnectionArguments { endpoint, profile, token_file: None, ca_bundle };
        Client::of(&PLATFORM, &arguments).map(Api)
    }
}

pub(crate) struct Api(Client);

impl Api {
    pub(crate) async fn get(&self, target: &str) -> Result<Value, Failure> {
        self.send(Request::get(target), Bytes::new()).await
    }

    pub(super) async fn post(&self, target: &str, body: &impl Serialize) -> Result<Value, Failure> {
        self.send_json(Request::post(target), body).await
    }

    pub(super) async fn send_json<T: DeserializeOwned>(
        &self,
        request: Builder,
        body: &impl Serialize,
    ) -> Result<T, Failure> {
        let body = serde_json::to_vec(body).expect("all keys are strings");
        self.send(request.header(CONTENT_TYPE, "application/json"), body.into()).await
    }

    pub(super) async fn send<T: DeserializeOwned>(
        &self,
        request: Builder,
        body: Bytes,
    ) -> Result<T, Failure> {
        let response = self.0.send(request, body.into()).await.map_err(|error| error.failure)?;
        serde_json::from_slice(&self.0.body(response).await?).map_err(|_| self.0.wrong_endpoint())
    }
}

pub(super) fn deployment_path(name: &str) -> String {
    // A shell completes the name from the directory's, with a slash.
    format!("/v1/deployments/{}", encode(name.trim_end_matches('/')))
}

/// A path with those parameters that have a value.
pub(super) fn with_query(path: &str, parameters: &[(&str, Option<String>)]) -> String {
    let pairs = parameters
        .iter()
        .filter_map(|(name, value)| Some(format!("{name}={}", encode(value.as_ref()?))));
    format!("{path}?{}", pairs.collect::<Vec<_>>().join("&"))
}

/// A user's JSON as it was written, so that its numbers stay exact.
pub(super) fn raw_json(what: &str, text: &str) -> Result<Box<RawValue>, Failure> {
    serde_json::from_str(text).map_err(|error| {
        Exit::InvalidInput.because(format!(
            "{what} is not JSON ({error}); write it as '{{\"id\": 1}}' or '\"text\"'"
        ))
    })
}

/// The response itself with `--json`, and otherwise the text.
pub(super) fn report(response: &Value, json: bool, text: String) -> Report {
    if json { json_text(response).into() } else { text.into() }
}

pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// A value as text that is safe for a terminal.
pub(super) fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => escape(text),
        other => escape(&other.to_string()),
    }
}

pub(super) fn time(value: &Value) -> Option<jiff::Timestamp> {
    value.as_str()?.parse().ok()
}

/// A time in UTC, in whole seconds.
pub(super) fn time_cell(value: &Value) -> String {
    time(value).map_or_else(|| cell(value), |time| format!("{time:.0}"))
}
