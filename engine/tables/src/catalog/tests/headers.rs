//! Additional request headers and OAuth2 without a client ID, as the catalog sees them.

use nilas_base::Secret;
use nilas_origin::CredentialSource;

use super::*;

fn headers(pairs: &[(&str, &str)]) -> RequestHeaders {
    let mut headers = RequestHeaders::default();
    pairs.iter().for_each(|(name, value)| headers.add(name, value).expect("a valid header"));
    headers
}

#[tokio::test]
async fn headers_go_with_every_request_and_a_token_needs_no_client_id() {
    let token = || Reply::json(json!({"access_token": "t"}));
    let stub = lake_but(TWO, move |request| (request.path == "/v1/oauth/tokens").then(token)).await;
    let proof = ProofSource::OAuth2(OAuth2Settings {
        client_id: String::new(),
        client_secret: Secret::new("s"),
        scope: "session:role:R".to_owned(),
        server_url: None,
    });
    let headers = headers(&[("Polaris-Realm", "eu")]);
    let settings = CatalogSettings { proof, headers, ..settings(&stub) };
    assert!(probe(&settings).await.is_ok());
    watch(settings).names(2).await;
    let requests = stub.requests();
    assert!(requests.iter().all(|it| it.header("polaris-realm") == Some("eu")), "{requests:?}");
    let form = "grant_type=client_credentials&client_secret=s&scope=session%3Arole%3AR";
    assert_eq!(requests[0].body, form);
}

#[tokio::test]
async fn headers_are_signed() {
    let stub = lake_but(TWO, |_| None).await;
    let (access_key, secret_key) = ("a".to_owned(), "s".to_owned());
    let proof = ProofSource::SigV4(SigV4Settings {
        region: "eu-central-1".to_owned(),
        service: "glue".to_owned(),
        credentials: CredentialSource::Keys { access_key, secret_key, session_token: None },
    });
    let headers = headers(&[("X-Tenant", "a")]);
    watch(CatalogSettings { proof, headers, ..settings(&stub) }).names(2).await;
    for request in stub.requests() {
        let signature = request.header("authorization").expect("it is signed");
        assert!(signature.contains(";x-tenant,"), "{signature}");
    }
}

#[tokio::test]
async fn the_servers_headers_are_merged_as_in_icebergs_clients() {
    let config = json!({
        "defaults": {"header.A": "default", "header.B": "default", "header.Host": "elsewhere"},
        "overrides": {"header.C": "override", "header.D": "x\r\ny", "header.Authorization": "z"},
    });
    let stub =
        lake_but(TWO, move |it| (it.path == "/v1/config").then(|| Reply::json(config.clone())));
    let stub = stub.await;
    let headers = headers(&[("b", "own"), ("c", "own")]);
    watch(CatalogSettings { headers, ..settings(&stub) }).names(2).await;
    let host = stub.address.to_string();
    for request in &stub.requests()[1..] {
        let sent = ["a", "b", "c", "d", "authorization", "host"].map(|name| request.header(name));
        let expected = [Some("default"), Some("own"), Some("override"), None, None, Some(&*host)];
        assert_eq!(sent, expected);
    }
}
