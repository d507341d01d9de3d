//! IAM Identity Center (SSO): exchanges the token that `aws sso login` has cached for a role's key.
//! An access token lasts about an hour, and a login much longer. So the token is refreshed as the AWS SDKs do it, and
//! written back, because the refresh token that other programs share may change too. No error quotes a token.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use bytes::Bytes;
use http::Request;
use http::header::CONTENT_TYPE;
use nilas_base::UnixMillis;
use nilas_net::checksum::{Algorithm, checksum};
use nilas_net::{date, percent};
use reqsign_core::Context;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;

use super::environment::{Environment, read_token};
use super::fetch::{Issued, describe, unix_millis};
use super::profiles::{Profile, Profiles};
use crate::SigningKey;
use crate::s3_relay::partition_domain;

/// How long before its expiry an access token is refreshed.
const REFRESH_MARGIN_MS: u64 = 300_000;
const LOGIN_HINT: &str = "run `aws sso login` with this profile";

/// The role of an SSO profile, and where its token is.
#[derive(PartialEq)]
pub(super) struct Sso {
    token_file: PathBuf,
    /// GetRoleCredentials, with the account and the role.
    role_url: String,
    /// CreateToken.
    refresh_url: String,
}

impl Sso {
    pub(super) fn of_profile(
        environment: &Environment,
        profiles: &Profiles,
        profile: Profile<'_>,
    ) -> Result<Sso, String> {
        let (session, cache_key) = match profile.get("sso_session") {
            Some(name) => (profiles.sso_session(name)?, name),
            None => (profile, required(profile, "sso_start_url")?),
        };
        let region = required(session, "sso_region")?;
        // The general endpoint is not used: it names an object store, and the token grants access
        // to all of a user's accounts.
        let url = |service: &str, host: &str| {
            let variable = format!("AWS_ENDPOINT_URL_{}", service.to_ascii_uppercase());
            let url = environment.get(&variable).or(profiles.service_endpoint(profile, service));
            match url.filter(|_| !environment.is_true("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS")) {
                Some(url) => url.trim_end_matches('/').to_owned(),
                None => format!("https://{host}.{region}.{}", partition_domain(region)),
            }
        };
        let mut query = b"account_id=".to_vec();
        percent::encode_query(required(profile, "sso_account_id")?.as_bytes(), &mut query);
        query.extend_from_slice(b"&role_name=");
        percent::encode_query(required(profile, "sso_role_name")?.as_bytes(), &mut query);
        let query = String::from_utf8_lossy(&query);
        let digest = checksum(Algorithm::Sha1, cache_key.as_bytes()).hex();
        Ok(Sso {
            token_file: environment.path(&format!("~/.aws/sso/cache/{digest}.json")),
            role_url: format!("{}/federation/credentials?{query}", url("sso", "portal.sso")),
            refresh_url: format!("{}/token", url("sso_oidc", "oidc")),
        })
    }

    pub(super) async fn fetch(&self, context: &Context, now: UnixMillis) -> Result<Issued, String> {
        let token = self.access_token(context, now).await;
        let token = token.map_err(|cause| format!("{cause}; {LOGIN_HINT}"))?;
        let request = Request::get(&self.role_url).header("x-amz-sso_bearer_token", token);
        let response = send(context, request, Bytes::new()).await.map_err(|cause| {
            let url = &self.role_url;
            format!("cannot get a key from {url}: {cause}; check the role, or {LOGIN_HINT}")
        })?;
        role_key(&response["roleCredentials"])
            .ok_or_else(|| format!("the response of {} has no key", self.role_url))
    }

