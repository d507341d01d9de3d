//! Tests the authentication of requests against a scripted catalog: OAuth2, fixed tokens, token
//! files and SigV4 signatures.

use nilas_base::{Secret, UnixMillis};
use nilas_catalog_client::sigv4;
use nilas_iceberg::catalog::CatalogError;
use nilas_origin::{CredentialSource, Endpoint, SigningKey};

use super::*;
use crate::catalog::client::Client;
use crate::catalog::status::CatalogStatus;
use crate::catalog::transport::Call;
use crate::catalog::trouble::Trouble;

fn oauth2(stub: &Stub) -> CatalogSettings {
    CatalogSettings {
        proof: ProofSource::OAuth2(OAuth2Settings {
            client_id: "client".to_owned(),
            client_secret: Secret::new("se cret"),
            scope: "catalog".to_owned(),
            server_url: None,
        }),
        ..settings(stub)
    }
}

/// The state of a catalog that requires OAuth2 tokens.
#[derive(Default)]
struct Guard {
    /// When each token was issued. The first token is `t0`.
    given: Vec<nilas_base::Monotonic>,
    /// Tokens with a lower number are revoked.
    forgotten: usize,
    refused: usize,
}

/// Starts a catalog that issues tokens, and accepts them until they expire or are revoked.
async fn guarded(expires_in: Option<f64>) -> (Stub, Arc<Mutex<Guard>>) {
    let (guard, clock) = (Arc::new(Mutex::new(Guard::default())), Clock::system());
    let shared = Arc::clone(&guard);
    let stub = lake_but(TWO, move |request| {
        let mut guard = shared.lock().expect("no test panics in it");
        if request.path == "/v1/oauth/tokens" {
            let secret = "client_id=client&client_secret=se%20cret&scope=catalog";
            assert_eq!(request.body, format!("grant_type=client_credentials&{secret}"));
            assert_eq!(request.method, "POST");
            let token = format!("t{}", guard.given.len());
            guard.given.push(clock.now());
            return Some(Reply::json(json!({"access_token": token, "expires_in": expires_in})));
        }
        let number: Option<usize> =
            request.bearer().strip_prefix('t').and_then(|it| it.parse().ok());
        let life = Duration::from_secs_f64(expires_in.unwrap_or(1e6));
        let is_good = |number: usize| {
            let given = guard.given.get(number).filter(|_| number >= guard.forgotten);
            given.is_some_and(|at| clock.now().since(*at) < life)
        };
        let is_refused = !number.is_some_and(is_good);
        guard.refused += usize::from(is_refused);
        is_refused.then(|| Reply::error(401, "not the token"))
    });
    (stub.await, guard)
}

#[tokio::test]
async fn a_token_is_requested_once_and_again_after_a_401() {
    for expires_in in [None, Some(3600.0)] {
        let (stub, guard) = guarded(expires_in).await;
        let guard = || guard.lock().expect("no test panics in it");
        let mut watch = watch(oauth2(&stub));
        watch.names(2).await;
        watch.until("polls", |it| it.count(CatalogCount::PollsUnchanged) >= 4).await;
        assert_eq!(guard().given.len(), 1);
        assert_eq!(guard().refused, 0);
        guard().forgotten = 1;
        let before = watch.count(CatalogCount::PollsUnchanged);
        watch.until("polls", |it| it.count(CatalogCount::PollsUnchanged) >= before + 4).await;
        assert_eq!(guard().given.len(), 2, "one for all who were refused");
        assert!(guard().refused >= 1);
        assert_eq!(watch.count(CatalogCount::Failures), 0, "each was asked again");
    }
}

#[tokio::test]
async fn a_token_is_renewed_before_it_expires() {
    let (stub, guard) = guarded(Some(2.0)).await;
    let guard = || guard.lock().expect("no test panics in it");
    let mut watch = watch(oauth2(&stub));
    watch.names(2).await;
    watch.until("renewals", |_| guard().given.len() >= 4).await;
    assert_eq!(guard().refused, 0);
    assert_eq!(watch.count(CatalogCount::TokenRequests), guard().given.len() as u64);
}

