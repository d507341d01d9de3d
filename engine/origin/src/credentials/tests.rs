//! Credentials against mocks of STS, SSO, the container endpoint and instance metadata. No socket is opened.
//! This file has the mocks and helpers that its submodules share.

mod renewing;
mod selecting;
mod signing_in;

use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use nilas_base::UnixMillis;
use reqsign_core::HttpSend;

use super::*;

const NOW: UnixMillis = UnixMillis(1_767_225_600_000); // 2026-01-01T00:00:00Z
const HOUR: Duration = Duration::from_secs(3600);
const CONTAINER: (&str, &str) = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://container.test/key");
const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "mine"), ("AWS_SECRET_ACCESS_KEY", "hush")];
const WEB_IDENTITY: [(&str, &str); 2] =
    [("AWS_ROLE_ARN", "arn:pod"), ("AWS_WEB_IDENTITY_TOKEN_FILE", "~/.aws/token")];

/// All the services. They issue `key-1`, `key-2` and so on.
#[derive(Clone, Debug)]
struct Services {
    clock: Clock,
    state: Arc<Mutex<ServiceState>>,
    /// Responses wait while a test holds this.
    gate: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug, Default)]
struct ServiceState {
    life: Duration,
    is_down: bool,
    issued: u64,
    /// The URL, authorization and body of each request.
    requests: Vec<String>,
}

impl HttpSend for Services {
    async fn http_send(
        &self,
        request: http::Request<Bytes>,
    ) -> reqsign_core::Result<http::Response<Bytes>> {
        let body = String::from_utf8_lossy(request.body()).into_owned();
        let line = format!("{} {:?} {body}", request.uri(), {
            let header = |name: &str| request.headers().get(name);
            let proof = header("authorization").or(header("x-amz-sso_bearer_token"));
            proof.map(|value| value.to_str().expect("ASCII"))
        });
        self.state.lock().unwrap().requests.push(line);
        drop(self.gate.lock().await);
        let (status, text) = self.respond(request.uri().path(), &body);
        Ok(http::Response::builder().status(status).body(text.into()).unwrap())
    }
}

impl Services {
    fn respond(&self, path: &str, form: &str) -> (u16, String) {
        let mut state = self.state.lock().unwrap();
        if state.is_down {
            let error =
                format!("<Code>OutOfOrder</Code><Message>{}</Message>", form.replace('&', " "));
            return (500, format!("<ErrorResponse><Error>{error}</Error></ErrorResponse>"));
        }
        if matches!(path, "/latest/api/token" | "/latest/meta-data/iam/security-credentials/") {
            return (200, "name".to_owned());
        }
        if path == "/token" {
            let token = r#"{"accessToken":"fresh","expiresIn":3600,"refreshToken":"next"}"#;
            return (200, token.to_owned());
        }
        state.issued += 1;
        let key = format!("key-{}", state.issued);
        let end = UnixMillis(self.clock.wall().0 + state.life.as_millis() as u64);
        if path == "/federation/credentials" {
            let role = serde_json::json!({"accessKeyId": key, "secretAccessKey": "hush",
                                          "sessionToken": "session", "expiration": end.0});
            return (200, serde_json::json!({"roleCredentials": role}).to_string());
        }
        let end = String::from_utf8_lossy(&nilas_net::date::iso_date(end)).into_owned();
        let text = match form.strip_prefix("Action=").and_then(|rest| rest.split_once('&')) {
            Some((action, _)) => format!(
                "<{action}Response><{action}Result><Credentials><AccessKeyId>{key}</AccessKeyId>\
                 <SecretAccessKey>hush</SecretAccessKey><SessionToken>session</SessionToken>\
                 <Expiration>{end}</Expiration></Credentials></{action}Result></{action}Response>"
            ),
            None => format!(
                r#"{{"Code":"Success","AccessKeyId":"{key}","SecretAccessKey":"hush",
                    "Token":"session","Expiration":"{end}"}}"#
            ),
        };
        (200, text)
    }
}

struct Scene {
    clock: Clock,
    services: Services,
    home: tempfile::TempDir,
    credentials: Credentials,
}

/// Credentials with this `profile` setting, these variables and an empty home directory.
fn scene(profile: Option<&str>, variables: &[(&str, &str)]) -> Scene {
    let clock = Clock::simulated(NOW);
    let state = Arc::new(Mutex::new(ServiceState { life: HOUR, ..ServiceState::default() }));
    let services = Services { clock: clock.clone(), state, gate: Arc::default() };
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir(home.path().join(".aws")).unwrap();
    let variables = [("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://instance.test/")]
        .iter()
        .chain(variables)
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let environment = Environment::new(variables, Some(home.path().to_owned()));
    let chain = Chain::new(environment, profile.map(str::to_owned), "eu-north-1");
    let context = Context::new().with_http_send(services.clone());
    let fetcher = Fetcher { metadata: context.clone(), sts: context, clock: clock.clone() };
    let credentials = Credentials::Renewed(Renewal::new(chain, fetcher, clock.clone()));
    Scene { clock, services, home, credentials }
}

/// The settings of a profile with static keys.
fn static_keys(access_key: &str) -> String {
    format!("aws_access_key_id = {access_key}\naws_secret_access_key = hush\n")
}

impl Scene {
    /// Replaces a file in `~/.aws` atomically.
    fn write(&self, name: &str, text: &str) {
        let draft = self.home.path().join("draft");
        std::fs::write(&draft, text).unwrap();
        std::fs::rename(draft, self.home.path().join(".aws").join(name)).unwrap();
    }

    fn state(&self) -> std::sync::MutexGuard<'_, ServiceState> {
        self.services.state.lock().unwrap()
    }

    fn requests(&self) -> Vec<String> {
        self.state().requests.clone()
    }

    fn pass(&self, time: Duration) {
        self.clock.advance_to(self.clock.now().after(time));
        let Credentials::Renewed(renewal) = &self.credentials else { unreachable!() };
        renewal.wake();
    }

    async fn key(&self) -> Arc<SigningKey> {
        self.credentials.key().await.unwrap().unwrap()
    }

    async fn access_key(&self) -> String {
        self.key().await.access_key.clone()
    }

    async fn error(&self) -> String {
        self.credentials.key().await.expect_err("there is no key")
    }
}

async fn until(holds: impl AsyncFn() -> bool) {
    let poll = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), poll).await.expect("the condition holds in time");
}

#[tokio::test]
async fn no_secret_is_shown() {
    let scene = scene(None, &[]);
    let shown = format!("{:?}{:?}", scene.key().await, scene.credentials);
    assert!(!shown.contains("hush") && !shown.contains("session"), "{shown}");
    let source = CredentialSource::Keys {
        access_key: "mine".to_owned(),
        secret_key: "hush".to_owned(),
        session_token: Some("session".to_owned()),
    };
    let connector = Connector::new(None).expect("the usual certificates");
    let credentials = Credentials::new(&source, "us-east-1", connector, scene.clock.clone());
    let shown = format!("{source:?}{credentials:?}");
    assert!(!shown.contains("hush") && !shown.contains("session"), "{shown}");
}