    async fn access_token(&self, context: &Context, now: UnixMillis) -> Result<String, String> {
        let text = read_token(&self.token_file).await?;
        let cached: Value = serde_json::from_str(&text).unwrap_or_default();
        // Early versions of the AWS CLI wrote `UTC` for `Z`.
        let expires = cached["expiresAt"].as_str().map(|time| time.replace("UTC", "Z"));
        let expires = expires.and_then(|time| time.parse().ok()).map(unix_millis);
        let (Some(token), Some(expires)) = (cached["accessToken"].as_str(), expires) else {
            return Err(format!("{} is not an SSO token", self.token_file.display()));
        };
        if now.0 + REFRESH_MARGIN_MS < expires.0 {
            return Ok(token.to_owned());
        }
        match self.refresh(context, cached.clone(), now).await {
            Ok(token) => Ok(token),
            Err(_) if now < expires => Ok(token.to_owned()),
            Err(cause) => {
                Err(format!("the SSO token has expired and cannot be refreshed: {cause}"))
            }
        }
    }

    async fn refresh(
        &self,
        context: &Context,
        mut cached: Value,
        now: UnixMillis,
    ) -> Result<String, String> {
        let mut body = json!({"grantType": "refresh_token"});
        for name in ["refreshToken", "clientId", "clientSecret"] {
            body[name] = cached.get(name).ok_or_else(|| format!("it has no {name}"))?.clone();
        }
        let request = Request::post(&self.refresh_url).header(CONTENT_TYPE, "application/json");
        let response = send(context, request, body.to_string().into()).await?;
        let seconds = response["expiresIn"].as_u64().and_then(|it| u32::try_from(it).ok());
        let (Some(token), Some(seconds)) = (response["accessToken"].as_str(), seconds) else {
            return Err("the response has no token".to_owned());
        };
        let expires = date::iso_date(UnixMillis(now.0 + u64::from(seconds) * 1000));
        let whole_seconds = String::from_utf8_lossy(&expires[..expires.len() - ".000Z".len()]);
        cached["accessToken"] = json!(token);
        cached["expiresAt"] = json!(format!("{whole_seconds}Z"));
        if let Some(next) = response["refreshToken"].as_str() {
            cached["refreshToken"] = json!(next);
        }
        if let Err(error) = self.store(&cached).await {
            tracing::warn!(
                "cannot store the refreshed SSO token in {}: {error}; the login may end early",
                self.token_file.display()
            );
        }
        Ok(token.to_owned())
    }

    /// Replaces the file atomically. It keeps its owner, who could otherwise not read it after a run with `sudo`.
    async fn store(&self, token: &Value) -> io::Result<()> {
        let owner = tokio::fs::metadata(&self.token_file).await?.uid();
        let draft = self.token_file.with_extension(hex::encode(nilas_base::random_bytes::<8>()?));
        let mut options = tokio::fs::OpenOptions::new();
        let mut file = options.write(true).create_new(true).mode(0o600).open(&draft).await?;
        let replace = async {
            std::os::unix::fs::fchown(&file, Some(owner), None)?;
            file.write_all(token.to_string().as_bytes()).await?;
            file.flush().await?;
            tokio::fs::rename(&draft, &self.token_file).await
        };
        let result = replace.await;
        if result.is_err() {
            let _ = tokio::fs::remove_file(&draft).await;
        }
        result
    }
}

fn required<'a>(section: Profile<'a>, name: &str) -> Result<&'a str, String> {
    section.get(name).ok_or_else(|| format!("SSO needs {name}; run `aws configure sso`"))
}

fn role_key(document: &Value) -> Option<Issued> {
    let text = |name: &str| document[name].as_str().map(str::to_owned);
    let key = SigningKey {
        access_key: text("accessKeyId")?,
        secret_key: text("secretAccessKey")?,
        session_token: text("sessionToken"),
    };
    Some(Issued { key, expires: Some(UnixMillis(document["expiration"].as_u64()?)) })
}

async fn send(
    context: &Context,
    request: http::request::Builder,
    body: Bytes,
) -> Result<Value, String> {
    let request = request.body(body).map_err(|_| "the URL or the token is malformed")?;
    let response = context.http_send_as_string(request).await.map_err(describe)?;
    if !response.status().is_success() {
        return Err(format!("the service responded with {}", response.status()));
    }
    Ok(serde_json::from_str(response.body()).unwrap_or_default())
}