#[tokio::test]
async fn a_failed_token_request_is_reported_without_the_secret() {
    let stub = lake_but(TWO, |request| {
        let refusal = json!({"error": "invalid_client", "error_description": "who?"});
        (request.path == "/v1/oauth/tokens").then(|| Reply { status: 401, ..Reply::json(refusal) })
    });
    let stub = stub.await;
    let (of, cause) = watch(oauth2(&stub)).trouble().await;
    assert!(of.is_none() && cause.starts_with("cannot obtain catalog credentials: "), "{cause}");
    assert!(cause.contains("/v1/oauth/tokens failed: authentication failed (401)"), "{cause}");
    assert!(cause.contains("invalid_client: who?") && !cause.contains("cret"), "{cause}");
    assert_eq!(stub.count("/v1/config"), 0, "nothing is asked without a proof");
}

#[test]
fn a_login_failure_is_logged_once_even_after_another_error() {
    let unreachable = Trouble::Unreachable { cause: "connection refused".to_owned() };
    let rejected = CatalogError::Unauthorised { status: 401, said: "no".to_owned() };
    for login in [Trouble::Proof { cause: "no".to_owned() }, rejected.into()] {
        for of in [None, Some(table("a.t"))] {
            let status = CatalogStatus::new("lake", "http://127.0.0.1");
            status.shown().tables.insert(table("a.t"), Default::default());
            let is_logged = [&unreachable, &unreachable, &login, &login]
                .map(|trouble| status.failed(of.as_ref(), &trouble.to_string(), UnixMillis(0)));
            assert_eq!(is_logged, [true, false, true, false], "{login}");
        }
    }
}

#[tokio::test]
async fn a_failed_renewal_is_logged_once_while_the_old_token_is_valid() {
    let log = tempfile::NamedTempFile::new().expect("a file");
    let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().expect("it is ours"));
    let _guard = tracing::subscriber::set_default(subscriber.finish());
    // With a single subscriber, `tracing` lets whichever thread logs first disable a call site.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::new());
    let is_issued = AtomicBool::new(false);
    let stub = lake_but(TWO, move |request| {
        (request.path == "/v1/oauth/tokens").then(|| {
            match is_issued.swap(true, Ordering::Relaxed) {
                false => Reply::json(json!({"access_token": "t0ken", "expires_in": 3600})),
                true => Reply { status: 401, ..Reply::json(json!({"error": "invalid_client"})) },
            }
        })
    });
    let stub = stub.await;
    let (settings, clock) = (oauth2(&stub), Clock::simulated(UnixMillis(0)));
    let client = Client::new(&settings, Arc::default(), clock.clone()).expect("valid settings");
    client.routes(&settings).await.expect("the first token is issued");
    clock.advance_to(clock.now().after(Duration::from_secs(3590)));
    for _ in 0..2 {
        client.routes(&settings).await.expect("the old token is still valid");
    }
    assert_eq!(stub.count("/v1/oauth/tokens"), 3);
    let text = std::fs::read_to_string(log.path()).expect("it is ours");
    assert_eq!(text.matches("cannot obtain catalog credentials: ").count(), 1, "{text}");
    assert!(text.contains("invalid_client") && text.contains("until it expires"), "{text}");
    assert!(!text.contains("t0ken") && !text.contains("cret"), "{text}");
}

/// Starts a catalog that accepts one token, which the test can change.
async fn with_token(token: &Arc<Mutex<String>>) -> Stub {
    let shared = Arc::clone(token);
    let stub = lake_but(TWO, move |request| {
        let token = shared.lock().expect("no test panics in it");
        (request.bearer() != *token).then(|| Reply::error(401, "not the token"))
    });
    stub.await
}

#[tokio::test]
async fn a_rotated_token_file_is_read_again() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("token");
    let write = |text: &str| {
        // Replace the file atomically, as secret rotation does.
        let new = folder.path().join("new");
        std::fs::write(&new, text).expect("the folder can be written");
        std::fs::rename(&new, &path).expect("the folder can be written");
    };
    write("first\n");
    let token = Arc::new(Mutex::new("first".to_owned()));
    let stub = with_token(&token).await;
    let proof = ProofSource::TokenFile(path.clone());
    let mut watch = watch(CatalogSettings { proof, ..settings(&stub) });
    watch.names(2).await;
    // The file changes first, so the client must pick up the new token without having been rejected.
    write("second\n");
    watch.until("it is read", |_| stub.requests().iter().any(|it| it.bearer() == "second")).await;
    *token.lock().expect("no test panics in it") = "second".to_owned();
    let before = watch.count(CatalogCount::PollsUnchanged);
    let enough = move |it: &Watch| it.count(CatalogCount::PollsUnchanged) >= before + 3;
    // Some requests were rejected in between. Drain their error events, so that the watcher does not block.
    let waited = tokio::time::timeout(TIMEOUT, async {
        while !enough(&watch) {
            let _ = tokio::time::timeout(POLL, watch.events.recv()).await;
        }
    });
    waited.await.expect("it is taken again");
}

