//! AWS STS: its endpoint, and the actions `AssumeRole` and `AssumeRoleWithWebIdentity`.
//! reqsign signs the requests; its own STS providers cannot be pointed at another endpoint.

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use nilas_net::percent;
use reqsign_aws_v4::{Credential, RequestSigner};
use reqsign_core::{Context, SignRequest};
use serde::Deserialize;
use sha2::{Digest, Sha256};

use super::environment::Environment;
use super::fetch::{Issued, KeyDocument, describe, excerpt};
use super::profiles::Profile;
use crate::SigningKey;
use crate::s3_relay::partition_domain;

/// A role to assume.
#[derive(PartialEq)]
pub(super) struct Role {
    arn: String,
    session_name: String,
    external_id: Option<String>,
    duration_seconds: Option<u32>,
}

impl Role {
    pub(super) fn new(arn: &str, session_name: Option<&str>) -> Role {
        let session_name = session_name.unwrap_or("nilas").to_owned();
        Role { arn: arn.to_owned(), session_name, external_id: None, duration_seconds: None }
    }

    pub(super) fn of_profile(arn: &str, profile: Profile<'_>) -> Result<Role, String> {
        if profile.get("mfa_serial").is_some() {
            return Err("mfa_serial needs a typed code; use a role without MFA".to_owned());
        }
        let duration = profile.get("duration_seconds").map(str::parse).transpose();
        Ok(Role {
            external_id: profile.get("external_id").map(str::to_owned),
            duration_seconds: duration.map_err(|_| "duration_seconds must be a whole number")?,
            ..Role::new(arn, profile.get("role_session_name"))
        })
    }

    fn form(&self, action: &str, extra: (&str, Option<&str>)) -> Bytes {
        let duration = self.duration_seconds.map(|seconds| seconds.to_string());
        let mut form = format!("Action={action}&Version=2011-06-15").into_bytes();
        for (name, value) in [
            ("RoleArn", Some(self.arn.as_str())),
            ("RoleSessionName", Some(self.session_name.as_str())),
            ("DurationSeconds", duration.as_deref()),
            extra,
        ] {
            if let Some(value) = value {
                form.extend_from_slice(format!("&{name}=").as_bytes());
                percent::encode_query(value.as_bytes(), &mut form);
            }
        }
        form.into()
    }
}

/// Where STS is, and the region to sign for.
#[derive(PartialEq)]
pub(super) struct Sts {
    url: String,
    region: String,
}

impl Sts {
    /// The environment overrides the profile, which overrides the region of the origin or catalog.
    pub(super) fn new(
        environment: &Environment,
        profile_region: Option<&str>,
        profile_endpoint: Option<&str>,
        own_region: &str,
    ) -> Sts {
        let first = |names: [&str; 2]| names.into_iter().find_map(|name| environment.get(name));
        let region = first(["AWS_REGION", "AWS_DEFAULT_REGION"]).or(profile_region);
        let region = region.unwrap_or(own_region);
        let configured = first(["AWS_ENDPOINT_URL_STS", "AWS_ENDPOINT_URL"])
            .or(profile_endpoint)
            .filter(|_| !environment.is_true("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS"));
        let domain = partition_domain(region);
        let is_legacy = environment.get("AWS_STS_REGIONAL_ENDPOINTS") == Some("legacy")
            && domain == "amazonaws.com"
            && !region.starts_with("us-gov-");
        let (url, region) = match configured {
            Some(url) => (url.to_owned(), region),
            None if is_legacy || region == "aws-global" => {
                ("https://sts.amazonaws.com".to_owned(), "us-east-1")
            }
            None => (format!("https://sts.{region}.{domain}"), region),
        };
        Sts { url, region: region.to_owned() }
    }

    pub(super) async fn assume_role(
        &self,
        context: &Context,
        role: &Role,
        key: SigningKey,
    ) -> Result<Issued, String> {
        let form = role.form("AssumeRole", ("ExternalId", role.external_id.as_deref()));
        let token = key.session_token.clone();
        let result = self.send(context, form, Some(key), token.as_deref()).await;
        result.map_err(|cause| format!("cannot assume {} at {}: {cause}", role.arn, self.url))
    }

    pub(super) async fn assume_role_with_web_identity(
        &self,
        context: &Context,
        role: &Role,
        token: &str,
    ) -> Result<Issued, String> {
        let form = role.form("AssumeRoleWithWebIdentity", ("WebIdentityToken", Some(token)));
        let result = self.send(context, form, None, Some(token)).await;
        result.map_err(|cause| format!("cannot assume {} at {}: {cause}", role.arn, self.url))
    }

    /// Sends a form, signed if there is a key. `token` is removed from an error message that quotes it.
    async fn send(
        &self,
        context: &Context,
        form: Bytes,
        key: Option<SigningKey>,
        token: Option<&str>,
    ) -> Result<Issued, String> {
        let request = http::Request::post(&self.url)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .header("x-amz-content-sha256", hex::encode(Sha256::digest(&form)))
            .body(form);
        let (mut head, form) = request.map_err(|_| "this is not a URL")?.into_parts();
        let credential = key.map(|key| Credential {
            access_key_id: key.access_key,
            secret_access_key: key.secret_key,
            session_token: key.session_token,
            expires_in: None,
        });
        let signer = RequestSigner::new("sts", &self.region).with_standard_session_token();
        signer
            .sign_request(context, &mut head, credential.as_ref(), None)
            .await
            .map_err(describe)?;
        let request = http::Request::from_parts(head, form);
        let response = context.http_send_as_string(request).await.map_err(describe)?;
        let status = response.status();
        match quick_xml::de::from_str(response.body()).unwrap_or_default() {
            Response { result: Some(result), .. } if status.is_success() => {
                result.credentials.issued()
            }
            Response { error: Some(Failure { code, message }), .. } => {
                let message = token.map_or(message.clone(), |it| message.replace(it, "[token]"));
                Err(format!("{} {}", status.as_u16(), excerpt(&format!("{code}: {message}"))))
            }
            _ => Err(format!("the response ({status}) has neither credentials nor an STS error")),
        }
    }
}

#[derive(Default, Deserialize)]
struct Response {
    #[serde(rename = "AssumeRoleResult", alias = "AssumeRoleWithWebIdentityResult")]
    result: Option<Success>,
    #[serde(rename = "Error")]
    error: Option<Failure>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Success {
    credentials: KeyDocument,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Failure {
    code: String,
    message: String,
}