#[tokio::test]
async fn a_rejected_fixed_token_is_reported_without_its_value() {
    let token = Arc::new(Mutex::new("other".to_owned()));
    let stub = with_token(&token).await;
    let proof = ProofSource::Token(Secret::new("geheim"));
    let mut watch = watch(CatalogSettings { proof, ..settings(&stub) });
    let (of, cause) = watch.trouble().await;
    assert!(of.is_none() && cause.contains("(401)") && !cause.contains("geheim"), "{cause}");
    let told = format!("{:?}", watch.catalogs.snapshots());
    assert!(!told.contains("geheim"));
}

fn key() -> SigningKey {
    SigningKey {
        access_key: "AKIDEXAMPLE".to_owned(),
        secret_key: "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY".to_owned(),
        session_token: Some("session/token==".to_owned()),
    }
}

/// Whether the request's signature matches a recomputed one.
fn is_signed(request: &ReceivedRequest, address: &str, scope: (&str, &str)) -> bool {
    let Some(proof) = request.header("authorization") else { return false };
    let Some(time) = request.header("x-amz-date") else { return false };
    let time = nilas_net::date::parse_amz_date(time.as_bytes()).expect("a date");
    let names = proof.split_once("SignedHeaders=").and_then(|(_, rest)| rest.split_once(','));
    let names: Vec<&str> = names.map_or(Vec::new(), |(names, _)| names.split(';').collect());
    let mark = if request.query.is_empty() { "" } else { "?" };
    let mut call = Call {
        method: request.method.parse().expect("a method"),
        endpoint: Endpoint::parse(&format!("http://{address}")).expect("an endpoint"),
        target: format!("{}{mark}{}", request.path, request.query),
        headers: Default::default(),
        body: request.body.clone().into(),
    };
    for (name, value) in request.headers.iter().filter(|(name, _)| names.contains(&name.as_str())) {
        if name != "host" {
            let name: http::HeaderName = name.parse().expect("a name");
            call.headers.insert(name, value.parse().expect("a value"));
        }
    }
    sigv4::sign(&mut call, &key(), scope, UnixMillis(time.0 * 1000)).expect("legal");
    call.headers["authorization"] == *proof
}

#[tokio::test]
async fn every_request_is_signed_as_it_is_sent() {
    let address = Arc::new(Mutex::new(String::new()));
    let shared = Arc::clone(&address);
    let tables: &[(&str, &str)] = &[("a b.größe", "s3://lake/1")];
    let stub = Stub::start(move |request| {
        let address = shared.lock().expect("no test panics in it");
        if !is_signed(request, &address, ("eu-central-1", "glue")) {
            return Reply::error(403, "the signature is another");
        }
        match request.path.as_str() {
            "/v1/namespaces/a%20b/tables/gr%C3%B6%C3%9Fe" => {
                Reply::json(json!({"metadata-location": "l", "metadata": {}})).with("etag", "\"1\"")
            }
            "/v1/namespaces/a%20b/tables" => lake(
                tables,
                &ReceivedRequest {
                    path: "/v1/namespaces/a b/tables".to_owned(),
                    ..request.clone()
                },
            ),
            _ => lake(tables, request),
        }
    });
    let stub = stub.await;
    *address.lock().expect("no test panics in it") = stub.address.to_string();
    let SigningKey { access_key, secret_key, session_token } = key();
    let mut watch = watch(CatalogSettings {
        proof: ProofSource::SigV4(SigV4Settings {
            region: "eu-central-1".to_owned(),
            service: "glue".to_owned(),
            credentials: CredentialSource::Keys { access_key, secret_key, session_token },
        }),
        ..settings(&stub)
    });
    assert_eq!(watch.seen().await.table.name, "größe");
    watch.until("polls", |it| it.count(CatalogCount::Polls) >= 3).await;
    assert_eq!(watch.count(CatalogCount::Failures), 0);
}
